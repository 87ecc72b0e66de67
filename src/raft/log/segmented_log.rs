//! The log's interface.

use super::entry::{Done, LogEntry, LogOptions, LogState, LogStats, PAYLOAD_BYTES_MAX, Span, Vote};
use super::error::LogError;
use super::index::Index;
use super::promises::{Promises, Seal, VoteFile};
use super::reading::Run;
use super::recovery::{self, Recovered};
use super::restarts;
use super::segment::RECORDS_AT;
use super::segment_pool::SegmentPool;
use super::shared::{Inner, Live, Shared, copy};
use super::write_delay::WriteDelay;
use super::writer::{Op, Writer};
use parking_lot::{Condvar, Mutex, MutexGuard};
use quorate_base::canary::{Canary, planted};
use quorate_base::env::threads::Joiner;
use quorate_base::env::{Disk, DiskFile, Threads};
use quorate_base::mark::reached;
use quorate_base::telemetry::metrics::{Durations, Latencies};
use quorate_base::types::Position;
use quorate_base::witness::{self, Fact};
use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::Instant;

/// A Raft log stored in a directory. Clones share the same log. After the last clone is dropped, queued operations are
/// still written; [`SegmentedLog::close`] waits for that.
#[derive(Clone)]
pub struct SegmentedLog {
    pub(super) shared: Arc<Shared>,
    owner: Arc<Owner>,
}

struct Owner {
    shared: Arc<Shared>,
    threads: Mutex<Vec<Joiner>>,
}

/// Starts the threads that write the log and prepare its segments. In inline mode, which the simulator uses, no threads
/// are started.
fn start_writing(
    shared: &Arc<Shared>,
    writer: Writer,
    threads: &dyn Threads,
    dir: &Path,
) -> Result<Vec<Joiner>, LogError> {
    if shared.turns.is_some() {
        shared.pool.work_inline()?;
        *shared.inline.lock() = Some(writer);
        return Ok(Vec::new());
    }
    let start = |name, body: Box<dyn FnOnce() + Send>| {
        let started = threads.spawn(name, body);
        started.map_err(LogError::io("start a thread for", dir))
    };
    let (for_writer, for_pool) = (shared.clone(), shared.clone());
    let write = move || for_writer.write_until_closed(writer);
    let prepare = move || {
        if let Err(error) = for_pool.pool.run() {
            for_pool.fail(&error.into());
        }
    };
    Ok(vec![
        start("raft-log", Box::new(write))?,
        start("raft-log-prep", Box::new(prepare))?,
    ])
}

/// Continues a recovered log, usually in a new segment. Returns its writer, all segments, and the operations that must
/// be written first.
fn continue_log(
    pool: &Arc<SegmentPool>,
    recovered: &mut Recovered,
) -> Result<(Writer, VecDeque<Live>, Vec<Op>), LogError> {
    let mut segments: VecDeque<Live> = recovered
        .segments
        .drain(..)
        .map(|(segment, greatest)| Live { segment, greatest })
        .collect();
    // If only the process crashed, the records may exist only in the page cache. A sync is not enough: if a sync
    // failed before the crash, the kernel may consider the pages clean and report success without writing them.
    // Rewriting the records marks the pages dirty again.
    let last = segments.back().map(|last| last.segment.clone());
    if let Some(last) = &last {
        let path = pool.path(last.header.sequence);
        last.file
            .write_all_at(&recovered.last_records, RECORDS_AT)
            .and_then(|()| last.file.sync())
            .map_err(LogError::io("rewrite", path))?;
    }
    if let Some((writer, first)) = restarts::resume(pool, recovered, &segments) {
        return Ok((writer, segments, vec![first]));
    }
    let end = recovered.start.previous_end;
    let writer = Writer::start(pool.clone(), recovered.start)?;
    segments.push_back(Live {
        segment: writer.segment().clone(),
        greatest: None,
    });
    // The new segment's state record says where the old segment's records end, so the old file can be truncated
    // there.
    if let Some(last) = last.filter(|last| end < last.bytes) {
        let path = pool.path(last.header.sequence);
        last.file
            .set_len(end)
            .map_err(LogError::io("shorten", path))?;
        let sealed = segments.len() - 2;
        segments[sealed].segment.bytes = end;
    }

    Ok((writer, segments, Vec::new()))
}

