//! Finds mass deletions by walking the events backwards, one short step at a time.
//!
//! Neighboring deletions of any size form a *burst* if they have one author and stay in one top-level directory. Other
//! changes can lie in between. A single undo, to the revision before the burst, must bring back the last value of all
//! its keys. So every key that a burst deletes must have been last put before the burst began. That also keeps queues
//! and locks from forming bursts, because they keep putting the keys that they delete.
//!
//! ```text
//! 7: delete a/x/1   8: put a/b   9: delete a/y/1   10: put a/z   11: delete a/z      7 to 9 is a burst of 2 keys in a/
//! ```

use super::read_view::ReadView;
use crate::mvcc::Error;
use crate::mvcc::hash::etcd_record::Place;
use crate::mvcc::store::row::{Change, Event, read_event};
use crate::storage::{Bounds, Family, Scan, keys};
use quorate_base::types::{KeyRange, Revision};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// A burst ends after this many revisions without a deletion.
const GAP_MAX: Revision = 1000;
/// How often the search looks for bursts that have ended, in revisions.
const SWEEP_EVERY: Revision = 100;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deletion {
    /// The first and the last revision. They differ only for a burst.
    pub revision: Revision,
    pub last_revision: Revision,
    pub keys: u64,
    /// The deepest directory that contains all the keys. It ends in `/` or is empty.
    pub directory: Vec<u8>,
    /// See [`ReadView::author`].
    pub author: u32,
}

#[derive(Clone, Debug)]
pub struct DeletionQuery {
    pub range: KeyRange,
    /// The fewest keys that count as a mass deletion.
    pub keys_min: u64,
    /// Report only deletions that end after this revision. A burst that began earlier is still reported in full.
    pub after: Revision,
    /// The newest revision to search.
    pub until: Revision,
    pub limit: usize,
}

/// The deletions of one revision, or of several that were merged.
#[derive(Clone)]
struct Part {
    deletion: Deletion,
    /// The revision of the newest put of any deleted key, or the oldest available revision if that is later.
    written: Revision,
    /// The most keys that one revision deleted.
    largest: u64,
    /// The number of keys that were created in the directory between the first deletion and the last.
    created: u64,
}

struct Burst {
    all: Part,
    /// Set if the burst's oldest revision deleted only one key. Holds the revision of that key's last put, and what the
    /// burst would be without that deletion.
    lone: Option<(Revision, Part)>,
    /// Whether the search has passed the creation of the key in `lone` without finding an older deletion. The key was
    /// then only short-lived, and its deletion is left out if the burst is extended.
    is_lone_transient: bool,
    /// The number of keys that were created in the directory between the search's current position and the burst's
    /// oldest deletion.
    created_before: u64,
}

impl Part {
    fn can_follow(&self, older: Revision) -> bool {
        older > self.written && self.deletion.revision - older <= GAP_MAX
    }

    /// Many small deletions count only if few keys were created between them, because a long queue also deletes many
    /// old keys, but creates just as many.
    fn is_mass_deletion(&self, keys_min: u64) -> bool {
        let keys = self.deletion.keys;
        self.largest >= keys_min || (keys >= keys_min && self.created <= keys / 2)
    }
}

impl Burst {
    /// Adds an older revision's deletions. Returns `false` and changes nothing if they don't belong to this burst.
    fn extend(&mut self, older: &Part) -> bool {
        let newer = match &self.lone {
            Some((_, without)) if self.is_lone_transient => without,
            _ => &self.all,
        };
        if !newer.can_follow(older.deletion.revision) {
            return false;
        }
        let mut all = newer.clone();
        self.lone = (older.deletion.keys == 1).then(|| (older.written, all.clone()));
        let shared = common_directory(&all.deletion.directory, &older.deletion.directory);
        all.deletion.directory.truncate(shared);
        all.deletion.revision = older.deletion.revision;
        all.deletion.keys += older.deletion.keys;
        all.written = all.written.max(older.written);
        all.largest = all.largest.max(older.largest);
        all.created += std::mem::take(&mut self.created_before);
        (self.all, self.is_lone_transient) = (all, false);
        true
    }

    fn note_creation(&mut self, revision: Revision, key: &[u8]) {
        if self
            .lone
            .as_ref()
            .is_some_and(|(written, _)| *written == revision)
        {
            self.is_lone_transient = true;
        } else if key.starts_with(&self.all.deletion.directory) {
            self.created_before += 1;
        }
    }
}

/// A search in progress. Events never change, so each step can use a new view.
pub struct DeletionSearch {
    query: DeletionQuery,
    /// The search runs backwards, and has already read all events at or after this position.
    place: Place,
    /// The deletions of the revision that is being read.
    current: Option<Part>,
    /// The bursts that older deletions can still be added to, by top-level directory. Each author has at most one.
    open: BTreeMap<Vec<u8>, Vec<Burst>>,
    found: Vec<Deletion>,
    /// The newest deletion that was passed over because the limit was reached, or 0.
    passed_over: Revision,
    is_complete: bool,
}

impl DeletionSearch {
    pub fn new(query: DeletionQuery) -> Self {
        Self {
            place: (query.until.saturating_add(1), 0),
            query,
            current: None,
            open: BTreeMap::new(),
            found: Vec::new(),
            passed_over: 0,
            is_complete: false,
        }
    }

