//! Decides whether a client sends its first message, the ClientHello, in one write or in small packets.
//!
//! Proxies that route by server name, such as ingress-nginx, read only once, and misroute a hello that comes in pieces.
//! But the hello is larger than one packet, so in one write it never gets through a link that loses full-size packets.
//! It is therefore split only after a handshake with that address has stalled, and only as long as split hellos
//! succeed.

use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// A handshake that fails after this long counts as stalled. An earlier failure is a rejection, not a lost hello.
const STALL_MIN: Duration = Duration::from_millis(250);

/// The addresses that get their next hello in small packets.
#[derive(Default)]
pub(super) struct SplitHellos(Mutex<BTreeSet<String>>);

impl SplitHellos {
    pub(super) fn begin<'a>(&'a self, address: &'a str) -> Attempt<'a> {
        Attempt {
            is_split: self.0.lock().contains(address),
            has_succeeded: false,
            hellos: self,
            address,
            begun: Instant::now(),
        }
    }
}

/// One handshake. It records its outcome when it is dropped, because a caller's timeout simply drops it.
pub(super) struct Attempt<'a> {
    pub(super) is_split: bool,
    pub(super) has_succeeded: bool,
    hellos: &'a SplitHellos,
    address: &'a str,
    begun: Instant,
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        let splits_next = match self.is_split {
            true => self.has_succeeded,
            false => !self.has_succeeded && self.begun.elapsed() >= STALL_MIN,
        };
        let mut addresses = self.hellos.0.lock();
        match splits_next {
            true => addresses.insert(self.address.to_owned()),
            false => addresses.remove(self.address),
        };
    }
}
