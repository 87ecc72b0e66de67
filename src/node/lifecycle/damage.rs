//! Recognizes the errors that a repair can fix, and keeps the record of repairs.

use quorate_base::env::disk::{read_file, write_file_durably};
use quorate_base::env::{Clock, Disk, Env};
use quorate_base::layout::Layout;
use quorate_base::mark::reached;
use quorate_directory::data_dir::DataDir;
use quorate_proto::peer::RepairReport;
use quorate_raft::{Pins, RepairStatus, StateDir, failure_behind};
use quorate_store::state_machine::StateOptions;
use quorate_store::storage::Failure;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

const KEPT_MAX: usize = 20;
const DAY_MS: u64 = 24 * 3600 * 1000;
/// Texts are cut to this length, so that a member's report fits into one packet.
const TEXT_CHARS_MAX: usize = 200;

/// The member's files need a repair. Holds what is wrong.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Damaged(pub(super) String);

/// How the member's storage has failed, if that is the cause of `error`.
pub(super) fn behind(error: &anyhow::Error) -> Option<Failure> {
    match error.is::<Damaged>() {
        true => Some(Failure::Unreadable),
        false => error.chain().find_map(failure_behind),
    }
}

pub(super) fn is_full_disk(error: &anyhow::Error) -> bool {
    let of_io = || {
        Some(Failure::of_io(
            error.chain().find_map(|it| it.downcast_ref())?,
        ))
    };
    behind(error).or_else(of_io) == Some(Failure::FullDisk)
}

#[derive(Default, Serialize, Deserialize)]
struct RepairLog {
    total: u64,
    /// Oldest first.
    repairs: Vec<Repair>,
    /// Damage to the state for which no member had a copy.
    unrepaired: String,
    /// The name of the state directory whose contents were found to differ from the majority's. A replacement state
    /// gets a new name, so this record doesn't apply to the replacement.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    diverged: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct Repair {
    at_ms: u64,
    damage: String,
    source: String,
}

/// Reads and writes `repairs.json`, the record of this member's damage and repairs. If that file is itself damaged, the
/// journal starts empty. This is safe because the member can detect any remaining damage again. The methods block.
#[derive(Clone)]
pub(super) struct Journal {
    disk: Arc<dyn Disk>,
    clock: Arc<dyn Clock>,
    member_dir: PathBuf,
}

impl Journal {
    pub(super) fn new(env: &Env, data_dir: &DataDir) -> Self {
        Self {
            disk: env.disk.clone(),
            clock: env.clock.clone(),
            member_dir: data_dir.member_dir.clone(),
        }
    }

    /// Removes the member directory's path from `damage`, and truncates the text.
    pub(super) fn shorten(&self, damage: &str) -> String {
        let relative = damage.replace(&format!("{}/", self.member_dir.display()), "");
        relative.chars().take(TEXT_CHARS_MAX).collect()
    }

    pub(super) fn record_repair(&self, damage: &str, source: &str) {
        let mut log = self.read();
        log.total = log.total.saturating_add(1);
        log.repairs
            .drain(..log.repairs.len().saturating_sub(KEPT_MAX - 1));
        log.repairs.push(Repair {
            at_ms: self.clock.unix_ms(),
            damage: self.shorten(damage),
            source: source.to_owned(),
        });
        let in_last_day = self.recent(&log).count() as u64;
        tracing::warn!(
            damage,
            source,
            in_last_day,
            advice = disk_advice(in_last_day),
            "repaired this member's files"
        );
        self.write(&log);
    }

    /// Records damage that could not be repaired. An empty text clears the record.
    pub(super) fn set_unrepaired(&self, damage: &str) {
        let (log, unrepaired) = (self.read(), self.shorten(damage));
        if log.unrepaired != unrepaired {
            self.write(&RepairLog { unrepaired, ..log });
        }
    }

    pub(super) fn diverged(&self) -> Option<String> {
        self.read().diverged
    }

    pub(super) fn set_diverged(&self, diverged: Option<String>) {
        self.write(&RepairLog {
            diverged,
            ..self.read()
        });
    }

    pub(super) fn publish(&self, status: &RepairStatus) {
        let log = self.read();
        let (mut report, last) = (status.lock(), self.recent(&log).last());
        *report = RepairReport {
            total: log.total,
            in_last_day: self.recent(&log).count() as u64,
            last_at_ms: last.map_or(0, |it| it.at_ms),
            last_damage: last.map(|it| it.damage.clone()).unwrap_or_default(),
            last_source: last.map(|it| it.source.clone()).unwrap_or_default(),
            ..report.clone()
        };
        if report.state_damage.is_empty() {
            report.state_damage.clone_from(&log.unrepaired);
        }
    }

    /// Writes damaged small files again. A failure is only logged, because the member can still read them.
    pub(super) fn mend_small_files(&self, data_dir: &DataDir, pins: &Pins) {
        let dirs = StateDir::new(
            self.member_dir.clone(),
            self.disk.clone(),
            StateOptions::default(),
        );
        self.note_mended("identity.json", "its second copy", data_dir.mend());
        self.note_mended("peers.json", "its second copy", pins.mend());
        self.note_mended("state.current", "the list of files", dirs.mend());
    }

    pub(super) fn note_mended(&self, file: &str, source: &str, was_damaged: io::Result<bool>) {
        match was_damaged {
            Ok(true) => {
                reached("small-file-mended");
                self.record_repair(&format!("{file} is damaged or missing"), source);
            }
            Ok(false) => {}
            Err(error) => tracing::warn!(file, %error, "cannot write this file again"),
        }
    }

    fn recent<'a>(&self, log: &'a RepairLog) -> impl Iterator<Item = &'a Repair> {
        let now = self.clock.unix_ms();
        log.repairs
            .iter()
            .filter(move |it| it.at_ms.abs_diff(now) < DAY_MS)
    }

    fn read(&self) -> RepairLog {
        let bytes = read_file(&*self.disk, &self.member_dir.join(Layout::Repairs))
            .ok()
            .flatten();
        serde_json::from_slice(&bytes.unwrap_or_default()).unwrap_or_default()
    }

    fn write(&self, log: &RepairLog) {
        let bytes = serde_json::to_vec_pretty(log).map_err(io::Error::other);
        if let Err(error) = bytes.and_then(|it| {
            write_file_durably(&*self.disk, &self.member_dir.join(Layout::Repairs), &it)
        }) {
            tracing::warn!(%error, "cannot write the record of repairs");
        }
    }
}

/// What an operator should do about a disk that has needed this many repairs in a day.
pub fn disk_advice(repairs: u64) -> &'static str {
    match repairs {
        0 | 1 => "Check the kernel log. One repair is no reason to replace the disk.",
        _ => "Replace the disk, unless a program or a person has changed the files.",
    }
}
