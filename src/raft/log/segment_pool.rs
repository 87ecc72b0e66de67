//! Prepares segments before the log needs them, and recycles them after a purge.
//!
//! A file's life cycle is: *spare* (holds zeros or stale records) → *ready* (its new header and
//! segment name are durable; only one file is ready at a time) → active → full → purged → spare.
//!
//! Files are filled with real zeros instead of `fallocate`. Later durable writes then change
//! neither the file's length nor its extents, so they need no commit of the file system's journal.
//! Filling is slow, so a background thread does it. If the writer gets ahead of that thread, it
//! creates a small segment itself and continues.
//!
//! Two ordering rules hold on disk. A segment's name is durable before its first record is written.
//! Segments are removed oldest first, and each removal is durable before the next one starts. So
//! the sequence numbers that survive a power failure are consecutive.

use super::error::LogError;
use super::prefill::{LARGE_PIECE_BYTES, Next, Prefill};
use super::segment::{
    OLD_SUFFIX, RECORDS_AT, SEGMENT_BYTES_MIN, SUFFIX, Segment, SegmentHeader, Sequence,
    is_leftover, parse_segment_name, segment_name, spare_name,
};
use parking_lot::{Condvar, Mutex};
use quorate_base::disk_space::Purpose;
use quorate_base::env::{AlignedBuffer, Disk, DiskFile};
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Size of a segment that the writer has to create and zero-fill itself, because no prepared one is ready.
const SMALL_SEGMENT_BYTES: u64 = 1 << 20;
/// The number of recycled files that an idle log keeps, in addition to the ready segment.
const SPARES_KEPT: usize = 1;
/// The most purged files that are kept as spares. They are enough to hold the log between two snapshots.
///
/// Removing all purged files at once would delay the log's writes on a file system that discards freed blocks, and a
/// busy log would have to zero-fill new files.
const SPARES_MAX: usize = 16;
/// One surplus spare is removed whenever the log has needed no segment for this long.
const SURPLUS_WAIT: Duration = Duration::from_secs(1);

pub(super) struct SegmentPool {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) dir: PathBuf,
    segment_bytes: u64,
    inner: Mutex<Inner>,
    changed: Condvar,
    prefill: Prefill,
}

struct Inner {
    next_sequence: Sequence,
    next_incarnation: u64,
    ready: Option<Segment>,
    spares: Vec<Spare>,
    /// Purged segments, oldest first.
    retired: VecDeque<Segment>,
    /// There wasn't enough disk space to create a spare file. Cleared when the next segment is taken, so that the pool
    /// tries again.
    disk_full: bool,
    stop: bool,
}

/// A preallocated file that doesn't have a segment name yet.
pub(super) struct Spare {
    pub(super) path: PathBuf,
    pub(super) file: Arc<dyn DiskFile>,
    pub(super) bytes: u64,
}

enum Job {
    Retire(Segment),
    Prepare(Option<Spare>, u64),
    RemoveSurplus,
}

impl SegmentPool {
    pub(super) fn new(disk: Arc<dyn Disk>, dir: &Path, segment_bytes: u64) -> Self {
        Self {
            disk,
            dir: dir.to_owned(),
            segment_bytes: segment_bytes.clamp(SEGMENT_BYTES_MIN, 1 << 30),
            inner: Mutex::new(Inner {
                next_sequence: 1,
                next_incarnation: 1,
                ready: None,
                spares: Vec::new(),
                retired: VecDeque::new(),
                disk_full: false,
                stop: false,
            }),
            changed: Condvar::new(),
            prefill: Prefill::default(),
        }
    }

    pub(super) fn segment_bytes(&self) -> u64 {
        self.segment_bytes
    }

    pub(super) fn path(&self, sequence: Sequence) -> PathBuf {
        self.dir.join(segment_name(sequence, SUFFIX))
    }

    /// The `.seg` files that the log isn't using: purged segments that await recycling, and the prepared next segment.
    pub(super) fn idle_segments(&self) -> Vec<Segment> {
        let inner = self.inner.lock();
        inner.retired.iter().chain(&inner.ready).cloned().collect()
    }

