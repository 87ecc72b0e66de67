//! The store's reads behind `history`, `diff` and undo, checked against a model.

use bytes::Bytes;
use quorate::types::{KeyRange, Position, Revision};
use quorate_store::mvcc::read::changes::Visitor;
use quorate_store::mvcc::read::deletions::{Deletion, DeletionQuery, DeletionSearch};
use quorate_store::mvcc::read::usage::UsageScan;
use quorate_store::mvcc::{Event, StoreOptions, WriteTxn, Writer};
use quorate_store::storage::EngineOptions;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};

/// A key with its old and new value.
type Row = (Bytes, Option<Bytes>, Option<Bytes>);

struct Recorded {
    writer: Writer,
    index: u64,
    /// Every change, oldest first. A deletion has no value.
    log: Vec<(Revision, Bytes, Option<Bytes>)>,
    _dir: tempfile::TempDir,
}

impl Recorded {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let options = StoreOptions {
            engine: EngineOptions::small(),
            ..StoreOptions::default()
        };
        let writer = Writer::open(dir.path(), &options).unwrap();
        Self {
            writer,
            index: 0,
            log: Vec::new(),
            _dir: dir,
        }
    }

    fn revision(&self) -> Revision {
        self.writer.store().revision()
    }

    fn command(&mut self, change: impl FnOnce(&mut WriteTxn<'_>)) {
        self.index += 1;
        let mut txn = self.writer.begin();
        txn.begin_entry(Position {
            term: 1,
            index: self.index,
        })
        .unwrap();
        change(&mut txn);
        txn.finish_command();
        txn.commit().unwrap();
    }

    fn put(&mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        let (key, value) = (key.into(), value.into());
        self.command(|txn| {
            txn.put(key.clone(), value.clone(), 0, false).unwrap();
        });
        self.log.push((self.revision(), key, Some(value)));
    }

    fn delete(&mut self, range: &KeyRange) {
        let before = self.state(range, self.revision());
        self.command(|txn| {
            txn.delete_range(range, false, None).unwrap();
        });
        let revision = self.revision();
        self.log
            .extend(before.into_keys().map(|key| (revision, key, None)));
    }

    fn state(&self, range: &KeyRange, revision: Revision) -> BTreeMap<Bytes, Bytes> {
        let mut state = BTreeMap::new();
        for (_, key, value) in self
            .log
            .iter()
            .filter(|it| it.0 <= revision && range.contains(&it.1))
        {
            match value {
                Some(value) => state.insert(key.clone(), value.clone()),
                None => state.remove(key),
            };
        }
        state
    }

    /// Checks the paged diff and returns the number of pages.
    fn check_diff(
        &self,
        range: &KeyRange,
        (from, to): (Revision, Revision),
        keys_max: usize,
    ) -> usize {
        let (then, now) = (self.state(range, from), self.state(range, to));
        let keys: BTreeSet<_> = then.keys().chain(now.keys()).collect();
        let rows = keys
            .into_iter()
            .map(|key| (key.clone(), then.get(key).cloned(), now.get(key).cloned()));
        let expected: Vec<Row> = rows.filter(|row| row.1 != row.2).collect();

        let view = self.writer.store().view().unwrap();
        let (mut rest, mut found, mut pages) = (range.clone(), Vec::<Row>::new(), 0);
        loop {
            let page = view.diff(&rest, (from, to), keys_max).unwrap();
            assert!(page.differences.len() <= keys_max);
            pages += 1;
            for row in page.differences {
                let key = row.then.as_ref().or(row.now.as_ref()).unwrap().key.clone();
                found.push((key, row.then.map(|it| it.value), row.now.map(|it| it.value)));
            }
            let Some(next) = page.next else { break };
            assert!(next > rest.start);
            rest.start = next;
        }
        assert_eq!(found, expected, "{range:?} from {from} to {to}");
        pages
    }

    /// Checks the paged history and returns the number of events read.
    fn check_history(&self, range: &KeyRange, page_events: usize) -> usize {
        let view = self.writer.store().view().unwrap();
        let mut walk = Walk {
            found: Vec::new(),
            events: 0,
            page_events,
        };
        let mut next = Some((Revision::MAX, u32::MAX));
        while let Some(before) = next {
            next = view.changes_before(range, before, &mut walk).unwrap();
        }
        let kept = self
            .log
            .iter()
            .rev()
            .filter(|it| it.0 >= view.compacted() && range.contains(&it.1));
        let expected: Vec<_> = kept.map(|it| (it.0, it.1.clone())).collect();
        assert_eq!(walk.found, expected, "{range:?}");
        walk.events
    }
}

