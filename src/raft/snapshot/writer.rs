//! Writes, checksums and syncs the files of an incoming snapshot, bypassing the page cache.

use super::channel::{Piece, pieces};
use super::dir::digest;
use super::file::{DATA, SnapshotFile};
use crc_fast::Digest;
use futures_util::{FutureExt, StreamExt};
use parking_lot::Mutex;
use quorate_base::env::{AlignedBuffer, Disk, DiskFile, Worker};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{io, iter};
use tokio::io::AsyncRead;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

/// Bytes per write. Each write waits behind the log's writes, which flush the disk's write cache,
/// so smaller pieces would lower the throughput.
const PIECE_BYTES: u64 = 4 << 20;
/// Maximum number of pieces in memory, whether being received, queued or written.
const PIECES_MAX: usize = 4;
/// The most files that stay open while they wait to be synced together.
pub(super) const UNSYNCED_MAX: usize = 64;

/// Checksums by file index. Only covers files that this transfer received from their first byte.
pub(super) type Checksums = BTreeMap<usize, u32>;

/// Consecutive pieces and their bytes. One job writes them all, so that small files don't each wait for the disk.
struct Load {
    pieces: Vec<Piece>,
    /// Too short if the connection has failed.
    bytes: AlignedBuffer,
    is_last: bool,
}

/// Receives the missing parts of `files`. The first `held[i]` bytes of file `i` are already in
/// `dir`.
///
/// Fails with `TimedOut` if nothing arrives for as long as `stall`, and with `UnexpectedEof` if the sender closes the connection.
/// What has arrived is written even then, so that each attempt gets further.
pub(super) async fn receive_files(
    (mut from, stall): (impl AsyncRead + Unpin, Duration),
    files: &[SnapshotFile],
    held: &[u64],
    dir: &Path,
    (disk, worker): (Arc<dyn Disk>, &Worker),
) -> io::Result<Checksums> {
    let (free, mut to_fill) = mpsc::channel(PIECES_MAX);
    let (full, to_write) = mpsc::channel(PIECES_MAX);
    for _ in 0..PIECES_MAX {
        let pages =
            AlignedBuffer::with_capacity(usize::try_from(PIECE_BYTES).map_err(io::Error::other)?);
        free.try_send(pages).map_err(io::Error::other)?;
    }
    let received = async move {
        let mut left = pieces(files, held, PIECE_BYTES).peekable();
        while left.peek().is_some() {
            let mut total = 0;
            let pieces = Vec::from_iter(iter::from_fn(|| {
                let piece = left.next_if(|it| total + it.bytes() <= PIECE_BYTES)?;
                total += piece.bytes();
                Some(piece)
            }));
            // The channel closes if a write fails. The writing half then returns the error.
            let Some(mut bytes) = to_fill.recv().await else {
                break;
            };
            let total = usize::try_from(total).map_err(io::Error::other)?;
            let filled = bytes.fill(&mut from, total, stall).await;
            let load = Load {
                pieces,
                bytes,
                is_last: filled.is_ok() && left.peek().is_none(),
            };
            if !load.bytes.is_empty() {
                full.send(load).await.ok();
            }
            filled?;
        }
        io::Result::Ok(())
    };
    let written = async {
        let writer = Arc::new(Mutex::new(Writer::new(dir.join(DATA), files, disk)));
        // Keep two writes queued, so that the disk never waits for this thread to submit the next.
        let mut writes = ReceiverStream::new(to_write)
            .map(|load: Load| {
                let writer = writer.clone();
                worker.run(move || writer.lock().write(&load).map(|()| load.bytes))
            })
            .buffered(2);
        while let Some(pages) = writes.next().await {
            free.try_send(pages??).ok();
        }
        drop(writes);
        let mut writer = writer.lock();
        io::Result::Ok(std::mem::take(&mut writer.checksums))
    };
    let (received, checksums) = tokio::try_join!(received.map(Ok), written)?;
    received.map(|()| checksums)
}

struct Writer {
    dir: PathBuf,
    files: Vec<SnapshotFile>,
    disk: Arc<dyn Disk>,
    open: Option<OpenFile>,
    /// The complete files that aren't durable yet, and their paths. They stay open, because a reopened file might not
    /// report a failed writeback.
    unsynced: (Vec<Box<dyn DiskFile>>, Vec<PathBuf>),
    checksums: Checksums,
    has_failed: bool,
}

/// The file that is being written.
struct OpenFile {
    number: usize,
    file: Box<dyn DiskFile>,
    /// `None` if the transfer resumed in the middle of the file, which must then be read back to
    /// verify it.
    digest: Option<Digest>,
}

impl Writer {
    fn new(dir: PathBuf, files: &[SnapshotFile], disk: Arc<dyn Disk>) -> Self {
        Self {
            dir,
            files: files.to_vec(),
            disk,
            open: None,
            unsynced: Default::default(),
            checksums: Checksums::new(),
            has_failed: false,
        }
    }

