//! Prepares segments before the log needs them, and recycles them after a purge.
//!
//! The life of a file: *spare* (full of zeros, or of old records) → *ready* (new header and segment
//! name, both durable; there is exactly one) → active → full → purged → spare again.
//!
//! Real zeros, not `fallocate`, make a later durable write cheap: neither the file's length nor its
//! extents change, so the file system's journal need not commit. Writing them takes long, so a
//! background thread does it. If the writer overtakes that thread, it makes a small segment for
//! itself and goes on.
//!
//! Order on disk: a segment's name becomes durable before its first record is written. Segments are
//! removed from the oldest on, and each removal is durable before the next. So after a power cut
//! the names that are left are consecutive.

use super::error::LogError;
use super::prefill::{LARGE_PIECE_BYTES, Next, Prefill};
use super::segment::{
    RECORDS_AT, SEGMENT_BYTES_MIN, Segment, SegmentHeader, Sequence, segment_name, spare_name,
};
use crate::env::{Disk, DiskFile};
use parking_lot::{Condvar, Mutex};
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Size of a segment that the writer must fill itself.
const SMALL_SEGMENT_BYTES: u64 = 1 << 20;
/// Recycled files kept beside the one that is ready.
const SPARES_MAX: usize = 1;

pub(super) struct SegmentPool {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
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
    /// The disk had no room for a spare. Tried again when the next segment is taken.
    no_room: bool,
    stop: bool,
}

/// A file of the full size that is not named as a segment.
pub(super) struct Spare {
    pub(super) path: PathBuf,
    pub(super) file: Arc<dyn DiskFile>,
    pub(super) bytes: u64,
}

enum Job {
    Retire(Segment),
    Prepare(Option<Spare>, u64),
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
                no_room: false,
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
        self.dir.join(segment_name(sequence))
    }

    /// Takes over what recovery found: the next numbers, and the files that can be reused.
    pub(super) fn resume(&self, sequence: Sequence, incarnation: u64, spares: Vec<Spare>) {
        let mut inner = self.inner.lock();
        inner.next_sequence = sequence;
        inner.next_incarnation = incarnation;
        inner.spares = spares;
    }

    /// Returns the next segment. Needs no I/O if it is ready.
    pub(super) fn take(&self) -> Result<Segment, LogError> {
        let mut inner = self.inner.lock();
        inner.no_room = false;
        let segment = match inner.ready.take() {
            Some(segment) => segment,
            // With the lock held, for only one thread at a time may name a segment.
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
        if segment.bytes < self.segment_bytes {
            self.prefill.hurry();
        } else {
            self.prefill.begin();
        }
        self.changed.notify_all();
        Ok(segment)
    }

    /// Reports how much of the last taken segment is written.
    pub(super) fn written(&self, bytes: u64) {
        self.prefill.written(bytes);
    }

    /// Takes back segments whose entries are durably purged, oldest first.
    pub(super) fn retire(&self, segments: impl Iterator<Item = Segment>) {
        let mut inner = self.inner.lock();
        let before = inner.retired.len();
        inner.retired.extend(segments);
        if inner.retired.len() > before {
            self.changed.notify_all();
            self.prefill.interrupt();
        }
    }

    /// Runs the background thread until [`Self::stop`], or until the first error after which a name
    /// or a byte may not be durable.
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
                self.changed.wait(&mut inner);
            };
            drop(inner);
            self.work(job, |filled| self.next_piece(filled))?;
        }
    }

    /// Waits until more of the segment may be filled after the first `filled` bytes, and recycles
    /// purged segments meanwhile. Returns how many bytes; 0 to give up.
    fn next_piece(&self, filled: u64) -> Result<u64, LogError> {
        loop {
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

    /// Does all waiting work now, where there is no background thread.
    pub(super) fn work_inline(&self) -> Result<(), LogError> {
        loop {
            let Some(job) = self.inner.lock().job() else {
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

    /// Before each write of zeros `next_piece` says how many; 0 to give up.
    fn work(
        &self,
        job: Job,
        next_piece: impl Fn(u64) -> Result<u64, LogError>,
    ) -> Result<(), LogError> {
        match job {
            Job::Retire(segment) => self.reuse_or_remove(segment),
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
                        self.inner.lock().no_room = true;
                        return Ok(());
                    }
                    Err(error) => return Err(error),
                };
                if spare.bytes < self.segment_bytes {
                    // Filling was given up. The next start removes the file.
                    return Ok(());
                }
                let mut inner = self.inner.lock();
                debug_assert!(inner.ready.is_none(), "only this function makes one ready");
                inner.ready = Some(self.name(&mut inner, spare)?);
                Ok(())
            }
        }
    }

    /// A full disk does not stop a log that still has room in its segment. A disk that cannot
    /// rename or remove files does.
    fn can_do_without(&self, error: &LogError) -> bool {
        matches!(error, LogError::Io { action: "create" | "fill", source, .. }
            if source.kind() == std::io::ErrorKind::StorageFull)
    }

    /// Makes a new file full of durable zeros. It is shorter if `next_piece` gave up.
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
        let zeros = vec![0; usize::try_from(bytes.min(LARGE_PIECE_BYTES)).unwrap_or(0)];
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
            // Never more than 1 GiB: see `new`.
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
        let path = self.path(segment.header.sequence);
        let keep = self.inner.lock().spares.len() < SPARES_MAX;
        // If a reader still has the file open, its bytes must not change.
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
    fn incarnation(&mut self) -> u64 {
        let incarnation = self.next_incarnation;
        self.next_incarnation += 1;
        incarnation
    }

    /// Recycling comes first, so that preparing may use the recycled file.
    fn job(&mut self) -> Option<Job> {
        if let Some(segment) = self.retired.pop_front() {
            return Some(Job::Retire(segment));
        }
        if self.ready.is_none() && !self.no_room {
            return Some(Job::Prepare(self.spares.pop(), self.incarnation()));
        }
        None
    }
}

const _: () = assert!(SEGMENT_BYTES_MIN > RECORDS_AT, "a segment holds records");
