//! Writes, checksums and syncs the files of an incoming snapshot, bypassing the page cache.

use super::channel::{Piece, pieces};
use super::dir::digest;
use super::file::{DATA, SnapshotFile};
use crc_fast::Digest;
use futures_util::StreamExt;
use parking_lot::Mutex;
use quorate_base::env::{AlignedBuffer, Disk, DiskFile, Worker};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncRead;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

/// Bytes per write. Each write waits behind the log's writes, which flush the disk's write cache,
/// so smaller pieces would lower the throughput.
const PIECE_BYTES: u64 = 4 << 20;
/// Maximum number of pieces in memory, whether being received, queued or written.
const PIECES_MAX: usize = 4;
/// How long the sender may stall before the transfer fails.
const STALL: Duration = Duration::from_secs(30);

/// Checksums by file index. Only covers files that this transfer received from their first byte.
pub(super) type Checksums = BTreeMap<usize, u32>;

/// Receives the missing parts of `files`. The first `held[i]` bytes of file `i` are already in
/// `dir`.
///
/// Fails with `TimedOut` if the sender stalls, and with `UnexpectedEof` if it closes the connection.
pub(super) async fn receive_files(
    mut from: impl AsyncRead + Unpin,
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
        for piece in pieces(files, held, PIECE_BYTES) {
            // The channel closes if a write fails. The writing half then returns the error.
            let Some(mut pages) = to_fill.recv().await else {
                break;
            };
            let bytes = piece.range.end - piece.range.start;
            let bytes = usize::try_from(bytes).map_err(io::Error::other)?;
            pages.fill(&mut from, bytes, STALL).await?;
            full.send((piece, pages)).await.ok();
        }
        io::Result::Ok(())
    };
    let written = async {
        let writer = Writer {
            dir: dir.join(DATA),
            files: files.to_vec(),
            disk,
            open: None,
            checksums: Checksums::new(),
            has_failed: false,
        };
        let writer = Arc::new(Mutex::new(writer));
        // Keep two writes queued, so that the disk never waits for this thread to submit the next.
        let mut writes = ReceiverStream::new(to_write)
            .map(|(piece, pages): (Piece, AlignedBuffer)| {
                let writer = writer.clone();
                worker.run(move || {
                    let mut writer = writer.lock();
                    writer.write(&piece, &pages).map(|()| pages)
                })
            })
            .buffered(2);
        while let Some(pages) = writes.next().await {
            free.try_send(pages??).ok();
        }
        drop(writes);
        let mut writer = writer.lock();
        Ok(std::mem::take(&mut writer.checksums))
    };
    let ((), checksums) = tokio::try_join!(received, written)?;
    Ok(checksums)
}

struct Writer {
    dir: PathBuf,
    files: Vec<SnapshotFile>,
    disk: Arc<dyn Disk>,
    open: Option<OpenFile>,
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
    /// Writes a piece, blocking the thread. After a failure nothing more is written, because the next transfer resumes
    /// at the end of each file and would never fill an earlier gap.
    fn write(&mut self, piece: &Piece, bytes: &[u8]) -> io::Result<()> {
        if self.has_failed {
            return Err(io::Error::other("an earlier chunk was not written"));
        }
        let written = self.write_next(piece, bytes);
        self.has_failed = written.is_err();
        written
    }

    /// Pieces must arrive in order.
    fn write_next(&mut self, piece: &Piece, bytes: &[u8]) -> io::Result<()> {
        let file = self.files.get(piece.file);
        let file = file.ok_or(io::ErrorKind::InvalidInput)?;
        let mut open = match self.open.take_if(|open| open.number == piece.file) {
            Some(same) => same,
            None => OpenFile {
                number: piece.file,
                file: self.disk.open(&self.dir.join(&file.name))?,
                digest: (piece.range.start == 0).then(digest),
            },
        };
        open.file.write_uncached_at(bytes, piece.range.start)?;
        if let Some(digest) = &mut open.digest {
            digest.update(bytes);
        }
        if piece.range.end < file.bytes {
            self.open = Some(open);
            return Ok(());
        }
        if let Err(error) = open.file.sync() {
            // The sync failed, so remove the file. It looks complete in the page cache, and another sync would succeed
            // without writing it.
            self.disk.remove_file(&self.dir.join(&file.name))?;
            return Err(error);
        }
        if let Some(digest) = open.digest {
            let sum = u32::try_from(digest.finalize()).map_err(io::Error::other)?;
            self.checksums.insert(piece.file, sum);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::env::disk_memory::MemoryDisk;

    #[test]
    fn snapshot_writer_writes_nothing_more_after_a_failed_write() {
        let disk = MemoryDisk::default();
        let dir = PathBuf::from("data");
        let path = dir.join("file");
        disk.create_dir_all(&dir).unwrap();
        disk.create(&path).unwrap();
        let mut writer = Writer {
            dir,
            files: vec![SnapshotFile {
                name: "file".to_owned(),
                bytes: 300,
            }],
            disk: Arc::new(disk.clone()),
            open: None,
            checksums: Checksums::new(),
            has_failed: false,
        };
        let mut write = |start| {
            let range = start..start + 100;
            writer.write(&Piece { file: 0, range }, &[7; 100])
        };
        write(0).unwrap();
        disk.set_capacity(Some(disk.used()));
        write(100).unwrap_err();
        disk.set_capacity(None);
        write(200).unwrap_err();
        assert_eq!(disk.bytes(&path).unwrap().len(), 100);
    }
}
