//! Decides when there is a lull, in which clients send fewer calls. Bugs show mostly when something changes, but a
//! fault must last long enough to be judged. A full load for all that time would take most of a simulation's CPU.

use crate::run::sampler::Leadership;
use lab_judges::judge::coverage::FAULT_WRITES;
use lab_judges::record::recorder::Notes;
use std::time::Duration;

/// The full load runs for at least this long before and after a change.
const MARGIN: Duration = Duration::from_millis(200);
/// The full load also runs if no write has succeeded for this many microseconds.
const STALL: u64 = 500_000;

#[derive(Default)]
pub(super) struct Lulls {
    /// The leader, and the numbers of recorded fault windows, link changes and process changes.
    situation: (Leadership, [usize; 3]),
    /// The last time that a change happened or was imminent, in microseconds.
    since: u64,
    is_lull: bool,
}

impl Lulls {
    /// Whether there is a lull, which begins once the cluster has served some writes since the last change. `quiet_for`
    /// is the time until the next planned change.
    pub(super) fn is_lull(
        &mut self,
        notes: &Notes,
        leadership: Leadership,
        now: u64,
        quiet_for: Duration,
    ) -> bool {
        let changes = [notes.windows.len(), notes.links.len(), notes.lives.len()];
        let situation = (leadership, changes);
        let last_write = notes
            .operations
            .iter()
            .rfind(|it| it.is_acknowledged_write());
        let is_stalled = last_write.is_none_or(|it| it.completed + STALL < now);
        if situation != self.situation || is_stalled || quiet_for <= MARGIN {
            (self.situation, self.since, self.is_lull) = (situation, now, false);
        } else if !self.is_lull && Duration::from_micros(now - self.since) >= MARGIN {
            let recent = notes.operations.iter().rev();
            let writes = recent
                .take_while(|it| it.completed >= self.since)
                .filter(|it| it.invoked >= self.since && it.is_acknowledged_write());
            self.is_lull = writes.count() >= FAULT_WRITES;
        }
        self.is_lull
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lab_judges::judge::model_store::ModelStore;
    use lab_judges::record::timeline::{Life, LifeChange};

    const LONG: Duration = Duration::from_secs(2);
    const LATER: u64 = 60_000_000;

    fn after_writes(count: usize) -> Notes {
        let mut store = ModelStore::new();
        for number in 0..count {
            store.put("a", "key", &number.to_string());
        }
        let mut notes = Notes::default();
        notes.operations = store.recording.operations;
        for operation in &mut notes.operations {
            operation.completed = LATER;
        }
        notes
    }

    #[test]
    fn lull_begins_only_after_enough_writes() {
        for count in [FAULT_WRITES - 1, FAULT_WRITES] {
            let is_lull =
                Lulls::default().is_lull(&after_writes(count), Leadership::default(), LATER, LONG);
            assert_eq!(is_lull, count == FAULT_WRITES);
        }
    }

    #[test]
    fn election_or_kill_or_coming_fault_ends_a_lull() {
        let (calm, same) = (after_writes(FAULT_WRITES), Leadership::default());
        let mut killed = calm.clone();
        killed.lives.push(LifeChange {
            at: LATER,
            node: 1,
            life: Life::Down,
        });
        let elected = Leadership { term: 2, ..same };
        for (notes, leadership, quiet_for) in [
            (&calm, elected, LONG),
            (&killed, same, LONG),
            (&calm, same, MARGIN),
        ] {
            let mut lulls = Lulls::default();
            assert!(lulls.is_lull(&calm, same, LATER, LONG));
            assert!(!lulls.is_lull(notes, leadership, LATER, quiet_for));
            assert!(!lulls.is_lull(notes, leadership, LATER + STALL, LONG));
        }
    }

    #[test]
    fn stall_ends_a_lull() {
        let (mut lulls, notes) = (Lulls::default(), after_writes(FAULT_WRITES));
        assert!(lulls.is_lull(&notes, Leadership::default(), LATER, LONG));
        assert!(!lulls.is_lull(&notes, Leadership::default(), LATER + 2 * STALL, LONG));
    }
}
