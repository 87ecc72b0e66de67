//! What the clients and the judges agree on: the workloads, their keys and deadline, and what a user may do.

use crate::feature::Feature;
use crate::record::call::{Right, queue_key};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The deadline of every call. It is longer than an election, so that a member can still respond after one.
pub const DEADLINE: Duration = Duration::from_millis(1500);
/// The workload name under which probes are recorded.
pub const PROBE: &str = "probe";
/// The lock whose queue the contenders share.
pub const QUEUE: &str = "lock/queue";
/// A lock that is never released, so that every caller gives up.
pub const BLOCKED_QUEUE: &str = "lock/queue-blocked";
/// After it gives up, a caller of that lock sends this many writes in a row to each of its members. Leaving the queue
/// takes a member fewer steps than that.
pub const LEAVING_STEPS: usize = 8;
/// The error for a token that is unknown or no longer valid.
pub const INVALID_TOKEN: &str = "invalid auth token";

/// A workload. Its keys begin with its name and a slash.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    clap::ValueEnum,
)]
#[serde(rename_all = "kebab-case")]
pub enum Workload {
    /// Reads, writes, deletes and compare-and-swaps by value on a few registers.
    Register,
    /// Adds each element to a set once, and reads the whole set.
    Set,
    /// Transfers between accounts in transactions, and reads all accounts at current and older revisions.
    Bank,
    /// Appends to lists in transactions.
    Append,
    /// Writes keys and watches them on every member, across reconnects.
    Watch,
    /// Checks that keys live as long as their leases, and not much longer.
    Lease,
    /// Writes under a lock, including writes by clients that don't know that they have lost it. Also calls Lock and
    /// Campaign, gives up, and retries at other members.
    Lock,
    /// Compactions, with readers and watchers at old revisions.
    Compaction,
    /// Serializable reads, which can be stale but must return a state that existed.
    Serializable,
    /// The request patterns of a Kubernetes control plane: guarded updates, paged lists and watches.
    Kubernetes,
    /// Changes users' permissions while they send requests. Enables auth for the whole cluster.
    Users,
}

impl Workload {
    pub const ALL: [Self; 11] = [
        Self::Register,
        Self::Set,
        Self::Bank,
        Self::Append,
        Self::Watch,
        Self::Lease,
        Self::Lock,
        Self::Compaction,
        Self::Serializable,
        Self::Kubernetes,
        Self::Users,
    ];

    /// The workloads that don't need auth to be enabled.
    pub const OPEN: &'static [Self] = Self::ALL.split_at(10).0;

    /// The workloads that affect only their own keys.
    pub const CONFINED: &'static [Self] = &[
        Self::Register,
        Self::Set,
        Self::Bank,
        Self::Append,
        Self::Watch,
        Self::Lease,
        Self::Lock,
        Self::Serializable,
        Self::Kubernetes,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Register => "register",
            Self::Set => "set",
            Self::Bank => "bank",
            Self::Append => "append",
            Self::Watch => "watch",
            Self::Lease => "lease",
            Self::Lock => "lock",
            Self::Compaction => "compaction",
            Self::Serializable => "serializable",
            Self::Kubernetes => "kubernetes",
            Self::Users => "users",
        }
    }

    pub fn needs(self) -> &'static [Feature] {
        use Feature::{
            Compaction, Delete, Filters, GuardedWrites, History, Leases, Put, Ranges, Transactions,
            Users, Versions, Watch,
        };
        match self {
            Self::Register => &[Put, Delete, Transactions],
            Self::Set => &[Put, Ranges],
            Self::Bank => &[Transactions, Ranges, History, Versions],
            Self::Append => &[Transactions],
            Self::Watch => &[Put, Delete, Transactions, Watch, Filters],
            Self::Lease => &[Put, Leases],
            Self::Lock => &[Put, Leases, Transactions, Versions],
            Self::Compaction => &[Put, Delete, Ranges, History, Compaction, Watch],
            Self::Serializable => &[Transactions, Ranges],
            Self::Kubernetes => &[GuardedWrites, Ranges, History, Watch],
            Self::Users => &[Put, Ranges, Users],
        }
    }
}

/// A second key on a contender's lease, which disappears only when that lease ends.
pub fn witness(lease: i64) -> String {
    queue_key("lock/witness", lease)
}

/// A user's permissions after the changes so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Permissions {
    pub is_there: bool,
    /// How many times the user has been created. Roles and tokens from before the last deletion are invalid.
    pub life: u32,
    role_is_there: bool,
    has_role: bool,
    role_has_keys: bool,
}

impl Permissions {
    #[must_use]
    pub fn after(mut self, right: Right, is_given: bool) -> Self {
        match right {
            Right::Login => {
                self.is_there = is_given;
                self.life += u32::from(is_given);
                self.has_role = false;
            }
            Right::Role => {
                self.role_is_there = is_given;
                self.has_role = false;
                self.role_has_keys = false;
            }
            Right::Member => self.has_role = is_given,
            Right::Keys => self.role_has_keys = is_given,
        }
        self
    }

    /// Whether the user can read and write their keys.
    pub fn has_keys(self) -> bool {
        self.is_there && self.has_role && self.role_has_keys
    }

    /// The changes that a member would accept: grants of what is missing, and revokes of what is present.
    pub fn possible(self) -> Vec<(Right, bool)> {
        let mut all = vec![
            (Right::Login, !self.is_there),
            (Right::Role, !self.role_is_there),
        ];
        if self.role_is_there {
            all.push((Right::Keys, !self.role_has_keys));
        }
        if self.role_is_there && self.is_there {
            all.push((Right::Member, !self.has_role));
        }
        all
    }
}
