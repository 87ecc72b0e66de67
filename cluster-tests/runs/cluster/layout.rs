//! The addresses that members and proxies listen on.
//!
//! Every cluster claims its own loopback address (all of 127.0.0.0/8 is local). So test clusters don't conflict with
//! each other or with the user's own cluster. A restarted member also finds its port free, because outgoing connections
//! take their ephemeral ports on 127.0.0.1.

use anyhow::{Result, bail};
use std::net::{Ipv4Addr, SocketAddrV4, TcpListener};
use std::sync::atomic::{AtomicU32, Ordering};

/// These ports differ from etcd's defaults, because a server on 0.0.0.0:2379 would occupy that port on all loopback
/// addresses.
const CLIENT_PORT: u16 = 22_379;
const PEER_PORT: u16 = 22_380;
/// A port for any additional listener that a store requires, such as one for metrics.
const SPARE_PORT: u16 = 22_381;
/// The distance between the ports of consecutive members.
const PORT_STEP: u16 = 10;
/// The proxy from A to B listens on `LINK_PORT + 64 * A + B`. If B has one proxy that all other members dial, as with
/// etcd, that proxy uses A = 0.
const LINK_PORT: u16 = 23_000;
/// The highest node number. Numbers are never reused, and long runs replace many members.
pub const NODES_MAX: u16 = 40;

/// A counter that gives the clusters in one process different addresses.
static CLAIMED: AtomicU32 = AtomicU32::new(0);

/// The addresses of one cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    ip: Ipv4Addr,
}

impl Layout {
    /// A loopback address that no other cluster uses, found by binding it.
    pub fn claim() -> Result<Self> {
        for _ in 0..64 {
            let nth = CLAIMED.fetch_add(1, Ordering::Relaxed);
            // Mix the process ID with a counter, so that concurrent tests get different addresses.
            let [_, _, high, low] = std::process::id()
                .wrapping_mul(7)
                .wrapping_add(nth)
                .to_be_bytes();
            let [.., block] = nth.to_be_bytes();
            let ip = Ipv4Addr::new(127, 64 + block % 64, high, low);
            let layout = Self { ip };
            if (1..=NODES_MAX).all(|node| layout.is_free(node)) {
                return Ok(layout);
            }
        }
        bail!("no free loopback address for a cluster")
    }

    fn is_free(self, node: u16) -> bool {
        let addresses = [CLIENT_PORT, PEER_PORT].map(|first| self.address(first, node.into()));
        addresses.iter().all(|it| TcpListener::bind(it).is_ok())
    }

    fn address(self, first_port: u16, node: usize) -> SocketAddrV4 {
        SocketAddrV4::new(self.ip, first_port + (Self::number(node) - 1) * PORT_STEP)
    }

    pub fn client_socket(self, node: usize) -> SocketAddrV4 {
        self.address(CLIENT_PORT, node)
    }

    pub fn spare_address(self, node: usize) -> String {
        self.address(SPARE_PORT, node).to_string()
    }

    fn number(node: usize) -> u16 {
        let number = u16::try_from(node).unwrap_or(u16::MAX);
        assert!(
            (1..=NODES_MAX).contains(&number),
            "nodes are numbered 1 to {NODES_MAX}"
        );
        number
    }

    /// Where clients reach `node`, as `host:port`.
    pub fn client_address(self, node: usize) -> String {
        self.client_socket(node).to_string()
    }

    pub fn client_url(self, node: usize) -> String {
        format!("http://{}", self.client_address(node))
    }

    /// Where `node` listens for its peers.
    pub fn peer_address(self, node: usize) -> String {
        self.address(PEER_PORT, node).to_string()
    }

    pub fn peer_url(self, node: usize) -> String {
        format!("http://{}", self.peer_address(node))
    }

    /// The address of the proxy that `from` dials to reach `to`.
    pub fn link_address(self, from: usize, to: usize) -> String {
        self.proxy_address(Self::number(from), to)
    }

    /// The address of the proxy that all other members dial to reach `to`.
    pub fn advertised_address(self, to: usize) -> String {
        self.proxy_address(0, to)
    }

    fn proxy_address(self, from: u16, to: usize) -> String {
        let port = LINK_PORT + from * 64 + Self::number(to);
        format!("{}:{port}", self.ip)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn no_two_listeners_share_an_address() {
        let layout = Layout {
            ip: Ipv4Addr::LOCALHOST,
        };
        let mut seen = BTreeSet::new();
        let nodes = || 1..=usize::from(NODES_MAX);
        for node in nodes() {
            assert!(seen.insert(layout.client_address(node)));
            assert!(seen.insert(layout.peer_address(node)));
            assert!(seen.insert(layout.spare_address(node)));
            assert!(seen.insert(layout.advertised_address(node)));
            for to in nodes().filter(|to| *to != node) {
                assert!(seen.insert(layout.link_address(node, to)));
            }
        }
        assert_eq!(layout.client_address(2), "127.0.0.1:22389");
        assert_eq!(layout.peer_address(3), "127.0.0.1:22400");
    }

    #[test]
    fn each_claim_gets_a_different_address() {
        assert_ne!(Layout::claim().unwrap(), Layout::claim().unwrap());
    }
}
