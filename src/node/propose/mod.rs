//! The write path. All queued commands become one log entry, and a leader near its followers has one entry in flight.
//!
//! ```text
//! Writes::propose ───queue──> batcher ──one batch──> consensus (this member leads)
//! other members' batches ──────^  │               └─> forward, once and whole (another leads)
//!                                 └──one message of replies──> callers, other members
//! ```
//!
//! There is no batching timer: the next batch fills while one is in flight. The
//! leader merges the batches of all members into one entry,
//! because each entry costs every member an append, an fsync and a message. Followers send a batch before the previous
//! one is answered ([`in_flight`]), so that it has reached the leader when the next entry is formed. Commands are
//! therefore ordered only if the client waits for each reply before it sends the next.
//!
//! A batch is sent again only if the last attempt can never take effect: it was never sent, the receiver rejected it,
//! or its [receipt](quorate_raft::Receipt) shows that it was lost with its leader. Only the member whose clients sent
//! the commands resends them.
//!
//! That member also answers from whichever comes first: the leader's response, or its own apply of the entry. The leader
//! [builds only small replies](quorate_raft::ReplyRule) for it.
//!
//! | file | contents |
//! |---|---|
//! | [`api`] | [`Writes`] |
//! | [`admission`] | the checks that a write must pass, in order |
//! | [`alarms`] | alarms and the quota: what they refuse, and how an alarm is raised |
//! | [`proposer`] [`command_size`] | the callers' end of the queue; the size of a queued command |
//! | [`key_length`] | the keys that are too long for a memory limit |
//! | [`scheduler`] | whose command goes next, and whose is rejected |
//! | [`batcher`] [`batch`] | the task that forms batches; one batch and its callers |
//! | [`in_flight`] [`router`] | the limit on batches in flight; sending a batch to the leader |
//! | [`link_check`] | when a former leader sends no batch yet |
//! | [`ticket`] | how a member that only relays a write learns that it was applied |

mod admission;
mod alarms;
mod api;
mod batch;
mod batcher;
mod command_size;
mod in_flight;
mod key_length;
mod link_check;
mod proposer;
mod router;
mod scheduler;
mod ticket;

pub use admission::Reserving;
pub use api::Writes;
pub(super) use proposer::Proposer;
pub use proposer::Requester;
pub use ticket::Ticket;
