//! The types that every crate uses: identities, revisions, key ranges, key-value pairs.
//!
//! Revisions, versions and leases are `i64`, as in etcd's protocol, so that the API layers needn't convert them.

use bytes::Bytes;
use std::fmt;

/// The prefix of the error from a member that is starting or has no quorum. The request had no effect, so even a write
/// can be retried on another member.
pub const NOT_SERVING: &str = "quorate: this member does not serve yet";

/// The metadata key with which a client asks for a backup in Quorate's own format. That format copies RocksDB's files, while
/// etcd's is built row by row.
pub const OWN_FORMAT: &str = "quorate-backup";
/// The error from a member that has a full disk and cannot relay the call. The request had no effect.
#[doc(hidden)]
pub const DISK_FULL: &str = "etcdserver: no space left on the disk of this member";
/// The metadata key with which a client says that it knows other endpoints, so it would rather be rejected than wait
/// for a member that is starting.
#[doc(hidden)]
pub const HAS_ALTERNATIVES: &str = "quorate-has-alternatives";
/// The metadata key with which a client asks for the status `Aborted` if a defragmentation is incomplete.
#[doc(hidden)]
pub const REPORTS_PARTIAL: &str = "quorate-reports-partial";

/// The metadata key with the [`NameTag`] of the member that a request adds, in decimal.
#[doc(hidden)]
pub const NAME_TAG: &str = "quorate-name-tag";

/// A hash of a new member's name, which becomes the end of its ID. etcd's API lists no name until a member has started, so
/// this lets the commands find such a member by the name that it was added with.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NameTag(pub u32);

impl NameTag {
    const MASK: NodeId = 0xff_ffff;

    /// FNV-1a.
    pub fn of(name: &str) -> Self {
        let step = |hash: u32, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
        Self(name.bytes().fold(0x811c_9dc5, step))
    }

    pub fn added_to(self, id: NodeId) -> NodeId {
        (id & !Self::MASK) | (NodeId::from(self.0) & Self::MASK)
    }
}

/// The metadata key with which a login asks for a token that no other client shares, so that it can log out.
#[doc(hidden)]
pub const PRIVATE_TOKEN: &str = "quorate-private-token";

/// A member's identity inside Raft. The API calls it the *member ID*.
pub type NodeId = u64;

/// The identity of a cluster: every peer call carries it.
pub type ClusterId = u64;

/// The main revision of the store: 1 when empty, +1 for each change of state.
pub type Revision = i64;

/// The identity of a lease; 0 means "no lease".
pub type LeaseId = i64;

/// Formats an ID as etcd does in logs and tables: lowercase hexadecimal without padding.
pub struct HexId(pub u64);

impl fmt::Display for HexId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:x}", self.0)
    }
}

/// A lease's replicated state. Its times are whole seconds. Only the leader tracks when it expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    pub id: LeaseId,
    /// The granted TTL.
    pub ttl: i64,
    /// The remaining TTL at the last checkpoint. 0 means the full TTL: there has been no checkpoint since the last
    /// renewal.
    pub remaining: i64,
    /// The index of the log entry that granted it. This distinguishes it from an earlier lease with the same ID.
    pub granted_at: u64,
}

/// A checkpoint of a lease's remaining TTL, taken by the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseMark {
    pub id: LeaseId,
    /// The [`Lease::granted_at`] of the lease that this applies to.
    pub granted_at: u64,
    /// In seconds. 0 clears an earlier checkpoint.
    pub remaining: i64,
}

/// A position in the Raft log. Each term has one leader (`leader_id_std`), so a term and an index always identify the
/// same entry. Ordered by term, then index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position {
    pub term: u64,
    pub index: u64,
}

impl fmt::Display for Position {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}.{}", self.term, self.index)
    }
}

/// A key with its value and metadata at one revision (`mvccpb.KeyValue`).
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct KeyValue {
    pub key: Bytes,
    /// The revision of the put that created the key, or recreated it after its last deletion.
    pub create_revision: Revision,
    /// Revision of the last put.
    pub mod_revision: Revision,
    /// The number of puts since the key was created or last recreated, starting at 1.
    pub version: i64,
    pub value: Bytes,
    pub lease: LeaseId,
}