    /// Converts a log from an old data directory. Recovery accepts any mix of the two suffixes, so a crash here is harmless.
    pub(super) fn rename_old_segments(&self) -> Result<(), LogError> {
        let names = self
            .disk
            .list(&self.dir)
            .map_err(LogError::io("list", &self.dir))?;
        for name in names.iter().filter(|it| it.ends_with(OLD_SUFFIX)) {
            let Some(sequence) = parse_segment_name(name) else {
                continue;
            };
            let old = self.dir.join(name);
            let renamed = match is_leftover(&names, name) {
                true => self.disk.remove_file(&old),
                false => self.disk.rename(&old, &self.path(sequence)),
            };
            renamed.map_err(LogError::io("rename", old))?;
        }
        self.sync_dir()
    }

    /// Initializes the pool after recovery, with the next unused numbers and the reusable files.
    pub(super) fn resume(&self, sequence: Sequence, incarnation: u64, spares: Vec<Spare>) {
        let mut inner = self.inner.lock();
        inner.next_sequence = sequence;
        inner.next_incarnation = incarnation;
        inner.spares = spares;
    }

    /// Returns the next segment. Needs no I/O if it is ready.
    pub(super) fn take(&self) -> Result<Segment, LogError> {
        let mut inner = self.inner.lock();
        inner.disk_full = false;
        let segment = match inner.ready.take() {
            Some(segment) => segment,
            // Keep holding the lock, because only one thread at a time may name a segment.
            None => {
                let spare = match inner.spares.pop() {
                    Some(spare) => spare,
                    None => {
                        let incarnation = inner.incarnation();
                        let bytes = self.segment_bytes.min(SMALL_SEGMENT_BYTES);
                        self.fill(incarnation, bytes, |_| Ok(LARGE_PIECE_BYTES))?
                    }
                };
                self.name(&mut inner, spare)?
            }
        };
        self.pace_after(&segment);
        self.changed.notify_all();
        Ok(segment)
    }

    /// Sets the pace at which the segment after `active` is filled.
    pub(super) fn pace_after(&self, active: &Segment) {
        if active.bytes < self.segment_bytes {
            self.prefill.hurry();
        } else {
            self.prefill.begin();
        }
    }

    /// Reports how many bytes of the active segment have been written.
    pub(super) fn written(&self, bytes: u64) {
        self.prefill.written(bytes);
    }

    /// Queues segments for recycling, oldest first. The purge of their entries must be durable.
    pub(super) fn retire(&self, segments: impl Iterator<Item = Segment>) {
        let mut inner = self.inner.lock();
        let before = inner.retired.len();
        inner.retired.extend(segments);
        if inner.retired.len() > before {
            self.changed.notify_all();
            self.prefill.interrupt();
        }
    }

    /// Runs the background thread until [`Self::stop`] is called, or until an error leaves it
    /// unknown whether a file's name or content is durable.
    pub(super) fn run(&self) -> Result<(), LogError> {
        loop {
            let mut inner = self.inner.lock();
            let job = loop {
                if inner.stop {
                    return Ok(());
                }
                if let Some(job) = inner.job() {
                    break job;
                }
                if !inner.has_surplus() {
                    self.changed.wait(&mut inner);
                } else if self.changed.wait_for(&mut inner, SURPLUS_WAIT).timed_out() {
                    break Job::RemoveSurplus;
                }
            };
            drop(inner);
            self.work(job, |filled| self.next_piece(filled))?;
            if !self.has_room_for_surplus() {
                while self.remove_surplus() {}
            }
        }
    }

    /// Waits until the pacing allows more zeros after the first `filled` bytes, and recycles purged
    /// segments in the meantime. Returns the number of bytes to write, or 0 to stop.
    fn next_piece(&self, filled: u64) -> Result<u64, LogError> {
        loop {
            // Stop filling, because a recycled file can be used instead. Also, this thread removes the surplus spares,
            // so on an idle member they would stay on disk while it waits here for more writes.
            if self.inner.lock().has_surplus() {
                return Ok(0);
            }
            match self.prefill.next(filled) {
                Next::Fill(bytes) => return Ok(bytes),
                Next::Stop => return Ok(0),
                Next::Interrupted => loop {
                    let Some(segment) = self.inner.lock().retired.pop_front() else {
                        break;
                    };
                    self.reuse_or_remove(segment)?;
                },
            }
        }
    }

