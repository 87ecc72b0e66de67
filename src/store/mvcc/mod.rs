//! The multi-version key-value store (etcd's mvcc), built on RocksDB.
//!
//! Every change has a revision, and the state can be read at any revision since the last compaction. Four column
//! families hold it (`docs/storage-format.md` has an example of each):
//!
//! * `current`: the live version of every key. Nearly all reads are at the latest revision, and need only one
//!   sequential scan of it, and a lookup in `events` for each large value.
//! * `events`: every change in revision order, for watchers.
//! * `history`: some superseded versions, by key, for reads at old revisions.
//! * `meta`: the [`Head`].
//!
//! **One writer, many readers.** The apply thread owns the [`Writer`]. It collects the changes of several log
//! entries in a [`WriteTxn`], and writes them in one batch with the applied position. All threads share the
//! [`Store`], which hands out [`ReadView`]s. A view is a RocksDB snapshot plus the revision, compacted revision and
//! count index of the same batch. Readers take no lock and never wait for the writer.
//!
//! **Writes are not durable until flushed.** A crash reverts the state to the last flush, and the log replays the
//! rest. Nothing that the replay needs may be destroyed, so compacted data is physically removed only once the
//! compaction is durable ([`store::compaction`]).
//!
//! | module | contents |
//! |---|---|
//! | [`store`] | the shared state, its row formats, compaction |
//! | [`write`](mod@write) | collecting changes and writing them as one batch |
//! | [`read`] | views, etcd's Range, old revisions, events |
//! | [`count`] | counting the keys of a range without scanning it |
//! | [`hash`] | hashes for comparing members |
//! | [`leases`] | leases and their attached keys |
//! | [`prefix_quota`] | the quotas of prefixes, and their usage |
//! | [`auth`] | the rows of users, roles and tokens |
//! | [`waiters`] | which member serves each call that waits for a lock |
//! | [`cluster`] | members, alarms, the feature level, preparing a backup for a new cluster |
//! | [`salvage`] | which rows of a damaged state are known to be up to date |
//! | [`error`] | refusals, which go to the client, and errors, which stop the member |

pub mod auth;
pub mod cluster;
pub mod count;
pub mod error;
pub mod hash;
pub mod leases;
pub mod prefix_quota;
pub mod read;
pub mod salvage;
pub mod store;
pub mod waiters;
pub mod write;

pub use auth::tokens::{Token, TokenId, TokenRounds};
pub use cluster::alarms::{Alarm, AlarmKind, Alarms};
pub use cluster::archive_names;
pub use cluster::archived::{ArchiveLine, Archived, Point};
pub use cluster::downgrade::DowngradeTarget;
pub use cluster::feature_level::{self, FeatureLevel};
pub use cluster::lineage::{Lineage, Parent};
pub use cluster::members::{MemberAttributes, Members};
pub(crate) use cluster::old_rules;
pub use cluster::reset_cluster;
pub use cluster::restoration::Restoration;
pub use cluster::restored_from::RestoredFrom;
pub use count::key_census::KeyCensus;
pub use error::{Error, Refusal, RequestError};
pub use leases::feed::{LeaseChange, LeaseFeed};
pub use leases::pending::Fence;
pub use prefix_quota::count::Counted;
pub use prefix_quota::quota::{Purpose, Quota};
pub use prefix_quota::table::Quotas;
pub use read::held_range::{HeldMemory, HeldRange};
pub use read::held_view::HeldView;
pub use read::pieces::{Piece, Pieces, PiecesEnd};
pub use read::read_view::ReadView;
pub use read::tree::Child;
pub use store::head::{Head, Shortage, UndoRetention};
pub use store::meters::StoreMeters;
pub use store::retained::Cut;
pub use store::row::{Change, Event, Meta};
pub use store::{CheckpointInfo, Membership, Sizes, Store, StoreOptions};
pub use write::changes::Committed;
pub use write::event_span::EventSpan;
pub use write::overlay::PendingEvent;
pub use write::write_txn::WriteTxn;
pub use write::writer::Writer;
