//! Holds every write that waits for a batch. Decides which writes go next, and which are rejected when there are too many.
//!
//! A write is one of this member's commands, or a whole batch that another member has forwarded. Each [`Class`] of
//! writes has a fair queue. A batch first takes a share from each urgent class. Then the classes take turns, from batch
//! to batch, at filling the rest.

use super::batch::{Batch, IfCutOff, Tracking, room_for};
use super::command_size::is_urgent;
use crate::NodeError;
use crate::pacing::Sender;
use quorate_base::fair_queue::{FairQueue, Flow, PROTECTED};
use quorate_raft::ForwardCall;
use quorate_store::state_machine::{Caller, Command, Reply};
use tokio::sync::oneshot;
use tokio::time::Instant;

pub(super) const COMMANDS_MAX: usize = 16_384;
pub(super) const BYTES_MAX: usize = 64 << 20;
/// Extra room for revocations from connections that have none queued.
const REVOCATION_HEADROOM: usize = 1024;
/// A small write takes at most this much of a batch's room.
const SMALL_ROOM: usize = 64 << 10;
/// The room that each urgent class gets in a regular batch, before the other classes get any.
const URGENT_ROOM: usize = 256 << 10;
/// The top-level flow for this member's own commands. Forwarded batches use the flow `PROTECTED`. The two flows take
/// turns, so each gets half of a class's share.
const OWN: u64 = 0;

pub(super) struct Proposal {
    pub(super) caller: Caller,
    pub(super) command: Command,
    pub(super) bytes: usize,
    pub(super) flow: Flow,
    pub(super) sender: Sender,
    pub(super) deadline: Instant,
    pub(super) if_cut_off: IfCutOff,
    pub(super) tracking: Tracking,
    pub(super) reply: oneshot::Sender<Result<Reply, NodeError>>,
}

impl Proposal {
    fn path(&self) -> [u64; 4] {
        [OWN, self.flow[0], self.flow[1], self.flow[2]]
    }
}

/// The variants are boxed to keep this type small. The fair queue allocates room for several writes in each flow, and
/// most flows are short-lived.
enum Write {
    Own(Box<Proposal>),
    Forwarded(Box<ForwardCall>),
}

impl Write {
    fn room(&self) -> usize {
        match self {
            Self::Own(proposal) => room_for(1, proposal.bytes),
            Self::Forwarded(call) => room_for(call.commands, call.batch.len()),
        }
    }

    /// The part of the write that [`crate::pacing`] limits.
    fn busy_cost(&self) -> usize {
        match self {
            Self::Own(proposal) => usize::from(proposal.sender == Sender::Flood) * proposal.bytes,
            Self::Forwarded(call) => call.busy_cost,
        }
    }

    fn class(&self) -> Class {
        match self {
            Self::Own(it) if matches!(it.command, Command::LeaseRevoke { fence: None, .. }) => {
                Class::Revocations
            }
            Self::Own(it) if is_urgent(&it.command) => Class::Internal,
            _ if self.busy_cost() > 0 => Class::Flood,
            Self::Own(it) if it.sender == Sender::Busy => Class::Busy,
            _ if self.room() > SMALL_ROOM => Class::Busy,
            _ => Class::Quiet,
        }
    }

    fn fits(&self, batch: &Batch) -> bool {
        match self {
            Self::Own(_) => batch.has_room(1, 1),
            Self::Forwarded(call) => batch.has_room(call.commands, call.batch.len()),
        }
    }