struct Walk {
    found: Vec<(Revision, Bytes)>,
    events: usize,
    page_events: usize,
}

impl Visitor for Walk {
    fn visit(&mut self, at: (Revision, u32), event: &Event<&[u8]>) {
        self.found.push((at.0, Bytes::copy_from_slice(event.key)));
    }

    fn is_enough(&mut self, _: bool) -> bool {
        self.events += 1;
        self.events.is_multiple_of(self.page_events)
    }
}

#[test]
#[ignore = "slow"]
fn diffs_and_histories_match_the_model_at_any_page_size() {
    let mut random = StdRng::seed_from_u64(1);
    let mut store = Recorded::new();
    let key = |random: &mut StdRng| Bytes::from(format!("{:02o}", random.random_range(0..64)));
    let range = |random: &mut StdRng| match random.random_range(0..10) {
        0 => KeyRange::prefix(Bytes::new()),
        1..4 => KeyRange::prefix(key(random).slice(..1)),
        // Half of these random ranges are inverted: their end sorts before their start.
        4..6 => KeyRange::from_wire(key(random), key(random)),
        _ => KeyRange::single(key(random)),
    };
    let mut oldest = 1;
    for _ in 0..4 {
        for _ in 0..600 {
            match random.random_range(0..20) {
                0 => store.delete(&range(&mut random)),
                value => store.put(key(&mut random), (value % 3).to_string()),
            }
        }
        for _ in 0..150 {
            let range = range(&mut random);
            let from = random.random_range(oldest..=store.revision());
            let distance = if random.random() { 6 } else { 600 };
            let to =
                (from + random.random_range(-distance..distance)).clamp(oldest, store.revision());
            store.check_diff(&range, (from, to), random.random_range(1..12));
            store.check_history(&range, random.random_range(20..100));
        }
        // Compact at the revision of a deletion. Its delete events are kept, although the versions that it deleted are
        // not.
        oldest = store.log.iter().rfind(|it| it.2.is_none()).unwrap().0;
        store.command(|txn| txn.compact(oldest).unwrap());
        store.writer.store().remove_compacted().unwrap();
    }
}

#[test]
fn history_of_rarely_changed_keys_does_not_read_every_event() {
    let mut store = Recorded::new();
    let rare = KeyRange::single("rare/key".into());
    for round in 0..3 {
        match round {
            1 => store.delete(&rare),
            _ => store.put("rare/key", "v"),
        }
        for number in 0..1000 {
            store.put(format!("other/{number}"), round.to_string());
        }
    }
    for range in [
        rare,
        KeyRange::prefix("rare/".into()),
        KeyRange::single("never".into()),
    ] {
        let events = store.check_history(&range, usize::MAX);
        assert!(events < 150, "read {events} events for {range:?}");
    }
    let recent = (store.revision() - 5, store.revision());
    assert_eq!(
        store.check_diff(&KeyRange::prefix(Bytes::new()), recent, 10),
        1
    );
}

#[test]
fn large_values_make_smaller_pages() {
    let mut store = Recorded::new();
    let everything = KeyRange::prefix(Bytes::new());
    for number in 0..10 {
        store.put(number.to_string(), vec![number; 1 << 20]);
    }
    let full = store.revision();
    assert_eq!(store.check_diff(&everything, (1, full), 100), 3);
    store.delete(&everything);
    assert_eq!(store.check_diff(&everything, (full, full + 1), 100), 3);
}

/// The first revision, the last revision, the number of keys and their common prefix.
type Mass = (Revision, Revision, u64, String);

fn mass(it: &Deletion) -> Mass {
    let directory = String::from_utf8(it.directory.clone()).unwrap();
    (it.revision, it.last_revision, it.keys, directory)
}

