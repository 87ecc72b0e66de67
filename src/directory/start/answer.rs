//! What a member's data directory holds, and which plan it supports. The peer port tells that in every phase.

use super::plan::{Peer, Plan};
use quorate_base::types::{ClusterId, NodeId};
use serde::{Deserialize, Serialize};

/// The untagged variants are all that 0.2.0 sends and understands.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// It has a member ID, but consensus isn't running yet. It may or may not have data.
    Starting(ClusterId),
    /// Its cluster and its term.
    Running(ClusterId, u64),
    /// No usable answer, and why.
    Silent(String),
    /// It has no data, and takes part in an automatic restore.
    #[serde(untagged)]
    Empty(Box<Status>),
    /// It has etcd's data, and takes part in a takeover.
    #[serde(untagged)]
    Etcd(TakeoverStatus),
}

impl Answer {
    pub fn plan(&self) -> Option<&Plan> {
        match self {
            Self::Empty(status) => status.plan.as_ref(),
            _ => None,
        }
    }

    /// Like [`Self::running`], but not in term 0. An initial member hasn't seen an election then, so its cluster doesn't
    /// really exist.
    pub fn founded(&self) -> Option<ClusterId> {
        self.running()
            .filter(|_| !matches!(self, Self::Running(_, 0)))
    }

    pub fn running(&self) -> Option<ClusterId> {
        match self {
            Self::Running(cluster, _) => Some(*cluster),
            _ => None,
        }
    }
}

/// The status of a member without data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    pub member: Peer,
    /// The URL of its archive.
    pub archive: String,
    /// The plan that it has staged.
    pub plan: Option<Plan>,
    /// The members according to its flags or its StatefulSet. 0.2.0 doesn't show them.
    #[serde(default)]
    pub listed: Vec<Listed>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listed {
    pub peer: Peer,
    /// The ID that it had, if the lost cluster was founded with the same URLs and token.
    pub id: NodeId,
}

/// A member's progress in the takeover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakeoverStatus {
    /// The ID of the new cluster, according to the member's flags.
    pub cluster: ClusterId,
    /// The ID of the etcd cluster that the member is taking over.
    pub etcd: u64,
    /// The term and index of the last entry in the member's etcd log.
    pub end: (u64, u64),
    /// Identifies the new state, once it is complete.
    pub origin: Option<u64>,
    /// The SHA-256 of the member's ticket.
    pub ticket_hash: [u8; 32],
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_of_the_last_release_are_understood_and_repeated() {
        let empty = r#"{"member":{"name":"a","urls":["u"]},"archive":"s3://b","plan":null}"#;
        let parsed: Answer = serde_json::from_str(empty).unwrap();
        assert!(matches!(parsed, Answer::Empty(_)), "{parsed:?}");
        serde_json::from_slice::<Status>(&serde_json::to_vec(&parsed).unwrap()).unwrap();
        let hash = ["7"; 32].join(",");
        let etcd = format!(
            r#"{{"cluster":18446744073709551615,"etcd":2,"end":[3,4],"origin":null,"ticket_hash":[{hash}]}}"#
        );
        let parsed: Answer = serde_json::from_str(&etcd).unwrap();
        assert_eq!(serde_json::to_string(&parsed).unwrap(), etcd);
        let running = serde_json::to_vec(&Answer::Running(1, 2)).unwrap();
        assert_eq!(
            serde_json::from_slice::<Answer>(&running).unwrap(),
            Answer::Running(1, 2)
        );
        serde_json::from_slice::<Status>(&running).unwrap_err();
    }
}
