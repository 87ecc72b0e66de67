//! The proxies of a cluster, which share one network state.
//!
//! Quorate dials each peer through a separate proxy (`--peer-dial`), so there is one per ordered pair. etcd dials the
//! URLs that its peers advertise, so there is one per member, and the proxy asks the kernel which member dialed
//! ([`Diallers`]).

use super::layout::Layout;
use super::link_state::LinkStates;
use super::process::Process;
use super::program::Program;
use anyhow::Result;
use quorate_fault_injection::links::diallers::Diallers;
use quorate_fault_injection::links::network_conditions::NetworkConditions;
use quorate_fault_injection::links::proxy::{Proxy, Source, Target};
use std::collections::BTreeMap;
use std::sync::Arc;

/// How members reach each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wiring {
    /// No proxies, so links can't be cut.
    Direct,
    Proxies,
}

/// The proxies between the members.
#[derive(Debug)]
pub struct Proxies {
    program: Program,
    layout: Layout,
    conditions: Arc<NetworkConditions>,
    diallers: Arc<Diallers>,
    nodes: Vec<usize>,
    /// Keyed by (dialer, target). The dialer is 0 for a proxy that all members share.
    proxies: BTreeMap<(usize, usize), Proxy>,
}

impl Proxies {
    /// Creates an empty set of proxies. `seed` determines the packet loss and jitter.
    pub fn new(program: Program, layout: Layout, seed: u64) -> Self {
        Self {
            program,
            layout,
            conditions: NetworkConditions::new(seed),
            diallers: Arc::default(),
            nodes: Vec::new(),
            proxies: BTreeMap::new(),
        }
    }

    /// Opens the proxies to and from a new member. Call this before starting it, or its connections will be refused.
    pub async fn admit(&mut self, node: usize, process: &Process) -> Result<()> {
        self.diallers.admit(node, process.identity());
        match self.program {
            Program::Etcd | Program::Other => self.open(0, node).await?,
            Program::Quorate => {
                for other in self.nodes.clone() {
                    self.open(node, other).await?;
                    self.open(other, node).await?;
                }
            }
        }
        self.nodes.push(node);
        Ok(())
    }

    async fn open(&mut self, from: usize, to: usize) -> Result<()> {
        let (listen, source) = if from == 0 {
            let source = Source::Any(Arc::clone(&self.diallers));
            (self.layout.advertised_address(to), source)
        } else {
            (self.layout.link_address(from, to), Source::Node(from))
        };
        let target = Target {
            node: to,
            address: self.layout.peer_address(to),
        };
        let proxy = Proxy::open(&listen, source, target, &self.conditions).await?;
        self.proxies.insert((from, to), proxy);
        Ok(())
    }

    /// Replaces the state of every link, including open connections.
    pub fn set(&self, links: &LinkStates) {
        self.conditions.set(links);
    }

    /// Describes the link faults that proxies only approximate.
    pub fn limits(&self) -> &'static str {
        match self.program {
            Program::Quorate => QUORATE_LIMITS,
            Program::Etcd | Program::Other => ETCD_LIMITS,
        }
    }
}

const QUORATE_LIMITS: &str = "Members dial each other through one proxy per direction. Proxies carry \
    streams, so packet loss is imitated by stalls of 200 ms or more, and nothing is reordered or duplicated.";
const ETCD_LIMITS: &str = "Each member advertises the address of a proxy, which looks up who dialed in /proc. \
    Proxies carry streams, so packet loss is imitated by stalls of 200 ms or more, and nothing is reordered or duplicated.";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::link_state::Cut;
    use crate::cluster::topology::Topology;
    use std::time::Duration;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::time::timeout;

    const TIMEOUT: Duration = Duration::from_secs(5);
    /// How long to wait before concluding that a link is blocked. A working loopback link delivers a byte much sooner.
    const SILENCE: Duration = Duration::from_millis(150);

    async fn arrives(from: &mut TcpStream, to: &mut TcpStream, cut: bool) -> bool {
        from.write_all(b"x").await.unwrap();
        let limit = if cut { SILENCE } else { TIMEOUT };
        timeout(limit, to.read_exact(&mut [0])).await.is_ok()
    }

    #[tokio::test]
    async fn proxies_block_only_the_partitioned_directions_even_for_new_members() {
        let layout = Layout::claim().unwrap();
        let mut proxies = Proxies::new(Program::Quorate, layout, 7);
        let unstarted = Process::new("/bin/false".into(), Vec::new(), "/dev/null".into());
        let mut pairs = Vec::new();
        let cut = LinkStates::cut(Topology::healed().and_one_way(1, 2).cuts(), Cut::Drop);
        for node in 1..=3 {
            proxies.admit(node, &unstarted).await.unwrap();
        }
        for to in 1..=3 {
            let server = TcpListener::bind(layout.peer_address(to)).await.unwrap();
            for from in (1..=3).filter(|from| *from != to) {
                let dialler = TcpStream::connect(layout.link_address(from, to)).await;
                let (dialled, _) = server.accept().await.unwrap();
                pairs.push((from, to, dialler.unwrap(), dialled));
            }
        }
        proxies.set(&cut);
        for (from, to, dialler, dialled) in &mut pairs {
            let cut = (*from, *to) == (1, 2);
            let there = arrives(dialler, dialled, cut).await;
            assert_eq!(there, !cut, "{from} to {to}, dialled by {from}");
            let cut = (*to, *from) == (1, 2);
            let there = arrives(dialled, dialler, cut).await;
            assert_eq!(there, !cut, "{to} to {from}, dialled by {from}");
        }
        proxies.set(&LinkStates::cut(Topology::isolated(4, 4).cuts(), Cut::Drop));
        proxies.admit(4, &unstarted).await.unwrap();
        let _server = TcpListener::bind(layout.peer_address(4)).await.unwrap();
        for (from, to) in [(1, 4), (4, 1)] {
            let dialler = TcpStream::connect(layout.link_address(from, to)).await;
            let heard = timeout(SILENCE, dialler.unwrap().read_exact(&mut [0])).await;
            assert!(heard.is_err(), "{from} should not reach {to}");
        }
    }
}
