//! The cost of the state machine's operations: put, get, list, count and restart.
//!
//! Run `cargo bench -p quorate-benches --bench mvcc [-- KEYS]`. The default is 1,000,000 keys of 16 bytes with values
//! of 256 bytes. This doesn't use criterion, because it loads a large store once for many measurements, and reports the
//! apply thread's CPU time as well as wall time. The figures include decoding the entry and building the replies.
//!
//! `-- undo` measures only the cost of retaining compacted history (`--undo-retention`). `-- large [MEGABYTES]` compares
//! values that are stored twice with values that are stored once. Run it under a memory limit to include the disk.
#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    clippy::disallowed_methods,
    clippy::cast_precision_loss,
    reason = "a benchmark"
)]

use bytes::Bytes;
use quorate_base::types::{KeyRange, Position, RangeEnd, RangeQuery};
use quorate_store::mvcc::feature_level::FLOOR;
use quorate_store::state_machine::command::Put;
use quorate_store::state_machine::{
    BatchBuilder, Command, Entry, EntryBody, StateMachine, StateOptions, Store,
};
use rustix::fs::{Advice, fadvise};
use std::hint::black_box;
use std::path::Path;
use std::time::Instant;
use xxhash_rust::xxh3::xxh3_128;

const VALUE_BYTES: usize = 256;

/// Keys are hashed, because sequential keys would make creating a key look half as expensive.
fn key(n: u64) -> Bytes {
    Bytes::copy_from_slice(&xxh3_128(&n.to_le_bytes()).to_be_bytes())
}

/// A value whose first half is random bytes, and whose second half is compressible text.
fn value(n: u64, bytes: usize) -> Bytes {
    let mut value = vec![b'a'; bytes];
    for (at, chunk) in value[..bytes / 2].chunks_mut(16).enumerate() {
        chunk.copy_from_slice(&xxh3_128(&(n + ((at as u64) << 40)).to_le_bytes()).to_be_bytes());
    }
    Bytes::from(value)
}

/// A deterministic pseudo-random number generator.
struct Random(u64);

impl Random {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 += 1;
        u64::try_from(xxh3_128(&self.0.to_be_bytes()) >> 64).unwrap() % bound
    }
}

/// This thread's CPU time in nanoseconds.
fn thread_cpu_ns() -> u64 {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap();
    text.split(' ').next().unwrap().parse().unwrap()
}

/// The CPU time of all threads in nanoseconds.
fn process_cpu_ns() -> u64 {
    let text = std::fs::read_to_string("/proc/self/stat").unwrap();
    let fields: Vec<&str> = text.rsplit(')').next().unwrap().split(' ').collect();
    // utime and stime, in ticks of 10 ms.
    (fields[12].parse::<u64>().unwrap() + fields[13].parse::<u64>().unwrap()) * 10_000_000
}

fn resident_mib() -> u64 {
    let text = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = text.lines().find(|line| line.starts_with("VmRSS")).unwrap();
    line.split_whitespace()
        .nth(1)
        .unwrap()
        .parse::<u64>()
        .unwrap()
        / 1024
}

struct Clock {
    wall: Instant,
    thread: u64,
    process: u64,
}

impl Clock {
    fn start() -> Self {
        Self {
            wall: Instant::now(),
            thread: thread_cpu_ns(),
            process: process_cpu_ns(),
        }
    }

    fn report(&self, what: &str, operations: u64) {
        let per = |ns: u64| ns as f64 / 1000.0 / operations as f64;
        let wall = u64::try_from(self.wall.elapsed().as_nanos()).unwrap();
        println!(
            "{what:<44} thread {:>8.2}  process {:>8.2}  wall {:>8.2}  us/op",
            per(thread_cpu_ns() - self.thread),
            per(process_cpu_ns() - self.process),
            per(wall),
        );
    }
}

struct Bench {
    machine: StateMachine,
    index: u64,
    value_bytes: usize,
}

impl Bench {
    fn open(dir: &Path) -> Self {
        let machine = StateMachine::open(dir, &StateOptions::default()).unwrap();
        let index = machine.applied().map_or(0, |position| position.index);
        Self {
            machine,
            index,
            value_bytes: VALUE_BYTES,
        }
    }

    fn run(&mut self, commands: &[Command]) {
        let mut batch = BatchBuilder::new();
        commands.iter().for_each(|command| batch.push(command));
        self.index += 1;
        let position = Position {
            term: 1,
            index: self.index,
        };
        let body = EntryBody::Commands(batch.finish());
        self.machine.apply(&[Entry { position, body }]).unwrap();
    }

