//! Lets a caller take turns among the addresses of a host name.
//!
//! The kernel accepts connections even for a frozen process, so a dial can't tell which address is healthy. A caller
//! that dials again has usually lost its connection, so the address that it reached last goes to the back.

use parking_lot::Mutex;
use std::net::SocketAddr;
use std::sync::Arc;

tokio::task_local! {
    /// A task-local value reaches the socket through every wrapper around a network.
    static ORDER: AddressOrder;
}

/// The order in which one caller dials one name's addresses. Clones share it.
#[derive(Clone, Default)]
pub struct AddressOrder(Arc<Mutex<Vec<SocketAddr>>>);

impl AddressOrder {
    /// Runs a dial in this order.
    pub async fn apply<F: Future>(&self, dial: F) -> F::Output {
        ORDER.scope(self.clone(), dial).await
    }

    /// How many machines the name stood for at the last dial. An address of the other family counts as the same machine.
    pub fn machines(&self) -> usize {
        let known = self.0.lock();
        let ipv6 = known.iter().filter(|it| it.is_ipv6()).count();
        ipv6.max(known.len() - ipv6).max(1)
    }
}

/// Sorts the addresses that a lookup found. IPv4 stays first, and so do addresses that are new.
pub(super) fn arrange(found: &mut [SocketAddr]) {
    let sort = |order: &AddressOrder| {
        let mut known = order.0.lock();
        found.sort_by_key(|address| (address.is_ipv6(), known.iter().position(|it| it == address)));
        *known = found.to_vec();
    };
    ORDER.try_with(sort).ok();
}

/// Moves the address that was reached to the back, along with those before it, which have failed.
pub(super) fn reached(address: SocketAddr) {
    let rotate = |order: &AddressOrder| {
        let mut known = order.0.lock();
        if let Some(at) = known.iter().position(|it| *it == address) {
            known.rotate_left(at + 1);
        }
    };
    ORDER.try_with(rotate).ok();
}
