//! Communication between members: connections, caller checks, and both ends of each call.
//!
//! Start with [`links`], which holds the connections to each peer, and [`service`], which handles incoming calls.
//! [`identity`] checks every caller before anything else happens, and [`histories`] rejects those with another history.
//! [`survey`] asks several peers one question. The frequent [`calls`] share one stream.
//!
//! | calls | client | server |
//! |---|---|---|
//! | entries and heartbeats | [`append::client`] | [`append::server`], [`append::heartbeat`] |
//! | votes, leadership transfer, snapshots | [`network`], made by [`network_factory`] | [`service`] |
//! | batches that a follower forwards | `node` | [`forward`], [`reply_rule`] |
//! | ID claims, the member list, membership changes | `node` | [`members`] |
//! | supported feature levels | [`levels`] | [`service`] |
//! | hashes that members compare | [`hashes`] | [`hashes`] |
//! | copies for a repair | [`crate::repair::fetch`] | [`crate::repair::donor`] |
//! | members' reports for the diagnosis | [`reports`] | [`reports`] |
//! | inspection by tests and operators | `cluster-tests`, `node` | [`inspect`] |
//!
//! [`address_book`] knows where to dial, [`dialler`] dials, and [`locator`] finds members that have moved.
//! [`reversal`] gets connections from peers that can't be dialed.
//! [`pulse`] keeps the connections open, [`watchdog`] ends dead ones, and [`link_health`] says which work.
//! [`state`] holds what is known about one peer, and [`meters`] is the table of all peers. [`prober`],
//! [`recent_probes`], [`large_packets`] and [`round_trip`] measure the links, and [`link_times`] derives the timeouts.
//! [`retry_delay`] spaces out attempts at a follower that fails.

pub(super) mod address_book;
pub(super) mod append;
pub(super) mod calls;
pub(super) mod dialler;
pub(super) mod forward;
pub(super) mod hashes;
pub(super) mod histories;
pub(super) mod identity;
pub(super) mod inspect;
pub(super) mod large_packets;
pub(crate) mod levels;
mod link_health;
pub(super) mod link_times;
pub(super) mod links;
pub(super) mod locator;
pub(super) mod members;
pub(super) mod meters;
pub(super) mod network;
pub(super) mod network_factory;
pub(super) mod prober;
mod pulse;
mod recent_probes;
pub(super) mod reply_rule;
pub(super) mod reports;
mod retry_delay;
pub(super) mod reversal;
mod round_trip;
pub(super) mod service;
mod state;
pub(super) mod survey;
mod watchdog;
