//! Name lookups: `/etc/hosts` first, then DNS as `/etc/resolv.conf` describes it.
//!
//! The C library is never asked. The shipped program has its own glibc linked in, whose
//! `getaddrinfo` would load the machine's name service modules and crash on those built for another
//! glibc. Both files are read for each lookup, so changes apply at once.
//!
//! | file | what |
//! |---|---|
//! | `lookup` | addresses of a name, names of an address, SRV records |
//! | `hosts` | the answers that need no name server |
//! | `resolv_conf` | which name servers to ask, and for which names |
//! | `query` | search domains, both address families, fallback servers |
//! | `transport` | one query over UDP or TCP |

mod hosts;
mod lookup;
mod query;
mod resolv_conf;
#[cfg(test)]
mod tests;
mod transport;

pub use lookup::{Service, addresses_of, local_names_of, names_of, services};
