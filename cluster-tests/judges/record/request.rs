//! What a client that knows all endpoints saw: the outcome of each request after all of its retries.

use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The time limit for a request, including its retries.
pub const DEADLINE: Duration = Duration::from_secs(5);
/// The key of [`Kind::PlainPut`]. Each value starts with the time at which its put was sent, and a colon.
pub const PLAIN_KEY: &str = "plain-client/key";
/// The key that the model of the Go client writes.
pub const GO_KEY: &str = "go-client/key";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Request {
    pub kind: Kind,
    /// Microseconds since the run began.
    pub invoked: u64,
    pub completed: u64,
    /// The members that the request was sent to, without duplicates and with the most recent last. Empty if the client
    /// had no connection.
    pub asked: Vec<usize>,
    /// How often it was sent.
    #[serde(default)]
    pub attempts: usize,
    /// The cluster's members at the time.
    pub members: Vec<usize>,
    /// The members to which the client had no connection when the request began, and when it had last dialed each.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dialed: Vec<(usize, u64)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    Put,
    /// A linearizable read.
    Get,
    /// The time that a watch waits for the event of an acknowledged put.
    Event,
    /// The time from one renewal of a lease to the next. An error means that the lease is lost.
    Lease,
    /// A watch that has ended permanently. The time counts from its last response.
    Watch,
    /// A put by another client, which knows one endpoint and never retries.
    PlainPut,
    /// An undo that reported success, sent by a separate client. The request's `error` is set if the undo didn't
    /// restore the keys, and says what is wrong.
    Undo,
}

impl Request {
    /// Whether it failed because a deadline passed, on either side.
    pub fn is_timeout(&self) -> bool {
        self.says("timed out") || self.says("DeadlineExceeded") || self.says("Timeout expired")
    }

    pub fn is_nospace(&self) -> bool {
        self.says("database space exceeded")
    }

    fn says(&self, text: &str) -> bool {
        self.error.as_ref().is_some_and(|it| it.contains(text))
    }
}

impl Kind {
    /// What an error means to the application.
    pub fn failure(self) -> &'static str {
        match self {
            Self::Put | Self::PlainPut => "A put failed",
            Self::Undo => "An undo left a wrong value",
            Self::Get => "A get failed",
            Self::Event => "A watch fell behind",
            Self::Lease => "A lease was lost",
            Self::Watch => "A watch was ended",
        }
    }
}
