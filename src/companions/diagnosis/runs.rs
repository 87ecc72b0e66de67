//! The record of a member's last runs: when each began, how far it got, and how it ended.
//!
//! The member works without it, so it isn't synced, and a damaged record counts as empty. It is in `member/runs.json`. A
//! directory that is empty, or that belongs to etcd or a newer build, must not get a new file. It gets an extended
//! attribute instead.

use quorate_base::env::directory::{self, Claim};
use quorate_base::env::disk::read_file;
use quorate_base::env::{Disk, Env};
use quorate_base::layout::Layout;
use quorate_directory::data_dir::read_identity;
use quorate_proto::peer::Restarts;
use quorate_raft::{check_formats, supported_level};
use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};

/// The file is padded to this size and overwritten in place, so that it can still be written when the disk is full.
const FILE_BYTES: usize = 4096;
const RUNS_MAX: usize = 12;
const TEXT_CHARS_MAX: usize = 2000;
/// Three restarts fit in this time even at Kubernetes' longest backoff.
pub(super) const RESTARTS_WINDOW_MS: u64 = 15 * 60_000;
const UNCLEAN_RESTARTS_MIN: u64 = 3;
/// The threshold if clean restarts are included. They count because a failing liveness probe stops a member cleanly.
/// But so does a CA rotation, which takes three restarts and must not be reported.
const RESTARTS_MIN: u64 = 6;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Run {
    pub started_ms: u64,
    /// The highest feature level of the release that ran. It is 0 in the records of release 0.1.0.
    pub level: u32,
    pub has_served: bool,
    /// `None` if the process is running, or was killed.
    pub ended_ms: Option<u64>,
    pub has_failed: bool,
    /// The fatal error, or else what the member was doing instead of serving. Only the last run keeps it.
    pub text: String,
}

#[derive(Default, Serialize, Deserialize)]
struct Record {
    runs: Vec<Run>,
}

/// The oldest run comes first.
pub(super) fn read(data_dir: &Path, disk: &dyn Disk) -> Vec<Run> {
    let file = read_file(disk, &Layout::Runs.under(data_dir))
        .ok()
        .flatten();
    let copies = [file, directory::note(data_dir)].into_iter().flatten();
    let newest = copies
        .map(|it| parse(&it))
        .max_by_key(|it| it.last().map(|run| run.started_ms));
    newest.unwrap_or_default()
}

fn parse(bytes: &[u8]) -> Vec<Run> {
    serde_json::from_slice::<Record>(bytes)
        .unwrap_or_default()
        .runs
}

/// The recent restarts, if there are too many. Runs that exited without ever serving, such as attempts with a wrong
/// flag, don't count.
pub(super) fn restarts(runs: &[Run], now_ms: u64) -> Option<Restarts> {
    let mut restarts = Restarts::default();
    for (before, after) in runs.iter().zip(runs.iter().skip(1)) {
        let was_killed = before.ended_ms.is_none();
        if now_ms.abs_diff(after.started_ms) < RESTARTS_WINDOW_MS
            && (was_killed || before.has_served)
        {
            restarts.total += 1;
            restarts.unclean += u64::from(was_killed || before.has_failed);
        }
    }
    (restarts.unclean >= UNCLEAN_RESTARTS_MIN || restarts.total >= RESTARTS_MIN).then_some(restarts)
}

/// When this release last took the directory over from an older release.
///
/// This comes from the recorded runs, because no member observes an upgrade for which all members were stopped.
pub fn upgraded_ms(runs: &[Run]) -> Option<u64> {
    let older = runs.iter().rposition(|it| it.level < supported_level())?;
    Some(runs.get(older + 1)?.started_ms)
}

/// Records an error that keeps a member from starting at all, such as a wrong flag.
pub fn record_failure(data_dir: &Path, error: &str, env: &Env) {
    Recorder::begin(data_dir, env).end(Some(error));
}

/// Records this process's run. It never creates the directory. Its methods block.
pub struct Recorder {
    data_dir: PathBuf,
    env: Env,
    is_readable: bool,
    /// Another process was using the directory when this one began.
    was_in_use: bool,
    /// Keeps a second process, started by mistake, from recording its failure as the member's.
    claim: Option<Claim>,
    earlier: Vec<Run>,
    run: Run,
}

