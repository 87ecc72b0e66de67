//! The rules for a place in the queue of a lock or an election. The member's services and the client share them.
//!
//! A contender puts the key `NAME/LEASE`, and the key with the lowest create revision holds the lock. Several calls can
//! share one key, because a retry uses the same lease. The member that serves the first attempt may notice only much
//! later that its client has given up. These rules keep that member from deleting a key that the retry depends on:
//!
//! 1. Every call writes the key when it joins. A rewrite keeps the create revision, which is the place in the queue and
//!    the fencing token.
//! 2. A call wins only if the key is first and the call wrote it last. So a key that was returned has been written since
//!    any other call wrote it.
//! 3. A call that gives up touches the key only if it wrote it last, and if no other call can have returned it.
//! 4. A call that created the key deletes it. Any other call can't tell whether an earlier one still waits, so it moves
//!    the key to a short lease instead. A call that still waits takes the key back. Otherwise the key expires.
//! 5. Leaving needs nothing that can run out. If an alarm or a quota leaves no room for the short lease, the call deletes
//!    the key. An earlier call then fails, but without room it couldn't have written the key to win either.
//! 6. A contender that knows every call with its lease needs no short lease. The last call to give up deletes the key.
//!
//! ```text
//! revision 5   A creates the key at a member that then pauses
//! revision 8   B, the retry, rewrites it
//! revision 9   the holder unlocks, and B wins
//!              A's member wakes, and deletes the key only if it was last written at 5
//! ```

mod leave;
mod view;

pub use leave::{Company, Leaver, leave};
pub use view::{Entry, Obstacle, View};

use crate::types::{LeaseId, Revision};

/// etcd's error for a call whose key is gone.
pub const SESSION_EXPIRED: &str = "mutex: session is expired";

/// A contender's key at one revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Seen {
    pub create_revision: Revision,
    pub mod_revision: Revision,
    pub lease: LeaseId,
    /// Whether no older key is in the queue.
    pub is_first: bool,
}

/// What a call must do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    /// Put the key with the call's lease, if its mod revision is still this one. 0 means that the key must not exist.
    Write(Revision),
    /// Wait until the key changes, or the key ahead of it in the queue is deleted.
    Wait,
    Won,
    /// The key is gone.
    Lost,
}

/// What a call that gives up does with the key, if the key's mod revision is still the given one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Withdrawal {
    Delete(Revision),
    /// Attach the key to a new lease with the shortest TTL.
    LetExpire(Revision),
}

/// One call's claim on a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Claim {
    lease: LeaseId,
    /// The key as this call last wrote it. `None` until the call has joined.
    written: Option<Seen>,
    withdrawal: Option<Withdrawal>,
}

impl Claim {
    pub fn new(lease: LeaseId) -> Self {
        Self {
            lease,
            written: None,
            withdrawal: None,
        }
    }

    /// The place in the queue, once the call has joined.
    pub fn create_revision(&self) -> Option<Revision> {
        self.written.map(|it| it.create_revision)
    }

    /// The revision of this call's last write, if an older key was ahead then.
    pub fn waited_since(&self) -> Option<Revision> {
        let written = self.written?;
        (!written.is_first).then_some(written.mod_revision)
    }

    /// `None` if the key must stay.
    pub fn withdrawal(&self, company: Company) -> Option<Withdrawal> {
        match company {
            Company::Unknown => self.withdrawal,
            Company::Present => None,
            Company::Absent(seen) => seen.map(|it| Withdrawal::Delete(it.mod_revision)),
        }
    }

    /// Decides from the key's latest state, which is `None` if it doesn't exist.
    pub fn next(&self, seen: Option<Seen>) -> Step {
        let Some(written) = self.written else {
            return Step::Write(seen.map_or(0, |it| it.mod_revision));
        };
        match seen.filter(|it| it.create_revision == written.create_revision) {
            None => Step::Lost,
            Some(seen) if seen.lease != self.lease => Step::Write(seen.mod_revision),
            Some(seen) if !seen.is_first => Step::Wait,
            Some(seen) if seen.mod_revision == written.mod_revision => Step::Won,
            Some(seen) => Step::Write(seen.mod_revision),
        }
    }

