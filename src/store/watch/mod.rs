//! Delivers events to watchers.
//!
//! Every change is an event. A watcher receives all events for its keys from its start revision on: in order,
//! exactly once, and never with a revision split in two. The [`Hub`] guarantees this without ever making the writer
//! wait for a watcher.
//!
//! ```text
//!   apply ── publish ──> inbox ── distribute ──> groups ──> a stream's queue ──> its reader
//!                          │ full                               │ full
//!                          v                                    v
//!                 all are behind                       this watcher is behind
//!                          └────────────> catch_up <────────────┘
//!                               reads the stored events, in bounded steps
//! ```
//!
//! **Publishing** runs on the apply thread. Without watchers it costs a fence and an atomic load. Otherwise it puts the
//! batch in the inbox and wakes a task on Raft's loop. That task does the matching, copying and queueing
//! ([`Hub::poll_distribute`]), so the number of watchers doesn't affect the writer.
//!
//! **Matching.** Watchers with the same [`Interest`] form a group, and an index finds a key's groups in logarithmic
//! time. An event is copied out of the log entry once, however many groups match. A group shares one list of
//! events, so the API encodes it only once ([`Events::encoded`]).
//!
//! **Two states.** A watcher is either *synced* and gets its events from memory, or *catching up* and gets them
//! from the store. It has to catch up if it starts in the past, if its stream's queue is full because the client
//! isn't reading, if the inbox overflowed, or if a snapshot or a staged batch changed its keys without
//! publishing events.
//!
//! In both states, delivery continues at the watcher's `next`, the first revision that it has not been sent. `next`
//! never decreases, so no event is repeated. A watcher whose events were dropped keeps its `next` at or before the
//! first of them, so none is lost. If that revision has been compacted, the watcher is canceled instead.
//!
//! **Joining.** A watcher that has nearly caught up becomes synced *first*, starting after the last distributed
//! revision. Its stream then reads the remaining gap from the store, before it takes anything from its queue. So
//! the watcher catches up at any write rate.
//!
//! * [`hub`]: the inbox, and the state that all watchers share.
//! * [`stream`]: one client's handle to the hub.
//! * [`registry`]: watchers, groups and queues.
//! * [`queue`]: the notices waiting for one client.
//! * [`interests`], [`intervals`]: find the groups that match a key.
//! * [`limits`]: queue and step sizes.
//! * [`event`]: the events that watchers receive.
//! * [`recent`]: previous values that needn't be read from the store.
//! * [`catch_up`]: reads events from the store.
//! * [`long_events`]: reads the events of a huge revision in pieces.

pub mod catch_up;
pub mod event;
pub mod hub;
mod interests;
mod intervals;
mod limits;
mod long_events;
mod queue;
mod recent;
mod registry;
pub mod stream;

#[cfg(test)]
mod tests;

pub use event::{Event, Events};
pub use hub::{Counts, Hub};
pub use interests::Interest;
pub use limits::Limits;
pub use long_events::LongEvents;
pub use queue::Notice;
pub use stream::{Ask, Created, Next, Refused, Stream, WatchId};
