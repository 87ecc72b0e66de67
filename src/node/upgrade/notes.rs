//! `member/upgrade.json`: the start of the week's wait before the feature level rises, and whether an operator has put
//! the rise on hold.
//!
//! These notes can't be in the log, because the previous release must be able to apply every entry. That release
//! ignores this file. Members exchange their notes, and merging them can only delay the rise of the level.

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use quorate_base::env::{Clock, Disk, Env, Worker, mirrored_file};
use quorate_proto::peer::UpgradeReport;
use quorate_raft::{UpgradeHandler, supported_level};
use quorate_store::mvcc::FeatureLevel;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const FILE: &str = "upgrade.json";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Notes {
    /// When a member of this cluster last ran an older release, in milliseconds since 1970.
    pub since_ms: Option<u64>,
    pub is_held: bool,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    /// The level whose rise the notes delay. Notes from an earlier upgrade don't count for this one.
    level: FeatureLevel,
    #[serde(flatten)]
    notes: Notes,
}

impl Notes {
    /// Another member's notes, if they are about the rise to `top`.
    pub(super) fn of(report: &UpgradeReport, top: FeatureLevel) -> Self {
        match report.level == top {
            true => Self {
                since_ms: report.since_ms,
                is_held: report.is_held,
            },
            false => Self::default(),
        }
    }

    pub(super) fn merge(self, other: Self) -> Self {
        Self {
            since_ms: self.since_ms.max(other.since_ms),
            is_held: self.is_held || other.is_held,
        }
    }
}

pub(crate) struct UpgradeNotes {
    /// Whether this directory began its cluster, under this release and without data from an older one.
    pub(super) is_founder: bool,
    /// The notes in effect. They apply even before they are stored, so that a full disk can't lift a hold.
    known: Mutex<Notes>,
    /// Locked while the file is written.
    stored: Arc<Mutex<Notes>>,
    disk: Arc<dyn Disk>,
    clock: Arc<dyn Clock>,
    path: PathBuf,
    worker: Worker,
}

impl UpgradeNotes {
    /// `upgraded_ms` is when this release last took the directory over from an older one, if that is known. Blocks.
    pub(crate) fn open(
        member_dir: &Path,
        is_founder: bool,
        upgraded_ms: Option<u64>,
        env: &Env,
        worker: Worker,
    ) -> Self {
        let path = member_dir.join(FILE);
        let stored = read(env.disk.as_ref(), &path).unwrap_or_else(|error| {
            // Start with empty notes, because the other members have copies. If no member has any, the week's wait
            // before the level rises starts again.
            tracing::warn!(%error, file = %path.display(), "cannot read the notes of the upgrade");
            Notes::default()
        });
        let known = stored.merge(Notes {
            since_ms: upgraded_ms,
            is_held: false,
        });
        Self {
            is_founder,
            known: Mutex::new(known),
            stored: Arc::new(Mutex::new(stored)),
            disk: env.disk.clone(),
            clock: env.clock.clone(),
            path,
            worker,
        }
    }

    pub(super) fn get(&self) -> Notes {
        *self.known.lock()
    }

    pub(super) fn report(&self) -> UpgradeReport {
        let notes = self.get();
        UpgradeReport {
            level: supported_level(),
            is_founder: self.is_founder,
            now_ms: self.clock.unix_ms(),
            since_ms: notes.since_ms,
            is_held: notes.is_held,
        }
    }

    /// Merges `more` into the notes, and returns once they are on disk.
    pub(super) async fn add(&self, more: Notes) -> io::Result<()> {
        let known = {
            let mut known = self.known.lock();
            *known = known.merge(more);
            *known
        };
        let level = supported_level();
        if self.stored.try_lock().is_some_and(|it| *it == known) {
            return Ok(());
        }
        let (disk, path, stored) = (self.disk.clone(), self.path.clone(), self.stored.clone());
        let write = move || {
            let mut stored = stored.lock();
            let notes = stored.merge(known);
            if notes != *stored {
                mirrored_file::write(disk.as_ref(), &path, &Stored { level, notes })?;
                *stored = notes;
            }
            Ok(())
        };
        self.worker.run(write).await.map_err(io::Error::other)?
    }
}

fn read(disk: &dyn Disk, path: &Path) -> io::Result<Notes> {
    let Some(bytes) = mirrored_file::read::<Stored>(disk, path)? else {
        return Ok(Notes::default());
    };
    let stored: Stored = serde_json::from_slice(&bytes)?;
    Ok(match stored.level == supported_level() {
        true => stored.notes,
        false => Notes::default(),
    })
}

impl UpgradeHandler for UpgradeNotes {
    fn exchange(&self, theirs: UpgradeReport) -> BoxFuture<'_, io::Result<UpgradeReport>> {
        Box::pin(async move {
            self.add(Notes::of(&theirs, supported_level())).await?;
            Ok(self.report())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::env::disk_real::RealDisk;

    fn open(dir: &Path, upgraded_ms: Option<u64>) -> UpgradeNotes {
        UpgradeNotes::open(dir, false, upgraded_ms, &Env::real(), Worker::inline())
    }

    #[test]
    fn sample_is_read() {
        let sample = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/data/upgrade");
        let expected = Notes {
            since_ms: Some(1_799_129_400_000),
            is_held: true,
        };
        assert_eq!(read(&RealDisk, &sample.join(FILE)).unwrap(), expected);
    }

    #[tokio::test]
    async fn notes_survive_a_restart_unless_they_are_for_another_level() {
        let dir = tempfile::tempdir().unwrap();
        let held = |since_ms| Notes {
            since_ms,
            is_held: true,
        };
        open(dir.path(), Some(7)).add(held(None)).await.unwrap();
        assert_eq!(open(dir.path(), None).get(), held(Some(7)));
        assert_eq!(open(dir.path(), Some(9)).get(), held(Some(9)));
        let earlier = Stored {
            level: supported_level() - 1,
            notes: held(Some(7)),
        };
        mirrored_file::write(&RealDisk, &dir.path().join(FILE), &earlier).unwrap();
        assert_eq!(open(dir.path(), None).get(), Notes::default());
    }
}
