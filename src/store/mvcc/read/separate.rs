//! Separates a burst of deletes into the mass deletions that users see.
//!
//! The history can't show which requests were meant as one, so a request that is large enough stays by itself. Smaller
//! ones are reported together only because they would otherwise go unnoticed. They are called a *loop* here.
//!
//! ```text
//! keys per request:  1  300  1  1  1 (150 times)      two mass deletions: 300 keys in 1 request, and 150 keys in 150
//! ```

use quorate_base::types::{KeyRange, Revision};

/// Bounds the memory for a loop. Only the runs at its ends need to stay apart.
const RUNS_MAX: usize = 32;
/// At each end of a loop, up to one in this many keys can be left out because it is in another directory.
const STRAYS_ONE_IN: u64 = 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deletion {
    /// The first and the last revision. They are equal for a single request.
    pub revision: Revision,
    pub last_revision: Revision,
    pub keys: u64,
    pub requests: u64,
    /// The deepest directory that contains all the keys. It ends in `/` or is empty.
    pub directory: Vec<u8>,
    /// See [`ReadView::author`](super::read_view::ReadView::author).
    pub author: u32,
    /// The whole burst, if it has other requests too.
    pub burst: Option<Box<Deletion>>,
}

#[derive(Clone, Debug)]
pub struct DeletionQuery {
    pub range: KeyRange,
    /// The fewest keys that count as a mass deletion.
    pub keys_min: u64,
    /// Report only deletions that end after this revision, and the newest one of each burst that does.
    pub after: Revision,
    /// The newest revision to search.
    pub until: Revision,
    pub limit: usize,
}

/// The deletions of one revision, or of several that were joined.
#[derive(Clone)]
pub(super) struct Part {
    pub(super) deletion: Deletion,
    /// The revision of the newest put of any deleted key, or the oldest available revision if that is later.
    pub(super) written: Revision,
    /// The number of keys that were created in the directory between each of its deletions and the next.
    pub(super) created: u64,
}

/// Takes the requests of one burst, newest first.
#[derive(Default)]
pub(super) struct Separator {
    found: Vec<Deletion>,
    /// The current loop, as runs of requests in the same directory.
    runs: Vec<Part>,
}

impl Part {
    pub(super) fn join(&mut self, older: &Self) {
        let shared = common_directory(&self.deletion.directory, &older.deletion.directory);
        self.deletion.directory.truncate(shared);
        self.deletion.revision = older.deletion.revision;
        self.deletion.keys += older.deletion.keys;
        self.deletion.requests += older.deletion.requests;
        self.written = self.written.max(older.written);
        self.created += older.created;
    }
}

impl Separator {
    pub(super) fn add(&mut self, mut older: Part, query: &DeletionQuery) {
        if older.deletion.keys >= query.keys_min {
            self.end_loop(query);
            return self.report(older.deletion, query);
        }
        match self.runs.last_mut() {
            Some(run) if run.deletion.directory == older.deletion.directory => run.join(&older),
            Some(_) => self.runs.push(older),
            None => {
                older.created = 0;
                self.runs.push(older);
            }
        }
        if self.runs.len() > RUNS_MAX {
            let middle = self.runs.remove(RUNS_MAX / 2);
            self.runs[RUNS_MAX / 2 - 1].join(&middle);
        }
    }

    /// Returns the mass deletions of `burst`, newest first.
    pub(super) fn finish(mut self, burst: &Deletion, query: &DeletionQuery) -> Vec<Deletion> {
        self.end_loop(query);
        for deletion in &mut self.found {
            deletion.burst = (burst.requests > deletion.requests).then(|| Box::new(burst.clone()));
        }
        self.found
    }

    fn end_loop(&mut self, query: &DeletionQuery) {
        let runs = std::mem::take(&mut self.runs);
        // A long queue also deletes many old keys, but creates just as many.
        if let Some(all) = joined(&runs)
            && all.deletion.keys >= query.keys_min
            && all.created <= all.deletion.keys / 2
        {
            let kept = without_strays(&runs, all.deletion.keys / STRAYS_ONE_IN);
            self.report(kept.unwrap_or(all).deletion, query);
        }
    }

    /// Keeps one deletion beyond the limit, so that the search knows where to continue.
    fn report(&mut self, deletion: Deletion, query: &DeletionQuery) {
        let is_new = self.found.is_empty() || deletion.last_revision > query.after;
        if is_new && self.found.len() <= query.limit {
            self.found.push(deletion);
        }
    }
}

fn joined(runs: &[Part]) -> Option<Part> {
    let (newest, older) = runs.split_first()?;
    let mut all = newest.clone();
    for run in older {
        all.join(run);
    }
    Some(all)
}

/// Joins the runs, except for up to `strays_max` keys at each end that are outside the directory of the rest. Those
/// were probably deleted on purpose, just before or after the loop.
fn without_strays(runs: &[Part], strays_max: u64) -> Option<Part> {
    let is_spare = |keys: &mut u64, run: &Part| {
        *keys += run.deletion.keys;
        (*keys <= strays_max).then_some(())
    };
    let newer = runs.iter().scan(0, is_spare).count();
    let older = runs.iter().rev().scan(0, is_spare).count();
    let core = joined(runs.get(newer..runs.len() - older)?)?.deletion;
    let belongs = |run: &Part| run.deletion.directory.starts_with(&core.directory);
    joined(&runs[runs.iter().position(belongs)?..=runs.iter().rposition(belongs)?])
}

/// The length of the longest common prefix that ends in `/`.
pub(super) fn common_directory(one: &[u8], other: &[u8]) -> usize {
    let shared = one.iter().zip(other).take_while(|(a, b)| a == b).count();
    let slash = one[..shared].iter().rposition(|byte| *byte == b'/');
    slash.map_or(0, |at| at + 1)
}
