//! Reads and writes the files of a state that is being copied between members. Both repairs and takeovers from etcd use
//! this code, but they send the files in different messages.

use super::status::RepairStatus;
use super::survey::IntactState;
use crate::snapshot::receive::is_plain_name;
use bytes::Bytes;
use futures_util::{Stream, stream};
use quorate_base::env::{Disk, DiskFile, Worker};
use quorate_store::storage::{StateFile, StateFileReader};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

/// The files of the state in `dir`, each with its length.
pub async fn state_files(
    disk: Arc<dyn Disk>,
    worker: &Worker,
    dir: PathBuf,
) -> io::Result<Vec<(StateFile, u64)>> {
    let measure = move |file: StateFile| disk.file_bytes(&file.path).map(|bytes| (file, bytes));
    let list = move || StateFile::list(&dir)?.into_iter().map(measure).collect();
    worker.run(list).await?
}

/// Streams a file's contents. If the file is damaged, the stream ends with an `InvalidData` error.
pub fn file_pieces(file: StateFile, worker: Worker) -> impl Stream<Item = io::Result<Bytes>> {
    stream::try_unfold(None, move |reader: Option<StateFileReader>| {
        let (file, worker) = (file.clone(), worker.clone());
        let read = move || {
            let mut reader = reader.map_or_else(|| file.open(), Ok)?;
            Ok(reader.next_piece()?.map(|it| (it.into(), Some(reader))))
        };
        async move { worker.run(read).await? }
    })
}

/// Writes a state into an empty directory, one file after another.
pub struct StateWriter {
    disk: Arc<dyn Disk>,
    worker: Worker,
    dir: PathBuf,
    /// The current file, with its name and length.
    open: Option<(Box<dyn DiskFile>, String, u64)>,
}

impl StateWriter {
    pub fn new(disk: Arc<dyn Disk>, worker: Worker, dir: PathBuf) -> Self {
        Self {
            disk,
            worker,
            dir,
            open: None,
        }
    }

    pub async fn append(&mut self, name: String, piece: Bytes) -> io::Result<()> {
        if !is_plain_name(&name) {
            return Err(io::Error::other(
                "the other member sent an invalid file name",
            ));
        }
        let (disk, path, open) = (self.disk.clone(), self.dir.join(&name), self.open.take());
        let write = move || {
            let (file, at) = match open {
                Some((file, current, at)) if current == name => (file, at),
                before => {
                    before.map_or(Ok(()), |(file, ..)| file.sync())?;
                    (disk.create(&path)?, 0)
                }
            };
            file.write_all_at(&piece, at)?;
            io::Result::Ok((file, name, at + piece.len() as u64))
        };
        self.open = Some(self.worker.run(write).await??);
        Ok(())
    }

    /// Makes the copy durable, and reads it back. Fails unless it is a complete and intact state.
    pub async fn finish(self) -> io::Result<()> {
        self.into_state(RepairStatus::default()).await.map(drop)
    }

    pub(super) async fn into_state(self, status: RepairStatus) -> io::Result<IntactState> {
        let finish = move || {
            self.open.ok_or(io::ErrorKind::UnexpectedEof)?.0.sync()?;
            self.disk.sync_dir(&self.dir)?;
            IntactState::verify(&self.dir, &status)?.map_err(io::Error::other)
        };
        self.worker.run(finish).await?
    }
}
