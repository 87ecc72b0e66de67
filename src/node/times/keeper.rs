//! Notes the time once a second, and keeps the notes over restarts.

use super::notes::{Note, Notes};
use crate::env::disk::{read_file, write_file_durably};
use crate::env::{Disk, Worker};
use crate::node::availability::AvailabilityWatch;
use crate::types::Revision;
use parking_lot::Mutex;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const INTERVAL: Duration = Duration::from_secs(1);
/// What a crash may lose.
const SAVED_EVERY: Duration = Duration::from_secs(30);

#[derive(Default)]
pub struct Times(Mutex<Notes>);

impl Times {
    pub fn all(&self) -> Vec<Note> {
        self.0.lock().all().to_vec()
    }

    /// The revision that was the newest at that time, or 0 if this member has no note of it.
    pub(in crate::node) fn newest_at(&self, unix_ms: u64) -> Revision {
        self.0.lock().newest_at(unix_ms)
    }
}

pub(in crate::node) struct TimeKeeper {
    pub(in crate::node) disk: Arc<dyn Disk>,
    /// Where the notes are kept.
    pub(in crate::node) file: PathBuf,
    pub(in crate::node) worker: Worker,
}

impl TimeKeeper {
    /// Runs until the node has stopped, or it is dropped.
    pub(in crate::node) async fn run(self, times: &Times, availability: &AvailabilityWatch) {
        let replica = &availability.replica;
        // Until then the state is older than the saved notes.
        if availability.recovered().await.is_err() {
            return;
        }
        let (disk, file) = (self.disk.clone(), self.file.clone());
        match self.worker.run(move || read(&*disk, &file)).await {
            Err(_) => return,
            Ok(Ok(notes)) => *times.0.lock() = notes,
            Ok(Err(error)) => {
                let file = self.file.display();
                tracing::warn!(%file, %error, "cannot read revision timestamps; they are lost");
            }
        }
        let mut saved = (Instant::now(), replica.revision());
        loop {
            let note = Note {
                revision: replica.revision(),
                unix_ms: replica.unix_ms(),
            };
            times.0.lock().add(note);
            if saved.0.elapsed() >= SAVED_EVERY && saved.1 != note.revision {
                saved = (Instant::now(), note.revision);
                let bytes = times.0.lock().encoded();
                let (disk, file) = (self.disk.clone(), self.file.clone());
                match self.worker.run(move || write(&*disk, &file, &bytes)).await {
                    Err(_) => return,
                    Ok(Err(error)) => {
                        tracing::debug!(%error, "cannot save revision timestamps");
                    }
                    Ok(Ok(())) => {}
                }
            }
            sleep(INTERVAL).await;
        }
    }
}

/// Gives a restored member the times of its revisions.
pub fn write_times(
    disk: &dyn Disk,
    file: &Path,
    all: impl Iterator<Item = Note>,
) -> io::Result<()> {
    let mut notes = Notes::default();
    all.for_each(|note| notes.add(note));
    write_file_durably(disk, file, &notes.encoded())
}

fn read(disk: &dyn Disk, file: &Path) -> io::Result<Notes> {
    let Some(bytes) = read_file(disk, file)? else {
        return Ok(Notes::default());
    };
    let damaged = || io::Error::new(io::ErrorKind::InvalidData, "the file is damaged");
    Notes::decoded(&bytes).ok_or_else(damaged)
}

/// Without a sync, which would hold up the log's: after a power cut the file may be damaged, and then it begins anew.
fn write(disk: &dyn Disk, file: &Path, bytes: &[u8]) -> io::Result<()> {
    let beside = file.with_extension("tmp");
    if disk.exists(&beside)? {
        disk.remove_file(&beside)?;
    }
    disk.create(&beside)?.write_all_at(bytes, 0)?;
    disk.rename(&beside, file)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::Env;

    #[test]
    fn notes_outlive_a_restart_and_damage_ends_them() {
        let dir = tempfile::tempdir().unwrap();
        let (disk, file) = (Env::real().disk, dir.path().join("times"));
        assert_eq!(read(&*disk, &file).unwrap(), Notes::default());
        let mut notes = Notes::default();
        for second in 1..=3 {
            notes.add(Note {
                revision: second,
                unix_ms: second.unsigned_abs() * 1000,
            });
            write(&*disk, &file, &notes.encoded()).unwrap();
        }
        assert_eq!(read(&*disk, &file).unwrap().all(), notes.all());
        let bytes = notes.encoded();
        write(&*disk, &file, &bytes[..bytes.len() - 1]).unwrap();
        assert!(read(&*disk, &file).is_err());
    }
}
