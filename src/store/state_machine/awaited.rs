//! Who waits for a command's reply, and so how much of it this member builds.
//!
//! Every member could compute every reply. Skipping one never changes the state, because rejections are decided first.

use super::outcome::{Outcome, Reply};
use crate::mvcc::Error;
use quorate_base::memory::Allowance;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Awaited {
    /// No client waits for the reply. It is built without key-value pairs, and must not be sent to a client.
    No,
    /// A client of another member waits for the reply. A reply beyond the limit becomes [`Outcome::Omitted`].
    Elsewhere(ReplyLimit),
    /// A client of this member waits for the reply, and its memory was reserved before the command was proposed. A
    /// transaction's long reads run later, in that client's call. If the rest of the reply turns out not to fit in memory,
    /// it becomes [`Outcome::Omitted`].
    Here,
}

/// The memory for the pairs that a leader returns to other members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplyLimit {
    pub command_bytes: usize,
    /// For all such commands of one log entry together.
    pub entry_bytes: usize,
    /// If false, a reply is also omitted if building it would scan many keys.
    pub allows_long_scans: bool,
}

/// Keeps the replies of one log entry within their limits.
#[derive(Default)]
pub(super) struct ReplyMeter {
    used_bytes: usize,
}

impl ReplyMeter {
    /// Runs `apply` with the allowance for the reply's pairs, or with `None` if it can skip them. `own_bytes_max`
    /// limits a reply for this member's own client.
    pub(super) fn build(
        &mut self,
        awaited: Awaited,
        own_bytes_max: Option<usize>,
        apply: impl FnOnce(Option<&mut Allowance<'_>>) -> Result<Reply, Error>,
    ) -> Result<Reply, Error> {
        let mut allowance = match awaited {
            Awaited::No => return apply(None),
            Awaited::Here => {
                Allowance::up_to(own_bytes_max.unwrap_or(usize::MAX)).deferring_long_reads()
            }
            Awaited::Elsewhere(limit) => {
                let left = limit.entry_bytes.saturating_sub(self.used_bytes);
                let allowance = Allowance::up_to(limit.command_bytes.min(left));
                match limit.allows_long_scans {
                    true => allowance,
                    false => allowance.without_long_scans(),
                }
            }
        };
        let mut reply = apply(Some(&mut allowance))?;
        match (&mut reply.result, allowance.shortfall()) {
            (Ok(outcome), Some(bytes)) => {
                *outcome = Outcome::Omitted {
                    bytes: bytes as u64,
                };
            }
            (Ok(_), None) if awaited != Awaited::Here => self.used_bytes += allowance.needed(),
            _ => {}
        }
        Ok(reply)
    }
}