impl Recorder {
    pub fn begin(data_dir: &Path, env: &Env) -> Self {
        let member_dir = data_dir.join(Layout::Member);
        // A member that is embedded in another program locks only the `LOCK` file.
        let was_in_use =
            directory::is_locked(data_dir) || directory::is_locked(&member_dir.join(Layout::Lock));
        let mut recorder = Self {
            was_in_use,
            data_dir: data_dir.to_owned(),
            env: env.clone(),
            is_readable: !was_in_use
                && read_identity(env.disk.as_ref(), &member_dir)
                    .is_ok_and(|it| it.is_none() || check_formats(&member_dir, &env.disk).is_ok()),
            claim: None,
            earlier: Vec::new(),
            run: Run {
                started_ms: env.clock.unix_ms(),
                level: supported_level(),
                ..Run::default()
            },
        };
        recorder.update(Some("starting"));
        recorder
    }

    pub fn runs(&self) -> Vec<Run> {
        self.earlier.iter().chain([&self.run]).cloned().collect()
    }

    /// `stage` is `None` while the member serves. Returns whether the file is up to date.
    pub fn update(&mut self, stage: Option<&str>) -> bool {
        self.run.has_served |= stage.is_none();
        self.is_readable |= self.run.has_served;
        self.set_text(stage.unwrap_or_default());
        self.save()
    }

    pub fn end(&mut self, error: Option<&str>) {
        self.run.ended_ms = Some(self.env.clock.unix_ms());
        if let Some(error) = error {
            self.run.has_failed = true;
            self.set_text(error);
        }
        self.save();
    }

    fn set_text(&mut self, text: &str) {
        self.run.text = text.chars().take(TEXT_CHARS_MAX).collect();
    }

    fn save(&mut self) -> bool {
        if self.was_in_use && !self.run.has_served {
            return false;
        }
        if self.claim.is_none() {
            self.claim = directory::claim(&self.data_dir);
            if self.claim.is_none() {
                return false;
            }
            let mut runs = read(&self.data_dir, self.env.disk.as_ref());
            self.earlier = runs.split_off(runs.len().saturating_sub(RUNS_MAX - 1));
            self.earlier.iter_mut().for_each(|it| it.text.clear());
        }
        let text = serde_json::json!(Record { runs: self.runs() }).to_string();
        let identity = self.data_dir.join(Layout::Member).join(Layout::Identity);
        let is_ours = self.is_readable && self.env.disk.exists(&identity).unwrap_or(false);
        let is_written = is_ours && self.write(&text).is_ok();
        // The member works without a record.
        match is_written {
            true => directory::remove_note(&self.data_dir).unwrap_or_default(),
            false => directory::set_note(&self.data_dir, text.as_bytes()).unwrap_or_default(),
        }
        is_written
    }

    fn write(&self, text: &str) -> io::Result<()> {
        let (disk, path) = (&self.env.disk, Layout::Runs.under(&self.data_dir));
        let file = disk.open(&path).or_else(|error| {
            // A start as root can leave a file that the member's user can't open.
            if error.kind() == io::ErrorKind::PermissionDenied {
                disk.remove_file(&path)?;
            }
            disk.create(&path)
        })?;
        let mut bytes = text.as_bytes().to_vec();
        bytes.resize(text.len().max(FILE_BYTES), b' ');
        file.write_all_at(&bytes, 0)?;
        file.set_len(bytes.len() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One run a minute: `k` was killed, `s` was stopped, `e` failed after serving, and `f` failed to start.
    fn counted(ends: &str, minutes: u64) -> Option<(u64, u64)> {
        let runs = ends
            .chars()
            .chain(['k'])
            .zip(0_u64..)
            .map(|(end, minute)| Run {
                started_ms: minute * 60_000,
                level: 0,
                has_served: end != 'f',
                ended_ms: (end != 'k').then_some(1),
                has_failed: matches!(end, 'e' | 'f'),
                text: String::new(),
            });
        restarts(&Vec::from_iter(runs), minutes * 60_000).map(|it| (it.total, it.unclean))
    }

    #[test]
    fn crash_loops_count_but_maintenance_and_typos_do_not() {
        assert_eq!(counted("ksek", 9), Some((4, 3)));
        assert_eq!(counted("ssssss", 9), Some((6, 0)));
        assert_eq!(counted("ksek", 17), None);
        assert_eq!(counted("kksss", 9), None);
        assert_eq!(counted("sfffffff", 9), None);
    }

    #[test]
    fn stored_record_is_read_and_a_torn_one_is_empty() {
        let sample = include_bytes!("../../../tests/data/runs/version-1.json");
        let failed = Run {
            started_ms: 1_800_000_060_000,
            level: 0,
            has_served: true,
            ended_ms: Some(1_800_000_090_000),
            has_failed: true,
            text: "cannot write the Raft log".to_owned(),
        };
        assert_eq!(parse(sample)[1], failed);
        assert!(parse(&sample[..40]).is_empty());
    }
}