    /// Writes the pieces in `load`, blocking the thread. After a failure nothing more is written, because the next
    /// transfer resumes at the end of each file and would never fill an earlier gap.
    fn write(&mut self, load: &Load) -> io::Result<()> {
        if self.has_failed {
            return Err(io::Error::other("an earlier chunk was not written"));
        }
        let written = self.write_pieces(load);
        self.has_failed = written.is_err();
        written
    }

    fn write_pieces(&mut self, load: &Load) -> io::Result<()> {
        let mut rest = &load.bytes[..];
        for piece in &load.pieces {
            let length = usize::try_from(piece.bytes()).map_err(io::Error::other)?;
            let (bytes, later) = rest.split_at(length.min(rest.len()));
            if !bytes.is_empty() {
                self.write_next(piece, bytes)?;
            }
            if self.unsynced.0.len() >= UNSYNCED_MAX {
                self.sync()?;
            }
            rest = later;
        }
        if load.is_last { self.sync() } else { Ok(()) }
    }

    /// Pieces must arrive in order.
    fn write_next(&mut self, piece: &Piece, bytes: &[u8]) -> io::Result<()> {
        let file = self.files.get(piece.file);
        let file = file.ok_or(io::ErrorKind::InvalidInput)?;
        let path = self.dir.join(&file.name);
        let mut open = match self.open.take_if(|open| open.number == piece.file) {
            Some(same) => same,
            None => OpenFile {
                number: piece.file,
                file: self.disk.open(&path)?,
                digest: (piece.range.start == 0).then(digest),
            },
        };
        open.file.write_uncached_at(bytes, piece.range.start)?;
        if let Some(digest) = &mut open.digest {
            digest.update(bytes);
        }
        if piece.range.start + (bytes.len() as u64) < file.bytes {
            self.open = Some(open);
            return Ok(());
        }
        if let Some(digest) = open.digest {
            let sum = u32::try_from(digest.finalize()).map_err(io::Error::other)?;
            self.checksums.insert(piece.file, sum);
        }
        self.unsynced.0.push(open.file);
        self.unsynced.1.push(path);
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        let (files, paths) = std::mem::take(&mut self.unsynced);
        self.disk.sync_together(&files).or_else(|error| {
            // Remove the files. They look complete in the page cache, and another sync would succeed without writing
            // them.
            let mut paths = paths.iter();
            paths.try_for_each(|path| self.disk.remove_file(path))?;
            Err(error)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::env::disk_memory::MemoryDisk;
    use tokio::io::{AsyncWriteExt, duplex};

    const STALL: Duration = Duration::from_secs(2);

    fn prepared(sizes: &[u64]) -> (MemoryDisk, Vec<SnapshotFile>) {
        let disk = MemoryDisk::default();
        disk.create_dir_all(Path::new(DATA)).unwrap();
        let files = sizes.iter().enumerate().map(|(number, &bytes)| {
            let name = number.to_string();
            disk.create(&Path::new(DATA).join(&name)).unwrap();
            SnapshotFile { name, bytes }
        });
        (disk.clone(), Vec::from_iter(files))
    }

    fn contents(disk: &MemoryDisk, number: usize) -> Option<Vec<u8>> {
        let path = Path::new(DATA).join(number.to_string());
        let is_there = disk.exists(&path).unwrap();
        is_there.then(|| disk.bytes(&path).unwrap())
    }

    /// The sender stays connected after these bytes.
    async fn receive(
        disk: &MemoryDisk,
        files: &[SnapshotFile],
        sent: &[u8],
    ) -> io::Result<Checksums> {
        let (mut near, far) = duplex(1000);
        near.write_all(sent).await.unwrap();
        let disk = (Arc::new(disk.clone()) as _, &Worker::inline());
        receive_files((far, STALL), files, &[], Path::new(""), disk).await
    }

    #[test]
    fn snapshot_writer_writes_nothing_more_after_a_failed_write() {
        let (disk, files) = prepared(&[300]);
        let mut writer = Writer::new(DATA.into(), &files, Arc::new(disk.clone()));
        let mut write = |start| {
            let range = start..start + 100;
            writer.write(&Load {
                pieces: vec![Piece { file: 0, range }],
                bytes: AlignedBuffer::zeros(100),
                is_last: false,
            })
        };
        write(0).unwrap();
        disk.set_capacity(Some(disk.used()));
        write(100).unwrap_err();
        disk.set_capacity(None);
        write(200).unwrap_err();
        assert_eq!(contents(&disk, 0).unwrap().len(), 100);
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_transfer_ends_soon_and_keeps_what_has_arrived() {
        let (disk, files) = prepared(&[2, 4, 1]);
        let begun = tokio::time::Instant::now();
        let error = receive(&disk, &files, b"abcde").await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert_eq!(begun.elapsed(), STALL);
        let held = [0, 1, 2].map(|it| contents(&disk, it).unwrap());
        assert_eq!(held, [&b"ab"[..], b"cde", b""]);
    }

    #[tokio::test]
    async fn files_are_synced_after_the_last_one_and_removed_if_that_fails() {
        let (disk, files) = prepared(&[2, 3]);
        disk.fail_sync_after(1);
        receive(&disk, &files, b"abcde").await.unwrap_err();
        assert_eq!([0, 1].map(|it| contents(&disk, it)), [None, None]);
    }
}
