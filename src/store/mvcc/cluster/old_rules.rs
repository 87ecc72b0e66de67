//! The rules for entries from below [`FLOOR`].
//!
//! No member proposes such entries any more, but old logs, backups and archives still contain them. They must be applied exactly
//! as they were then, or the state and its digest would differ. So never change a rule here.

use super::feature_level::{FLOOR, FeatureLevel};

const LARGE_DELETES: FeatureLevel = 1;
const SWEPT_TOKENS: FeatureLevel = 4;
const LARGER_DELETES: FeatureLevel = 7;
const ARCHIVE_ENCRYPTION: FeatureLevel = 9;
const DROP_HISTORY: FeatureLevel = 10;
const ENDED_BYTES: FeatureLevel = 12;
const LARGE_VALUES: FeatureLevel = 13;
const STAGING: FeatureLevel = 13;

/// The lowest limit that any level has had for a range delete or a lease revoke.
pub(crate) const LOWEST_BYTES_MAX: u64 = 128 << 20;

/// The limit for one command's range deletes, if it is lower than today's.
pub(crate) fn delete_bytes_max(level: FeatureLevel) -> Option<u64> {
    match level {
        ..LARGE_DELETES => Some(LOWEST_BYTES_MAX),
        LARGE_DELETES..LARGER_DELETES => Some(512 << 20),
        LARGER_DELETES.. => None,
    }
}

/// Whether a range delete is measured by the size of its pairs, instead of by the memory that it needs.
pub(crate) fn measures_deletes_by_size(level: FeatureLevel) -> bool {
    level < LARGE_DELETES
}

/// Whether the start of a token round deletes all expired tokens at once. Otherwise separate commands name the tokens
/// to delete.
pub(crate) fn expires_tokens_at_once(level: FeatureLevel) -> bool {
    level < SWEPT_TOKENS
}

/// Whether the progress of an encrypted archive is ignored.
pub(crate) fn ignores_encrypted_archive(level: FeatureLevel) -> bool {
    level < ARCHIVE_ENCRYPTION
}

/// Whether a compaction during a NOSPACE alarm drops all retained history.
pub(crate) fn alarm_drops_history(level: FeatureLevel) -> bool {
    level < DROP_HISTORY
}

/// Whether the quota estimates the bytes of superseded versions, because the head and the events don't count them.
pub(crate) fn estimates_ended_bytes(level: FeatureLevel) -> bool {
    level < ENDED_BYTES
}

/// Whether a large value is stored like a small one, instead of only in its event. The head then has no `large_bytes`.
pub(crate) fn stores_large_values_twice(level: FeatureLevel) -> bool {
    level < LARGE_VALUES
}

/// Whether a large change is written at once, instead of in steps.
pub(crate) fn writes_in_one_step(level: FeatureLevel) -> bool {
    level < STAGING
}

/// Whether a revoke stops after [`LOWEST_BYTES_MAX`], and leaves the lease and its other keys to the next revoke.
pub(crate) fn revokes_in_parts(level: FeatureLevel) -> bool {
    level < FLOOR
}

/// Whether the state doesn't record which leaders wrote its entries.
pub(crate) fn has_no_lineage(level: FeatureLevel) -> bool {
    level < FLOOR
}
