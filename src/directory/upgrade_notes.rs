//! The start of the week's wait before the feature level rises, and whether an operator has put the rise on hold.
//!
//! These notes can't be in the log, because the previous release must be able to apply every entry. Members exchange
//! their notes, and merging them can only delay the rise of the level.
//!
//! Each release has its own [file](file_name) in `member/`, so neither an upgrade nor a downgrade overwrites a hold. The
//! previous release's week never counts for this one. Its hold does, unless the cluster has already reached that release's
//! level, because notes stay on disk after `upgrade finish`.

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use quorate_base::env::{Clock, Disk, Env, Worker, mirrored_file};
use quorate_base::layout::Layout;
use quorate_proto::peer::UpgradeReport;
use quorate_raft::{UpgradeHandler, supported_level};
use quorate_store::mvcc::FeatureLevel;
use quorate_store::mvcc::feature_level::PREVIOUS;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The file with the notes about the rise to `level`.
fn file_name(level: FeatureLevel) -> String {
    match level {
        15 => format!("{}.json", Layout::Upgrade.name()),
        _ => format!("{}-{level}.json", Layout::Upgrade.name()),
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notes {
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
    pub const HELD: Self = Self {
        since_ms: None,
        is_held: true,
    };

    /// Another member's notes, if they are about the rise to `top`.
    pub fn of(report: &UpgradeReport, top: FeatureLevel) -> Self {
        match report.level == top {
            true => Self {
                since_ms: report.since_ms,
                is_held: report.is_held,
            },
            false => Self::default(),
        }
    }

    pub fn merge(self, other: Self) -> Self {
        Self {
            since_ms: self.since_ms.max(other.since_ms),
            is_held: self.is_held || other.is_held,
        }
    }
}

pub struct UpgradeNotes {
    /// Whether this directory began its cluster, under this release and without data from an older one.
    pub is_founder: bool,
    /// Whether the previous release has stored a hold here, on the rise to its own level.
    pub was_held: bool,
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
    pub fn open(
        member_dir: &Path,
        is_founder: bool,
        upgraded_ms: Option<u64>,
        env: &Env,
        worker: Worker,
    ) -> Self {
        let read_or_empty = |level| {
            let path = member_dir.join(file_name(level));
            read(env.disk.as_ref(), &path, level).unwrap_or_else(|error| {
                // Start with empty notes, because the other members have copies. If no member has any, the week's wait
                // before the level rises starts again.
                tracing::warn!(%error, file = %path.display(), "cannot read the notes of the upgrade");
                Notes::default()
            })
        };
        let stored = read_or_empty(supported_level());
        let known = stored.merge(Notes {
            since_ms: upgraded_ms,
            is_held: false,
        });
        Self {
            is_founder,
            was_held: read_or_empty(PREVIOUS).is_held,
            known: Mutex::new(known),
            stored: Arc::new(Mutex::new(stored)),
            disk: env.disk.clone(),
            clock: env.clock.clone(),
            path: member_dir.join(file_name(supported_level())),
            worker,
        }
    }

    pub fn get(&self) -> Notes {
        *self.known.lock()
    }

    pub fn report(&self) -> UpgradeReport {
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
    pub async fn add(&self, more: Notes) -> io::Result<()> {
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

/// The level that a hold in a stopped member's directory keeps a cluster at `level` from rising to. Blocks.
pub fn stored_hold(
    disk: &dyn Disk,
    member_dir: &Path,
    level: FeatureLevel,
) -> Option<FeatureLevel> {
    [supported_level(), PREVIOUS].into_iter().find(|held| {
        let notes = read(disk, &member_dir.join(file_name(*held)), *held);
        level < *held && notes.is_ok_and(|it| it.is_held)
    })
}

/// Puts the rise to `level` on hold, in the directory of a member that is being restored. Blocks.
pub fn store_hold(disk: &dyn Disk, member_dir: &Path, level: FeatureLevel) -> io::Result<()> {
    let (path, notes) = (member_dir.join(file_name(level)), Notes::HELD);
    mirrored_file::write(disk, &path, &Stored { level, notes })
}

fn read(disk: &dyn Disk, path: &Path, level: FeatureLevel) -> io::Result<Notes> {
    let Some(bytes) = mirrored_file::read::<Stored>(disk, path)? else {
        return Ok(Notes::default());
    };
    let stored: Stored = serde_json::from_slice(&bytes)?;
    Ok(match stored.level == level {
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
    #![allow(clippy::disallowed_methods, reason = "tests use real files")]
    use super::*;
    use quorate_base::env::disk_real::RealDisk;

    fn open(dir: &Path, upgraded_ms: Option<u64>) -> UpgradeNotes {
        UpgradeNotes::open(dir, false, upgraded_ms, &Env::real(), Worker::inline())
    }

    fn samples() -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/data/upgrade")
    }

    #[test]
    fn samples_are_read() {
        for (level, since_ms) in [(15, 1_799_129_400_000), (16, 1_799_527_800_000)] {
            let expected = Notes {
                since_ms: Some(since_ms),
                is_held: true,
            };
            let sample = samples().join(file_name(level));
            assert_eq!(read(&RealDisk, &sample, level).unwrap(), expected);
        }
    }

    #[tokio::test]
    async fn previous_release_keeps_its_file_and_its_week_does_not_count() {
        let dir = tempfile::tempdir().unwrap();
        assert!(!open(dir.path(), None).was_held);
        let theirs = dir.path().join(file_name(PREVIOUS));
        let written = std::fs::read(samples().join(file_name(PREVIOUS))).unwrap();
        std::fs::write(&theirs, &written).unwrap();
        let notes = open(dir.path(), None);
        assert_eq!((notes.get(), notes.was_held), (Notes::default(), true));
        notes.add(Notes::HELD).await.unwrap();
        assert_eq!(std::fs::read(&theirs).unwrap(), written);
        assert_eq!(open(dir.path(), None).get(), Notes::HELD);
    }

    #[tokio::test]
    async fn request_from_the_previous_release_changes_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let notes = open(dir.path(), None);
        let theirs = UpgradeReport {
            level: PREVIOUS,
            since_ms: Some(7),
            is_held: true,
            ..UpgradeReport::default()
        };
        let ours = notes.exchange(theirs).await.unwrap();
        assert_eq!(ours.level, supported_level());
        assert_eq!(notes.get(), Notes::default());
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
        let path = dir.path().join(file_name(supported_level()));
        mirrored_file::write(&RealDisk, &path, &earlier).unwrap();
        assert_eq!(open(dir.path(), None).get(), Notes::default());
    }
}
