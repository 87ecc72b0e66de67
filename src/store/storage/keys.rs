//! The column families and the byte layout of their keys.
//!
//! Keys sort as bytes, so numbers are big-endian. `docs/storage-format.md` has an example of each.

/// A column family.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Family {
    /// user key -> the live version.
    Current,
    /// (revision, sub) -> the change.
    Events,
    /// (user key, descending revision) -> a version that was overwritten or deleted.
    History,
    /// lease ID -> the lease. Also has a (lease ID, user key) row for each attached key.
    Lease,
    /// The store's own metadata.
    Meta,
}

impl Family {
    pub const ALL: [Self; 5] = [
        Self::Current,
        Self::Events,
        Self::History,
        Self::Lease,
        Self::Meta,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Current => "current",
            Self::Events => "events",
            Self::History => "history",
            Self::Lease => "lease",
            Self::Meta => "meta",
        }
    }

    pub(super) fn position(self) -> usize {
        match self {
            Self::Current => 0,
            Self::Events => 1,
            Self::History => 2,
            Self::Lease => 3,
            Self::Meta => 4,
        }
    }
}

/// `meta`: the revision, compacted revision, applied position and counters. Every batch rewrites this small record.
pub const HEAD: &[u8] = b"head";
/// `meta`: the last membership and the position that it was applied at.
pub const MEMBERSHIP: &[u8] = b"membership";
/// `meta`: a member's published attributes, under `member/` + its ID.
pub const MEMBER_PREFIX: &[u8] = b"member/";
/// `meta`: the data directory that claimed a member ID, under `claim/` + the ID.
pub const CLAIM_PREFIX: &[u8] = b"claim/";
/// `meta`: a permanent record of a removed member, under `removed/` + its ID.
pub const REMOVED_PREFIX: &[u8] = b"removed/";
/// `meta`: whether a member's removal is only for its silence, under `lapsed/` + its ID.
pub const LAPSED_PREFIX: &[u8] = b"lapsed/";

/// `meta`: an empty row that exists while changes beyond the head's revision are staged.
pub const STAGED: &[u8] = b"staged";

/// `meta`: the target version, while a downgrade is in progress.
pub const DOWNGRADE: &[u8] = b"downgrade";
/// `meta`: how far the log has been archived, if archiving is enabled.
pub const ARCHIVED: &[u8] = b"archived";
/// `meta`: the place in an archive that the cluster was restored from. It starts with [`ARCHIVED`], so that a restore by
/// a version that doesn't know this row deletes it, instead of leaving an outdated source.
pub const RESTORED_FROM: &[u8] = b"archived-from";
/// `meta`: the restore that the cluster began with. It starts with [`ARCHIVED`] for the same reason.
pub const RESTORATION: &[u8] = b"archived-restoration";
/// `meta`: which leaders wrote the log. It starts with [`ARCHIVED`] for the same reason.
pub const LINEAGE: &[u8] = b"archived-lineage";
/// `meta`: an active alarm, under `alarm/` + its kind (one byte) + its member's ID. The value is empty.
pub const ALARM_PREFIX: &[u8] = b"alarm/";

/// `meta`: whether authentication is on, and the auth revision.
pub const AUTH: &[u8] = b"rights";
/// `meta`: a user, under `user/` + the name.
pub const USER_PREFIX: &[u8] = b"user/";
/// `meta`: a role, under `role/` + the name.
pub const ROLE_PREFIX: &[u8] = b"role/";
/// `meta`: the name for a user number, under `author/` + the number. It is never deleted.
pub const AUTHOR_PREFIX: &[u8] = b"author/";
/// `meta`: the number of tokens, and the current token aging round.
pub const TOKENS: &[u8] = b"tokens";
/// `meta`: a token's user, under `token/` + 16 bytes of the token's hash.
pub const TOKEN_PREFIX: &[u8] = b"token/";

/// `meta`: the member that serves a waiting Lock or Campaign call, under `waiter/` + the call's key.
pub const WAITER_PREFIX: &[u8] = b"waiter/";

