//! The log of writes according to the store's responses: which change was made at which revision.
//!
//! Every etcd response carries a revision, and every write creates a new one. So the store *claims* the total order of
//! writes that a linearizability checker would have to search for. This module only collects those claims. The judges
//! verify them: the oracle replays the log, and the watch judge compares every stream with it.
//!
//! A *witness* reports what happened at a revision. An acknowledged write is a complete witness, because one
//! transaction creates one revision. A watcher of all keys that received the whole revision is also a complete witness.
//! A pair in a response, an event of a narrower watcher and a member's final state are partial witnesses.
//!
//! A revision without a complete witness is a *gap*, for example after a write that got no response. Its changes are
//! unknown, so every key is unknown from there until its next known change. The judges never guess across a gap, and
//! they count what they couldn't check.
//!
//! ```text
//! revision   2        3          4       5        6
//! witness    put a=1  put a=2    (gap)   put b=1  delete a
//! a          1 @2     2 @3       ?       ?        none
//! b          none     none       ?       1 @5     1 @5
//! ```
//!
//! | file | contents |
//! |---|---|
//! | [`gather`] | builds the log from the witnesses |
//! | `foreign` | revisions of other clients, which are not gaps |
//! | [`keys`] | interned keys |
//! | [`state`] | the state of a key at a revision |

mod foreign;
pub mod gather;
pub mod keys;
pub mod state;

use keys::{KeyId, Keys};

/// The order of all writes, according to the revisions that the store reported.
#[derive(Debug, Default)]
pub struct Log<'a> {
    pub keys: Keys<'a>,
    /// The versions of each key, indexed by key ID and sorted by revision.
    versions: Vec<Vec<Version<'a>>>,
    /// Sorted by revision.
    pub revisions: Vec<Revision>,
    /// The keys that each revision changed, concatenated.
    changed: Vec<KeyId>,
    /// The (first, last) revision of each gap, in ascending order.
    pub gaps: Vec<(i64, i64)>,
    /// The highest revision that appears in the recording.
    pub last: i64,
    /// Revisions whose witnesses disagree.
    pub conflicts: Vec<Conflict>,
}

/// The state of a key from one revision on, as a witness reported it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version<'a> {
    pub revision: i64,
    /// `None` if the key was deleted.
    pub value: Option<&'a str>,
    pub create_revision: i64,
    pub version: i64,
    pub lease: i64,
}

/// What is known about one revision.
#[derive(Clone, Debug, Default)]
pub struct Revision {
    pub revision: i64,
    /// A range in `Log::changed`.
    changed: std::ops::Range<usize>,
    /// Whether all changes of the revision are known, from its writer or from a watcher of all keys.
    pub whole: bool,
    /// The write that was acknowledged with this revision.
    pub operation: Option<usize>,
    /// The (stream, response) in which a watcher of all keys first received this revision.
    pub told: Option<(usize, usize)>,
}

#[derive(Clone, Debug)]
pub struct Conflict {
    pub revision: i64,
    pub operations: Vec<usize>,
    pub told: Option<(usize, usize)>,
    pub explanation: String,
}

impl<'a> Log<'a> {
    pub fn revision(&self, revision: i64) -> Option<&Revision> {
        let found = self
            .revisions
            .binary_search_by_key(&revision, |entry| entry.revision);
        found.ok().and_then(|at| self.revisions.get(at))
    }

    /// The keys that a revision changed, as far as is known.
    pub fn changed(&self, revision: &Revision) -> &[KeyId] {
        let changed = self.changed.get(revision.changed.clone());
        changed.unwrap_or_default()
    }

    /// Known revisions from `from` to `to`, both included.
    pub fn between(&self, from: i64, to: i64) -> &[Revision] {
        let start = self
            .revisions
            .partition_point(|entry| entry.revision < from);
        let end = self.revisions.partition_point(|entry| entry.revision <= to);
        self.revisions.get(start..end).unwrap_or_default()
    }

    /// Whether any revision from `from` to `to` is not completely known.
    pub fn has_gap(&self, from: i64, to: i64) -> bool {
        if self.gaps.is_empty() || from > to {
            return false;
        }
        let at = self.gaps.partition_point(|(_, last)| *last < from);
        self.gaps.get(at).is_some_and(|(first, _)| *first <= to)
    }

    /// The number of revisions that are not completely known.
    pub fn unknown_revisions(&self) -> i64 {
        self.gaps.iter().map(|(first, last)| last - first + 1).sum()
    }

    pub fn history(&self, key: KeyId) -> &[Version<'a>] {
        self.versions.get(key).map_or(&[], Vec::as_slice)
    }
}
