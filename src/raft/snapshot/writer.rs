//! Writes the files of an arriving snapshot, past the page cache, and checksums and syncs them on
//! the way.

use super::channel::{Piece, pieces};
use super::dir::{DATA, SnapshotFile, digest};
use crate::env::{AlignedBuffer, Disk, DiskFile, Worker};
use crc_fast::Digest;
use futures_util::StreamExt;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncRead;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

/// Bytes written at a time. Each write waits behind those of the log, which flush the disk's own
/// cache, so smaller pieces mean fewer bytes per second.
const PIECE_BYTES: u64 = 4 << 20;
/// Pieces in memory: being received, waiting for the disk, or being written.
const PIECES_MAX: usize = 4;
/// Longest silence of the sender.
const STALL: Duration = Duration::from_secs(30);

/// Checksums by the file's number, of those files that were received from their first byte.
pub(super) type Checksums = BTreeMap<usize, u32>;

/// Receives what is missing of `files`; their first `held` bytes are in `dir` already.
///
/// # Errors
/// `TimedOut`: the sender stalls. `UnexpectedEof`: it hung up. All others are the disk's.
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
            // Closed: writing has failed, and returns the reason.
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
        // Two at a time, so that the disk never waits for this thread to hand it the next piece.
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

/// The file that was written last.
struct OpenFile {
    number: usize,
    file: Box<dyn DiskFile>,
    /// `None` if it was not received from its first byte: then it must be read to be checked.
    digest: Option<Digest>,
}

impl Writer {
    /// Blocking. After a failure it writes nothing more: the next transfer resumes at the end of a
    /// file, so it would never fill a gap before that.
    fn write(&mut self, piece: &Piece, bytes: &[u8]) -> io::Result<()> {
        if self.has_failed {
            return Err(io::Error::other("an earlier chunk was not written"));
        }
        let written = self.write_next(piece, bytes);
        self.has_failed = written.is_err();
        written
    }

    /// Pieces come in order.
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
            // The page cache now looks whole, and another sync would succeed without writing.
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
    use crate::env::disk_memory::MemoryDisk;

    #[test]
    fn after_a_failed_piece_nothing_more_is_written() {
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
        disk.set_room(Some(disk.used()));
        write(100).unwrap_err();
        disk.set_room(None);
        write(200).unwrap_err();
        assert_eq!(disk.bytes(&path).unwrap().len(), 100);
    }
}