/// `meta`: a quota and its usage, under `quota/` + its prefix.
pub const QUOTA_PREFIX: &[u8] = b"quota/";
/// `meta`: the revision that those rows are valid for.
pub const QUOTAS: &[u8] = b"quotas";

/// `meta`: a large value's size and the revision that superseded it, under `large/` + the key of its event. Only that
/// event holds the value.
pub const LARGE_PREFIX: &[u8] = b"large/";

/// Builds a `meta` key from a prefix and a name or ID.
pub fn of(prefix: &[u8], whose: &[u8]) -> Vec<u8> {
    [prefix, whose].concat()
}

pub fn alarm(kind: u8, node: u64) -> Vec<u8> {
    let mut key = ALARM_PREFIX.to_vec();
    key.push(kind);
    key.extend_from_slice(&node.to_be_bytes());
    key
}

pub fn member(node: u64) -> Vec<u8> {
    of_node(MEMBER_PREFIX, node)
}

pub fn claim(node: u64) -> Vec<u8> {
    of_node(CLAIM_PREFIX, node)
}

pub fn removed(node: u64) -> Vec<u8> {
    of_node(REMOVED_PREFIX, node)
}

pub fn lapsed(node: u64) -> Vec<u8> {
    of_node(LAPSED_PREFIX, node)
}

fn of_node(prefix: &[u8], node: u64) -> Vec<u8> {
    let mut key = prefix.to_vec();
    key.extend_from_slice(&node.to_be_bytes());
    key
}

pub const EVENT_KEY_BYTES: usize = 12;
pub type EventKey = [u8; EVENT_KEY_BYTES];

/// Stored revisions are never negative. A negative argument is encoded as 0, so it sorts first.
fn main_bytes(main: i64) -> [u8; 8] {
    u64::try_from(main).unwrap_or(0).to_be_bytes()
}

/// `events`: revision, then the number of the change within it.
pub fn event(main: i64, sub: u32) -> EventKey {
    let mut key = [0; EVENT_KEY_BYTES];
    key[..8].copy_from_slice(&main_bytes(main));
    key[8..].copy_from_slice(&sub.to_be_bytes());
    key
}

/// The reverse of [`event`].
pub fn split_event(key: &[u8]) -> Option<(i64, u32)> {
    let (main, sub) = key.split_first_chunk::<8>()?;
    let main = i64::try_from(u64::from_be_bytes(*main)).ok()?;
    Some((main, u32::from_be_bytes(sub.try_into().ok()?)))
}

/// `history`: the user key, escaped so that no key is a prefix of another (0x00 becomes 0x00 0xff,
/// the end is 0x00 0x00), then the complement of the revision so that newer versions come first.
///
/// `"a"` at revision 5 is `61 00 00 ff ff ff ff ff ff ff fa`.
pub fn history(key: &[u8], modified: i64) -> Vec<u8> {
    let mut encoded = history_prefix(key);
    push_revision(&mut encoded, modified);
    encoded
}

/// Appends the descending revision to a [`history_prefix`].
pub fn push_revision(prefix: &mut Vec<u8>, modified: i64) {
    let ascending = u64::from_be_bytes(main_bytes(modified));
    prefix.extend_from_slice(&(!ascending).to_be_bytes());
}

/// The prefix shared by all versions of `key`.
pub fn history_prefix(key: &[u8]) -> Vec<u8> {
    let mut encoded = Vec::with_capacity(key.len() + 10);
    for &byte in key {
        encoded.push(byte);
        if byte == 0 {
            encoded.push(0xff);
        }
    }
    encoded.extend_from_slice(&[0, 0]);
    encoded
}

/// Decodes a `history` key. Writes the user key into `key`, and returns the prefix's length and the revision. Returns
/// `None` if the bytes aren't a valid key.
pub fn split_history(encoded: &[u8], key: &mut Vec<u8>) -> Option<(usize, i64)> {
    key.clear();
    let (prefix, _) = encoded.split_last_chunk::<8>()?;
    let mut bytes = prefix.strip_suffix(&[0, 0])?.iter();
    while let Some(&byte) = bytes.next() {
        if byte == 0 && bytes.next() != Some(&0xff) {
            return None;
        }
        key.push(byte);
    }
    Some((prefix.len(), history_revision(encoded)?))
}

