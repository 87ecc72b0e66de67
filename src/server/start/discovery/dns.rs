//! Discovers the initial members from a domain's SRV records, one record per member.
//!
//! ```text
//! _etcd-server._tcp.example.com.     SRV 0 0 2380 infra0.example.com.    a member at http://infra0.example.com:2380
//! _etcd-server-ssl._tcp.example.com. SRV 0 0 2380 infra0.example.com.    a member at https://infra0.example.com:2380
//! ```
//!
//! The records don't contain member names, but all initial members must describe the cluster identically, because that
//! description is the first entry of their logs. So members are named after their addresses until they publish their
//! real names.

use super::members::Members;
use anyhow::{Context, ensure};
use quorate_base::config::{Config, DnsDiscovery};
use quorate_base::env::network_dns::{self, Service};
use quorate_base::env::network_tcp::resolve;
use std::collections::BTreeSet;
use std::net::SocketAddr;

/// The cluster, and this member's name in it.
pub(super) async fn find(
    config: &Config,
    discovery: &DnsDiscovery,
) -> anyhow::Result<(Members, String)> {
    let suffix = match discovery.service_name.as_str() {
        "" => String::new(),
        name => format!("-{name}"),
    };
    let service = |kind: &str| format!("_{kind}{suffix}._tcp.{}", discovery.domain);
    let (secure, plain) = (service("etcd-server-ssl"), service("etcd-server"));
    let (mut records, mut failures) = (Vec::new(), String::new());
    for (name, scheme) in [(&secure, "https"), (&plain, "http")] {
        match network_dns::services(name, discovery.nameserver).await {
            Ok(found) => {
                for target in BTreeSet::from_iter(found) {
                    records.push(SrvRecord::resolve(scheme, target).await);
                }
            }
            // As in etcd, only one of the two SRV lookups has to succeed. Some name servers return an error for names
            // that they don't know.
            Err(error) => {
                tracing::warn!(service = name, %error, "cannot look up SRV records");
                failures.push_str(&format!(
                    "cannot look up the SRV records of {name}: {error}; "
                ));
            }
        }
    }
    ensure!(
        !records.is_empty(),
        "{failures}neither {plain} nor {secure} has SRV records: a cluster needs one for each member"
    );
    let own = own_addresses(config).await?;
    let own = records.iter().find(|record| record.leads_to(&own)).with_context(|| {
        let urls = config.advertise_peer_urls.join(",");
        format!(
            "{failures}this member is not in the SRV records of {plain} or {secure}: none resolves to its \
             --initial-advertise-peer-urls ({urls})"
        )
    })?;
    // A host listed under both the http and the https service counts as one member. A host listed only under the scheme
    // that this member doesn't use still counts. Otherwise a mix of http and https members would bootstrap two
    // clusters.
    let is_duplicate = |record: &SrvRecord| {
        record.scheme != own.scheme
            && records
                .iter()
                .any(|other| other.scheme == own.scheme && other.shares_host(record))
    };
    let members = records
        .iter()
        .filter(|record| !is_duplicate(record))
        .map(|record| {
            let address = record.target.address();
            (
                address.clone(),
                vec![format!("{}://{address}", record.scheme)],
            )
        });
    Ok((members.collect(), own.target.address()))
}

struct SrvRecord {
    scheme: &'static str,
    target: Service,
    /// The target's addresses. Empty if its name doesn't resolve yet, which doesn't have to stop this member from
    /// starting.
    addresses: Vec<SocketAddr>,
}

impl SrvRecord {
    async fn resolve(scheme: &'static str, target: Service) -> Self {
        let addresses = resolve(&target.address()).await.unwrap_or_else(|error| {
            tracing::warn!(member = target.address(), %error, "cannot resolve member name yet");
            Vec::new()
        });
        Self {
            scheme,
            target,
            addresses,
        }
    }

    fn leads_to(&self, own: &OwnAddresses) -> bool {
        self.addresses
            .iter()
            .any(|address| own.contains(&(self.scheme.to_owned(), *address)))
    }

    fn shares_host(&self, other: &Self) -> bool {
        let is_shared = |address: &SocketAddr| {
            other
                .addresses
                .iter()
                .any(|theirs| theirs.ip() == address.ip())
        };
        self.target.host == other.target.host || self.addresses.iter().any(is_shared)
    }
}

/// This member's advertised peer URLs, as schemes and resolved addresses.
type OwnAddresses = BTreeSet<(String, SocketAddr)>;

async fn own_addresses(config: &Config) -> anyhow::Result<OwnAddresses> {
    let mut own = BTreeSet::new();
    for url in &config.advertise_peer_urls {
        let (scheme, address) = url
            .split_once("://")
            .filter(|(scheme, _)| ["http", "https"].contains(scheme))
            .with_context(|| format!("cannot resolve {url}"))?;
        let found = resolve(address).await;
        let found = found
            .with_context(|| format!("cannot resolve {url} in --initial-advertise-peer-urls"))?;
        own.extend(found.into_iter().map(|found| (scheme.to_owned(), found)));
    }
    Ok(own)
}