    /// Does all pending work on the caller's thread. Used when there is no background thread.
    pub(super) fn work_inline(&self) -> Result<(), LogError> {
        loop {
            let job = self.inner.lock().job();
            let Some(job) = job else {
                while self.remove_surplus() {}
                return Ok(());
            };
            self.work(job, |_| Ok(LARGE_PIECE_BYTES))?;
        }
    }

    pub(super) fn stop(&self) {
        self.inner.lock().stop = true;
        self.changed.notify_all();
        self.prefill.stop();
    }

    /// Runs one job. `next_piece` returns the size of each write of zeros, or 0 to stop filling.
    fn work(
        &self,
        job: Job,
        next_piece: impl Fn(u64) -> Result<u64, LogError>,
    ) -> Result<(), LogError> {
        match job {
            Job::Retire(segment) => self.reuse_or_remove(segment),
            Job::RemoveSurplus => {
                self.remove_surplus();
                Ok(())
            }
            Job::Prepare(None, _) if self.is_space_short() => {
                self.inner.lock().disk_full = true;
                Ok(())
            }
            Job::Prepare(spare, incarnation) => {
                let spare = match spare.map_or_else(
                    || self.fill(incarnation, self.segment_bytes, next_piece),
                    Ok,
                ) {
                    Ok(spare) => spare,
                    Err(error) if self.can_do_without(&error) => {
                        tracing::warn!(%error, "not enough disk space to prepare a log segment");
                        self.disk
                            .remove_file(&self.dir.join(spare_name(incarnation)))
                            .ok();
                        self.inner.lock().disk_full = true;
                        return Ok(());
                    }
                    Err(error) => return Err(error),
                };
                if spare.bytes < self.segment_bytes {
                    // Filling was stopped early, so remove the incomplete file. If that fails, the next start removes
                    // it.
                    self.disk.remove_file(&spare.path).ok();
                    return Ok(());
                }
                let mut inner = self.inner.lock();
                debug_assert!(
                    inner.ready.is_none(),
                    "only this function sets the ready segment"
                );
                inner.ready = Some(self.name(&mut inner, spare)?);
                Ok(())
            }
        }
    }

    /// Whether a full-size segment would take space that the state needs. The writer then creates small ones.
    fn is_space_short(&self) -> bool {
        let free = self.disk.free_bytes(&self.dir).unwrap_or(u64::MAX);
        self.segment_bytes > SMALL_SEGMENT_BYTES
            && !Purpose::LogSegment.fits(self.segment_bytes, free)
    }

    fn has_room_for_surplus(&self) -> bool {
        let capacity = self.disk.capacity_bytes(&self.dir).unwrap_or(0);
        let free = self.disk.free_bytes(&self.dir).unwrap_or(0);
        Purpose::SlowDeletion { capacity }.fits(SPARES_MAX as u64 * self.segment_bytes, free)
    }

    /// Removes one surplus spare, and returns whether there was one. If the removal fails or a power cut undoes it, the
    /// next start removes the file.
    fn remove_surplus(&self) -> bool {
        let mut inner = self.inner.lock();
        let has_surplus = inner.has_surplus();
        let Some(spare) = inner.spares.pop_if(|_| has_surplus) else {
            return false;
        };
        drop(inner);
        if let Err(error) = self.disk.remove_file(&spare.path) {
            tracing::warn!(%error, path = %spare.path.display(), "cannot remove a spare log segment");
        }
        true
    }

    /// Whether the error is tolerable. A full disk doesn't stop a log that still has space in its
    /// active segment, but a failure to rename or remove a file does.
    fn can_do_without(&self, error: &LogError) -> bool {
        matches!(error, LogError::Io { action: "create" | "fill", source, .. }
            if quorate_base::env::disk::is_full(source))
    }

