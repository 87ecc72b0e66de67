//! Keeps `HashKV` of a revision the same after a compaction to that revision (etcd `storage/mvcc/hash.go`).
//!
//! The hash of a revision covers every change since the previous compaction. Compacting to that revision removes those
//! changes, which would alter the hash. Members that compact at different times, or an operator who asks twice, would
//! then see a false mismatch. So the hash is computed before the changes are removed, and the last ten such hashes are
//! cached. As in etcd, they are lost when the member stops.
//!
//! This costs a scan of the live keys and the changes at each compaction, so large stores skip it
//! ([`SCANNED_BYTES_MAX`]).

use super::hash_kv::{Abandoned, KvHash, hash_since};
use crate::mvcc::{Head, ReadView};
use parking_lot::Mutex;
use quorate_base::types::Revision;
use std::collections::VecDeque;

const KEPT: usize = 10;

/// A compaction's hash is computed only if the live data and the compacted events together fit in this size.
/// Scanning this many bytes takes about 200 ms.
const SCANNED_BYTES_MAX: u64 = 64 << 20;

/// A compaction whose hash has not been computed yet.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Due {
    revision: Revision,
    /// The previous compacted revision.
    since: Revision,
}

/// Invariant: while a hash is pending (`due`), the changes that it covers are still on disk.
#[derive(Default)]
pub struct CompactionHashes {
    /// The apply thread takes this lock, so never hold it for long.
    due: Mutex<Option<Due>>,
    /// Computed hashes, oldest first. Locked while one is being computed.
    made: Mutex<VecDeque<KvHash>>,
}

impl CompactionHashes {
    /// Called for every batch. If the batch contains a compaction, that compaction's hash becomes the pending one,
    /// replacing any other.
    pub fn note(&self, before: &Head, now: &Head) {
        if before.compacted == now.compacted {
            return;
        }
        let changes = now.compacted_event_bytes - before.compacted_event_bytes;
        *self.due.lock() = (now.live_bytes + changes <= SCANNED_BYTES_MAX).then_some(Due {
            revision: now.compacted,
            since: before.compacted,
        });
    }

    /// Computes the pending hash, if its compaction is the latest one in `view`. Must be called before that
    /// compaction's data is removed. On a read error the hash is skipped, and other reads report the damage.
    pub fn make(&self, view: &ReadView<'_>, abandoned: &Abandoned) {
        let mut made = self.made.lock();
        let due = *self.due.lock();
        let Some(due) = due.filter(|due| due.revision == view.compacted()) else {
            return;
        };
        match hash_since(view, due.revision, due.since, abandoned) {
            Ok(Some(hash)) => {
                if made.len() == KEPT {
                    made.pop_front();
                }
                made.push_back(hash);
            }
            // The computation was abandoned, so the hash stays pending.
            Ok(None) => return,
            Err(error) => tracing::debug!(%error, "cannot hash compacted revision"),
        }
        let mut now = self.due.lock();
        if *now == Some(due) {
            *now = None;
        }
    }

    pub fn is_due(&self) -> bool {
        self.due.lock().is_some()
    }

    /// The cached hash of a compacted revision, if any.
    pub fn of(&self, revision: Revision) -> Option<KvHash> {
        let made = self.made.lock();
        made.iter().find(|hash| hash.revision == revision).copied()
    }
}
