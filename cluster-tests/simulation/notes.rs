//! Records the facts that members witness, for the [journal judge](lab_judges::judge::journal), and whether their disks keep
//! what they promise.
//!
//! This sends nothing and draws no random numbers, so it doesn't change a run.

use super::disk::SimDisk;
use super::logs;
use lab_judges::record::timeline::{Fact, Note, Promised};
use parking_lot::Mutex;
use quorate_base::witness::{self, Promise};

/// Global, because the product notes a fact without any context. A process runs only one simulation.
static NOTES: Mutex<Vec<Note>> = Mutex::new(Vec::new());

/// The disk of the member that is running.
static DISK: Mutex<Option<SimDisk>> = Mutex::new(None);

/// Runs a tick of the member that has this disk.
pub(super) fn with_disk<T>(disk: &SimDisk, tick: impl FnOnce() -> T) -> T {
    *DISK.lock() = Some(disk.clone());
    let outcome = tick();
    *DISK.lock() = None;
    outcome
}

/// The observer for `quorate_base::witness`.
pub fn record(fact: witness::Fact) {
    let fact = match fact {
        witness::Fact::Elected { leader, term } => Fact::Elected { leader, term },
        witness::Fact::Truncated { entries } => {
            DISK.lock().iter().for_each(SimDisk::rehearse_next_promise);
            Fact::Truncated { entries }
        }
        witness::Fact::ReportedLeader { leader, term } => Fact::ReportedLeader { leader, term },
        witness::Fact::ReportedDiscard { member, entries } => {
            Fact::ReportedDiscard { member, entries }
        }
        witness::Fact::Voter { index, member } => Fact::Voter { index, member },
        witness::Fact::Demoting { member } => Fact::Demoting { member },
        witness::Fact::Promised(promise) => {
            let disk = DISK.lock().clone();
            let Some(is_kept) = disk.and_then(|it| it.keeps(promise)) else {
                return;
            };
            let what = match promise {
                Promise::Entry(entry) => Promised::Entry(entry.index),
                Promise::Vote { term } => Promised::Vote(term),
                Promise::State => Promised::State,
            };
            Fact::Rehearsed { what, is_kept }
        }
    };
    let (at, node) = logs::turn();
    NOTES.lock().push(Note { at, node, fact });
}

/// The notes so far, with times on the recording's clock.
pub(super) fn take() -> Vec<Note> {
    let mut notes = std::mem::take(&mut *NOTES.lock());
    for note in &mut notes {
        note.at = note.at.saturating_sub(logs::run_began_us());
    }
    notes
}
