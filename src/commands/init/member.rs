//! Parses and checks the names and addresses of members.

use anyhow::{Context, Result, bail, ensure};
use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::str::FromStr;

const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;
const METRICS_PORT: u16 = 2381;
/// The limit for a common name in RFC 5280.
const NAME_MAX: usize = 64;

/// Checks a member's or a client's name, which also names a folder and appears in certificates and commands.
pub(crate) fn check_name(name: &str) -> Result<()> {
    let is_allowed = |it: char| it.is_ascii_alphanumeric() || "-_.@".contains(it);
    ensure!(
        name.starts_with(|it: char| it.is_ascii_alphanumeric())
            && name.chars().all(is_allowed)
            && name.len() <= NAME_MAX,
        "{name:?} is not a valid name: use up to {NAME_MAX} ASCII letters, digits, '-', '_', '.' and '@', \
         and start with a letter or a digit"
    );
    Ok(())
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Host {
    Address(IpAddr),
    /// In lowercase, without a final dot.
    Name(String),
}

impl Host {
    pub(crate) fn is_loopback(&self) -> bool {
        match self {
            Self::Address(address) => address.is_loopback(),
            Self::Name(name) => name == "localhost",
        }
    }

    fn from_address(address: IpAddr) -> Result<Self> {
        let address = address.to_canonical();
        let is_unusable = match address {
            IpAddr::V4(address) => address.is_broadcast(),
            IpAddr::V6(address) => address.is_unicast_link_local(),
        };
        ensure!(
            !(is_unusable || address.is_unspecified() || address.is_multicast()),
            "{address} does not identify one machine: use the address that the other members connect to"
        );
        Ok(Self::Address(address))
    }

    fn from_name(text: &str) -> Result<Self> {
        let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
        let is_label = |label: &str| {
            (1..=63).contains(&label.len())
                && label.trim_matches('-') == label
                && label
                    .chars()
                    .all(|it| it.is_ascii_alphanumeric() || it == '-')
        };
        // A name that ends in a number is a mistyped address, such as 10.0.0.256.
        let last = name.rsplit('.').next().unwrap_or_default();
        ensure!(
            name.len() <= 253
                && name.split('.').all(is_label)
                && !last.chars().all(|it| it.is_ascii_digit()),
            "{text:?} is not an IP address or a host name"
        );
        Ok(Self::Name(name))
    }
}

impl FromStr for Host {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        ensure!(
            !(text.contains('%') && text.contains(':')),
            "a certificate cannot contain an IPv6 zone: use a global or unique local address"
        );
        let inside = text.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
        let address = match inside {
            Some(inside) => inside.parse::<Ipv6Addr>().map(IpAddr::V6),
            None => text.parse(),
        };
        address.map_or_else(|_| Self::from_name(text), Self::from_address)
    }
}

/// As in a URL.
impl fmt::Display for Host {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(IpAddr::V6(address)) => write!(out, "[{address}]"),
            Self::Address(address) => write!(out, "{address}"),
            Self::Name(name) => out.write_str(name),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) name: String,
    /// The host that it advertises.
    pub(crate) host: Host,
    /// Other hosts that its certificates are valid for.
    pub(crate) aliases: Vec<Host>,
    pub(crate) client_port: u16,
    pub(crate) peer_port: u16,
    /// Serves metrics and probes, without TLS.
    pub(crate) metrics_port: Option<u16>,
}

impl Member {
    pub(crate) fn client_url(&self) -> String {
        format!("https://{}:{}", self.host, self.client_port)
    }

    pub(crate) fn peer_url(&self) -> String {
        format!("https://{}:{}", self.host, self.peer_port)
    }

    /// A member with a host name listens on all addresses. etcd rejects names here, and Debian resolves a machine's own
    /// name to a loopback address.
    pub(crate) fn listen_url(&self, scheme: &str, port: u16) -> String {
        match &self.host {
            Host::Name(_) if !self.host.is_loopback() => format!("{scheme}://0.0.0.0:{port}"),
            host => format!("{scheme}://{host}:{port}"),
        }
    }

