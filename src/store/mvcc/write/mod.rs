//! The write path: collects the changes of several log entries and writes them as one batch.
//!
//! * [`writer`]: the [`Writer`](writer::Writer), owned by the apply thread.
//! * [`write_txn`]: the transaction that collects the changes.
//! * [`overlay`]: lets a batch read its own changes.
//! * `changes`: encodes a batch as rows.
//! * `staging`: writes a batch that doesn't fit in memory in steps, and undoes them.
//! * `event_span`: tells watchers which keys a staged batch changed.
//! * `copy_ahead`: writes the old values that don't fit in the batch.
//! * [`metadata_cache`], [`key_filter`]: avoid a read for overwrites and for new keys, respectively.
//! * `prefetch`: runs the remaining disk reads in parallel.
//! * [`replay`]: imports another cluster's history with its revisions.

pub(super) mod changes;
mod copy_ahead;
pub(super) mod event_span;
pub mod key_filter;
pub mod metadata_cache;
pub mod overlay;
mod prefetch;
pub mod replay;
mod staging;
pub mod write_txn;
pub mod writer;