    /// Records that a [`Step::Write`] changed the key from `before` to `after`.
    pub fn wrote(&mut self, before: Option<Seen>, after: Seen) {
        self.written = Some(after);
        self.withdrawal = match before {
            None => Some(Withdrawal::Delete(after.mod_revision)),
            // If the key is first in the queue, another call may already have won with it, so the key must stay. The
            // exception is a key that this write took back from the short lease: no call has won with that.
            Some(before) if after.is_first && before.lease == self.lease => None,
            Some(_) => Some(Withdrawal::LetExpire(after.mod_revision)),
        };
    }

    /// Records that a write whose outcome will never be known may have changed the key from `before` to `seen`. Another
    /// call may have written it instead, and that call wins without a further write. So the withdrawal is safe only if it
    /// is applied while another key is still ahead.
    pub fn may_have_written(&mut self, before: Option<Seen>, seen: Seen) {
        let is_changed = before.is_none_or(|it| it.mod_revision != seen.mod_revision);
        self.withdrawal = (is_changed && seen.lease == self.lease && !seen.is_first)
            .then_some(Withdrawal::LetExpire(seen.mod_revision));
    }

    /// Records that there is nothing to withdraw, because the caller has been told that it won, or the key is gone.
    pub fn end(&mut self) {
        self.withdrawal = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: LeaseId = 7;
    const SHORT_LEASE: LeaseId = 8;

    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
    enum Stage {
        Running,
        /// It gave up, and its withdrawal hasn't been applied yet.
        Leaving,
        /// It gave up, and has seen a key that it may have written.
        Doubting,
        Ended,
    }

    /// A model of three calls that share one lease. They queue behind another holder of the lock, which unlocks at some
    /// point.
    #[derive(Clone, Debug, PartialEq, Eq, Hash)]
    struct World {
        revision: Revision,
        key: Option<Seen>,
        is_free: bool,
        is_returned: bool,
        /// Whether a quota or an alarm rejects puts.
        is_full: bool,
        /// Whether the key was deleted for lack of room, so that waiting calls can lose it.
        was_evicted: bool,
        /// Each call, with the key as it last saw it.
        calls: [(Claim, Option<Seen>, Stage); 3],
    }

    impl World {
        fn seen(&self) -> Option<Seen> {
            let is_first = self.is_free;
            self.key.map(|key| Seen { is_first, ..key })
        }

        fn is_unchanged(&self, mod_revision: Revision) -> bool {
            self.key.map_or(0, |it| it.mod_revision) == mod_revision
        }

        fn put(&mut self, lease: LeaseId) {
            self.revision += 1;
            self.key = Some(Seen {
                create_revision: self.key.map_or(self.revision, |it| it.create_revision),
                mod_revision: self.revision,
                lease,
                is_first: false,
            });
        }

        /// Whether a running call has joined the present key.
        fn is_awaited(&self) -> bool {
            let place = self.key.map(|it| it.create_revision);
            let mut running = self.calls.iter().filter(|it| it.2 == Stage::Running);
            place.is_some() && running.any(|it| it.0.create_revision() == place)
        }

        fn advance(&mut self, call: usize) {
            let (mut claim, seen, mut stage) = self.calls[call];
            let withdrawal = claim.withdrawal(Company::Unknown);
            match (stage, claim.next(seen), withdrawal) {
                (Stage::Running, Step::Write(_), _) if self.is_full => stage = Stage::Leaving,
                (Stage::Running, Step::Write(at), _) if self.is_unchanged(at) => {
                    self.put(LEASE);
                    claim.wrote(seen, self.seen().unwrap());
                }
                (Stage::Running, Step::Write(_) | Step::Wait, _) => {}
                (Stage::Running, Step::Won, _) => (self.is_returned, stage) = (true, Stage::Ended),
                (Stage::Running, Step::Lost, _) if self.was_evicted => stage = Stage::Ended,
                (Stage::Running, Step::Lost, _) => panic!("a waiting call lost its key: {self:?}"),
                (Stage::Doubting, ..) if self.is_free => stage = Stage::Ended,
                (Stage::Leaving | Stage::Doubting, _, withdrawal) => {
                    match withdrawal {
                        Some(Withdrawal::LetExpire(at))
                            if self.is_unchanged(at) && self.is_full =>
                        {
                            (self.key, self.was_evicted) = (None, true);
                        }
                        Some(Withdrawal::Delete(at)) if self.is_unchanged(at) => self.key = None,
                        Some(Withdrawal::LetExpire(at)) if self.is_unchanged(at) => {
                            self.put(SHORT_LEASE);
                        }
                        _ => {}
                    }
                    stage = Stage::Ended;
                }
                (Stage::Ended, ..) => {}
            }
            self.set(call, claim, stage);
        }

        /// Forgets what a call no longer needs, so that equal states are visited only once.
        fn set(&mut self, call: usize, claim: Claim, stage: Stage) {
            let written = None;
            self.calls[call] = match stage {
                Stage::Running => (claim, self.seen(), stage),
                _ if stage == Stage::Ended || claim.withdrawal.is_none() => {
                    (Claim::new(LEASE), None, Stage::Ended)
                }
                _ => (Claim { written, ..claim }, None, stage),
            };
        }

        /// Gives up during a write, and never learns whether that was applied.
        fn doubt(&mut self, call: usize, is_applied: bool) {
            let (mut claim, before, _) = self.calls[call];
            if is_applied && self.is_unchanged(before.map_or(0, |it| it.mod_revision)) {
                self.put(LEASE);
            }
            if let Some(seen) = self.seen() {
                claim.may_have_written(before, seen);
            }
            self.set(call, claim, Stage::Doubting);
        }

        fn successors(&self) -> Vec<Self> {
            let changed = |change: &dyn Fn(&mut Self)| {
                let mut world = self.clone();
                change(&mut world);
                world
            };
            let mut all = vec![
                changed(&|it| it.is_free = true),
                changed(&|it| it.is_full = true),
            ];
            if self.calls[0].2 == Stage::Running && self.calls[0].0.written.is_none() {
                all.push(changed(&|it| it.doubt(0, false)));
                all.push(changed(&|it| it.doubt(0, !it.is_full)));
            }
            // A call that still waits takes the key back in time.
            if self.key.is_some_and(|it| it.lease == SHORT_LEASE) && !self.is_awaited() {
                all.push(changed(&|it| it.key = None));
            }
            for call in 0..self.calls.len() {
                all.push(changed(&|it| it.advance(call)));
                if self.calls[call].2 == Stage::Running {
                    all.push(changed(&|it| {
                        it.set(call, it.calls[call].0, Stage::Leaving);
                    }));
                }
            }
            all
        }
    }

    #[test]
    fn no_order_of_retries_and_withdrawals_loses_a_key_or_leaves_one_waiting() {
        let mut open = vec![World {
            revision: 1,
            key: None,
            is_free: false,
            is_returned: false,
            is_full: false,
            was_evicted: false,
            calls: [(Claim::new(LEASE), None, Stage::Running); 3],
        }];
        let mut visited = std::collections::HashSet::new();
        while let Some(world) = open.pop() {
            if !visited.insert(world.clone()) {
                continue;
            }
            let is_kept = world.key.is_some_and(|it| it.lease == LEASE);
            assert!(is_kept || !world.is_returned, "{world:?}");
            let have_all_ended = world.calls.iter().all(|it| it.2 == Stage::Ended);
            assert!(!is_kept || !have_all_ended || world.is_free, "{world:?}");
            open.extend(world.successors());
        }
        assert!(visited.len() > 1000);
    }
}
