//! The steps that are sent to both stores.

use super::call::Call;
use quorate_proto::etcdserverpb::WatchCreateRequest;

/// Watch streams that are open at the same time.
pub const STREAMS: usize = 4;

#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    Call(Call),
    Watch { stream: usize, what: WatchStep },
}

#[derive(Clone, Debug, PartialEq)]
pub enum WatchStep {
    Create(WatchCreateRequest),
    Cancel(i64),
    Progress,
    /// Waits until both sides have received all events so far, and compares them.
    Compare,
    /// Closes the stream and opens a new one.
    Close,
}

impl Step {
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Call(call) => call.name().1,
            Self::Watch { what, .. } => match what {
                WatchStep::Create(_) => "watch create",
                WatchStep::Cancel(_) => "watch cancel",
                WatchStep::Progress => "watch progress",
                WatchStep::Compare => "watch compare",
                WatchStep::Close => "watch close",
            },
        }
    }
}
