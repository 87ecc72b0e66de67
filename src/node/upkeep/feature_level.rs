//! The leader raises the cluster's feature level once every member supports a higher one
//! (`mvcc/cluster/feature_level.rs`).

use quorate_base::types::{HexId, NodeId};
use quorate_raft::{Consensus, Role};
use quorate_store::mvcc::{FeatureLevel, feature_level};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The time between a leader's checks grows from the first to the second. An upgrade takes minutes, but a new cluster
/// should get all features before its first data.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(500);

type Known = BTreeMap<NodeId, Option<FeatureLevel>>;

/// Runs until it is dropped.
pub(crate) async fn raise_when_supported(consensus: Consensus) {
    let (mut applied, mut pause) = (consensus.applied(), PAUSE_MIN);
    let mut logged = Known::new();
    let level = || consensus.store().load().level();
    loop {
        sleep(pause).await;
        pause = (pause * 3 / 2).min(PAUSE_MAX);
        if level() == feature_level::KNOWN {
            continue;
        }
        if consensus.status().role != Role::Leader {
            // A new leader starts with an entry.
            timeout(PAUSE_MAX, applied.changed()).await.ok();
            pause = PAUSE_MIN;
            continue;
        }
        let Some(known) = consensus.levels_known().await else {
            continue;
        };
        let by_all = known_by_all(&known);
        if by_all > level() {
            consensus.raise_level(by_all).await;
            if level() == by_all {
                // This term began before terms were signed.
                consensus.sign_term().await;
                tracing::info!(
                    feature_level = by_all,
                    "enabled feature level supported by all members"
                );
            }
        } else if known != logged {
            let waits_for = waits_for(&known);
            tracing::info!(
                feature_level = feature_level::KNOWN,
                %waits_for,
                "waiting for all members to support feature level"
            );
            logged = known;
        }
    }
}

/// A member that doesn't respond counts as level 0, because it could return with any version.
fn known_by_all(known: &Known) -> FeatureLevel {
    let levels = known.values().map(|level| level.unwrap_or(0));
    levels.min().unwrap_or(0)
}

fn waits_for(known: &Known) -> String {
    let behind = known.iter().filter_map(|(node, level)| match level {
        Some(feature_level::KNOWN) => None,
        Some(level) => Some(format!("{} (supports level {level})", HexId(*node))),
        None => Some(format!("{} (not responding)", HexId(*node))),
    });
    behind.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unresponsive_member_counts_as_level_zero() {
        let newest = Some(feature_level::KNOWN);
        let known = |third| Known::from([(1, newest), (2, newest), (0xa3, third)]);
        assert_eq!(known_by_all(&known(newest)), feature_level::KNOWN);
        assert_eq!(known_by_all(&known(Some(0))), 0);
        assert_eq!(waits_for(&known(Some(0))), "a3 (supports level 0)");
        assert_eq!(known_by_all(&known(None)), 0);
        assert_eq!(waits_for(&known(None)), "a3 (not responding)");
    }
}
