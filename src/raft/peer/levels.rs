//! The peer calls that depend on the feature level (`mvcc/cluster/feature_level.rs`).

use crate::consensus::facade::Consensus;
use futures_util::future::BoxFuture;
use quorate_base::knob::Knob;
use quorate_proto::peer::{RosterRequest, UpgradeReport};
use quorate_store::mvcc::{FeatureLevel, feature_level};
use std::io;
use tonic::Status;

/// Answers `Upgrade`.
pub trait UpgradeHandler: Send + Sync {
    /// Stores what the caller knows, and returns this member's report.
    fn exchange(&self, theirs: UpgradeReport) -> BoxFuture<'_, io::Result<UpgradeReport>>;
}

/// The highest level that this member supports.
pub fn supported_level() -> FeatureLevel {
    Knob::FeatureLevel.or(feature_level::KNOWN)
}

/// Asks for the member list.
pub fn roster_request() -> RosterRequest {
    RosterRequest {
        level: supported_level(),
    }
}

/// Rejects a joining member that doesn't support the cluster's feature level. It would otherwise become a voter, fail
/// to apply the log, and stop for good.
///
/// The check is on the roster request, because that is a joining member's first call. The member prints the error
/// that this call returns.
pub(super) fn check_can_join(consensus: &Consensus, request: RosterRequest) -> Result<(), Status> {
    let level = consensus.store().load().level();
    let supported = request.level;
    match level <= supported {
        true => Ok(()),
        false => Err(Status::failed_precondition(format!(
            "the cluster runs at feature level {level}, and this program supports only level {supported}: \
             install the release that the other members run, and start this member again"
        ))),
    }
}
