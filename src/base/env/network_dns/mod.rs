//! Name lookups: `/etc/hosts` first, then DNS as `/etc/resolv.conf` describes it.
//!
//! The C library is never asked. The shipped program has its own glibc linked in, whose
//! `getaddrinfo` would load the machine's name service modules and crash on those built for another
//! glibc. Both files are read for each lookup, so changes need no restart. A ready-made resolver would not keep
//! the timings that `docs/network.md` promises.
//!
//! | file | what |
//! |---|---|
//! | `lookup` | addresses of a name, names of an address, SRV records |
//! | `hosts` | the answers that need no name server |
//! | `resolv_conf` | which name servers to ask, and for which names |
//! | `shared` | lookups that outlive their callers, and the last known addresses |
//! | `query` | the order of search domains and name servers |
//! | `servers` | asking one server for both address families, and which servers are silent |
//! | `transport` | one query over UDP or TCP |

mod hosts;
mod lookup;
mod query;
#[cfg(test)]
mod query_tests;
mod resolv_conf;
mod servers;
mod shared;
#[cfg(test)]
mod tests;
mod transport;

pub use lookup::{addresses_of, local_names_of, look_up_ahead, names_of, services, silent_servers};
pub(super) use lookup::{connect, guess};
pub use query::Service;
pub use shared::{Dialed, SharedLookups};
