//! A call by a client, with its outcome and its time.

use super::call::{Answer, Call, Done};
use serde::{Deserialize, Serialize};

/// One call, as its client saw it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Operation {
    /// The client's name, such as `bank.3`. A client has one operation outstanding.
    pub client: String,
    /// The [`crate::workload::Workload::name`]. A workload's keys begin with its name and a slash.
    pub workload: String,
    /// The member that the request was sent to, counted from 1.
    pub node: usize,
    /// Microseconds since the run began.
    pub invoked: u64,
    pub completed: u64,
    /// The auth token sent with the request. `None` if the client acted as root or auth was disabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    pub call: Call,
    pub outcome: Outcome,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome {
    Ok {
        header: Header,
        answer: Answer,
    },
    /// An error that guarantees that the request had no effect.
    Refused(String),
    /// Any other error, or no response. The request can take effect at most once, now or later.
    Unknown(String),
}

/// The response header.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The store's revision when it responded.
    pub revision: i64,
    pub term: u64,
    pub member: u64,
}

impl Operation {
    pub fn answer(&self) -> Option<(&Header, &Answer)> {
        match &self.outcome {
            Outcome::Ok { header, answer } => Some((header, answer)),
            Outcome::Refused(_) | Outcome::Unknown(_) => None,
        }
    }

    pub fn is_ok(&self) -> bool {
        self.answer().is_some()
    }

    /// Whether the response proves that the cluster has just committed something.
    ///
    /// Three kinds of response don't. A leader that can't commit still renews leases. A transaction whose branch only
    /// reads needs no commit. And a Lock or Campaign can respond long after its commit.
    pub fn is_acknowledged_write(&self) -> bool {
        match (&self.call, self.answer()) {
            (Call::KeepAlive { .. } | Call::Acquire { .. }, _) | (_, None) => false,
            (_, Some((_, Answer::Txn { done, .. }))) => {
                done.iter().any(|it| !matches!(it, Done::Get(_)))
            }
            (call, Some(_)) => call.writes(),
        }
    }

    /// The latest time at which the operation can take effect. For a write with an unknown outcome, this is `u64::MAX`.
    pub fn settled(&self) -> u64 {
        match self.outcome {
            Outcome::Unknown(_) if self.call.writes() => u64::MAX,
            _ => self.completed,
        }
    }
}