impl SegmentedLog {
    /// Opens the log in `dir`, which is created if missing. Blocks during the replay. The caller
    /// holds the lock of the data directory, so that no other process has the log open.
    pub fn open(
        dir: &Path,
        disk: &Arc<dyn Disk>,
        threads: &Arc<dyn Threads>,
        options: LogOptions,
    ) -> Result<Self, LogError> {
        disk.create_dir_all(dir)
            .map_err(LogError::io("create", dir))?;
        if let Some(parent) = dir.parent() {
            disk.sync_dir(parent)
                .map_err(LogError::io("sync directory", parent))?;
        }
        let promises =
            Promises::read(&**disk, dir).map_err(LogError::io("read the vote next to", dir))?;
        let mut recovered = recovery::recover(&**disk, dir, &promises)?;
        reached("log-recovered");
        let is_end_in_doubt = recovered.keep_doubt(&**disk, dir, &promises);
        let pool = Arc::new(SegmentPool::new(disk.clone(), dir, options.segment_bytes));
        let spares =
            recovery::remove_unused(&**disk, dir, &recovered.unused, pool.segment_bytes())?;
        pool.resume(recovered.next_sequence, recovered.next_incarnation, spares);
        pool.rename_old_segments()?;

        let (mut writer, segments, mut ops) = continue_log(&pool, &mut recovered)?;
        let turns = threads.is_inline().then(|| threads.clone());
        let shared = Arc::new(Shared {
            inner: Mutex::new(Inner {
                index: recovered.index,
                vote: recovered.vote,
                queue: Vec::new(),
                queued_since: None,
                writing_since: None,
                write_delay: WriteDelay::default(),
                is_writer_idle: false,
                is_closing: false,
                failure: None,
                segments,
                durably_purged: recovered.start.purged,
                durable: writer.seal(),
                stats: LogStats::default(),
                cache_bytes: options.cache_bytes,
            }),
            work: Condvar::new(),
            inline: Mutex::new(None),
            turns,
            pool,
            syncs: writer.syncs().clone(),
            vote_file: VoteFile::new(disk.clone(), dir),
            copies_vote: AtomicBool::new(promises.copy.is_some()),
            seal_file: OnceLock::new(),
            is_end_in_doubt,
        });
        if promises.copy.is_some() {
            // The vote's copy is ahead of the log if the log's last write was torn, so restore the vote from it. In any
            // case, the write below brings the copy up to date.
            let is_ahead = |copy: &Vote| recovered.vote.is_none_or(|it| it.term < copy.term);
            let ahead = promises.copy.map(|it| it.vote).filter(is_ahead);
            let ahead = ahead.filter(|_| !planted(Canary::RepairForgetsVote));
            shared.inner.lock().vote = ahead.or(recovered.vote);
            ops.extend(ahead.map(|vote| Op::Vote(vote, Box::new(drop))));
        }
        if promises.copy.is_some() || !ops.is_empty() {
            shared.write_group(&mut writer, &mut ops);
            shared
                .inner
                .lock()
                .check_failure()
                .map_err(LogError::io("write the vote of", dir))?;
        }
        shared.retire();
        let joiners = start_writing(&shared, writer, &**threads, dir)?;
        let owner = Arc::new(Owner {
            shared: shared.clone(),
            threads: Mutex::new(joiners),
        });
        Ok(Self { shared, owner })
    }

    /// From now on, keeps a second copy of the vote. A log that already has one always keeps it.
    ///
    /// A repair trusts that copy, so don't call this while the vote may be a guess.
    pub fn start_copying_vote(&self) {
        if !self.shared.copies_vote.swap(true, Ordering::SeqCst) {
            // The next write creates the copy.
            self.repeat_vote();
        }
    }

    /// Whether a durable last write may have been dropped as a torn one when the log was opened.
    pub(crate) fn is_end_in_doubt(&self) -> bool {
        self.shared.is_end_in_doubt
    }