impl Recorded {
    /// Searches for deletions of at least 3 keys, and checks that every step size gives the same result.
    fn search(
        &self,
        prefix: &'static str,
        after: Revision,
        limit: usize,
    ) -> (Vec<Deletion>, Option<Revision>) {
        let view = self.writer.store().view().unwrap();
        let [first, second] = [1, usize::MAX].map(|budget| {
            let mut search = DeletionSearch::new(DeletionQuery {
                range: KeyRange::prefix(prefix.into()),
                keys_min: 3,
                after,
                until: view.revision(),
                limit,
            });
            while !search.step(&view, budget).unwrap() {}
            search.finish()
        });
        assert_eq!(first, second);
        first
    }

    fn mass_deletions(
        &self,
        prefix: &'static str,
        after: Revision,
        limit: usize,
    ) -> (Vec<Mass>, Option<Revision>) {
        let (found, unsearched) = self.search(prefix, after, limit);
        (found.iter().map(mass).collect(), unsearched)
    }

    fn delete_key(&mut self, key: &'static str) {
        self.delete(&KeyRange::single(key.into()));
    }
}

#[test]
fn mass_deletion_search_finds_a_burst_of_deletes_but_ignores_a_queue() {
    let mut store = Recorded::new();
    let keys = "a/x/1 a/x/2 a/y/1 a/y/2 b/c/1 b/c/2 b/c/3 b/d z";
    for key in keys.split(' ') {
        store.put(key, "v");
    }
    assert_eq!(store.revision(), 10);
    for key in ["a/x/1", "a/x/2", "a/y/1", "a/y/2"] {
        store.delete_key(key);
        store.put("busy/key", "v");
    }
    // A mass deletion's reported prefix must not widen to include a key in another top-level directory.
    store.delete_key("z");
    store.delete(&KeyRange::prefix("b/c/".into()));
    store.delete_key("b/d");
    for _ in 0..5 {
        store.put("queue/job", "v");
        store.delete_key("queue/job");
    }
    let large = (20, 20, 3, "b/c/".to_owned());
    let burst = (11, 17, 4, "a/".to_owned());
    let both = (vec![large.clone(), burst.clone()], None);
    assert_eq!(store.mass_deletions("", 0, 20), both);
    // A poll whose revision range covers only the end of a burst of deletes still reports the whole burst.
    assert_eq!(store.mass_deletions("", 16, 20), both);
    assert_eq!(store.mass_deletions("", 17, 20).0, both.0[..1]);
    assert_eq!(store.mass_deletions("a", 0, 20), (vec![burst], None));
    assert_eq!(store.mass_deletions("a/x/", 0, 20), (vec![], None));
    assert_eq!(
        store.mass_deletions("", 0, 1),
        (vec![large.clone()], Some(19))
    );
    store.command(|txn| txn.compact(20).unwrap());
    assert_eq!(store.mass_deletions("", 0, 20), (vec![large], None));
    // The deletes of revision 20 can no longer be undone, so they can't be joined with the delete of revision 21.
    assert_eq!(store.search("", 0, 20).0[0].burst, None);
}

#[test]
fn large_requests_stay_separate_in_a_burst_that_spans_unrelated_changes() {
    let mut store = Recorded::new();
    for key in "a/1/x a/1/y a/1/z a/2 a/3/x a/3/y a/3/z a/4 a/beat b/1".split(' ') {
        store.put(key, "v");
    }
    store.delete(&KeyRange::prefix("a/1/".into()));
    let first = store.revision();
    store.put("a/beat", "w");
    store.put("a/new", "v");
    store.delete_key("a/2");
    store.delete_key("b/1");
    store.put("a/lock", "v");
    store.delete_key("a/lock");
    store.delete(&KeyRange::prefix("a/3/".into()));
    store.put("a/1/x", "recreated");
    store.delete_key("a/4");
    let all = (first, store.revision(), 8, "a/".to_owned());
    let found = store.search("", 0, 20).0;
    let newer = (first + 7, first + 7, 3, "a/3/".to_owned());
    let older = (first, first, 3, "a/1/".to_owned());
    assert_eq!(Vec::from_iter(found.iter().map(mass)), [newer, older]);
    for deletion in found {
        let burst = deletion.burst.unwrap();
        assert_eq!((mass(&burst), burst.requests), (all.clone(), 4));
    }
    assert_eq!(store.mass_deletions("", 0, 1).1, Some(first + 6));
    assert_eq!(store.mass_deletions("", first, 20).0.len(), 1);
}

