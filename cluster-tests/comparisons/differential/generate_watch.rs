//! Random steps on watch streams.

use super::generate::Generator;
use crate::lockstep::Outcome;
use crate::step::{STREAMS, Step, WatchStep};
use crate::watch::pair::Creation;
use quorate_proto::etcdserverpb::WatchCreateRequest;
use rand::RngExt;
use std::collections::BTreeSet;

/// The maximum number of watchers per stream.
const WATCHERS_MAX: usize = 8;

/// The live watchers of each stream.
#[derive(Debug, Default)]
pub(super) struct Watches {
    streams: [BTreeSet<i64>; STREAMS],
}

impl Watches {
    pub(super) fn learn(&mut self, stream: usize, what: &WatchStep, outcome: &Outcome) {
        let Some(watchers) = self.streams.get_mut(stream) else {
            return;
        };
        match (what, outcome) {
            (WatchStep::Create(_), Outcome::Created(Creation::Lives(id))) => {
                watchers.insert(*id);
            }
            (WatchStep::Cancel(id), _) => {
                watchers.remove(id);
            }
            (WatchStep::Close, _) => watchers.clear(),
            _ => {}
        }
    }
}

impl Generator {
    pub(super) fn watch_step(&mut self) -> Step {
        let stream = self.random.random_range(0..STREAMS);
        let watchers = self
            .watches
            .streams
            .get(stream)
            .cloned()
            .unwrap_or_default();
        let what = match self.below(100) {
            _ if watchers.is_empty() => WatchStep::Create(self.watch_create()),
            0..45 if watchers.len() < WATCHERS_MAX => WatchStep::Create(self.watch_create()),
            0..60 => WatchStep::Cancel(self.some_watcher(&watchers)),
            60..75 => WatchStep::Progress,
            75..97 => WatchStep::Compare,
            _ => WatchStep::Close,
        };
        Step::Watch { stream, what }
    }

    /// Usually a live watcher, occasionally a random ID.
    fn some_watcher(&mut self, watchers: &BTreeSet<i64>) -> i64 {
        let nth = self.random.random_range(0..watchers.len().max(1));
        let lives = watchers.iter().nth(nth).copied();
        match lives {
            Some(id) if !self.one_in(12) => id,
            _ => self.random.random_range(-3..12),
        }
    }

    fn watch_create(&mut self) -> WatchCreateRequest {
        let key = self.key();
        let mut create = WatchCreateRequest {
            range_end: self.range_end(&key),
            key,
            start_revision: self.start_revision(),
            prev_kv: self.one_in(2),
            fragment: self.one_in(3),
            // By default these notifications come only after ten minutes.
            progress_notify: self.one_in(4),
            ..WatchCreateRequest::default()
        };
        match self.below(10) {
            // Most events are on keys in this range.
            0..3 => {
                create.key = vec![b's'].into();
                create.range_end = vec![b't'].into();
            }
            3..5 => {
                create.key = vec![0].into();
                create.range_end = vec![0].into();
            }
            _ => {}
        }
        if self.one_in(4) {
            // Sometimes use both filters or a duplicate, and rarely an unknown one.
            let count = self.random.random_range(1..3);
            let highest = if self.one_in(8) { 3 } else { 2 };
            create.filters = (0..count)
                .map(|_| self.random.random_range(0..highest))
                .collect();
        }
        if self.one_in(5) {
            // The ID is sometimes already in use.
            create.watch_id = self.random.random_range(0..10);
        }
        create
    }

    /// A start revision in the present, the past (possibly compacted) or the future.
    fn start_revision(&mut self) -> i64 {
        match self.below(10) {
            0..4 => 0,
            4..5 => self.stores.revision + self.random.random_range(1..20),
            _ => match self.some_revision() {
                // A watcher in the far future would never receive anything.
                revision if revision > self.stores.revision + 20 => self.stores.revision + 1,
                revision => revision,
            },
        }
    }
}
