//! The commands in the log. They are Quorate's own types, versioned separately from etcd's wire protocol.
//!
//! The API has already validated them (`src/companions/etcd-requests/validate.rs`). Even so, apply rejects an invalid
//! command and never panics.

use bytes::Bytes;
use quorate_base::types::{KeyRange, LeaseId, NodeId, RangeQuery, Revision};

use crate::auth::AuthStore;
pub use crate::auth::{Caller, Change};
pub use crate::mvcc::waiters::{Host, Join, WaiterChange, WaiterStep};
pub use crate::mvcc::{
    Alarm, AlarmKind, Archived, Counted, Cut, DowngradeTarget, FeatureLevel, Fence,
    MemberAttributes, Shortage, TokenId,
};
use crate::mvcc::{Purpose, feature_level};
pub use quorate_base::types::LeaseMark;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    Put(Put),
    DeleteRange(DeleteRange),
    Txn(Txn),
    Compact {
        revision: Revision,
    },
    /// Announces a member's name and client URLs when it starts (etcd's "publish").
    PublishMember(MemberAttributes),
    /// Grants a lease for `ttl` seconds. The member that received the request has already raised `ttl` to the minimum
    /// TTL.
    LeaseGrant {
        id: LeaseId,
        ttl: i64,
    },
    /// Revokes a lease. `fence` is set if the lease expired on the leader's clock, and is `None` if a client revoked
    /// it.
    LeaseRevoke {
        id: LeaseId,
        fence: Option<Fence>,
    },
    /// Records the remaining TTL of some leases, as measured by the leader of `term`.
    LeaseCheckpoint {
        term: u64,
        marks: Vec<LeaseMark>,
    },
    /// Binds a member's ID permanently to its data directory, before the member plays any real part in the cluster. The
    /// first directory to claim the ID keeps it, and claims from other directories are rejected.
    ClaimMember {
        node: NodeId,
        incarnation: u64,
    },
    /// Records, right before a member is removed, whether that is only because it has been silent. Its machine is then
    /// allowed to join again.
    MarkLapsed {
        node: NodeId,
        has_lapsed: bool,
    },
    /// Raises an alarm, or clears it.
    Alarm(AlarmChange),
    /// Records the version that the cluster will be downgraded to. `None` cancels the downgrade.
    Downgrade {
        target: DowngradeTarget,
    },
    /// Enables a feature level that every member supports.
    RaiseLevel {
        level: FeatureLevel,
    },
    /// Retains compacted history for undo, from revision `since` on. `since` is the revision that was current
    /// `retention_ms` ago, by the leader's clock. A retention of 0 keeps nothing.
    SetUndoRetention {
        since: Revision,
        retention_ms: u64,
    },
    /// Drops retained history before its period has ended, because space is short.
    DropHistory {
        cut: Cut,
        shortage: Shortage,
    },
    /// Records how far the leader of `term` has archived the log. `None` ends archiving.
    Archived {
        term: u64,
        archived: Option<Archived>,
    },
    /// Imports part of another cluster's history.
    Fill(Fill),
    /// Turns authentication on or off, or changes users and roles.
    ChangeAuth(Change),
    /// Issues a token to a user who presented the password that was set at auth revision `password_at`.
    IssueToken {
        id: TokenId,
        user: Box<str>,
        password_at: u64,
    },
    /// Reports the aging round in which each token was last used on the proposing member. The leader sets `next` to
    /// start the next round.
    AgeTokens {
        used: Vec<(TokenId, u64)>,
        next: Option<u64>,
    },
    /// Deletes a token, because its client has logged out.
    EndToken {
        id: TokenId,
    },
    /// Gives a prefix a quota, or changes its limit.
    SetQuota(Box<Counted>),
    RemoveQuota {
        prefix: Bytes,
    },
    /// Records that a Lock or Campaign call has stopped waiting.
    Waiter(WaiterChange),
}

/// One step in copying all of another cluster's data into an empty cluster. The [`FILLED`] alarm is active until the
/// last step, so that requests from other clients are rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fill {
    /// The source cluster's compacted revision, or -1 if it was never compacted.
    pub compacted: Revision,
    /// Rows in etcd's file format, and [leases](Self::lease_row). A step contains whole revisions, in order.
    pub rows: Vec<(Bytes, Bytes)>,
    /// The users and roles. Set only in the last step.
    pub last: Option<Box<AuthStore>>,
}

impl Fill {
    /// The row of a lease. Its key is shorter than that of any change.
    pub fn lease_row(id: LeaseId, ttl: i64) -> (Bytes, Bytes) {
        let [id, ttl] = [id, ttl].map(|it| Bytes::copy_from_slice(&it.to_be_bytes()));
        (id, ttl)
    }

    /// The ID and the TTL, if this is a [lease's row](Self::lease_row).
    pub(super) fn read_lease(key: &[u8], value: &[u8]) -> Option<(LeaseId, i64)> {
        let number = |bytes: &[u8]| bytes.try_into().ok().map(i64::from_be_bytes);
        number(key).zip(number(value))
    }
}

/// The alarm that is active while a cluster imports another cluster's data. Its member ID is a placeholder.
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
    /// Set if a Lock or Campaign call puts its key with this transaction. Never set in a nested one.
    pub join: Option<Box<Join>>,
}

impl Txn {
    /// An undo marks its transactions with this `limit` on the first read of the failure branch. That reads a single key,
    /// so the mark has no effect on etcd or at a lower feature level.
    pub const UNDO_MARK: i64 = u32::from_be_bytes(*b"undo") as i64;

    pub fn purpose(&self, level: FeatureLevel) -> Purpose {
        match self.failure.first() {
            Some(Operation::Range(read))
                if read.limit == Self::UNDO_MARK && level >= feature_level::UNDO_RESERVE =>
            {
                Purpose::Undo
            }
            _ => Purpose::Write,
        }
    }

    /// Visits this transaction, and those nested in either branch. The recursion is bounded, because the API rejects deep
    /// nesting.
    pub fn each_nested<'t>(&'t self, visit: &mut dyn FnMut(&'t Self)) {
        visit(self);
        for operation in self.success.iter().chain(&self.failure) {
            if let Operation::Txn(nested) = operation {
                nested.each_nested(visit);
            }
        }
    }

    /// The branches that can run. Without compares, that is only the first.
    pub fn possible_branches(&self) -> impl Iterator<Item = &[Operation]> {
        let failure = (!self.compare.is_empty()).then_some(&self.failure[..]);
        [&self.success[..]].into_iter().chain(failure)
    }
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

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Relation {
    Equal,
    Greater,
    Less,
    NotEqual,
}

/// The field that a compare tests, together with the value to compare it with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CompareTarget {
    Version(i64),
    Create(Revision),
    Mod(Revision),
    Value(Bytes),
    Lease(LeaseId),
}
