//! Reserves memory, disk space and a turn for a write before it is proposed.
//!
//! This must happen first, because a write can't be delayed or refused once it is in the log. An ordinary put needs no
//! reservation, and passes without waiting.

use super::api::Reads;
use super::long_txn::Places;
use super::reply_size::reply_bytes;
use super::turn::ReadLimits;
use super::write_size::{deletion_time, may_be_too_large};
use crate::NodeError;
use crate::disk_budget::delete_space::SpaceClaim;
use crate::replica::Replica;
use quorate_base::memory::{Budget, Reservation, SMALL_BYTES};
use quorate_store::mvcc::HeldMemory;
use quorate_store::state_machine::{Caller, Command};
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

/// The resources that have been reserved for a write.
#[derive(Default)]
pub(crate) struct Reserved {
    /// Keep this until the write is applied.
    pub(crate) disk_space: Option<SpaceClaim>,
    /// The places of a long transaction. Keep them until the write is applied.
    pub(crate) places: Vec<OwnedSemaphorePermit>,
    /// Keep this until the reply is sent.
    pub(crate) reply_memory: Option<Reservation>,
    /// If set, the server's timeout restarts and is extended by this much. The client's deadline doesn't change.
    pub(crate) extra_time: Option<Duration>,
}

/// What a few short reads tell about a write.
struct Preview {
    may_be_too_large: bool,
    reply_bytes: usize,
    places: Places,
    deletion_time: Option<Duration>,
}

impl Preview {
    fn of(replica: &Replica, caller: &Caller, command: &Command, budget: Budget) -> Self {
        Self {
            may_be_too_large: may_be_too_large(replica, command, budget),
            reply_bytes: reply_bytes(replica, caller, command),
            places: match command {
                Command::Txn(_) | Command::DeleteRange(_) => Places::of(&replica.store(), command),
                _ => Places::default(),
            },
            deletion_time: deletion_time(replica, command),
        }
    }
}

impl Reads {
    /// Waits for the memory and disk space that `command` needs. Fails if the reply wouldn't fit in `budget`. The inner
    /// futures are boxed, so that they don't enlarge the future of every put.
    pub(crate) async fn reserve(
        &self,
        caller: &Caller,
        command: &Command,
        budget: Budget,
        limits: ReadLimits<'_>,
    ) -> Result<Reserved, NodeError> {
        let (mut reserved, mut held_bytes) = (Reserved::default(), 0);
        let preview = self
            .preview(caller, command, budget, limits.deadline)
            .await?;
        let is_measured = preview.may_be_too_large;
        if is_measured {
            let size = Box::pin(self.check_write_size(caller, command, budget, limits)).await?;
            (reserved.disk_space, held_bytes) = (size.disk_space, size.held_bytes);
        }
        // The order matters. Earlier lists may need memory to finish and make room, so a call that waits for room must not
        // hold any. And other clients' scans shouldn't wait for a call that waits for memory.
        if let places @ 1.. = preview.places.lists {
            let permit = Box::pin(self.turn_for_lists(places, limits)).await?;
            reserved.places.push(permit);
        }
        let reply_max = self.replica.memory.budget().response_max().unwrap_or(0);
        let bytes = preview.reply_bytes.max(held_bytes).min(reply_max);
        if bytes > SMALL_BYTES {
            reserved.reply_memory = Some(Box::pin(self.reserve_reply(bytes, limits)).await?);
        }
        if let places @ 1.. = preview.places.scans {
            let _slot = self.replica.meters.long_read()?;
            let turn =
                (self.scans).enter(places, async {}, limits.waiter(), limits.client_deadline);
            reserved.places.push(Box::pin(turn).await?);
        }
        let has_waited =
            is_measured || reserved.reply_memory.is_some() || !reserved.places.is_empty();
        reserved.extra_time = preview
            .deletion_time
            .or(has_waited.then_some(Duration::ZERO));
        Ok(reserved)
    }

    /// Also waits until there is memory to put off more lists. Without it, the apply thread would have to read them.
    async fn turn_for_lists(
        &self,
        places: u32,
        limits: ReadLimits<'_>,
    ) -> Result<OwnedSemaphorePermit, NodeError> {
        let _slot = self.replica.meters.long_read()?;
        let room = async {
            let mut memory = self.replica.store().held_memory();
            // This fails only if a snapshot has replaced the store, and all of its ranges have been read.
            memory.wait_for(HeldMemory::has_room).await.ok();
        };
        let turn = self
            .lists
            .enter(places, room, limits.waiter(), limits.client_deadline);
        turn.await
    }

    /// How much longer than the request timeout a huge delete may take.
    pub async fn deletion_time(
        &self,
        command: &Command,
        deadline: Instant,
    ) -> Result<Option<Duration>, NodeError> {
        if let Some(time) = self.read_here(|| deletion_time(&self.replica, command)) {
            return Ok(time);
        }
        let (replica, command) = (self.replica.clone(), command.clone());
        let again = move || deletion_time(&replica, &command);
        self.read_aside(deadline, again).await
    }

    async fn preview(
        &self,
        caller: &Caller,
        command: &Command,
        budget: Budget,
        deadline: Instant,
    ) -> Result<Preview, NodeError> {
        let replica = &self.replica;
        if let Some(preview) = self.read_here(|| Preview::of(replica, caller, command, budget)) {
            return Ok(preview);
        }
        let (replica, caller, command) = (replica.clone(), caller.clone(), command.clone());
        let again = move || Preview::of(&replica, &caller, &command, budget);
        Box::pin(self.read_aside(deadline, again)).await
    }
}
