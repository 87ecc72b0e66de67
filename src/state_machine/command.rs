//! What the log says: our own commands, versioned apart from the wire.
//!
//! Everything here was validated at the door (`api/validate.rs`); apply still refuses, never panics.

use crate::types::{KeyRange, LeaseId, NodeId, RangeQuery, Revision};
use bytes::Bytes;

pub use crate::mvcc::{
    Alarm, AlarmKind, Archived, DowngradeTarget, FeatureLevel, Fence, MemberAttributes, TokenId,
};
use crate::rights::Rights;
pub use crate::rights::{Caller, Change};
pub use crate::types::LeaseMark;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    Put(Put),
    DeleteRange(DeleteRange),
    Txn(Txn),
    Compact {
        revision: Revision,
    },
    /// A member tells the cluster its name and client URLs when it starts (etcd's "publish").
    PublishMember(MemberAttributes),
    /// `ttl` in seconds, raised to the least there is by the member that was asked.
    LeaseGrant {
        id: LeaseId,
        ttl: i64,
    },
    /// With a fence: by the leader's clock. Without: a client wants it.
    LeaseRevoke {
        id: LeaseId,
        fence: Option<Fence>,
    },
    /// How much is left of some leases, as the leader of `term` sees it.
    LeaseCheckpoint {
        term: u64,
        marks: Vec<LeaseMark>,
    },
    /// A member binds its id to its data directory, before it takes part in anything that counts.
    /// The first directory keeps the id; any other is refused.
    ClaimMember {
        node: NodeId,
        incarnation: u64,
    },
    /// Raises an alarm, or clears it.
    Alarm(AlarmChange),
    /// Notes that the cluster is to be taken down to a version; `None` that it is not.
    Downgrade {
        target: DowngradeTarget,
    },
    /// Every member knows this level: what begins with it may begin.
    RaiseLevel {
        level: FeatureLevel,
    },
    /// The leader keeps what compactions make unreadable: from `since` on, which was the newest revision so long ago. A
    /// retention of 0 keeps nothing.
    KeepPast {
        since: Revision,
        retention_ms: u64,
    },
    /// The leader of `term` says how far the log is archived. `None` ends the archive.
    Archived {
        term: u64,
        archived: Option<Archived>,
    },
    /// A step of another cluster's history.
    Fill(Fill),
    /// Turns authentication on or off, or changes users and roles.
    ChangeRights(Change),
    /// A user has shown the password that was set at `password_at`, and gets a token.
    IssueToken {
        id: TokenId,
        user: Box<str>,
        password_at: u64,
    },
    /// In which rounds tokens were used here; and the leader begins the next round.
    AgeTokens {
        used: Vec<(TokenId, u64)>,
        next: Option<u64>,
    },
}

/// A cluster that holds nothing is filled with all that another one has, in steps. Meanwhile the alarm [`FILLED`] is on, and
/// everybody else is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fill {
    /// Up to where the other cluster was compacted; -1: never.
    pub compacted: Revision,
    /// Rows as etcd's files have them: whole revisions, in order.
    pub rows: Vec<(Bytes, Bytes)>,
    /// With the last step: users and roles.
    pub last: Option<Box<Rights>>,
}

/// Raised for no member, but for as long as a cluster is being filled.
pub const FILLED: Alarm = Alarm {
    kind: AlarmKind::Corrupt,
    member: 2,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AlarmChange {
    pub alarm: Alarm,
    pub on: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Put {
    pub key: Bytes,
    pub value: Bytes,
    pub lease: LeaseId,
    pub prev_kv: bool,
    pub ignore_value: bool,
    pub ignore_lease: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeleteRange {
    pub range: KeyRange,
    pub prev_kv: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Txn {
    pub compare: Vec<Compare>,
    pub success: Vec<Operation>,
    pub failure: Vec<Operation>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    Range(RangeQuery),
    Put(Put),
    DeleteRange(DeleteRange),
    Txn(Txn),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compare {
    pub range: KeyRange,
    pub relation: Relation,
    pub target: CompareTarget,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    Equal,
    Greater,
    Less,
    NotEqual,
}

/// The target together with the value to compare with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CompareTarget {
    Version(i64),
    Create(Revision),
    Mod(Revision),
    Value(Bytes),
    Lease(LeaseId),
}