/// The revision at the end of a `history` key.
pub fn history_revision(encoded: &[u8]) -> Option<i64> {
    let (_, revision) = encoded.split_last_chunk::<8>()?;
    i64::try_from(!u64::from_be_bytes(*revision)).ok()
}

/// `lease`: the first byte of a lease's key. Leases are contiguous, so listing them doesn't scan the attached keys.
pub const LEASE_TAG: u8 = 0;
const ATTACHED_TAG: u8 = 1;
/// The length of a tag and a lease ID.
pub const LEASE_KEY_BYTES: usize = 9;

fn lease_key(tag: u8, id: i64) -> [u8; LEASE_KEY_BYTES] {
    let mut key = [tag; LEASE_KEY_BYTES];
    key[1..].copy_from_slice(&id.cast_unsigned().to_be_bytes());
    key
}

/// `lease`: a lease.
pub fn lease(id: i64) -> [u8; LEASE_KEY_BYTES] {
    lease_key(LEASE_TAG, id)
}

/// The reverse of [`lease`].
pub fn split_lease(key: &[u8]) -> Option<i64> {
    let id = key.strip_prefix(&[LEASE_TAG])?.try_into().ok()?;
    Some(u64::from_be_bytes(id).cast_signed())
}

/// `lease`: the prefix of a lease's attached keys. The user key follows it, unescaped.
pub fn attached_prefix(lease: i64) -> [u8; LEASE_KEY_BYTES] {
    lease_key(ATTACHED_TAG, lease)
}

/// `lease`: the exclusive upper bound of a lease's attached keys.
pub fn attached_end(lease: i64) -> [u8; LEASE_KEY_BYTES] {
    match lease.cast_unsigned().checked_add(1) {
        Some(next) => attached_prefix(next.cast_signed()),
        None => lease_key(ATTACHED_TAG + 1, 0),
    }
}

/// `lease`: the row that attaches a user key to a lease.
pub fn attached(lease: i64, key: &[u8]) -> Vec<u8> {
    let mut encoded = Vec::with_capacity(LEASE_KEY_BYTES + key.len());
    encoded.extend_from_slice(&attached_prefix(lease));
    encoded.extend_from_slice(key);
    encoded
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn history_keys_sort_by_key_then_newest_first(
            a in proptest::collection::vec(0u8..3, 0..6), b in proptest::collection::vec(0u8..3, 0..6),
            m in 0i64..5, n in 0i64..5,
        ) {
            let order = a.cmp(&b).then(n.cmp(&m));
            prop_assert_eq!(history(&a, m).cmp(&history(&b, n)), order);
        }

        #[test]
        fn history_keys_round_trip(a in proptest::collection::vec(any::<u8>(), 0..20), m in 0i64..) {
            let mut key = Vec::new();
            let (prefix, revision) = split_history(&history(&a, m), &mut key).unwrap();
            prop_assert_eq!((&key, revision), (&a, m));
            prop_assert_eq!(prefix, history_prefix(&a).len());
        }

        #[test]
        fn lease_rows_sort_before_attachment_rows_which_are_grouped_by_lease(
            a in any::<i64>(), b in any::<i64>(), key in proptest::collection::vec(any::<u8>(), 1..9),
        ) {
            prop_assert_eq!(split_lease(&lease(a)), Some(a));
            let attached = attached(a, &key);
            prop_assert_eq!(split_lease(&attached), None);
            prop_assert!(lease(b)[..] < attached[..]);
            prop_assert_eq!(attached.starts_with(&attached_prefix(b)), a == b);
            let among_those_of = attached_prefix(b)[..] < attached[..] && attached[..] < attached_end(b)[..];
            prop_assert_eq!(among_those_of, a == b);
        }

        #[test]
        fn garbage_keys_cause_no_panic(a in proptest::collection::vec(any::<u8>(), 0..30)) {
            split_history(&a, &mut Vec::new());
            split_event(&a);
            split_lease(&a);
        }
    }
}