    /// Creates a file and durably fills it with zeros. It is shorter than `bytes` if `next_piece`
    /// returns 0.
    fn fill(
        &self,
        incarnation: u64,
        bytes: u64,
        next_piece: impl Fn(u64) -> Result<u64, LogError>,
    ) -> Result<Spare, LogError> {
        let path = self.dir.join(spare_name(incarnation));
        let file = self
            .disk
            .create(&path)
            .map_err(LogError::io("create", &path))?;
        let zeros =
            AlignedBuffer::zeros(usize::try_from(bytes.min(LARGE_PIECE_BYTES)).unwrap_or(0));
        let mut at = 0;
        while at < bytes {
            let piece = next_piece(at)?.min(bytes - at);
            let piece = &zeros[..usize::try_from(piece).unwrap_or(0).min(zeros.len())];
            if piece.is_empty() {
                break;
            }
            file.write_durably_at(piece, at)
                .map_err(LogError::io("fill", &path))?;
            at += piece.len() as u64;
        }
        Ok(Spare {
            path,
            file: Arc::from(file),
            bytes: at,
        })
    }

    /// Turns a spare into the next segment.
    fn name(&self, inner: &mut Inner, spare: Spare) -> Result<Segment, LogError> {
        let header = SegmentHeader {
            sequence: inner.next_sequence,
            incarnation: inner.incarnation(),
            // The size fits in 32 bits, because `new` limits it to 1 GiB.
            bytes: u32::try_from(spare.bytes).unwrap_or(0),
        };
        let path = self.path(header.sequence);
        spare
            .file
            .write_all_at(&header.encode(), 0)
            .map_err(LogError::io("write", &spare.path))?;
        spare
            .file
            .sync()
            .map_err(LogError::io("sync", &spare.path))?;
        self.disk
            .rename(&spare.path, &path)
            .map_err(LogError::io("rename a file to", &path))?;
        self.sync_dir()?;
        inner.next_sequence = header.sequence.checked_add(1).ok_or_else(|| {
            LogError::io("allocate a segment number in", &self.dir)(
                std::io::ErrorKind::QuotaExceeded.into(),
            )
        })?;
        Ok(Segment {
            header,
            file: spare.file,
            bytes: spare.bytes,
        })
    }

    fn reuse_or_remove(&self, segment: Segment) -> Result<(), LogError> {
        let spares = self.inner.lock().spares.len();
        let keep = spares < SPARES_KEPT || (spares < SPARES_MAX && self.has_room_for_surplus());
        let path = self.path(segment.header.sequence);
        // Don't recycle a file that a reader still has open, because its content must not change.
        let bytes = segment.file.len().map_err(LogError::io("measure", &path))?;
        if keep && bytes == self.segment_bytes && Arc::strong_count(&segment.file) == 1 {
            let spare = self.dir.join(spare_name(segment.header.incarnation));
            self.disk
                .rename(&path, &spare)
                .map_err(LogError::io("recycle", &path))?;
            self.sync_dir()?;
            let spare = Spare {
                path: spare,
                file: segment.file,
                bytes,
            };
            self.inner.lock().spares.push(spare);
            Ok(())
        } else {
            self.disk
                .remove_file(&path)
                .map_err(LogError::io("remove", &path))?;
            self.sync_dir()
        }
    }

    fn sync_dir(&self) -> Result<(), LogError> {
        self.disk
            .sync_dir(&self.dir)
            .map_err(LogError::io("sync directory", &self.dir))
    }
}

impl Inner {
    fn has_surplus(&self) -> bool {
        self.spares.len() > SPARES_KEPT
    }

    fn incarnation(&mut self) -> u64 {
        let incarnation = self.next_incarnation;
        self.next_incarnation += 1;
        incarnation
    }

    /// Picks the next job. Recycling comes first, so that the next segment can reuse the file.
    fn job(&mut self) -> Option<Job> {
        if let Some(segment) = self.retired.pop_front() {
            return Some(Job::Retire(segment));
        }
        if self.ready.is_none() && !self.disk_full {
            return Some(Job::Prepare(self.spares.pop(), self.incarnation()));
        }
        None
    }
}

const _: () = assert!(SEGMENT_BYTES_MIN > RECORDS_AT, "a segment holds records");
