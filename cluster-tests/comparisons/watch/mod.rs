//! Compares watch streams event by event.
//!
//! Two equivalent servers can still split events into messages differently, and interleave a stream's watchers in any
//! order. So each stream is split by watcher ([`received`]) into its creation, the events of each revision, and its
//! end. Meanwhile each server is checked against etcd's guarantees: revisions increase, a revision arrives in one
//! message unless fragments were requested, and no header is older than its events.
//!
//! An extra watcher on the reference etcd watches all keys from the first revision ([`log`]). Its history determines
//! the last event that each watcher must receive. Both servers' streams are read up to that event before they are
//! compared ([`pair`]). Unexpected later events show up in the next comparison.

pub mod log;
pub mod pair;
pub mod received;
pub mod stream;
