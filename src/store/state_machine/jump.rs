//! The log entry that makes a cluster skip revisions, because clients may have seen them in writes that are now lost.
//!
//! It imports the keyless change with which etcd raises a revision, and compacts up to it. The last release applies these
//! commands in the same way, so the entry works at every feature level.

use super::apply::{Entry, commands};
use super::command::{Alarm, AlarmChange, Command, FILLED, Fill};
use super::{BatchBuilder, Caller, Error, Store};
use crate::mvcc::hash::etcd_record::{put_place, read_place};
use bytes::Bytes;
use quorate_base::types::Revision;
use std::collections::BTreeMap;

/// What the entry needs to know about the end of the log.
pub struct Jump {
    /// The state's revision, or the target of a jump that the state hasn't applied yet.
    revision: Revision,
    /// Every alarm that can be active, and whether its last change raised it.
    alarms: BTreeMap<Alarm, bool>,
}

impl Jump {
    pub fn after(store: &Store) -> Self {
        Self {
            revision: store.revision(),
            alarms: store.alarms().iter().map(|it| (it, true)).collect(),
        }
    }

    /// Takes note of the next entry that the state hasn't applied yet.
    pub fn note(&mut self, entry: &Entry) -> Result<(), Error> {
        for wanted in commands(entry)?.into_iter().flatten() {
            match wanted.command {
                Command::Alarm(change) => drop(self.alarms.insert(change.alarm, change.on)),
                Command::Fill(step) => {
                    let places = step.rows.iter().filter_map(|it| read_place(&it.0));
                    self.revision = places.fold(self.revision, |max, it| max.max(it.0.0));
                    if step.last.is_some() {
                        self.alarms.insert(FILLED, false);
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// The commands that continue at the revision which `choose` picks above the known one. `None` while `adopt` is
    /// filling the cluster, because no client has seen its data, and the copy needs the source's revisions.
    pub fn batch(&self, choose: impl FnOnce(Revision) -> Revision) -> Option<Bytes> {
        if self.alarms.get(&FILLED) == Some(&true) {
            return None;
        }
        let (revision, mut place) = (choose(self.revision), Vec::new());
        put_place(&mut place, (revision, 0), false);
        let set = |alarm: &Alarm, on| Command::Alarm(AlarmChange { alarm: *alarm, on });
        let mut batch = BatchBuilder::new();
        let mut push = |command| batch.push_for(&Caller::Member, &command);
        // Alarms would reject the import or the compaction, so they are lifted within this entry.
        for alarm in self.alarms.keys() {
            push(set(alarm, false));
        }
        push(set(&FILLED, true));
        push(Command::Fill(Fill {
            compacted: -1,
            rows: vec![(place.into(), Bytes::new())],
            last: Some(Box::default()),
        }));
        // An alarm that is raised just before this entry rejects the import, which would have ended its own alarm.
        push(set(&FILLED, false));
        push(Command::Compact { revision });
        for (alarm, _) in self.alarms.iter().filter(|it| *it.1) {
            push(set(alarm, true));
        }
        Some(batch.finish())
    }
}

/// Whether this step belongs to a [`Jump`]. The last step of a real import has no rows.
pub(super) fn is_jump(step: &Fill) -> bool {
    step.last.is_some() && matches!(&step.rows[..], [(_, value)] if value.is_empty())
}
