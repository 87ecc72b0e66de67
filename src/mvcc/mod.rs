//! Floor 2: revisions, views, history, compaction. What etcd calls mvcc, on RocksDB.
//!
//! Every change of state has a revision, and the state at any revision since the last compaction
//! can be read. Four families of rows hold it (`docs/storage-format.md` shows each with an example):
//! `current` has the live version of every key, so that reads of the latest revision, nearly all of
//! them, are one sequential scan; `events` has every change in the order it was made, for watchers;
//! `history` has some superseded versions by key, for reads at old revisions; `meta` has the [`Head`].
//!
//! **One thread writes, many read.** The apply thread owns the [`Writer`]; it collects the changes of
//! some log entries in a [`WriteTxn`] and writes them with the applied position as one batch. All
//! threads share the [`Store`], which hands out [`ReadView`]s: a RocksDB snapshot together with the
//! revision, the compacted revision and the count index of exactly that batch. Readers take no lock
//! and never wait for the writer.
//!
//! **Written is not durable.** A crash takes the state back to the last flush; the log replays the
//! rest. Nothing that a replay needs may be destroyed, so what compaction removes physically lags
//! behind what is durable ([`store::compaction`]).
//!
//! | room | what |
//! |---|---|
//! | [`store`] | the state as all threads share it, its rows on disk, compaction |
//! | [`write`](mod@write) | changes: collected, readable before they are written, written as one batch |
//! | [`read`] | views, etcd's Range, old revisions, events |
//! | [`count`] | how many keys a range has, without walking it |
//! | [`hash`] | do two members hold the same? |
//! | [`leases`] | leases, and which keys go with them |
//! | [`rights`] | users, roles and tokens, as rows |
//! | [`cluster`] | members, alarms, the feature level, a backup's state for a new cluster |
//! | [`error`] | refusals, which are answers, and errors, which end the member |

pub mod cluster;
pub mod count;
pub mod error;
pub mod hash;
pub mod leases;
pub mod read;
pub mod rights;
pub mod store;
pub mod write;

pub use cluster::alarms::{Alarm, AlarmKind, Alarms};
pub use cluster::archived::{Archived, Line, Point};
pub use cluster::downgrade::DowngradeTarget;
pub use cluster::feature_level::{self, FeatureLevel};
pub use cluster::members::{MemberAttributes, Members};
pub use cluster::reset_cluster;
pub use count::key_census::KeyCensus;
pub use error::{Error, Refusal, RequestError};
pub use leases::feed::{LeaseChange, LeaseFeed};
pub use leases::pending::Fence;
pub use read::held_view::HeldView;
pub use read::pieces::{Piece, Pieces, PiecesEnd};
pub use read::read_view::ReadView;
pub use read::tree::Child;
pub use rights::tokens::{Token, TokenId, TokenRounds};
pub use store::head::{Head, KeptPast};
pub use store::meters::StoreMeters;
pub use store::row::{Change, Event, Meta};
pub use store::{CheckpointInfo, Membership, Sizes, Store, StoreOptions};
pub use write::overlay::PendingEvent;
pub use write::write_txn::WriteTxn;
pub use write::writer::Writer;