#[test]
fn a_loop_of_deletes_leaves_out_deletes_in_other_directories_at_its_ends() {
    for nested in ["", "/data"] {
        let mut store = Recorded::new();
        let items = (0..60).map(|it| format!("a/items/{it}{nested}"));
        let mut keys = vec!["a/tokens/1".to_owned(), "a/tokens/2".to_owned()];
        keys.extend(items.chain(["a/flag".to_owned()]));
        for key in &keys {
            store.put(key.clone(), "v");
        }
        let before = store.revision();
        for key in keys {
            store.delete(&KeyRange::single(key.into()));
        }
        let found = store.search("", 0, 20).0;
        let items = (before + 3, before + 62, 60, "a/items/".to_owned());
        assert_eq!(Vec::from_iter(found.iter().map(mass)), [items]);
        let burst = found[0].burst.as_ref().unwrap();
        assert_eq!((found[0].requests, burst.requests), (60, 63));
    }
}

#[test]
fn a_burst_never_begins_before_the_last_put_of_one_of_its_keys() {
    let mut store = Recorded::new();
    for key in ["a/old", "a/1", "a/2", "a/3"] {
        store.put(key, "v");
    }
    store.delete_key("a/old");
    store.put("a/2", "newer");
    store.delete(&KeyRange::prefix("a/".into()));
    assert_eq!(store.mass_deletions("", 0, 20).0, [(8, 8, 3, "a/".into())]);
}

#[test]
fn a_queue_with_a_backlog_is_not_a_mass_deletion() {
    let mut store = Recorded::new();
    for number in 0..60 {
        store.put(format!("queue/{number}"), "v");
        if number >= 10 {
            store.delete(&KeyRange::single(format!("queue/{}", number - 10).into()));
        }
    }
    assert_eq!(store.mass_deletions("", 0, 20), (vec![], None));
}

#[test]
fn a_poll_for_mass_deletions_reads_only_new_events() {
    let mut store = Recorded::new();
    for number in 0..3 {
        store.put(format!("a/{number}"), "v");
    }
    store.delete(&KeyRange::prefix("a/".into()));
    for _ in 0..2000 {
        store.put("a/busy", "v");
    }
    assert_eq!(store.mass_deletions("", 0, 20).0, [(5, 5, 3, "a/".into())]);
    let view = store.writer.store().view().unwrap();
    let search = |after| {
        let mut search = DeletionSearch::new(DeletionQuery {
            range: KeyRange::prefix(Bytes::new()),
            keys_min: 3,
            after,
            until: view.revision(),
            limit: 20,
        });
        // The smallest budget reads one event.
        search.step(&view, 1).unwrap();
        search.finish().1
    };
    assert_eq!(search(view.revision() - 1), None);
    assert_eq!(search(0), Some(view.revision() - 1));
}

#[test]
fn usage_is_the_same_at_any_step_size() {
    let mut store = Recorded::new();
    for key in ["a", "a/", "a//", "a/b", "a/b/1", "a/b/c/2", "a/b0", "b"] {
        store.put(key, "v");
    }
    let view = store.writer.store().view().unwrap();
    for budget in [1, 1000, usize::MAX] {
        let mut scan = UsageScan::new("a/".into(), 10);
        while !scan.step(&view, budget).unwrap() {}
        let (total, largest) = scan.finish();
        assert_eq!((total.keys, total.bytes), (6, 30));
        let largest: Vec<_> = largest
            .iter()
            .map(|it| (str::from_utf8(&it.key).unwrap(), it.is_directory, it.bytes))
            .collect();
        let expected = [
            ("a/b/", true, 14),
            ("a/b0", false, 5),
            ("a//", true, 4),
            ("a/b", false, 4),
            ("a/", false, 3),
        ];
        assert_eq!(largest, expected);
    }
}