    /// Reads events until `budget` is spent (see [`super::row_cost`]). Returns whether the search is over.
    pub fn step(&mut self, view: &ReadView<'_>, mut budget: usize) -> Result<bool, Error> {
        let bounds = Bounds {
            // A new cursor seeks to `lower`. Start it at the current position, so that it doesn't step over the
            // tombstones of removed events.
            lower: keys::event(self.place.0, self.place.1).to_vec(),
            upper: None,
        };
        let mut rows = view.rows().cursor(Family::Events, bounds, Scan::Bulk)?;
        rows.seek_back(&keys::event(self.place.0, self.place.1))?;
        let oldest = view.head().oldest();
        while let Some((key, row)) = rows.row() {
            let place = keys::split_event(key).ok_or(Error::Corrupt {
                what: "events: invalid key",
            })?;
            if place < self.place {
                if place.0 < oldest || (place.0 <= self.query.after && self.open.is_empty()) {
                    break;
                }
                if self.found.len() >= self.query.limit && self.open.is_empty() {
                    return Ok(true);
                }
                if budget == 0 {
                    return Ok(false);
                }
                budget = budget.saturating_sub(super::row_cost(row.len()));
                self.read(place, &read_event(row)?.0, oldest);
                if place == (oldest, 0) {
                    break;
                }
            }
            rows.retreat()?;
        }
        self.is_complete = true;
        Ok(true)
    }

    /// Whether the search has read only part of the current revision, so that stopping now would undercount it.
    pub fn is_within_revision(&self) -> bool {
        self.place.1 > 0
    }

    /// Returns the deletions, newest first. If the search is incomplete, also returns the newest revision that it did
    /// not reach.
    pub fn finish(mut self) -> (Vec<Deletion>, Option<Revision>) {
        self.end_bursts(|_| true);
        self.found.sort_by_key(|it| Reverse(it.last_revision));
        let dropped = self.found.get(self.query.limit);
        let left_out = dropped.map_or(self.passed_over, |it| it.last_revision);
        self.found.truncate(self.query.limit);
        let reached = match self.found.last() {
            Some(oldest) if self.found.len() == self.query.limit => oldest.revision,
            _ => self.place.0,
        };
        let is_complete = self.is_complete && left_out == 0;
        (
            self.found,
            (!is_complete).then_some(left_out.max(reached - 1)),
        )
    }

    fn read(&mut self, place: Place, event: &Event<&[u8]>, oldest: Revision) {
        self.place = place;
        if self.query.range.contains(event.key) {
            match event.change {
                Change::Delete => self.read_delete(event, oldest),
                Change::Put { version: 1, .. } => {
                    let bursts = self.open.get_mut(top_directory(event.key));
                    for burst in bursts.into_iter().flatten() {
                        burst.note_creation(place.0, event.key);
                    }
                }
                Change::Put { .. } => {}
            }
        }
        if place.1 > 0 {
            return;
        }
        if let Some(part) = self.current.take() {
            self.add(part);
        }
        if place.0 % SWEEP_EVERY == 0 {
            self.end_bursts(|burst| burst.all.deletion.revision - place.0 > GAP_MAX);
        }
    }

    fn read_delete(&mut self, event: &Event<&[u8]>, oldest: Revision) {
        let revision = self.place.0;
        let part = self.current.get_or_insert_with(|| Part {
            deletion: Deletion {
                revision,
                last_revision: revision,
                keys: 0,
                directory: event.key.to_vec(),
                author: event.author,
            },
            written: oldest,
            largest: 0,
            created: 0,
        });
        part.deletion.keys += 1;
        part.largest += 1;
        part.written = part.written.max(event.previous);
        let shared = common_directory(&part.deletion.directory, event.key);
        part.deletion.directory.truncate(shared);
    }

    /// Adds the deletions of one complete revision.
    fn add(&mut self, older: Part) {
        let top = top_directory(&older.deletion.directory).to_vec();
        let mut bursts = self.open.remove(&top).unwrap_or_default();
        let is_related = |it: &Burst| it.all.deletion.author == older.deletion.author;
        match bursts.iter().position(is_related) {
            Some(at) if bursts[at].extend(&older) => {}
            ended => {
                let ended = ended.map(|at| bursts.swap_remove(at).all);
                let ended = ended.filter(|it| it.is_mass_deletion(self.query.keys_min));
                self.found.extend(ended.map(|it| it.deletion));
                bursts.extend(self.begin_burst(older));
            }
        }
        if !bursts.is_empty() {
            self.open.insert(top, bursts);
        }
    }

    fn begin_burst(&mut self, all: Part) -> Option<Burst> {
        if all.deletion.revision <= self.query.after {
            return None;
        }
        if self.found.len() >= self.query.limit {
            self.passed_over = self.passed_over.max(all.deletion.revision);
            return None;
        }
        Some(Burst {
            all,
            lone: None,
            is_lone_transient: false,
            created_before: 0,
        })
    }

    fn end_bursts(&mut self, has_ended: impl Fn(&Burst) -> bool) {
        let (found, keys_min) = (&mut self.found, self.query.keys_min);
        self.open.retain(|_, bursts| {
            let ended = bursts.extract_if(.., |burst| has_ended(burst));
            let large = ended.filter(|burst| burst.all.is_mass_deletion(keys_min));
            found.extend(large.map(|burst| burst.all.deletion));
            !bursts.is_empty()
        });
    }
}

/// The first directory of a path. The leading `/` of all Kubernetes keys counts only if there is no other.
fn top_directory(path: &[u8]) -> &[u8] {
    let slash = path.iter().skip(1).position(|byte| *byte == b'/');
    &path[..slash.map_or(usize::from(path.starts_with(b"/")), |at| at + 2)]
}

/// The length of the longest common prefix that ends in `/`.
fn common_directory(one: &[u8], other: &[u8]) -> usize {
    let shared = one.iter().zip(other).take_while(|(a, b)| a == b).count();
    let slash = one[..shared].iter().rposition(|byte| *byte == b'/');
    slash.map_or(0, |at| at + 1)
}
