//! The state shared by the log's handles and threads (the queue and the index), and the processing of each group.

use super::entry::{LogStats, Vote};
use super::index::{Index, Place};
use super::promises::{Seal, VoteFile};
use super::reading::Run;
use super::segment::{Segment, Sequence};
use super::segment_pool::SegmentPool;
use super::write_delay::WriteDelay;
use super::writer::{Op, Syncs, Writer, Written};
use parking_lot::{Condvar, Mutex, MutexGuard};
use quorate_base::env::threads::both;
use quorate_base::env::{DiskFile, Threads};
use quorate_base::types::Position;
use std::collections::VecDeque;
use std::error::Error;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::time::Instant;

pub(super) struct Shared {
    pub(super) inner: Mutex<Inner>,
    /// Wakes the writer's thread.
    pub(super) work: Condvar,
    /// The writer, if it has no thread of its own (in the simulator). The caller that takes it out of the mutex writes
    /// all queued operations, including other callers'.
    pub(super) inline: Mutex<Option<Writer>>,
    /// Schedules the writer's next run, if it has no thread of its own.
    pub(super) turns: Option<Arc<dyn Threads>>,
    pub(super) pool: Arc<SegmentPool>,
    pub(super) syncs: Arc<Syncs>,
    pub(super) is_end_in_doubt: bool,
    pub(super) vote_file: VoteFile,
    pub(super) copies_vote: AtomicBool,
    pub(super) seal_file: OnceLock<Box<dyn DiskFile>>,
}

pub(super) struct Inner {
    pub(super) index: Index,
    pub(super) cache_bytes: usize,
    pub(super) vote: Option<Vote>,
    pub(super) queue: Vec<Op>,
    /// The enqueue times of the oldest operation in the queue and of the oldest one in the group being written.
    pub(super) queued_since: Option<Instant>,
    pub(super) writing_since: Option<Instant>,
    pub(super) write_delay: WriteDelay,
    pub(super) is_writer_idle: bool,
    pub(super) is_closing: bool,
    pub(super) failure: Option<(io::ErrorKind, String)>,
    pub(super) segments: VecDeque<Live>,
    pub(super) durably_purged: Option<Position>,
    pub(super) durable: Seal,
    pub(super) stats: LogStats,
}

/// A segment that may still be read.
pub(super) struct Live {
    pub(super) segment: Segment,
    /// The highest index among the segment's entries. Once that entry is purged, the segment is no longer needed.
    pub(super) greatest: Option<u64>,
}

impl Shared {
    pub(super) fn submit(self: &Arc<Self>, mut inner: MutexGuard<'_, Inner>, op: Op) {
        let is_first = inner.queue.is_empty();
        if is_first {
            inner.queued_since = Some(Instant::now());
        }
        inner.queue.push(op);
        // Waking a thread takes a system call, so only wake the writer if it is asleep.
        let wake = std::mem::take(&mut inner.is_writer_idle);
        drop(inner);
        match &self.turns {
            // Schedule the writer only once. It will write everything that has been queued by the time it runs.
            Some(turns) if is_first => {
                let shared = self.clone();
                turns.later(Box::new(move || shared.write_inline()));
            }
            Some(_) => {}
            None if wake => {
                self.work.notify_one();
            }
            None => {}
        }
    }

    /// The writer's thread.
    pub(super) fn write_until_closed(&self, mut writer: Writer) {
        let mut ops = Vec::new();
        loop {
            {
                let mut inner = self.inner.lock();
                while !inner.take_group(&mut ops) {
                    if inner.is_closing || inner.failure.is_some() {
                        return;
                    }
                    inner.is_writer_idle = true;
                    self.work.wait(&mut inner);
                }
            }
            self.write_group(&mut writer, &mut ops);
        }
    }

    /// Writes the queued operations on the caller's thread. If a callback queues another operation, the nested call
    /// finds the writer in use and returns. This loop then writes that operation after the callback has returned.
    pub(super) fn write_inline(&self) {
        let Some(mut writer) = self.inline.lock().take() else {
            return;
        };
        let mut ops = Vec::new();
        while self.inner.lock().take_group(&mut ops) {
            self.write_group(&mut writer, &mut ops);
            if let Err(error) = self.pool.work_inline() {
                self.fail(&error.into());
            }
        }
        *self.inline.lock() = Some(writer);
    }

    pub(super) fn write_group(&self, writer: &mut Writer, ops: &mut Vec<Op>) {
        match self.write_with_vote_copy(writer, ops) {
            Ok(()) => {
                self.publish(writer.written(), writer.seal());
                // Run the callbacks before `retire`, because the segment pool can hold its lock for the duration of a
                // sync.
                for done in writer.dones() {
                    done(Ok(()));
                }
                self.seal(writer.seal());
                self.retire();
            }
            Err(error) => {
                // Mark the log as failed before any callback runs. This group's callbacks run before those of the
                // operations that are still queued.
                let queued = self.mark_failed(&error);
                for done in writer.dones() {
                    done(Err(copy(&error)));
                }
                complete_failed(queued, &error);
            }
        }
    }

