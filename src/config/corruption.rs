//! When members are compared with each other: etcd's flags of all its versions.

use super::error::ConfigError;
use super::flag_table::{LOCAL_ADDRESS, parse_bool};
use super::given::Given;
use super::urls::parts;
use std::time::Duration;

/// What etcd lets its users switch by `--feature-gates`.
enum Gate {
    InitialCorruptCheck,
    /// Turns on every alpha gate that isn't named, which includes the check.
    AllAlpha,
    /// It has no effect, for this reason.
    Idle(&'static str),
    /// Nobody could see a difference: it is how etcd does something of its own, or it is always so
    /// here and harms nobody who did not ask for it.
    Inside,
}

fn gate(name: &str) -> Option<Gate> {
    Some(match name {
        "InitialCorruptCheck" => Gate::InitialCorruptCheck,
        "SetMemberLocalAddr" => Gate::Idle(LOCAL_ADDRESS),
        "AllAlpha" => Gate::AllAlpha,
        "AllBeta"
        | "CompactHashCheck"
        | "FastLeaseKeepAlive"
        | "LeaseCheckpoint"
        | "LeaseCheckpointPersist"
        | "PriorityRequest"
        | "StopGRPCServiceOnDefrag"
        | "TxnModeWriteWithSharedBuffer" => Gate::Inside,
        _ => return None,
    })
}

/// Whether a member compares itself with the others before it starts.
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
            Some(Gate::Idle(why)) if on => {
                given.note(format!("feature gate {name} has no effect: {why}"));
            }
            Some(Gate::Idle(_) | Gate::Inside) => {}
        }
    }
    Ok(by_name.unwrap_or(by_all) || given.is_on("initial-corrupt-check", false))
}

/// How often the leader compares all rows of all members; `None` is never.
pub(super) fn check_time(given: &Given) -> Result<Option<Duration>, ConfigError> {
    let every = given.duration("corrupt-check-time")?;
    Ok(every.filter(|every| !every.is_zero()))
}