    fn parse(text: &str) -> Result<Self> {
        let (name, hosts) = text
            .split_once('=')
            .context("expected NAME=ADDRESS, such as n1=10.0.0.1")?;
        check_name(name)?;
        ensure!(!hosts.contains('='), "separate members with spaces");
        ensure!(
            !hosts.contains("://"),
            "write the address without a scheme, such as n1=10.0.0.1"
        );
        let mut hosts = hosts.split(',');
        let (host, client_port, peer_port, metrics_port) =
            split_ports(hosts.next().unwrap_or_default())?;
        Ok(Self {
            name: name.to_owned(),
            host: host.parse()?,
            aliases: hosts.map(str::parse).collect::<Result<_>>()?,
            client_port,
            peer_port,
            metrics_port,
        })
    }

    fn ports(&self) -> Vec<u16> {
        let ports = [self.client_port, self.peer_port].into_iter();
        ports.chain(self.metrics_port).collect()
    }

    /// Gives up the default port for metrics if a member on the same host needs it for its clients or peers.
    pub(crate) fn give_way_to(&mut self, other: &Self) {
        if self.host == other.host && [other.client_port, other.peer_port].contains(&METRICS_PORT) {
            self.metrics_port.take_if(|it| *it == METRICS_PORT);
        }
    }

    /// Checks that both members can be in one cluster.
    pub(crate) fn check_against(&self, other: &Self) -> Result<()> {
        let (first, second) = (&other.name, &self.name);
        // Their folders would collide on a file system that ignores case.
        ensure!(
            !first.eq_ignore_ascii_case(second),
            "two members are named {second}: give each one its own name"
        );
        let ports = other.ports();
        for port in self.ports() {
            ensure!(
                self.host != other.host || !ports.contains(&port),
                "{first} and {second} both use {}:{port}: give each member its own address or ports",
                self.host
            );
        }
        ensure!(
            self.host.is_loopback() == other.host.is_loopback(),
            "{first} at {} and {second} at {} cannot reach each other, because only one has a loopback address",
            other.host,
            self.host
        );
        Ok(())
    }
}

fn split_ports(text: &str) -> Result<(&str, u16, u16, Option<u16>)> {
    let host_end = match text.find(']') {
        Some(bracket) => bracket + 1,
        // The colons of an IPv6 address without brackets don't start a port.
        None if text.contains("::") || text.matches(':').count() > 3 => text.len(),
        None => text.find(':').unwrap_or(text.len()),
    };
    let (host, ports) = text.split_at(host_end);
    if ports.is_empty() {
        return Ok((host, CLIENT_PORT, PEER_PORT, Some(METRICS_PORT)));
    }
    let Some((client, peer)) = ports.strip_prefix(':').and_then(|it| it.split_once(':')) else {
        bail!(
            "give both ports or neither, as in HOST:{CLIENT_PORT}:{PEER_PORT} for clients and peers"
        );
    };
    let port = |text: &str| {
        let port = text.parse::<u16>().ok().filter(|port| *port != 0);
        port.with_context(|| format!("{text:?} is not a port from 1 to 65535"))
    };
    let (peer, metrics) = match peer.split_once(':') {
        Some((peer, metrics)) => (port(peer)?, Some(port(metrics)?)),
        None => (port(peer)?, None),
    };
    let client = port(client)?;
    ensure!(
        client != peer && metrics.is_none_or(|it| it != client && it != peer),
        "clients, peers and metrics need different ports"
    );
    Ok((host, client, peer, metrics))
}

impl FromStr for Member {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        Self::parse(text).with_context(|| format!("invalid member {text:?}"))
    }
}

/// As on the command line.
impl fmt::Display for Member {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, host, .. } = self;
        write!(out, "{name}={host}:{}:{}", self.client_port, self.peer_port)?;
        self.metrics_port
            .iter()
            .try_for_each(|it| write!(out, ":{it}"))?;
        self.aliases.iter().try_for_each(|it| write!(out, ",{it}"))
    }
}
