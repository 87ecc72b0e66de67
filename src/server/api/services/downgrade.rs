//! `Maintenance.Downgrade`: validates, enables or cancels a downgrade to an older version.
//!
//! As in etcd, the target must be exactly one minor version below the cluster's. etcd then lowers the cluster version
//! and rewrites its storage, which doesn't apply here. We only replicate the target and report it in `Status` until it
//! is cancelled.

use crate::api::calls::Call;
use crate::api::messages::{header, status, written};
use crate::api::services::kv;
use quorate_base::config::ETCD_VERSION;
use quorate_base::types::Revision;
use quorate_proto::etcdserverpb::downgrade_request::DowngradeAction;
use quorate_proto::etcdserverpb::{DowngradeRequest, DowngradeResponse};
use quorate_store::state_machine::{Command, Outcome};
use tonic::{Code, Status};

const WRONG_FORMAT: (Code, &str) = (
    Code::InvalidArgument,
    "etcdserver: wrong downgrade target version format",
);
const INVALID_TARGET: (Code, &str) = (
    Code::InvalidArgument,
    "etcdserver: invalid downgrade target version",
);
const IN_PROGRESS: (Code, &str) = (
    Code::FailedPrecondition,
    "etcdserver: cluster has a downgrade job in progress",
);
/// This is an internal error in etcd, so it has no specific code.
const UNKNOWN_METHOD: (Code, &str) = (Code::Unknown, "etcdserver: unknown method");

/// Major and minor.
type ClusterVersion = (u64, u64);

pub(in crate::api) async fn downgrade(
    call: Call,
    request: DowngradeRequest,
) -> Result<DowngradeResponse, Status> {
    let refuse = |(code, text)| Err(Status::new(code, text));
    let Ok(action) = DowngradeAction::try_from(request.action) else {
        return refuse(UNKNOWN_METHOD);
    };
    let target = match (action, target(&request.version)) {
        (DowngradeAction::Cancel, _) => None,
        (_, Some(target)) => Some(target),
        (_, None) => return refuse(WRONG_FORMAT),
    };
    let barrier = call.node().reads.barrier(call.deadline.at).await;
    barrier.map_err(|error| status::failed(error, call.deadline))?;
    let in_progress = call.node().replica.downgrade_target().is_some();
    match target {
        // Cancelling succeeds even if no downgrade is in progress.
        None if !in_progress => return Ok(answer(&call, call.node().replica.revision())),
        Some(target) if Some(target) != one_below(cluster_version()) => {
            return refuse(INVALID_TARGET);
        }
        Some(_) if in_progress => return refuse(IN_PROGRESS),
        None | Some(_) => {}
    }
    if action == DowngradeAction::Validate {
        let revision = call.node().replica.revision();
        return Ok(answer(&call, revision));
    }
    let target = target.map(|(major, minor)| format!("{major}.{minor}.0").into());
    match kv::propose(&call, Command::Downgrade { target }).await? {
        (revision, Outcome::DowngradeNoted) => Ok(answer(&call, revision)),
        (_, other) => Err(written::wrong_outcome(&other)),
    }
}

fn answer(call: &Call, revision: Revision) -> DowngradeResponse {
    let (major, minor) = cluster_version();
    DowngradeResponse {
        header: Some(header::at(call.node(), revision)),
        version: format!("{major}.{minor}"),
    }
}

/// The etcd major and minor version that every member reports.
fn cluster_version() -> ClusterVersion {
    target(ETCD_VERSION).expect("our own version is well formed")
}

/// The previous minor version, or `None` if the minor version is 0.
fn one_below((major, minor): ClusterVersion) -> Option<ClusterVersion> {
    Some((major, minor.checked_sub(1)?))
}

/// Parses `3.5` or `3.5.0`. The second form can have a semver suffix. The patch number is ignored.
fn target(version: &str) -> Option<ClusterVersion> {
    let (numbers, suffix) = match version.find(['-', '+']) {
        Some(at) => version.split_at(at),
        None => (version, ""),
    };
    let is_word = |c: char| c.is_ascii_alphanumeric() || ".-+".contains(c);
    if !suffix.chars().all(is_word) {
        return None;
    }
    let mut numbers = numbers.split('.');
    let mut number = || {
        let digits = numbers.next()?;
        let plain = digits.bytes().all(|byte| byte.is_ascii_digit());
        digits.parse().ok().filter(|_| plain)
    };
    let (major, minor): (u64, u64) = (number()?, number()?);
    let patch: Option<u64> = match numbers.next() {
        None if suffix.is_empty() => Some(0),
        None => None,
        Some(patch) => patch.parse().ok(),
    };
    (patch.is_some() && numbers.next().is_none()).then_some((major, minor))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn downgrade_target_is_parsed_with_or_without_a_patch_number() {
        for version in ["3.5", "3.5.0", "3.5.17", "3.5.0-rc.1", "3.5.0+build"] {
            assert_eq!(target(version), Some((3, 5)), "{version}");
        }
        for version in [
            "", "3", "3.", "v3.5", "3.5.", "3.5.0.0", "3.x", "3.-5", "+3.5", "3.5-rc", "3.5.0-ä",
        ] {
            assert_eq!(target(version), None, "{version}");
        }
    }

    #[test]
    fn downgrade_target_is_the_previous_minor_version() {
        assert_eq!(one_below((3, 6)), Some((3, 5)));
        assert_eq!(one_below((4, 0)), None);
    }
}
