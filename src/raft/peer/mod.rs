//! Everything between members: connections, who may call, and the calls themselves, both ends.
//!
//! Start with [`links`], the connections to each peer, and [`service`], which answers the calls of
//! others. [`identity`] checks every caller before anything else happens.
//!
//! | calls | the caller's end | the other end |
//! |---|---|---|
//! | entries and heartbeats | [`append::client`] | [`append::server`] |
//! | votes, leadership transfer, snapshots | [`network`], made by [`network_factory`] | [`service`] |
//! | batches of a follower's clients | `node` | [`forward`] |
//! | claims of an id, the member list, changes of it | `node` | [`members`] |
//! | which features the others know | [`levels`] | [`service`] |
//! | hashes that members compare | [`hashes`] | [`hashes`] |
//! | questions of judges and of people | `cluster-tests`, `http/ui` | [`inspect`] |
//!
//! [`address_book`] knows where to dial, and [`locator`] finds members that have moved.
//! [`meters`], [`liveness`] and [`prober`] measure.

pub(super) mod address_book;
pub(super) mod append;
pub(super) mod forward;
pub(super) mod hashes;
pub(super) mod identity;
pub(super) mod inspect;
mod levels;
pub(super) mod links;
pub(super) mod liveness;
pub(super) mod locator;
pub(super) mod members;
pub(super) mod meters;
pub(super) mod network;
pub(super) mod network_factory;
pub(super) mod prober;
pub(super) mod service;