    /// Applies `count` puts, one entry of `batch` puts at a time.
    fn puts(&mut self, what: &str, count: u64, batch: u64, mut pick: impl FnMut(u64) -> u64) {
        let mut clock = None;
        let mut spent = (0, 0, 0);
        for round in 0..count / batch {
            let mut builder = BatchBuilder::new();
            for n in 0..batch {
                let n = round * batch + n;
                builder.push(&Command::Put(Put {
                    key: key(pick(n)),
                    value: value(n, self.value_bytes),
                    lease: 0,
                    prev_kv: false,
                    ignore_value: false,
                    ignore_lease: false,
                }));
            }
            self.index += 1;
            let position = Position {
                term: 1,
                index: self.index,
            };
            let entry = Entry {
                position,
                body: EntryBody::Commands(builder.finish()),
            };
            let started = (Instant::now(), thread_cpu_ns());
            clock.get_or_insert_with(Clock::start);
            black_box(self.machine.apply(std::slice::from_ref(&entry)).unwrap());
            spent.0 += thread_cpu_ns() - started.1;
            let wall = u64::try_from(started.0.elapsed().as_nanos()).unwrap();
            spent.1 += wall;
            spent.2 = spent.2.max(wall);
        }
        let per = |ns: u64| ns as f64 / 1000.0 / count as f64;
        println!(
            "{:<44} thread {:>8.2}  wall {:>8.2}  us/put   worst batch {:>8.1} ms",
            format!("{what}, batches of {batch}"),
            per(spent.0),
            per(spent.1),
            spent.2 as f64 / 1e6,
        );
    }
}

/// The number of revisions between two compactions. As with Kubernetes, each compaction leaves this many revisions
/// readable.
const COMPACTED_EVERY: u64 = 10_000;
/// The compacted revisions that undo retention keeps.
const KEPT: u64 = 200_000;

/// Overwrites keys under periodic compaction, with or without undo retention. Only the second half is measured, when
/// the retained history has reached its full size.
fn undo(keys: u64, keeps: bool) {
    let root = tempfile::tempdir().unwrap();
    let mut bench = Bench::open(&root.path().join("state"));
    let mut random = Random(1);
    bench.puts("first write", keys, 256, |n| n);
    let store = bench.machine.store();
    let mut clock = Clock::start();
    let steps = 2 * KEPT / COMPACTED_EVERY;
    for step in 0..steps {
        if step == steps / 2 {
            clock = Clock::start();
        }
        bench.puts("overwrite any key", COMPACTED_EVERY, 20, |_| {
            random.below(keys)
        });
        let readable = i64::try_from(COMPACTED_EVERY).unwrap();
        let kept = i64::try_from(KEPT).unwrap();
        let revision = store.revision() - readable;
        let keep = Command::SetUndoRetention {
            since: revision - kept,
            retention_ms: 1,
        };
        bench.run(&[Command::Compact { revision }, keep][..=usize::from(keeps)]);
        // A member does this on a background thread.
        store.remove_compacted().unwrap();
        store.merge_event_files().unwrap();
    }
    let what = format!(
        "all of it, {} a past",
        if keeps { "with" } else { "without" }
    );
    clock.report(&what, KEPT);
    store.flush().unwrap();
    println!("{:?}", store.sizes().unwrap());
}

fn large(megabytes: u64, value_bytes: usize) {
    println!("\nvalues of {value_bytes} bytes");
    let root = tempfile::tempdir().unwrap();
    let mut bench = Bench {
        value_bytes,
        ..Bench::open(root.path())
    };
    let (keys, mut random) = ((megabytes << 20) / value_bytes as u64 / 16 * 16, Random(2));
    let store = bench.machine.store();
    bench.run(&[Command::RaiseLevel { level: FLOOR }]);
    let clock = Clock::start();
    bench.puts("first write", keys, 16, |n| n);
    store.flush().unwrap();
    clock.report("first write, all of it", keys);
    println!("{} MiB in files", store.headroom().unwrap().tables >> 20);
    let (clock, view) = (Clock::start(), store.view().unwrap());
    let mut events = view.events(1).unwrap();
    while black_box(events.event().unwrap()).is_some() {
        events.advance().unwrap();
    }
    clock.report("old event", keys);
    drop(events);
    drop(view);
    read("get", &store, 2000, |_| {
        RangeQuery::latest(KeyRange::single(key(random.below(keys))))
    });
    read("list 100", &store, 50, |_| RangeQuery {
        limit: 100,
        ..RangeQuery::latest(KeyRange::from_wire(key(random.below(keys)), "\0".into()))
    });
    let clock = Clock::start();
    for _ in 0..2 {
        bench.puts("overwrite any key", keys / 4, 16, |_| random.below(keys));
        bench.run(&[Command::Compact {
            revision: store.revision(),
        }]);
        store.remove_compacted().unwrap();
        store.reclaim(u64::MAX).unwrap();
    }
    clock.report("overwrite and compact, all of it", keys / 2);
    println!("{} MiB in files", store.headroom().unwrap().tables >> 20);
}

fn read(what: &str, store: &Store, rounds: u64, mut query: impl FnMut(u64) -> RangeQuery) {
    let queries: Vec<_> = (0..rounds).map(&mut query).collect();
    let clock = Clock::start();
    for query in &queries {
        let view = store.view().unwrap();
        black_box(view.range(query).unwrap());
    }
    clock.report(what, rounds);
}

