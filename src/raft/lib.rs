//! Consensus. Only this crate uses openraft, which is pinned to one exact release.
//!
//! ```text
//!   node/ ──> consensus ──> openraft ──> log            one fsync per group of entries
//!                              ├───────> peer/append    one stream of entries per peer
//!                              └───────> apply          the state machine, on its own thread
//!   other members ──> peer/service ──────^              callers and values are checked first
//! ```
//!
//! Read [`consensus`] first: the crates above use its facade. Then follow an entry: [`log`] writes it to disk, [`peer`]
//! sends it to the other members, and [`apply`] applies it. A member that is too far behind gets a [`snapshot`]. Three
//! modules are used everywhere: [`type_config`] defines openraft's types, [`wire`] encodes them, and [`fatal`] lists
//! the reasons for a member to stop itself. [`failure`] finds out how its storage has failed.
//!
//! What Quorate adds around openraft:
//!
//! | what | where |
//! |---|---|
//! | byte limits on messages and appends | [`consensus::log_store`] (`READ_BYTES_MAX`); `node` limits batches |
//! | a long backlog is applied in bounded memory | [`apply::backlog`] |
//! | every write has a deadline | `node` |
//! | the leader's log is purged even if a follower is slow | housekeeping in `node` resets its stream ([`peer::append`]) |
//! | heartbeats and votes continue while the state machine is slow | `peer/append/server.rs` (`APPLY_LAG_MAX`), [`apply::applier`] (its own thread) |
//! | a member that comes back with an empty disk can't vote twice | [`peer::identity`]: data directories have identities |
//! | entries of two histories never mix | [`peer::histories`], `consensus/history.rs`, [`describe`] |
//! | a member with damaged files gets copies before it votes again | [`repair`], `peer/append/acknowledged.rs` |
//! | election timers that stretch with slow disks and links | [`consensus::election`] |
//! | heartbeats bypass openraft, and are answered without waiting for the disk | [`consensus::election::heartbeats`], [`peer::append::heartbeat`] |
//! | reads confirm leadership with their own quorum round | [`consensus::read_index`] |
//! | an old snapshot is replaced before it is sent | [`snapshot::refresh`] |
//! | a leader without a quorum isn't reported as leader | [`consensus::facade::Consensus::status`] |
//! | a fatal error ends the process | [`consensus::facade::Consensus::stopped`], in `node` |
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test may panic"))]

mod apply;
mod consensus;
mod describe;
mod failure;
mod fatal;
mod formats;
pub mod log;
mod peer;
mod repair;
mod runtime;
mod snapshot;
mod stopwatch;
mod ticker;
mod type_config;
mod wire;

pub use apply::applier::{Applier, state_entries};
pub use apply::audience::{Audience, Awaiting};
pub use apply::handles::{SharedStore, Workers};
pub use apply::proposals::{Fate, Receipt};
pub use apply::state_dir::StateDir;
pub use consensus::disk_space::DiskSpace;
pub use consensus::facade::{AppliedBatch, Consensus, Parts, ProposeFailure, Proposed, Timers};
pub use consensus::leader_watch::{LeaderHint, LeaderWatch};
pub use consensus::membership::{
    ChangeFailure, EffectiveMembership, Member, MembershipChange, bootstrap_entry, members_of,
    voters_of,
};
pub use consensus::read_index::{Asker, ReadFailure};
pub use consensus::reports::HUNG_AFTER;
pub use consensus::single_member::{last_membership, make_single_member};
pub use consensus::status::{Role, Status};
pub use describe::account_with_log;
pub use failure::{Stopped, failure_behind};
pub use fatal::FatalError;
pub use formats::check_formats;
pub use peer::address_book::AddressBook;
pub use peer::calls::Frequent;
pub use peer::dialler::GREETING_TIMEOUT;
pub use peer::forward::{FORWARDS_MAX, ForwardCall, Forwarded};
pub use peer::hashes::{HashUnknown, Marks};
pub use peer::histories::Conflict;
pub use peer::identity::attempt::RestoreAttempt;
pub use peer::identity::{LAPSED, MemberRegistry, Pins, REMOVED, SelfIdentity};
pub use peer::inspect::InspectSource;
pub use peer::large_packets::{LargePackets, Padded};
pub use peer::levels::{UpgradeHandler, roster_request, supported_level};
pub use peer::link_times::LinkTimes;
pub use peer::links::{
    Client, Lane, Links, PeerLinks, RelayChannel, anonymous_client, was_never_sent,
};
pub use peer::locator::{Location, Locator};
pub use peer::members::MembershipHandler;
pub use peer::meters::{PeerMeter, PeerTable};
pub use peer::prober::probe;
pub use peer::reply_rule::ReplyRule;
pub use peer::reports::Report;
pub use peer::reversal::{Reversal, Reversed};
pub use peer::service::{
    Handlers, LeaseCall, NodeHandlers, PeerService, RELAYED_FOR, RELAYED_QUEUE_MAX, RelayedCall,
};
pub use peer::survey::{Rejection, Seen, account_in, ask, inspect_history, survey};
pub use repair::donor::Donor;
pub use repair::fetch::{able_peers, others_have_quorum, state_donors};
pub use repair::fetched::discard_fetched;
pub use repair::files::{StateWriter, file_pieces, state_files};
pub use repair::mender::{ArchiveSource, Mender, RepairOutcome};
pub use repair::offline::{Rescued, rescue, salvage};
pub use repair::status::RepairStatus;
pub use repair::survey::{Survey, has_served, state_damage};
pub use snapshot::channel::PeerConnection;
pub use snapshot::rate_limit::RateLimit;
pub use snapshot::snapshots::Snapshots;
pub use snapshot::state_copy::StateCopy;
pub use snapshot::transfer_meter::TransferMeter;
pub use snapshot::transfers::SnapshotTransfers;
pub use stopwatch::Stopwatch;
pub use ticker::Ticker;
pub use type_config::{LostVote, MemberNode, Membership};
pub use wire::{position_from_proto, position_to_proto};
