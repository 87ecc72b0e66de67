//! Keeps two attempts at the same restore apart, although their cluster and member IDs are equal.
//!
//! A data directory joins one attempt, permanently. An attempt names the directories of its *founders*, which are a
//! majority. The other initial members are *latecomers*: they aren't pinned on first contact, and they join only once
//! their claim has committed. So within an attempt, each ID has one directory. Calls between attempts are rejected.

use quorate_base::types::{HexId, NodeId};
use quorate_proto::peer;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use tonic::Status;

pub(in crate::peer) const OTHER_ATTEMPT: &str = "restore mismatch";
pub(in crate::peer) const LATECOMER: &str = "this cluster was restored without member";

/// Ordered by precedence.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RestoreAttempt {
    pub round: u64,
    /// Random, and never 0.
    pub id: u64,
    /// Identifies the backup.
    pub origin: u64,
    /// The incarnation of each initial member, or 0 for a latecomer.
    pub members: BTreeMap<NodeId, u64>,
}

impl RestoreAttempt {
    /// Whether the two attempts come from separate restores. Attempts from the same restore always share a founder's
    /// data directory, because two majorities overlap.
    pub fn is_separate_from(&self, other: &Self) -> bool {
        let mut founders = self.members.iter().filter(|it| *it.1 != 0);
        self.id != other.id && founders.all(|(node, it)| other.members.get(node) != Some(it))
    }
}

impl From<peer::RestoreAttempt> for RestoreAttempt {
    fn from(it: peer::RestoreAttempt) -> Self {
        Self {
            round: it.round,
            id: it.id,
            origin: it.origin,
            members: it.members.into_iter().zip(it.incarnations).collect(),
        }
    }
}

impl From<RestoreAttempt> for peer::RestoreAttempt {
    fn from(it: RestoreAttempt) -> Self {
        let (members, incarnations) = it.members.into_iter().unzip();
        Self {
            round: it.round,
            id: it.id,
            origin: it.origin,
            members,
            incarnations,
        }
    }
}

pub(super) fn latecomer(node: NodeId) -> Status {
    Status::failed_precondition(format!(
        "{LATECOMER} {}, which can join only with an empty data directory or a new restore of the same backup",
        HexId(node)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempts_are_separate_restores_only_without_a_common_founder() {
        let attempt = |id, incarnations: [u64; 3]| RestoreAttempt {
            round: 0,
            id,
            origin: 1,
            members: (1..=3).zip(incarnations).collect(),
        };
        let first = attempt(1, [11, 12, 0]);
        assert!(!first.is_separate_from(&first));
        assert!(!first.is_separate_from(&attempt(2, [0, 12, 13])));
        assert!(first.is_separate_from(&attempt(2, [21, 22, 0])));
    }
}