fn main() {
    let size = std::env::args().find_map(|arg| arg.parse().ok());
    if std::env::args().any(|arg| arg == "large") {
        for value_bytes in [1 << 10, 10 << 10, 100 << 10] {
            large(size.unwrap_or(1024), value_bytes);
        }
        return;
    }
    let keys = size.unwrap_or(1_000_000);
    if std::env::args().any(|arg| arg == "undo") {
        for keeps in [false, true, false, true] {
            undo(keys, keeps);
        }
        return;
    }
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("state");
    let mut random = Random(0);

    let mut bench = Bench::open(&dir);
    println!("{keys} keys; resident at start {} MiB", resident_mib());
    writes(&mut bench, keys, &mut random);
    let store = bench.machine.store();
    println!(
        "resident {} MiB; {:?}",
        resident_mib(),
        store.sizes().unwrap()
    );
    reads(&store, keys, &mut random);
    println!("resident {} MiB", resident_mib());

    let clock = Clock::start();
    let hash = store.state_hash().unwrap();
    clock.report("hash of everything", 1);
    drop(store);

    bench.run(&[Command::Compact {
        revision: bench.machine.store().revision(),
    }]);
    let clock = Clock::start();
    bench.machine.store().remove_compacted().unwrap();
    clock.report("removing all history", 1);

    bench.machine.store().flush().unwrap();
    let hash_compacted = bench.machine.store().state_hash().unwrap();
    assert_ne!(hash.1, hash_compacted.1);
    drop(bench);
    let clock = Clock::start();
    let bench = Bench::open(&dir);
    clock.report("open", 1);
    assert_eq!(bench.machine.store().state_hash().unwrap(), hash_compacted);
    drop(bench);

    // Small batches read their rows one by one, and large ones read them in parallel.
    for batch in [8, 256] {
        evict_from_page_cache(&dir);
        let mut bench = Bench::open(&dir);
        bench.puts("overwrite any key, all on disk", 5_120, batch, |_| {
            random.below(keys)
        });
    }
}

fn writes(bench: &mut Bench, keys: u64, random: &mut Random) {
    let clock = Clock::start();
    bench.puts("first write", keys, 256, |n| n);
    clock.report("first write, with making the entries", keys);
    let mut next = keys;
    for batch in [64, 16, 1] {
        bench.puts("first write", 20_000, batch, |n| next + n);
        next += 20_000;
    }
    for batch in [256, 64, 16, 1] {
        let count = if batch == 1 { 20_000 } else { 100_000 };
        bench.puts("overwrite any key", count, batch, |_| random.below(keys));
    }
    bench.puts("overwrite any key, again", 100_000, 64, |_| {
        random.below(keys)
    });
    for batch in [256, 64, 16, 1] {
        let count = if batch == 1 { 20_000 } else { 100_000 };
        bench.puts("overwrite one of 10,000 keys", count, batch, |_| {
            random.below(10_000)
        });
    }
}

fn reads(store: &Store, keys: u64, random: &mut Random) {
    let single = |n| RangeQuery::latest(KeyRange::single(key(n)));
    read("get, one of 1,000 keys", store, 200_000, |_| {
        single(random.below(1000))
    });
    read("get, any key", store, 200_000, |_| {
        single(random.below(keys))
    });
    read("get, no such key", store, 200_000, |_| {
        single(u64::MAX - random.below(keys))
    });
    let from = |start| KeyRange {
        start,
        end: RangeEnd::Unbounded,
    };
    let list = |start, limit| RangeQuery {
        limit,
        ..RangeQuery::latest(from(start))
    };
    read("list 1000, random start", store, 1000, |_| {
        list(key(random.below(keys)), 1000)
    });
    read("list 1000, from the start", store, 1000, |_| {
        list(Bytes::from_static(b"\0"), 1000)
    });
    let count = |start| RangeQuery {
        count_only: true,
        ..RangeQuery::latest(from(start))
    };
    read("count, open-ended", store, 5000, |_| {
        count(key(random.below(keys)))
    });
    read("count, bounded", store, 5000, |_| {
        let (a, b) = (key(random.below(keys)), key(random.below(keys)));
        let range = KeyRange {
            start: a.clone().min(b.clone()),
            end: RangeEnd::Before(a.max(b)),
        };
        RangeQuery {
            count_only: true,
            ..RangeQuery::latest(range)
        }
    });
    let old = store.revision() - 500;
    read("list 500, 500 revisions back", store, 1000, |_| {
        RangeQuery {
            revision: old,
            ..list(key(random.below(keys)), 500)
        }
    });
}

/// Evicts the store's files from the page cache, as after a reboot.
fn evict_from_page_cache(dir: &Path) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let file = std::fs::File::open(entry.unwrap().path()).unwrap();
        file.sync_all().unwrap();
        fadvise(&file, 0, None, Advice::DontNeed).unwrap();
    }
}
