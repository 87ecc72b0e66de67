//! What all kinds of first start need for their calls to other members.

use anyhow::ensure;
use quorate_base::types::{HexId, NodeId};
use std::time::Duration;

/// The upper bound for a timeout that doubles after each attempt.
const TIME_LIMIT_MAX: Duration = Duration::from_secs(10);

/// The timeout for retrying a call that timed out. It doubles because no round trip has been measured yet, so the peer
/// may just be far away.
pub(super) fn longer(time_limit: Duration) -> Duration {
    (time_limit * 2).min(TIME_LIMIT_MAX).max(time_limit)
}

/// All initial members must start from the same data, or their states would differ from the beginning.
pub(super) fn check_origin(node: NodeId, theirs: u64, ours: u64) -> anyhow::Result<()> {
    let comes = |origin| match origin {
        0 => "empty".to_owned(),
        origin => format!("from backup {}", HexId(origin)),
    };
    ensure!(
        theirs == ours,
        "member {} is starting {}, but this one is starting {}: the members of a new \
         cluster must restore the same backup, with the same release; once a majority serves it, the others can start empty",
        HexId(node),
        comes(theirs),
        comes(ours)
    );
    Ok(())
}
