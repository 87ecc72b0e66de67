//! Tells the applier who waits for the replies of the entries that this member proposed as the leader.
//!
//! openraft carries nothing from a proposal to its apply except an opaque responder, so entries are recognized by their bytes.

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_store::state_machine::{Awaited, Entry, EntryBody, ReplyLimit};
use std::sync::Arc;

/// Who waits for each command of an entry. This member's own commands come first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Audience {
    pub own_commands: usize,
    /// The forwarded batches in order, each with its number of commands.
    pub forwarded: Vec<(usize, ReplyLimit)>,
}

impl Audience {
    pub fn own(own_commands: usize) -> Self {
        Self {
            own_commands,
            forwarded: Vec::new(),
        }
    }

    pub(super) fn awaits(&self, command: usize) -> Awaited {
        let Some(mut command) = command.checked_sub(self.own_commands) else {
            return Awaited::Here;
        };
        for (commands, limit) in &self.forwarded {
            match command.checked_sub(*commands) {
                Some(later) => command = later,
                None => return Awaited::Elsewhere(*limit),
            }
        }
        Awaited::No
    }
}

#[derive(Default)]
pub(crate) struct Audiences(Mutex<Vec<(Bytes, Arc<Audience>)>>);

/// A guard for one proposal. Its replies get their key-value pairs only while the guard exists, so an entry that
/// commits after an outage uses no memory for clients that have given up.
#[must_use = "without it, the replies lack their pairs"]
pub struct Awaiting {
    audiences: Arc<Audiences>,
    audience: Arc<Audience>,
}

impl Audiences {
    pub(crate) fn add(self: &Arc<Self>, batch: Bytes, audience: Audience) -> Awaiting {
        let audience = Arc::new(audience);
        self.0.lock().push((batch, audience.clone()));
        Awaiting {
            audiences: self.clone(),
            audience,
        }
    }

    /// Finds an entry's audience by comparing batch bytes. Two batches in flight can be identical only if they have no
    /// stamps. Both then get the audience with the larger `own_commands`.
    pub(super) fn of(&self, entry: &Entry) -> Option<Arc<Audience>> {
        let EntryBody::Commands(batch) = &entry.body else {
            return None;
        };
        let waiting = self.0.lock();
        let equal = waiting.iter().filter(|(bytes, _)| bytes == batch);
        equal
            .map(|(_, audience)| audience)
            .max_by_key(|it| it.own_commands)
            .cloned()
    }
}

impl Drop for Awaiting {
    fn drop(&mut self) {
        let mut waiting = self.audiences.0.lock();
        waiting.retain(|(_, it)| !Arc::ptr_eq(it, &self.audience));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::types::Position;

    fn limit(bytes: usize) -> ReplyLimit {
        ReplyLimit {
            command_bytes: bytes,
            entry_bytes: bytes,
            allows_long_scans: true,
        }
    }

    #[test]
    fn each_forwarded_batch_has_its_own_limit() {
        let audience = Audience {
            own_commands: 1,
            forwarded: vec![(2, limit(7)), (1, limit(9))],
        };
        let [seven, nine] = [7, 9].map(|it| Awaited::Elsewhere(limit(it)));
        assert_eq!(
            [0, 1, 2, 3, 4].map(|it| audience.awaits(it)),
            [Awaited::Here, seven, seven, nine, Awaited::No]
        );
    }

    #[test]
    fn entry_has_an_audience_only_while_its_proposer_waits() {
        let audiences = Arc::new(Audiences::default());
        let own_commands = |batch: &'static str| {
            let entry = Entry {
                position: Position { term: 1, index: 1 },
                body: EntryBody::Commands(batch.into()),
            };
            audiences.of(&entry).map(|it| it.own_commands)
        };
        let own = audiences.add("same".into(), Audience::own(2));
        let forwarded = audiences.add("same".into(), Audience::own(0));
        assert_eq!(
            (own_commands("same"), own_commands("other")),
            (Some(2), None)
        );
        drop(own);
        assert_eq!(own_commands("same"), Some(0));
        drop(forwarded);
        assert_eq!(own_commands("same"), None);
    }
}