/// Where a key range ends (etcd's `range_end`).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum RangeEnd {
    /// `range_end` is empty: only the start key.
    Single,
    /// Exclusive end. An end at or before the start is an empty range, not an error.
    Before(Bytes),
    /// `range_end` is one zero byte: every key from the start on.
    Unbounded,
}

/// A half-open range of keys, equivalent to etcd's (`key`, `range_end`) pair.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct KeyRange {
    pub start: Bytes,
    pub end: RangeEnd,
}

impl KeyRange {
    /// Converts etcd's pair. The caller must already have rejected an empty `key`.
    pub fn from_wire(key: Bytes, range_end: Bytes) -> Self {
        let end = match range_end.as_ref() {
            [] => RangeEnd::Single,
            [0] => RangeEnd::Unbounded,
            _ => RangeEnd::Before(range_end),
        };
        Self { start: key, end }
    }

    /// All keys with this prefix. An empty prefix matches every key, and its range starts at `\0` because keys are
    /// never empty.
    pub fn prefix(prefix: Bytes) -> Self {
        if prefix.is_empty() {
            return Self::from_wire(Bytes::from_static(&[0]), Bytes::from_static(&[0]));
        }
        let end = prefix_end(&prefix);
        Self::from_wire(prefix, end)
    }

    /// The inverse of [`Self::from_wire`]: etcd's `range_end` for this range.
    pub fn wire_end(&self) -> Bytes {
        match &self.end {
            RangeEnd::Single => Bytes::new(),
            RangeEnd::Before(end) => end.clone(),
            RangeEnd::Unbounded => Bytes::from_static(&[0]),
        }
    }

    pub fn single(key: Bytes) -> Self {
        Self {
            start: key,
            end: RangeEnd::Single,
        }
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        match &self.end {
            RangeEnd::Single => key == self.start,
            RangeEnd::Before(end) => key >= self.start.as_ref() && key < end.as_ref(),
            RangeEnd::Unbounded => key >= self.start.as_ref(),
        }
    }
}

/// The first key after all keys with this prefix, as an etcd `range_end`.
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    let kept = prefix.iter().rposition(|byte| *byte < 0xff);
    let Some(last) = kept else {
        return Bytes::from_static(b"\0");
    };
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    end.into()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum SortOrder {
    #[default]
    None,
    Ascend,
    Descend,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum SortTarget {
    #[default]
    Key,
    Version,
    Create,
    Mod,
    Value,
}

/// A validated `RangeRequest` without its consistency level, which the store doesn't need.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeQuery {
    pub range: KeyRange,
    /// At most this many pairs; zero or negative means no limit.
    pub limit: i64,
    /// Zero or negative means the latest.
    pub revision: Revision,
    pub sort_order: SortOrder,
    pub sort_target: SortTarget,
    pub keys_only: bool,
    pub count_only: bool,
    /// Inclusive bounds on the revisions of the returned keys. 0 means no bound.
    pub min_mod_revision: Revision,
    pub max_mod_revision: Revision,
    pub min_create_revision: Revision,
    pub max_create_revision: Revision,
}

impl RangeQuery {
    /// Everything in `range` at the latest revision, in key order.
    pub fn latest(range: KeyRange) -> Self {
        Self {
            range,
            limit: 0,
            revision: 0,
            sort_order: SortOrder::None,
            sort_target: SortTarget::Key,
            keys_only: false,
            count_only: false,
            min_mod_revision: 0,
            max_mod_revision: 0,
            min_create_revision: 0,
            max_create_revision: 0,
        }
    }
}

/// The result of a [`RangeQuery`].
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct RangeResult {
    pub kvs: Vec<KeyValue>,
    /// Whether `limit` left out any keys that pass the filters.
    pub more: bool,
    /// The number of live keys in the range at that revision. As in etcd, it ignores the limit and the filters.
    pub count: i64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_end_increments_the_last_byte_below_0xff() {
        assert_eq!(prefix_end(b"a"), "b");
        assert_eq!(prefix_end(b"a\xff\xff"), "b");
        assert_eq!(prefix_end(b"\xff\xff"), "\0");
        assert_eq!(prefix_end(b"a\xfe"), &b"a\xff"[..]);
        assert!(KeyRange::prefix(Bytes::new()).contains(b"\0"));
    }
}
