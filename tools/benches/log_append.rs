//! Appending a group of entries to the log, and waiting until it is durable.
//!
//! Criterion measures the latency of a group. A table that is printed first shows the CPU time per entry, including
//! background threads and the purging of old entries.
//!
//! Runs in `QUORATE_BENCH_DIR` (default: `$HOME/.cache`), which must be on the disk to be measured.
#![allow(clippy::unwrap_used, reason = "a benchmark may panic")]
#![allow(clippy::print_stdout, reason = "the table is the result")]
#![allow(
    clippy::disallowed_methods,
    reason = "measures real time on the real disk"
)]

use bytes::Bytes;
use criterion::{BenchmarkId, Criterion};
use quorate_base::env::disk_real::RealDisk;
use quorate_base::env::threads::RealThreads;
use quorate_base::env::{Disk, Threads};
use quorate_base::types::Position;
use quorate_raft::log::{LogEntry, LogOptions, SegmentedLog};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};

const PAYLOAD_BYTES: usize = 300;
const GROUPS: [u64; 3] = [1, 16, 256];
/// The maximum number of entries in the log. A purge cuts it back to half of this.
const KEEP: u64 = 16_384;

type Answer = io::Result<()>;

struct Writer {
    log: SegmentedLog,
    payload: Bytes,
    done: (SyncSender<Answer>, Receiver<Answer>),
    first: u64,
    next: u64,
}

impl Writer {
    fn open(dir: &Path) -> Self {
        std::fs::create_dir_all(dir).unwrap();
        let options = LogOptions::default();
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let threads: Arc<dyn Threads> = Arc::new(RealThreads);
        let log = SegmentedLog::open(dir, &disk, &threads, options).unwrap();
        Self {
            log,
            payload: Bytes::from(vec![7; PAYLOAD_BYTES]),
            done: sync_channel(1),
            first: 0,
            next: 0,
        }
    }

    /// Returns when the entries are durable.
    fn append(&mut self, count: u64) {
        let entries = (self.next..self.next + count).map(|index| LogEntry {
            position: Position { term: 1, index },
            payload: self.payload.clone(),
        });
        let answer = self.done.0.clone();
        let done = Box::new(move |result| answer.send(result).unwrap());
        self.log.append(entries.collect(), done).unwrap();
        self.done.1.recv().unwrap().unwrap();
        self.next += count;
        if self.next - self.first > KEEP {
            self.first = self.next - KEEP / 2;
            let index = self.first - 1;
            self.log.purge(Position { term: 1, index }).unwrap();
        }
    }
}

/// The CPU time of all threads of this process, from user and system ticks of 10 ms.
fn processor_time() -> Duration {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap();
    let after_name = stat.rsplit(')').next().unwrap();
    let fields: Vec<&str> = after_name.split_whitespace().collect();
    let ticks: u64 = [11, 12]
        .iter()
        .map(|at| fields[*at].parse::<u64>().unwrap())
        .sum();
    Duration::from_millis(ticks * 10)
}

fn table(dir: &Path) {
    println!("| entries per group | median us per group | p99 us | CPU ns per entry |");
    println!("|---|---|---|---|");
    for count in GROUPS {
        let groups = if count == 1 { 15_000 } else { 5000 };
        let mut writer = Writer::open(&dir.join(format!("table-{count}")));
        (0..groups / 25).for_each(|_| writer.append(count));
        let before = processor_time();
        let timed = (0..groups).map(|_| {
            let start = Instant::now();
            writer.append(count);
            start.elapsed().as_micros()
        });
        let mut latencies: Vec<u128> = timed.collect();
        let each = (processor_time() - before).as_nanos() / (u128::from(count) * groups as u128);
        latencies.sort_unstable();
        let (median, p99) = (latencies[groups / 2], latencies[groups * 99 / 100]);
        println!("| {count} | {median} | {p99} | {each} |");
    }
}

fn main() {
    let parent = std::env::var_os("QUORATE_BENCH_DIR").map_or_else(
        || PathBuf::from(std::env::var_os("HOME").unwrap()).join(".cache"),
        PathBuf::from,
    );
    std::fs::create_dir_all(&parent).unwrap();
    let dir = tempfile::tempdir_in(parent).unwrap();
    table(dir.path());
    if std::env::var_os("QUORATE_BENCH_TABLE_ONLY").is_some() {
        return;
    }
    let mut criterion = Criterion::default().configure_from_args().sample_size(20);
    let mut group = criterion.benchmark_group("log_append");
    for count in GROUPS {
        let mut writer = Writer::open(&dir.path().join(format!("criterion-{count}")));
        group.bench_function(BenchmarkId::from_parameter(count), |bencher| {
            bencher.iter(|| writer.append(count));
        });
    }
    group.finish();
    criterion.final_summary();
}
