//! Tests of the log, mostly on an in-memory disk: normal operation, power cuts and corruption.

mod crash;
mod damage;
mod failures;
mod format;
mod lost_files;
mod renaming;
mod restarts;
mod salvage;
mod scenarios;

use super::{Done, LogEntry, LogError, LogOptions, SegmentedLog};
use bytes::Bytes;
use quorate_base::env::disk_memory::MemoryDisk;
use quorate_base::env::network::BoxFuture;
use quorate_base::env::threads::{Joiner, RealThreads, Worker};
use quorate_base::env::{Disk, Threads};
use quorate_base::types::Position;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};

/// Runs everything on the caller's thread, like the simulator. Every operation is durable when its
/// call returns, and everything that a callback queues forms one group.
struct Inline;

impl Threads for Inline {
    fn worker(&self, _: &str) -> io::Result<Worker> {
        Ok(Worker::inline())
    }

    fn is_inline(&self) -> bool {
        true
    }

    fn spawn(&self, name: &str, _: Box<dyn FnOnce() + Send>) -> io::Result<Joiner> {
        Err(io::Error::other(format!(
            "unexpected request for thread {name}"
        )))
    }

    fn runtime(&self, name: &str, _: BoxFuture<'static, ()>) -> io::Result<()> {
        Err(io::Error::other(format!(
            "unexpected request for runtime {name}"
        )))
    }
}

const DIR: &str = "/log";
const SMALL: LogOptions = LogOptions {
    segment_bytes: 16 << 10,
    cache_bytes: 2000,
};

fn threads(threads: impl Threads) -> Arc<dyn Threads> {
    Arc::new(threads)
}

fn shared(disk: &MemoryDisk) -> Arc<dyn Disk> {
    Arc::new(disk.clone())
}

fn open(disk: &MemoryDisk) -> Result<SegmentedLog, LogError> {
    SegmentedLog::open(Path::new(DIR), &shared(disk), &threads(Inline), SMALL)
}

fn open_threaded(disk: &MemoryDisk) -> Result<SegmentedLog, LogError> {
    SegmentedLog::open(Path::new(DIR), &shared(disk), &threads(RealThreads), SMALL)
}

fn at(term: u64, index: u64) -> Position {
    Position { term, index }
}

/// An entry whose payload encodes its position, so that tests notice a mix-up.
fn entry(term: u64, index: u64, bytes: usize) -> LogEntry {
    let mut payload = format!("{term}.{index} ").into_bytes();
    let fill = (term.wrapping_mul(31).wrapping_add(index) % 251).to_le_bytes()[0];
    payload.resize(payload.len().max(bytes), fill);
    LogEntry {
        position: at(term, index),
        payload: Bytes::from(payload),
    }
}

fn entries(term: u64, indices: std::ops::Range<u64>) -> Vec<LogEntry> {
    indices.map(|index| entry(term, index, 300)).collect()
}

/// A callback, and a channel that receives its result.
fn waiter() -> (Done, Receiver<io::Result<()>>) {
    let (sender, receiver) = channel();
    (Box::new(move |result| drop(sender.send(result))), receiver)
}

/// Appends entries and waits until they are durable.
fn append(log: &SegmentedLog, entries: Vec<LogEntry>) -> io::Result<()> {
    let (done, answer) = waiter();
    log.append(entries, done)?;
    answer.recv().expect("a callback is always called")
}

fn save_vote(log: &SegmentedLog, vote: super::Vote) -> io::Result<()> {
    let (done, answer) = waiter();
    log.save_vote(vote, done)?;
    answer.recv().expect("a callback is always called")
}

fn read_all(log: &SegmentedLog) -> Vec<LogEntry> {
    log.read(0, u64::MAX, usize::MAX).unwrap()
}

/// The file names of all segments.
fn segment_names(disk: &MemoryDisk) -> Vec<String> {
    let names = disk.list(Path::new(DIR)).unwrap();
    names
        .into_iter()
        .filter(|name| !name.ends_with(".spare"))
        .collect()
}
