//! What each member did when it was asked to serve at the end of a run.

use serde::{Deserialize, Serialize};

/// One duty of one member. Times are microseconds since the run began.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct RollCallAnswer {
    /// The members that were healthy and connected, and so had to serve.
    pub core: Vec<usize>,
    pub node: usize,
    pub duty: Duty,
    /// When the roll call began.
    pub asked: u64,
    /// When the member did its duty, or the roll call gave up.
    pub ended: u64,
    /// The last error, if the member never succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Duty {
    Write,
    /// A linearizable read.
    Read,
    Renew,
    Watch,
    /// The member's own state reaches a revision that was written during the roll call.
    Converge,
}

impl Duty {
    pub const ALL: [Self; 5] = [
        Self::Write,
        Self::Read,
        Self::Renew,
        Self::Watch,
        Self::Converge,
    ];

    /// Completes the sentence "n1 did not ...".
    pub fn text(self) -> &'static str {
        match self {
            Self::Write => "serve a write",
            Self::Read => "serve a read",
            Self::Renew => "renew a lease",
            Self::Watch => "deliver an event",
            Self::Converge => "catch up",
        }
    }
}
