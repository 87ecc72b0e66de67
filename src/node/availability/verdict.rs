//! What a member currently thinks of its own health. Requests, `/readyz` and `doctor` all read this one value.

use crate::NodeError;
use crate::missed_leaders::MissedLeaders;
use quorate_base::types::NodeId;
use std::time::Duration;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Availability {
    /// Has not caught up with a quorum since the process started. Serves nothing itself, but can take a detour.
    #[default]
    Starting,
    /// Like `Starting`, but the member has found no leader. Operators can still read its data.
    Stranded,
    Serving,
    /// The member lags, has a full disk, or is still catching up after either. It relays client requests to the leader.
    Relaying,
    /// The member lost its leader or can't connect to it, and has not caught up since. It serves only requests that
    /// need no quorum, and relays the others if a peer still has a leader.
    CutOff,
}

use Availability::{Relaying, Serving, Starting, Stranded};

/// Client commands are rejected once batches have been blocked for this long. Clients usually give up after five
/// seconds, and need time to try another member.
pub(crate) const BLOCKED_MAX: Duration = Duration::from_secs(2);

/// Why admitted writes haven't been sent to a leader.
#[derive(Clone, Copy)]
pub(crate) enum Obstacle {
    /// Earlier batches are still in flight.
    NoSlot,
    Missed(MissedLeaders),
    /// The link to the leader has been unusable for this long.
    Blocked(Duration),
}

impl Availability {
    /// Whether to reject the clients' unsent writes, so that the clients can try another member before their deadline.
    pub(crate) fn rejects_clients(self, obstacle: Obstacle) -> bool {
        match (obstacle, self) {
            (Obstacle::Blocked(time), _) => time > BLOCKED_MAX,
            (_, Self::CutOff) => true,
            (Obstacle::NoSlot, _) => false,
            // This member will relay the retry, and a relayed call needn't go directly to the leader.
            (Obstacle::Missed(missed), Self::Relaying) => missed.is_any(),
            (Obstacle::Missed(missed), _) => missed.are_too_many(),
        }
    }

    /// Whether the member has been part of a quorum since the process started.
    pub fn has_started(self) -> bool {
        !matches!(self, Starting | Stranded)
    }
}

/// Why writes through a member get no response although it hears a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteFault {
    Disconnected,
    /// The link from the leader delivers no entries. Relayed calls may get lost on the same link.
    Starved,
    /// An entry in this member's log has been uncommitted for longer than the request timeout.
    CommitOverdue,
}

impl WriteFault {
    pub(super) fn text(self) -> &'static str {
        match self {
            Self::Disconnected => "this member cannot connect to the leader's peer port",
            Self::Starved => "this member hears the leader, but receives no entries",
            Self::CommitOverdue => "writes are not committing; check the members' disks and links",
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Verdict {
    pub(super) state: Availability,
    pub(super) fault: Option<WriteFault>,
    /// Why this member's streams get no more events while those of other members still do.
    pub(super) stuck: Option<NodeError>,
    /// A peer that has a leader while this member has none or is starved, and can take its calls.
    pub(super) detour: Option<NodeId>,
    /// Whether the member has had a detour since it was last `Serving`.
    pub(super) has_detoured: bool,
    /// Whether the member has been `Relaying` or on standby since it was last `Serving`.
    pub(super) has_relayed: bool,
    /// Whether the member last started relaying because it lagged, rather than because its disk was full.
    pub(super) has_lagged: bool,
}

impl Verdict {
    /// Applies the current standby state to this verdict. That can't wait for the next health check, because the log
    /// stops accepting entries as soon as standby begins.
    pub(super) fn with_standby(mut self, is_on_standby: bool) -> Self {
        if is_on_standby {
            (self.has_relayed, self.has_lagged) = (true, false);
            if self.state == Serving {
                self.state = Relaying;
            }
        }
        self
    }

    pub(super) fn is_starved(self) -> bool {
        self.fault == Some(WriteFault::Starved)
    }

    pub(super) fn relay_cause(self) -> NodeError {
        match self.has_lagged {
            true => NodeError::Behind,
            false if !self.has_relayed => NodeError::NoQuorum,
            false => NodeError::DiskFull,
        }
    }
}
