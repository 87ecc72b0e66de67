//! Finds mass deletions by walking the events backwards, one short step at a time.
//!
//! A mass deletion is one revision that deletes many keys, or a *burst*: smaller deletions in a row that add up to as many.
//! A burst has one author and stays in one top-level folder. A put into its folder ends it, so a queue or a lock, whose keys
//! come and go, is never one. Puts elsewhere don't end it.
//!
//! ```text
//! 7: delete a/x/1   8: put b/1   9: delete a/y/1   10: put a/z   11: delete a/z      7 to 9 is a burst of 2 keys in a/
//! ```

use super::read_view::ReadView;
use crate::mvcc::Error;
use crate::mvcc::hash::etcd_record::Place;
use crate::mvcc::store::row::{Change, Event, read_event};
use crate::storage::{Bounds, Family, Scan, keys};
use crate::types::{KeyRange, Revision};

/// A burst ends after this many revisions without a deletion.
const GAP_MAX: Revision = 1000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deletion {
    /// The first and the last revision. They differ only for a burst.
    pub revision: Revision,
    pub last_revision: Revision,
    pub keys: u64,
    /// The longest folder that contains all the keys. It ends in `/` or is empty.
    pub folder: Vec<u8>,
    /// See [`ReadView::author`].
    pub author: u32,
}

#[derive(Clone, Debug)]
pub struct DeletionQuery {
    pub range: KeyRange,
    /// The fewest keys that count as a mass deletion.
    pub keys_min: u64,
    /// Only deletions that end after this revision. A burst that began earlier is still reported in full.
    pub after: Revision,
    /// The newest revision to search.
    pub until: Revision,
    pub limit: usize,
}

/// A search in progress. Events never change, so each step can use a new view.
pub struct DeletionSearch {
    query: DeletionQuery,
    /// The events from here on have been read.
    place: Place,
    /// The deletions of the revision that is being read.
    current: Option<Deletion>,
    /// The burst that older deletions can still join.
    burst: Option<Deletion>,
    found: Vec<Deletion>,
    is_complete: bool,
}

impl DeletionSearch {
    pub fn new(query: DeletionQuery) -> Self {
        Self {
            place: (query.until.saturating_add(1), 0),
            query,
            current: None,
            burst: None,
            found: Vec::new(),
            is_complete: false,
        }
    }

    /// Reads events until `budget` is spent (see [`super::row_cost`]). Returns whether the search is over.
    pub fn step(&mut self, view: &ReadView<'_>, mut budget: usize) -> Result<bool, Error> {
        let bounds = Bounds {
            // Starts the cursor behind the removed events, which it would otherwise step over.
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
                if place.0 < oldest || (place.0 <= self.query.after && self.burst.is_none()) {
                    break;
                }
                if self.found.len() >= self.query.limit {
                    return Ok(true);
                }
                if budget == 0 {
                    return Ok(false);
                }
                budget = budget.saturating_sub(super::row_cost(row.len()));
                self.read(place, &read_event(row)?.0);
                if place == (oldest, 0) {
                    break;
                }
            }
            rows.retreat()?;
        }
        self.is_complete = true;
        Ok(true)
    }

    /// Whether stopping now would count only a part of a revision.
    pub fn is_within_revision(&self) -> bool {
        self.place.1 > 0
    }

    /// The deletions, newest first. If the search is incomplete, also the newest revision that it did not reach.
    pub fn finish(mut self) -> (Vec<Deletion>, Option<Revision>) {
        self.end_burst();
        let is_complete = self.is_complete && self.found.len() <= self.query.limit;
        self.found.truncate(self.query.limit);
        let reached = match self.found.last() {
            Some(oldest) if self.found.len() == self.query.limit => oldest.revision,
            _ => self.place.0,
        };
        (self.found, (!is_complete).then_some(reached - 1))
    }

    fn read(&mut self, place: Place, event: &Event<&[u8]>) {
        self.place = place;
        let is_ours = self.query.range.contains(event.key);
        let is_put = matches!(event.change, Change::Put { .. });
        if let Some(burst) = &self.burst
            && (burst.revision - place.0 > GAP_MAX
                || (is_ours && is_put && event.key.starts_with(&burst.folder)))
        {
            self.end_burst();
        }
        if is_ours && !is_put {
            let current = self.current.get_or_insert_with(|| Deletion {
                revision: place.0,
                last_revision: place.0,
                keys: 0,
                folder: event.key.to_vec(),
                author: event.author,
            });
            current.keys += 1;
            let shared = common_folder(&current.folder, event.key);
            current.folder.truncate(shared);
        }
        if place.1 == 0
            && let Some(deletion) = self.current.take()
        {
            self.add(deletion);
        }
    }

    /// Takes the deletions of one whole revision.
    fn add(&mut self, older: Deletion) {
        let is_small = older.keys < self.query.keys_min;
        if let Some(burst) = &mut self.burst {
            let shared = common_folder(&burst.folder, &older.folder);
            // The `/` that all Kubernetes keys start with doesn't count as a shared folder.
            let is_related = shared > 1 || burst.folder == older.folder;
            if is_small && is_related && burst.author == older.author {
                burst.revision = older.revision;
                burst.keys += older.keys;
                burst.folder.truncate(shared);
                return;
            }
        }
        self.end_burst();
        if older.revision > self.query.after {
            match is_small {
                true => self.burst = Some(older),
                false => self.found.push(older),
            }
        }
    }

    fn end_burst(&mut self) {
        let burst = self.burst.take();
        self.found
            .extend(burst.filter(|burst| burst.keys >= self.query.keys_min));
    }
}

/// The length of the longest common prefix that ends in `/`.
fn common_folder(one: &[u8], other: &[u8]) -> usize {
    let shared = one.iter().zip(other).take_while(|(a, b)| a == b).count();
    let slash = one[..shared].iter().rposition(|byte| *byte == b'/');
    slash.map_or(0, |at| at + 1)
}
