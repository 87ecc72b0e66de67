//! The simulated network: TCP-like connections over links that can be cut, slow or lossy.
//!
//! The TCP of the crate turmoil is unrealistic where it matters most. It never retransmits, it connects over a
//! link that is cut one way, and an unreachable host refuses at once. This network behaves like Linux instead:
//!
//! * Lost data is retransmitted with exponential backoff. After a link heals, a connection resumes by itself some time
//!   later, unless a keep-alive closes it first.
//! * A handshake needs both directions, and hangs while either is cut.
//! * A crashed process resets its connections. A crashed machine is silent, and forgets them when it restarts.
//!
//! | file | idea |
//! |---|---|
//! | [`fabric`] | hosts, listeners and connections; delivery on each tick; the effects of link faults |
//! | [`handshake`] | how a connection is established |
//! | [`pipe`] | one direction of a connection |
//! | [`stream`] | one end of a connection as a byte stream; listening and connecting |
//!
//! The driver controls time, and a piece of data arrives in the first tick after it is due. Nothing here depends on the
//! order of a hash map, and every choice comes from the seed.

mod fabric;
mod handshake;
mod pipe;
mod stream;

pub use fabric::{Fabric, HostCrash};
pub use stream::HostNetwork;