    /// From now on, records next to the log's directory how far the log is durable. Call this before any write. Blocks.
    pub fn start_sealing(&self) -> io::Result<()> {
        let file = Seal::open(&*self.shared.pool.disk, &self.shared.pool.dir)?;
        self.shared.seal_file.get_or_init(|| file);
        self.shared.seal(self.shared.inner.lock().durable);
        Ok(())
    }

    /// The entries that the log holds, after the last purged one.
    pub fn spans(&self) -> Vec<Span> {
        let index = &self.shared.inner.lock().index;
        let mut spans = Span::join(index.purged().map(|it| (it, false)));
        let mut first = index.range().0;
        for Position { term, index: last } in index.term_ends(usize::MAX).into_iter().rev() {
            if last >= first {
                spans.push(Span {
                    term,
                    first,
                    last,
                    is_intact: true,
                });
                first = last + 1;
            }
        }
        spans
    }

    /// The index up to which a purge would remove the surplus segments that restarts have left.
    pub fn surplus_until(&self) -> Option<u64> {
        restarts::surplus_until(&self.shared.inner.lock().segments)
    }

    /// Fails if the log has a newer format. Modifies nothing.
    pub fn check_formats(dir: &Path, disk: &dyn Disk) -> Result<(), LogError> {
        if disk.exists(dir).map_err(LogError::io("access", dir))? {
            recovery::check_formats(disk, dir)?;
        }
        Ok(())
    }

    /// The vote and the bounds of the log, including the effects of queued operations.
    pub fn state(&self) -> LogState {
        let inner = self.shared.inner.lock();
        LogState {
            vote: inner.vote,
            purged: inner.index.purged(),
            last: inner.index.last(),
        }
    }

    /// Queues entries, which are readable immediately. They must follow the log's last entry without a gap.
    pub fn append(&self, entries: Vec<LogEntry>, done: Done) -> io::Result<()> {
        let mut inner = self.shared.inner.lock();
        if let Err(error) = inner
            .check()
            .and_then(|()| check_entries(&inner.index, &entries))
        {
            drop(inner);
            return refuse(error, done);
        }
        for entry in &entries {
            inner.index.push(entry.position, entry.payload.clone());
        }
        inner.stats.entries_appended += entries.len() as u64;
        self.shared.submit(inner, Op::Append(entries, done));
        Ok(())
    }

    /// Queues the vote. When `done` reports success, the vote and everything queued before it are durable.
    pub fn save_vote(&self, vote: Vote, done: Done) -> io::Result<()> {
        let mut inner = self.shared.inner.lock();
        if let Err(error) = inner.check() {
            drop(inner);
            return refuse(error, done);
        }
        inner.vote = Some(vote);
        self.shared.submit(inner, Op::Vote(vote, done));
        Ok(())
    }

    /// Writes the current vote again unless another write is pending, so that [`Self::oldest_pending`] reveals a disk that
    /// has begun to hang since the last write.
    pub fn probe_disk(&self) {
        if self.oldest_pending().is_none() {
            self.repeat_vote();
        }
    }

    /// Queues the current vote again. A damaged part of the log could hide a newer vote, so a repair needs a vote
    /// record that comes after the damage.
    pub fn repeat_vote(&self) {
        let inner = self.shared.inner.lock();
        if let Some(vote) = inner.vote.filter(|_| inner.check().is_ok()) {
            self.shared.submit(inner, Op::Vote(vote, Box::new(drop)));
        }
    }

    /// Drops every entry after `last`, or every remaining entry if `last` is `None`.
    pub fn truncate_after(&self, last: Option<Position>) -> io::Result<()> {
        let mut inner = self.shared.inner.lock();
        inner.check()?;
        let end = inner.index.last();
        if last.or(inner.index.purged()) == end {
            return Ok(());
        }
        if let Some(keep) = last
            && inner.index.position_of(keep.index) != Some(keep)
        {
            return Err(invalid(format!(
                "cannot truncate after {keep}: it is not in the log"
            )));
        }
        let (_, before) = inner.index.range();
        inner.index.truncate_after(last);
        let entries = before.saturating_sub(inner.index.range().1);
        witness::note(Fact::Truncated { entries });
        reached("log-truncated");
        self.shared.submit(inner, Op::Truncate(last));
        Ok(())
    }