    fn write_with_vote_copy(&self, writer: &mut Writer, ops: &mut Vec<Op>) -> io::Result<()> {
        if !self.copies_vote.load(Ordering::SeqCst) {
            return writer.write_group(ops);
        }
        match writer.vote_copy(ops) {
            // Write the copy and the log concurrently. Two syncs in a row would double election times on slow disks.
            Some(copy) if self.turns.is_none() && !self.vote_file.covers(copy) => {
                let (copied, written) =
                    both(|| self.vote_file.keep(copy), || writer.write_group(ops));
                written.and(copied)?;
            }
            _ => writer.write_group(ops)?,
        }
        writer
            .vote_copy(&[])
            .map_or(Ok(()), |copy| self.vote_file.keep(copy))
    }

    pub(super) fn seal(&self, seal: Seal) {
        if let Some(file) = self.seal_file.get() {
            // Ignore errors, because the previous seal is still valid.
            file.write_all_at(&seal.encode(), 0).ok();
        }
    }

    /// Records where the entries of a durable group are, and trims the cache.
    pub(super) fn publish(&self, written: &Written, durable: Seal) {
        let mut guard = self.inner.lock();
        let inner = &mut *guard;
        let begun = written.begun.iter().cloned();
        inner.segments.extend(begun.map(|segment| Live {
            segment,
            greatest: None,
        }));
        for &(position, place) in &written.places {
            inner.index.written(position, place);
            if let Some(live) = inner.live(place.sequence) {
                live.greatest = live.greatest.max(Some(position.index));
            }
        }
        let cache_bytes = inner.cache_bytes;
        inner.index.evict(cache_bytes);
        inner.stats.groups += 1;
        inner.stats.fsyncs += written.fsyncs;
        inner.stats.bytes_written += written.bytes;
        if let Some(queued) = inner.writing_since.take() {
            inner.write_delay.record(queued, Instant::now());
        }
        inner.durable = durable;
        inner.durably_purged = written.purged;
    }

    /// Returns a segment to the pool once all its entries are durably purged. Segments are returned oldest first, and
    /// the active segment is always kept.
    pub(super) fn retire(&self) {
        let mut inner = self.inner.lock();
        let purged = inner.durably_purged.map(|purged| purged.index);
        let all_but_one = inner.segments.len() - 1;
        let dead = inner.segments.iter().take(all_but_one);
        let dead = dead.take_while(|live| live.greatest.is_none_or(|last| Some(last) <= purged));
        let count = dead.count();
        if count > 0 {
            let dead: Vec<Live> = inner.segments.drain(..count).collect();
            drop(inner);
            self.pool.retire(dead.into_iter().map(|live| live.segment));
        }
    }

    pub(super) fn fail(&self, error: &io::Error) {
        complete_failed(self.mark_failed(error), error);
    }

    /// From now on every call fails, with the first failure as the reason. Returns the operations
    /// that were queued.
    pub(super) fn mark_failed(&self, error: &io::Error) -> Vec<Op> {
        tracing::error!(
            error = with_causes(error),
            "the Raft log failed; nothing more will be written"
        );
        let mut inner = self.inner.lock();
        inner
            .failure
            .get_or_insert_with(|| (error.kind(), with_causes(error)));
        let queued = std::mem::take(&mut inner.queue);
        drop(inner);
        self.pool.stop();
        self.work.notify_all();
        queued
    }

    pub(super) fn begin_closing(&self) {
        self.inner.lock().is_closing = true;
        self.pool.stop();
        self.work.notify_all();
    }
}

impl Inner {
    pub(super) fn check(&self) -> io::Result<()> {
        self.check_failure()?;
        if self.is_closing {
            return Err(io::Error::new(
                io::ErrorKind::BrokenPipe,
                "the Raft log is closed",
            ));
        }
        Ok(())
    }

    pub(super) fn check_failure(&self) -> io::Result<()> {
        match &self.failure {
            None => Ok(()),
            Some((kind, text)) => Err(io::Error::new(
                *kind,
                format!("the Raft log failed earlier: {text}"),
            )),
        }
    }

    /// Moves the queued operations into `ops`, whose buffer becomes the next queue.
    pub(super) fn take_group(&mut self, ops: &mut Vec<Op>) -> bool {
        debug_assert!(ops.is_empty());
        if self.queue.is_empty() || self.failure.is_some() {
            return false;
        }
        std::mem::swap(&mut self.queue, ops);
        self.writing_since = self.queued_since.take();
        true
    }

    pub(super) fn live(&mut self, sequence: Sequence) -> Option<&mut Live> {
        let first = self.segments.front()?.segment.header.sequence;
        self.segments
            .get_mut(usize::try_from(sequence.checked_sub(first)?).ok()?)
    }

    /// Starts a batch of entries to read from disk, beginning with this entry.
    pub(super) fn run(&self, position: Position, place: Place) -> io::Result<Run> {
        let first = self
            .segments
            .front()
            .map_or(0, |live| live.segment.header.sequence);
        let at = place
            .sequence
            .checked_sub(first)
            .and_then(|at| usize::try_from(at).ok());
        let live = at.and_then(|at| self.segments.get(at));
        let live = live.ok_or_else(|| io::Error::other("an entry has no segment"))?;
        Ok(Run::new(live.segment.clone(), position, place))
    }
}

/// `io::Error` cannot be cloned, but its kind and message can.
pub(super) fn copy(error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), with_causes(error))
}

fn with_causes(error: &io::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text.push_str(": ");
        text.push_str(&error.to_string());
        cause = error.source();
    }
    text
}

fn complete_failed(ops: Vec<Op>, error: &io::Error) {
    for done in ops.into_iter().filter_map(Op::into_done) {
        done(Err(copy(error)));
    }
}
