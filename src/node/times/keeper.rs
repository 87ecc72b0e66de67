//! Records the current revision with a timestamp once a second, and persists these notes across restarts.

use crate::NodeError;
use crate::availability::Availability;
use crate::read::Reads;
use parking_lot::Mutex;
use quorate_base::env::disk::read_file;
use quorate_base::env::{Disk, Worker};
use quorate_base::types::Revision;
use quorate_directory::times::{Note, Notes};
use quorate_raft::Role;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const INTERVAL: Duration = Duration::from_secs(1);
/// The timeout for confirming a revision with a quorum. The revision is only known to have been current at some point
/// during the confirmation, so a slower confirmation would make the timestamp too imprecise.
const CONFIRMATION_MAX: Duration = Duration::from_secs(1);
/// How often the notes are saved. A crash loses the notes taken since the last save.
const SAVED_EVERY: Duration = Duration::from_secs(30);

#[derive(Default)]
pub struct Times(Mutex<Notes>);

impl Times {
    /// Returns the revision timestamps and the current time. The last timestamp is for the current time, unless this
    /// member has no quorum.
    pub async fn until_now(
        &self,
        reads: &Reads,
        deadline: Instant,
    ) -> Result<(Vec<Note>, u64), NodeError> {
        let mut notes = self.0.lock().clone();
        let unix_ms = reads.replica.unix_ms();
        match reads.barrier(deadline).await {
            // Without this note, clients would assume that nothing has been written since the last one.
            Ok(()) => notes.add(Note {
                revision: reads.replica.revision(),
                unix_ms,
            }),
            Err(NodeError::NoQuorum) => {}
            Err(error) => return Err(error),
        }
        Ok((notes.all().to_vec(), unix_ms))
    }

    /// The revision that was the newest at that time, or 0 if this member has no note of it.
    pub(crate) fn newest_at(&self, unix_ms: u64) -> Revision {
        self.0.lock().newest_at(unix_ms)
    }
}

pub(crate) struct TimeKeeper {
    pub(crate) disk: Arc<dyn Disk>,
    /// Where the notes are kept.
    pub(crate) file: PathBuf,
    pub(crate) worker: Worker,
}

impl TimeKeeper {
    /// Runs until the node has stopped, or it is dropped.
    pub(crate) async fn run(self, times: &Times, reads: &Reads) {
        let availability = &reads.availability;
        // Until recovery ends, the state is older than the saved notes.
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
        // The first note is saved at once, or a member that keeps restarting would never save one.
        let mut saved = (Instant::now(), times.newest_at(u64::MAX));
        let mut confirmed: Option<Note> = None;
        loop {
            availability
                .becomes(|state| state == Availability::Serving)
                .await;
            let unconfirmed = confirmed.and_then(|last| leaders_note(reads, last));
            confirmed = confirmed_note(reads).await;
            let Some(note) = confirmed.or(unconfirmed) else {
                sleep(INTERVAL / 4).await;
                continue;
            };
            times.0.lock().add(note);
            if Instant::now() >= saved.0 && saved.1 != note.revision {
                saved = (Instant::now() + SAVED_EVERY, note.revision);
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
            reads.replica.ticker().tick(INTERVAL).await;
        }
    }
}

/// Notes the current revision once a quorum has confirmed it. That takes a read barrier, unless the heartbeats prove
/// that this member is up to date.
async fn confirmed_note(reads: &Reads) -> Option<Note> {
    let asked_ms = reads.replica.unix_ms();
    let current = reads.replica.consensus.current_as_of();
    if current.is_none_or(|at| at.elapsed() > CONFIRMATION_MAX * 3 / 5) {
        let deadline = Instant::now() + CONFIRMATION_MAX;
        reads.barrier(deadline).await.ok()?;
    }
    let note = Note {
        revision: reads.replica.revision(),
        unix_ms: reads.replica.unix_ms(),
    };
    // Check the wall clock too. The deadline doesn't detect a process pause after the barrier returned, or a pause that
    // stops the monotonic clock.
    (Duration::from_millis(note.unix_ms.abs_diff(asked_ms)) <= CONFIRMATION_MAX).then_some(note)
}

/// Notes the leader's revision without a confirmation, if the `last` confirmed note is about a second old. The new note
/// is then accurate to within that second.
///
/// A leader that loses its quorum can't confirm its last writes. Without this note, the archive would give them a
/// timestamp after the outage.
fn leaders_note(reads: &Reads, last: Note) -> Option<Note> {
    let note = Note {
        revision: reads.replica.revision(),
        unix_ms: reads.replica.unix_ms(),
    };
    let age = Duration::from_millis(note.unix_ms.abs_diff(last.unix_ms));
    let leads = reads.replica.raft_status().role == Role::Leader;
    (leads && note.revision > last.revision && age <= INTERVAL + INTERVAL / 4).then_some(note)
}

fn read(disk: &dyn Disk, file: &Path) -> io::Result<Notes> {
    let Some(bytes) = read_file(disk, file)? else {
        return Ok(Notes::default());
    };
    let damaged = || io::Error::new(io::ErrorKind::InvalidData, "the file is damaged");
    Notes::decoded(&bytes).ok_or_else(damaged)
}

/// Doesn't sync, because that would delay the log's syncs. A power failure can damage the file, and the notes then
/// start over.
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
    use quorate_base::env::Env;

    #[test]
    fn timestamp_file_is_read_back_unless_it_is_damaged() {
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