    fn reject(self) {
        if let Self::Own(proposal) = self {
            // The caller may have left.
            proposal.reply.send(Err(NodeError::TooManyRequests)).ok();
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Class {
    /// The cluster's own commands. They stay in order, because lease checkpoints rely on that.
    Internal,
    /// Clients' revocations have their own limit, because an overloaded cluster must still be able to free resources.
    Revocations,
    /// Small writes from quiet connections.
    Quiet,
    /// All other ordinary load.
    Busy,
    /// The only class that is ever paced.
    Flood,
}

const URGENT: [Class; 3] = [Class::Internal, Class::Revocations, Class::Quiet];
/// These classes share the limits on the number and the size of queued commands.
const SHEDDABLE: [Class; 3] = [Class::Quiet, Class::Busy, Class::Flood];

/// What the next batch can take. The default is everything.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Opening {
    /// The batch takes only a few urgent writes, which needn't wait for the large batches in flight.
    pub(super) is_small: bool,
    pub(super) skips_internal: bool,
    /// What a flood's writes can cost in the batch.
    pub(super) busy_limit: Option<usize>,
}

type Size = fn(&FairQueue<Write>) -> usize;

pub(super) struct Scheduler {
    queues: [FairQueue<Write>; 5],
    /// The order in which the classes fill the next batch.
    turns: [Class; 5],
    /// The number of forwarded batches so far.
    received: u64,
}

impl Default for Scheduler {
    fn default() -> Self {
        use Class::{Busy, Flood, Internal, Quiet, Revocations};
        Self {
            queues: Default::default(),
            turns: [Internal, Revocations, Quiet, Busy, Flood],
            received: 0,
        }
    }
}

impl Scheduler {
    /// The number of this member's queued commands.
    pub(super) fn own_commands(&self) -> usize {
        self.own(&self.turns, FairQueue::len)
    }

    pub(super) fn own_bytes(&self) -> usize {
        self.own(&self.turns, FairQueue::cost)
    }

    pub(super) fn forwarded_batches(&self) -> usize {
        self.queues.iter().map(FairQueue::len).sum::<usize>() - self.own_commands()
    }

    pub(super) fn has_urgent_beside_flood(&self) -> bool {
        let has = |class: Class| !self.queues[class as usize].is_empty();
        has(Class::Flood) && URGENT.into_iter().any(has)
    }

    fn own(&self, classes: &[Class], size: Size) -> usize {
        classes
            .iter()
            .map(|it| self.queues[*it as usize].sheddable(size))
            .sum()
    }

    /// Queues a command. If that exceeds a limit, one of the clients with the most queued gets "too many requests".
    pub(super) fn admit(&mut self, proposal: Proposal, bytes_max: usize) {
        // Commands that were admitted under a higher limit can stay.
        let bytes_max = bytes_max.max(self.own(&SHEDDABLE, FairQueue::cost));
        let (bytes, path) = (proposal.bytes, proposal.path());
        let write = Write::Own(Box::new(proposal));
        let class = write.class();
        let queue = &mut self.queues[class as usize];
        let commands_max = match class {
            Class::Revocations if !queue.contains(&path) => COMMANDS_MAX + REVOCATION_HEADROOM,
            Class::Revocations | Class::Internal => COMMANDS_MAX,
            Class::Quiet | Class::Busy | Class::Flood => usize::MAX,
        };
        if queue.len() >= commands_max {
            return write.reject();
        }
        queue.push(
            if class == Class::Internal { &[] } else { &path },
            bytes,
            write,
        );
        while let Some(shed) = self.shed(&path, bytes_max) {
            shed.reject();
        }
    }

    fn shed(&mut self, path: &[u64], bytes_max: usize) -> Option<Write> {
        let size: Size = match self.own(&SHEDDABLE, FairQueue::len) {
            commands if commands > COMMANDS_MAX => FairQueue::len,
            2.. if self.own(&SHEDDABLE, FairQueue::cost) > bytes_max => FairQueue::cost,
            _ => return None,
        };
        let other = std::cmp::max_by_key(Class::Quiet, Class::Busy, |it| self.own(&[*it], size));
        let shed = |class: Class| Some(self.queues[class as usize].shed(path, size)?.1);
        [Class::Flood, other].into_iter().find_map(shed)
    }

    /// Queues another member's batch. Each batch is a flow of its own, so that small ones overtake large ones.
    pub(super) fn receive(&mut self, call: ForwardCall) {
        self.received += 1;
        let (bytes, write) = (call.batch.len(), Write::Forwarded(Box::new(call)));
        self.queues[write.class() as usize].push(&[PROTECTED, self.received], bytes, write);
    }

    /// Returns `None` if no queued write suits `opening`. Drops the writes whose callers have left.
    pub(super) fn next_batch(&mut self, opening: Opening, now: Instant) -> Option<Batch> {
        while self.queues.iter().any(|it| !it.is_empty()) {
            let mut batch = match opening.is_small || opening.busy_limit.is_some() {
                true => Batch::new(now),
                false => Batch::with_capacity(now, self.own_bytes()),
            };
            batch.busy_limit = opening.busy_limit;
            let mut room = self.take_urgent(&mut batch, opening);
            if !opening.is_small {
                room += self.take_in_turn(&mut batch, opening);
            }
            if room == 0 {
                break;
            } else if batch.close() {
                return Some(batch);
            }
        }
        None
    }

    /// Takes a share from each urgent class. Like the other `take` functions, it returns the room taken by the writes
    /// that it removed from the queues.
    fn take_urgent(&mut self, batch: &mut Batch, opening: Opening) -> usize {
        let share = if opening.is_small {
            SMALL_ROOM
        } else {
            URGENT_ROOM
        };
        let take = |class| self.take(class, batch, opening, |taken, _, _| taken < share);
        URGENT.into_iter().map(take).sum()
    }

    fn take_in_turn(&mut self, batch: &mut Batch, opening: Opening) -> usize {
        let mut room = 0;
        for (place, class) in self.turns.into_iter().enumerate() {
            // Until `URGENT_ROOM` is used, take writes even if they don't fit. Otherwise a very large write would wait
            // for as long as small ones arrive.
            let taken = self.take(class, batch, opening, |taken, write, batch| {
                room + taken < URGENT_ROOM || write.fits(batch)
            });
            if room == 0 && taken > 0 {
                self.turns[place..].rotate_left(1);
            }
            room += taken;
        }
        room
    }

    /// Moves writes of `class` into the batch while `wanted` returns true. Its first argument is the room taken so far.
    fn take(
        &mut self,
        class: Class,
        batch: &mut Batch,
        opening: Opening,
        wanted: impl Fn(usize, &Write, &Batch) -> bool,
    ) -> usize {
        if class == Class::Internal && opening.skips_internal {
            return 0;
        }
        let (queue, is_paced, mut taken) =
            (&mut self.queues[class as usize], class == Class::Flood, 0);
        while let Some((_, write)) = queue.pop_if(&|_, it| {
            wanted(taken, it, batch) && (!is_paced || batch.allows(it.busy_cost()))
        }) {
            taken += write.room();
            batch.has_internal |= class == Class::Internal;
            match write {
                Write::Forwarded(call) => batch.splice(*call),
                Write::Own(it) => {
                    if is_paced && !it.reply.is_closed() {
                        batch.busy_cost += it.bytes;
                    }
                    batch.push(
                        &it.caller,
                        &it.command,
                        it.deadline,
                        it.reply,
                        it.if_cut_off,
                        it.tracking,
                    );
                }
            }
        }
        taken
    }
}

#[cfg(test)]
mod tests;
