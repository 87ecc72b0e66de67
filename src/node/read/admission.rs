//! Reserves memory and disk space for a write before it is proposed.
//!
//! This must happen first, because a write can't be delayed or refused once it is in the log. An ordinary put needs no
//! reservation, and passes without waiting.

use super::api::Reads;
use super::turn::ReadLimits;
use crate::NodeError;
use crate::disk_budget::delete_space::SpaceClaim;
use quorate_base::memory::{Budget, Reservation};
use quorate_store::state_machine::{Caller, Command};
use std::time::Duration;

/// The resources that have been reserved for a write.
#[derive(Default)]
pub struct Admission {
    /// Keep this until the write is applied.
    pub disk_space: Option<SpaceClaim>,
    /// Keep this until the reply is sent.
    pub reply_memory: Option<Reservation>,
    /// If set, the server's timeout restarts and is extended by this much. The client's deadline doesn't change.
    pub extra_time: Option<Duration>,
}

impl Reads {
    /// Waits for the memory and disk space that `command` needs. Fails if the reply wouldn't fit in `budget`. The inner
    /// futures are boxed, so that they don't enlarge the future of every put.
    pub async fn admit_write(
        &self,
        caller: &Caller,
        command: &Command,
        budget: Budget,
        limits: ReadLimits<'_>,
    ) -> Result<Admission, NodeError> {
        let (mut admission, mut held_bytes) = (Admission::default(), 0);
        let is_measured = self.may_be_too_large(command, budget);
        if is_measured {
            let size = Box::pin(self.check_write_size(caller, command, budget, limits)).await?;
            (admission.disk_space, held_bytes) = (size.disk_space, size.held_bytes);
        }
        if let Some(bytes) = self.large_reply_bytes(caller, command, held_bytes) {
            admission.reply_memory = Some(Box::pin(self.reserve_reply(bytes, limits)).await?);
        }
        let has_waited = is_measured || admission.reply_memory.is_some();
        admission.extra_time = self
            .deletion_time(command)
            .or(has_waited.then_some(Duration::ZERO));
        Ok(admission)
    }
}
