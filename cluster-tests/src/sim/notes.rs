//! Records the facts that members witness, for the [journal judge](crate::judge::journal).
//!
//! This sends nothing and draws no random numbers, so it doesn't change a run.

use super::logs;
use crate::history::timeline::{Fact, Note};
use parking_lot::Mutex;
use quorate_base::witness;

/// Global, because the product notes a fact without any context. A process runs only one simulation.
static NOTES: Mutex<Vec<Note>> = Mutex::new(Vec::new());

/// The observer for `quorate_base::witness`.
pub fn record(fact: witness::Fact) {
    let fact = match fact {
        witness::Fact::Elected { leader, term } => Fact::Elected { leader, term },
        witness::Fact::Truncated { entries } => Fact::Truncated { entries },
        witness::Fact::ReportedLeader { leader, term } => Fact::ReportedLeader { leader, term },
        witness::Fact::ReportedDiscard { member, entries } => {
            Fact::ReportedDiscard { member, entries }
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