    /// Drops every entry up to and including `upto`. If that is beyond the last entry, the log becomes empty and
    /// continues after `upto`. Segments are recycled or removed later, in the background.
    pub fn purge(&self, upto: Position) -> io::Result<()> {
        let mut inner = self.shared.inner.lock();
        inner.check()?;
        if inner
            .index
            .purged()
            .is_some_and(|purged| upto.index <= purged.index)
        {
            return Ok(());
        }
        if upto.index == u64::MAX {
            return Err(invalid(
                "the highest possible index cannot be purged".to_owned(),
            ));
        }
        inner.index.purge(upto);
        reached("log-purged");
        self.shared.submit(inner, Op::Purge(upto));
        Ok(())
    }

    /// Empties the log if it conflicts with the applied state, so that it continues after `applied`. After a power
    /// failure, the state can be ahead of the log. Applied entries were committed, so the conflicting log entries must
    /// come from a deposed leader.
    pub fn discard_if_conflicting(&self, applied: Position) -> io::Result<()> {
        let held = self.shared.inner.lock().index.position_of(applied.index);
        if held.is_none_or(|held| held.term >= applied.term) {
            return Ok(());
        }
        self.truncate_after(None)?;
        self.purge(applied)
    }

    /// Reads entries starting at `from`, with at most `bytes_max` of payload in total, but always at least one entry if
    /// any exists. Purged entries are skipped. Entries usually come from the cache, and otherwise take one or a few
    /// disk reads.
    pub fn read(
        &self,
        from: u64,
        to_exclusive: u64,
        bytes_max: usize,
    ) -> io::Result<Vec<LogEntry>> {
        let inner = self.shared.inner.lock();
        inner.check_failure()?;
        self.read_locked(inner, from, to_exclusive, bytes_max)
    }

    /// Whether this entry is in the log, but not in its cache.
    pub(crate) fn is_only_on_disk(&self, index: u64) -> bool {
        matches!(self.shared.inner.lock().index.get(index), Some((_, Err(_))))
    }

