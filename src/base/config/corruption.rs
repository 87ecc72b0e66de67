//! The flags for corruption checks, from all etcd versions.

use super::error::ConfigError;
use super::flag_table::{LOCAL_ADDRESS, parse_bool};
use super::given::Given;
use super::urls::parts;
use std::time::Duration;

/// An entry of etcd's `--feature-gates`.
enum Gate {
    InitialCorruptCheck,
    /// Turns on every alpha gate that isn't set explicitly, including the initial corruption check.
    AllAlpha,
    /// The gate has no effect in Quorate, for the given reason.
    NoEffect(&'static str),
    /// Makes no visible difference. It either concerns etcd's internals, or is always on in Quorate and harmless.
    Internal,
}

fn gate(name: &str) -> Option<Gate> {
    Some(match name {
        "InitialCorruptCheck" => Gate::InitialCorruptCheck,
        "SetMemberLocalAddr" => Gate::NoEffect(LOCAL_ADDRESS),
        "AllAlpha" => Gate::AllAlpha,
        "AllBeta"
        | "CompactHashCheck"
        | "FastLeaseKeepAlive"
        | "LeaseCheckpoint"
        | "LeaseCheckpointPersist"
        | "NonBlockingDefrag"
        | "PriorityRequest"
        | "StopGRPCServiceOnDefrag"
        | "TxnModeWriteWithSharedBuffer" => Gate::Internal,
        _ => return None,
    })
}

/// Whether a member compares its data with the other members' before it starts.
pub(super) fn initial(given: &mut Given) -> Result<bool, ConfigError> {
    let gates = given.get("feature-gates").unwrap_or("").to_owned();
    let (mut by_name, mut by_all) = (None, false);
    for setting in parts(&gates) {
        let Some((name, value)) = setting.split_once('=') else {
            return Err(ConfigError::new(format!(
                "missing bool value for feature gate {setting:?}"
            )));
        };
        let (name, value) = (name.trim(), value.trim());
        let on = parse_bool(value).ok_or_else(|| {
            ConfigError::new(format!(
                "invalid value of {name}={value}, err: not a boolean"
            ))
        })?;
        match gate(name) {
            None => {
                return Err(ConfigError::new(format!(
                    "unrecognized feature gate: {name}"
                )));
            }
            Some(Gate::InitialCorruptCheck) => by_name = Some(on),
            Some(Gate::AllAlpha) => by_all = on,
            Some(Gate::NoEffect(why)) if on => {
                given.note(format!("feature gate {name} has no effect: {why}"));
            }
            Some(Gate::NoEffect(_) | Gate::Internal) => {}
        }
    }
    Ok(by_name.unwrap_or(by_all) || given.is_on("initial-corrupt-check", false))
}

/// How often the leader compares all rows on all members. `None` means never.
pub(super) fn check_time(given: &Given) -> Result<Option<Duration>, ConfigError> {
    let every = given.duration("corrupt-check-time")?;
    Ok(every.filter(|every| !every.is_zero()))
}

pub(super) fn scrub_interval(given: &Given) -> Result<Option<Duration>, ConfigError> {
    let every = given
        .duration("scrub-interval")?
        .unwrap_or(Duration::from_secs(24 * 3600));
    Ok(Some(every).filter(|every| !every.is_zero()))
}
