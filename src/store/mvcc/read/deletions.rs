//! Finds mass deletions by walking the events backwards, one short step at a time.
//!
//! Neighboring deletions of any size form a *burst* if they have one author and stay in one top-level directory. Other
//! changes can lie in between. A single undo, to the revision before the burst, must bring back the last value of all
//! its keys. So every key that a burst deletes must have been last put before the burst began. That also keeps queues
//! and locks from forming bursts, because they keep putting the keys that they delete. A burst is only what a user can
//! join. `separate` finds the mass deletions in it.
//!
//! ```text
//! 7: delete a/x/1   8: put a/b   9: delete a/y/1   10: put a/z   11: delete a/z      7 to 9 is a burst of 2 keys in a/
//! ```

use super::read_view::ReadView;
pub use super::separate::{Deletion, DeletionQuery};
use super::separate::{Part, Separator, common_directory};
use crate::mvcc::Error;
use crate::mvcc::hash::etcd_record::Place;
use crate::mvcc::store::row::{Change, Event, read_event};
use crate::storage::{Bounds, Family, Scan, keys};
use quorate_base::types::Revision;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// A burst ends after this many revisions without a deletion.
const GAP_MAX: Revision = 1000;
/// How often the search looks for bursts that have ended, in revisions.
const SWEEP_EVERY: Revision = 100;

struct Burst {
    all: Part,
    /// The oldest request, which `separator` gets only once it is known to stay in the burst.
    oldest: Part,
    separator: Separator,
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

impl Burst {
    /// Adds an older revision's deletions. Returns `false` and changes nothing if they don't belong to this burst.
    fn extend(&mut self, older: &Part, query: &DeletionQuery) -> bool {
        let newer = match &self.lone {
            Some((_, without)) if self.is_lone_transient => without,
            _ => &self.all,
        };
        let revision = older.deletion.revision;
        if revision <= newer.written || newer.deletion.revision - revision > GAP_MAX {
            return false;
        }
        let mut all = newer.clone();
        self.lone = (older.deletion.keys == 1).then(|| (older.written, all.clone()));
        let older = Part {
            created: std::mem::take(&mut self.created_before),
            ..older.clone()
        };
        all.join(&older);
        let previous = std::mem::replace(&mut self.oldest, older);
        if !self.is_lone_transient {
            self.separator.add(previous, query);
        }
        (self.all, self.is_lone_transient) = (all, false);
        true
    }

    fn mass_deletions(mut self, query: &DeletionQuery) -> Vec<Deletion> {
        self.separator.add(self.oldest, query);
        self.separator.finish(&self.all.deletion, query)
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
                requests: 1,
                directory: event.key.to_vec(),
                author: event.author,
                burst: None,
            },
            written: oldest,
            created: 0,
        });
        part.deletion.keys += 1;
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
            Some(at) if bursts[at].extend(&older, &self.query) => {}
            ended => {
                if let Some(ended) = ended.map(|at| bursts.swap_remove(at)) {
                    self.found.extend(ended.mass_deletions(&self.query));
                }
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
            oldest: all.clone(),
            separator: Separator::default(),
            all,
            lone: None,
            is_lone_transient: false,
            created_before: 0,
        })
    }

    fn end_bursts(&mut self, has_ended: impl Fn(&Burst) -> bool) {
        let (found, query) = (&mut self.found, &self.query);
        self.open.retain(|_, bursts| {
            let ended = bursts.extract_if(.., |burst| has_ended(burst));
            found.extend(ended.flat_map(|burst| burst.mass_deletions(query)));
            !bursts.is_empty()
        });
    }
}

/// The first directory of a path. The leading `/` of all Kubernetes keys counts only if there is no other.
fn top_directory(path: &[u8]) -> &[u8] {
    let slash = path.iter().skip(1).position(|byte| *byte == b'/');
    &path[..slash.map_or(usize::from(path.starts_with(b"/")), |at| at + 2)]
}