    /// Like [`Self::read`], but also works after the log has failed.
    pub(super) fn read_locked(
        &self,
        inner: MutexGuard<'_, Inner>,
        from: u64,
        to_exclusive: u64,
        bytes_max: usize,
    ) -> io::Result<Vec<LogEntry>> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        // Uncached entries come before cached ones, so only a prefix is read from disk.
        let mut runs: Vec<Run> = Vec::new();
        let (first, end) = inner.index.range();
        for index in from.max(first)..to_exclusive.min(end) {
            let Some((position, entry)) = inner.index.get(index) else {
                break;
            };
            bytes += match &entry {
                Ok(payload) => payload.len(),
                Err(place) => place.payload_bytes as usize,
            };
            if bytes > bytes_max && (!entries.is_empty() || !runs.is_empty()) {
                break;
            }
            match entry {
                Ok(payload) => {
                    entries.push(LogEntry {
                        position,
                        payload: payload.clone(),
                    });
                }
                Err(place) => match runs.last_mut().filter(|run| run.can_take(place)) {
                    Some(run) => run.push(position, place),
                    None => runs.push(inner.run(position, place)?),
                },
            }
        }
        drop(inner);
        if runs.is_empty() {
            return Ok(entries);
        }
        let mut from_disk = Vec::new();
        for run in runs {
            let read = |file: &dyn DiskFile, bytes, at| file.read_vec_at(bytes, at);
            run.read(read, |it| self.shared.pool.path(it), &mut from_disk)?;
        }
        from_disk.append(&mut entries);
        Ok(from_disk)
    }

    /// The position and first byte of each entry that [`Self::read`] would return. Needs no I/O.
    pub fn outline(&self, from: u64, to_exclusive: u64) -> Vec<(Position, u8)> {
        let inner = self.shared.inner.lock();
        let (first, end) = inner.index.range();
        let indexes = from.max(first)..to_exclusive.min(end);
        indexes
            .filter_map(|index| inner.index.outline(index))
            .collect()
    }

    /// Whether this entry is in the log, or has been purged from it.
    pub fn holds(&self, entry: Position) -> bool {
        let index = &self.shared.inner.lock().index;
        index.position_of(entry.index) == Some(entry)
            || index
                .purged()
                .is_some_and(|purged| entry.index < purged.index)
    }

    /// Whether the log has never held a vote or an entry. If so, and the member has taken part in elections, then its
    /// log was lost.
    pub fn is_pristine(&self) -> bool {
        self.state() == LogState::default()
    }

    /// Changes [`LogOptions::cache_bytes`].
    pub fn resize_cache(&self, bytes: usize) {
        let mut inner = self.shared.inner.lock();
        inner.cache_bytes = bytes;
        inner.index.evict(bytes);
    }

    pub fn stats(&self) -> LogStats {
        let inner = self.shared.inner.lock();
        let bytes_kept = inner.segments.iter().map(|live| live.segment.bytes).sum();
        LogStats {
            bytes_kept,
            ..inner.stats
        }
    }

    /// How long each sync on the append path took.
    pub fn syncs(&self) -> &Durations {
        &self.shared.syncs.durations
    }

    /// How long each sync on the append path took, at a finer resolution.
    pub fn sync_latencies(&self) -> &Latencies {
        &self.shared.syncs.latencies
    }

    /// The last entry of each of the newest terms, newest first. If two logs both have entries of a term, they are
    /// identical up to the earlier of their last entries in that term.
    pub fn term_ends(&self, terms_max: usize) -> Vec<Position> {
        self.shared.inner.lock().index.term_ends(terms_max)
    }

    /// Counts how many of the newest entries fit in `bytes_max` of payload, up to `entries_max`.
    pub fn tail_entries(&self, entries_max: u64, bytes_max: u64) -> u64 {
        let inner = self.shared.inner.lock();
        let (first, end) = inner.index.range();
        let (mut entries, mut bytes) = (0, 0);
        for index in (first..end).rev() {
            bytes += inner.index.payload_bytes(index);
            if entries == entries_max || bytes > bytes_max {
                break;
            }
            entries += 1;
        }
        entries
    }

    /// The total size of the entries after index `after`.
    pub fn bytes_after(&self, after: u64) -> u64 {
        let inner = self.shared.inner.lock();
        let (first, end) = inner.index.range();
        (first.max(after + 1)..end)
            .map(|index| inner.index.payload_bytes(index))
            .sum()
    }

    /// How long the oldest operation that is not durable yet has been waiting.
    pub fn oldest_pending(&self) -> Option<Duration> {
        let inner = self.shared.inner.lock();
        inner
            .writing_since
            .or(inner.queued_since)
            .map(|since| since.elapsed())
    }

    /// How long recent operations took to become durable, including the oldest one that is still pending.
    pub fn write_delay(&self) -> Duration {
        let pending = self.oldest_pending().unwrap_or_default();
        let inner = self.shared.inner.lock();
        inner.write_delay.estimate(Instant::now()).max(pending)
    }

    /// Writes all queued operations, then waits for the log's threads to exit. Later calls on any clone fail. Must not
    /// be called from a `Done` callback.
    pub fn close(&self) -> io::Result<()> {
        self.shared.begin_closing();
        if self.shared.turns.is_some() {
            self.shared.write_inline();
        }
        for joiner in std::mem::take(&mut *self.owner.threads.lock()) {
            joiner.join().map_err(io::Error::other)?;
        }
        self.shared.inner.lock().check_failure()?;
        let durable = self.shared.inner.lock().durable;
        self.shared.seal(Seal {
            is_final: true,
            ..durable
        });
        Ok(())
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.shared.begin_closing();
    }
}

fn check_entries(index: &Index, entries: &[LogEntry]) -> io::Result<()> {
    let mut next = index.next();
    for entry in entries {
        let position = entry.position;
        if next.is_some_and(|next| next != position.index) || position.index == u64::MAX {
            return Err(invalid(format!(
                "cannot append {position}: it does not follow the last entry"
            )));
        }
        if entry.payload.len() > PAYLOAD_BYTES_MAX {
            return Err(invalid(format!(
                "cannot append {position}: the payload is larger than 1 GiB"
            )));
        }
        next = Some(position.index + 1);
    }
    Ok(())
}

fn invalid(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, text)
}

fn refuse(error: io::Error, done: Done) -> io::Result<()> {
    done(Err(copy(&error)));
    Err(error)
}
