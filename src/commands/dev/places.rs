//! The addresses that the members and the page listen on.
//!
//! An interactive cluster uses etcd's well-known ports on 127.0.0.1 if they are free, so that clients find it without
//! any setup. Every other cluster has its own loopback address (all of 127.0.0.0/8 is local), so that test suites can
//! run side by side. Listening on the web page's address serves as a lock: other clusters then leave the members'
//! addresses alone too.

use anyhow::{Context as _, Result, bail, ensure};
use quorate_base::env::{Env, Listener};
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

/// The first member's ports. Each further member's are ten higher, as in etcd's own examples.
const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;
/// A member's own client port when the chaos proxy is in front of it.
const BEHIND_PORT: u16 = 2381;
const PAGE_PORT: u16 = 2378;
const STEP: u16 = 10;
/// The proxy in front of an etcd member listens on this port plus the member's number.
const ETCD_PROXY_PORT: usize = 21_000;
/// The port offset for clusters on other loopback addresses. It is needed because a server that listens on 0.0.0.0:2379
/// occupies that port on every address.
const SHIFT: u16 = 20_000;
/// The highest number that a member can get. Numbers aren't reused.
const MEMBERS_MAX: usize = 32;
/// How many addresses to try before giving up.
const TRIES: u32 = 64;

/// A member's name: n1, n2, and so on.
pub(super) fn name(member: usize) -> String {
    format!("n{member}")
}

/// The addresses of one cluster. Members are numbered from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Places {
    ip: Ipv4Addr,
    shift: u16,
    count: usize,
}

impl Places {
    fn well_known(count: usize) -> Self {
        Self {
            ip: Ipv4Addr::LOCALHOST,
            shift: 0,
            count,
        }
    }

    /// Addresses that are the same at every start: the well-known ones, or those on `QUORATE_CLUSTER_IP`.
    pub(super) fn fixed(count: usize) -> Result<Self> {
        let Ok(ip) = std::env::var("QUORATE_CLUSTER_IP") else {
            return Ok(Self::well_known(count));
        };
        let ip: Ipv4Addr = ip.parse().context("QUORATE_CLUSTER_IP")?;
        ensure!(ip.is_loopback(), "QUORATE_CLUSTER_IP={ip} is not local");
        Ok(Self {
            ip,
            shift: SHIFT,
            count,
        })
    }

    /// Finds free addresses, and returns them with the page's listener, which reserves them. With `well_known`, it
    /// tries the well-known addresses first.
    pub(super) async fn claim(
        env: &Env,
        count: usize,
        well_known: bool,
    ) -> Result<(Self, Box<dyn Listener>)> {
        let own = (0..TRIES).map(|_| {
            let [a, b, ..] = env.randomness.next_u64().to_be_bytes();
            Self {
                ip: Ipv4Addr::new(127, 32, a, b),
                shift: SHIFT,
                count,
            }
        });
        for places in well_known
            .then_some(Self::well_known(count))
            .into_iter()
            .chain(own)
        {
            let Ok(listener) = env.network.listen(&places.page()).await else {
                continue;
            };
            if places.are_free(env).await {
                return Ok((places, listener));
            }
        }
        bail!("cannot find a free loopback address for the cluster");
    }

    async fn are_free(self, env: &Env) -> bool {
        let ports = [CLIENT_PORT, PEER_PORT, BEHIND_PORT];
        self.busy_among(env, self.members(), &ports)
            .await
            .is_empty()
    }

    /// Whether a member that is added could listen on its addresses.
    pub(super) async fn is_free(self, env: &Env, member: usize) -> bool {
        let ports = [CLIENT_PORT, PEER_PORT];
        self.busy_among(env, member..=member, &ports)
            .await
            .is_empty()
    }

    /// The client and peer addresses that another program is using.
    pub(super) async fn busy(self, env: &Env) -> Vec<String> {
        self.busy_among(env, self.members(), &[CLIENT_PORT, PEER_PORT])
            .await
    }

    async fn busy_among(
        self,
        env: &Env,
        members: RangeInclusive<usize>,
        ports: &[u16],
    ) -> Vec<String> {
        let mut busy = Vec::new();
        for member in members {
            for address in ports.iter().map(|port| self.of(member, *port)) {
                if env.network.listen(&address).await.is_err() {
                    busy.push(address);
                }
            }
        }
        busy
    }

    pub(super) fn count(self) -> usize {
        self.count
    }

    /// The members that the cluster starts with.
    pub(super) fn members(self) -> RangeInclusive<usize> {
        1..=self.count
    }

    /// Every number that a member can get.
    pub(super) fn slots(self) -> RangeInclusive<usize> {
        1..=MEMBERS_MAX.max(self.count)
    }

    pub(super) fn ip(self) -> Ipv4Addr {
        self.ip
    }

    pub(super) fn page(self) -> String {
        format!("{}:{}", self.ip, PAGE_PORT + self.shift)
    }

    /// The address that clients use for a member.
    pub(super) fn client(self, member: usize) -> String {
        self.of(member, CLIENT_PORT)
    }

    pub(super) fn peer(self, member: usize) -> String {
        self.of(member, PEER_PORT)
    }

    pub(super) fn behind(self, member: usize) -> String {
        self.of(member, BEHIND_PORT)
    }

    pub(super) fn etcd_proxy(self, member: usize) -> String {
        let port = ETCD_PROXY_PORT + usize::from(self.shift / STEP) + member;
        format!("{}:{port}", self.ip)
    }

    fn of(self, member: usize, first: u16) -> String {
        let before = u16::try_from(member - 1).unwrap_or(u16::MAX);
        format!("{}:{}", self.ip, first + self.shift + STEP * before)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interactive_cluster_uses_etcds_default_ports() {
        let places = Places::well_known(3);
        assert_eq!(places.client(1), "127.0.0.1:2379");
        assert_eq!(places.client(3), "127.0.0.1:2399");
        assert_eq!(places.page(), "127.0.0.1:2378");
    }

    #[tokio::test]
    async fn concurrent_clusters_get_different_addresses() {
        let env = Env::real();
        let (first, _keeps) = Places::claim(&env, 3, false).await.unwrap();
        let (second, _keeps) = Places::claim(&env, 3, false).await.unwrap();
        assert_ne!(first, second);
        assert!(env.network.listen(&first.page()).await.is_err());
        assert!(first.are_free(&env).await);
    }
}
