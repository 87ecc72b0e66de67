//! What `HashKV` says of a revision that was compacted: what it said before (etcd `storage/mvcc/hash.go`).
//!
//! The hash of a revision covers every change since the last compaction. A compaction to that very revision takes them
//! away, and would leave another hash: members that compact at different moments, or an operator who asks twice,
//! would see a difference where there is none. So the old hash is made before the changes go, and the last ten are kept.
//! As in etcd they are forgotten when the member stops.
//!
//! That costs a scan of the live keys and of the changes at each compaction. A store where it would be a long one
//! ([`SCANNED_BYTES_MAX`]) does without.

use super::hash_kv::{Abandoned, KvHash, hash_since};
use crate::mvcc::{Head, ReadView};
use crate::types::Revision;
use parking_lot::Mutex;
use std::collections::VecDeque;

const KEPT: usize = 10;

/// Takes some 200 ms.
const SCANNED_BYTES_MAX: u64 = 64 << 20;

/// A compaction whose hash is still to be made.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Due {
    revision: Revision,
    /// The one before it.
    since: Revision,
}

/// Invariant: as long as one is due, the changes that it covers are on disk.
#[derive(Default)]
pub struct CompactionHashes {
    /// Written by the thread that applies, so never held for long.
    due: Mutex<Option<Due>>,
    /// Held while one is made. The oldest first.
    made: Mutex<VecDeque<KvHash>>,
}

impl CompactionHashes {
    /// The state moved on. If a compaction was in it, its hash is due; one that was due is given up.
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

    /// Makes the hash that is due, if `view` is of its compaction. To be called before anything is removed for that.
    /// Where the state cannot be read there will be none: others find the damage.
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
            // It stays due.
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

    /// The hash of a revision that was compacted, if it is known.
    pub fn of(&self, revision: Revision) -> Option<KvHash> {
        let made = self.made.lock();
        made.iter().find(|hash| hash.revision == revision).copied()
    }
}
