//! Parses URLs with etcd's rules and error messages, and tolerates common variations.

use super::error::ConfigError;
use crate::env::network::secure_address;
use crate::env::network_tcp::{ip_and_zone, resolve_now};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

/// A validated URL: `http://host:port`, or `unix://` and a socket path. `https` and `unixs` use TLS.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CheckedUrl {
    Tcp {
        is_secure: bool,
        host: String,
        port: u16,
    },
    Unix {
        is_secure: bool,
        path: String,
    },
}

impl CheckedUrl {
    /// The network address: `host:port` or `unix:/path`, prefixed with `tls://` for TLS.
    pub(super) fn address(&self) -> String {
        let place = match self {
            Self::Tcp { host, port, .. } => format!("{host}:{port}"),
            Self::Unix { path, .. } => format!("unix:{path}"),
        };
        match self.is_secure() {
            true => secure_address(&place),
            false => place,
        }
    }

    pub(super) fn is_secure(&self) -> bool {
        let (Self::Tcp { is_secure, .. } | Self::Unix { is_secure, .. }) = self;
        *is_secure
    }

    pub(super) fn text(&self) -> String {
        let s = if self.is_secure() { "s" } else { "" };
        match self {
            Self::Tcp { host, port, .. } => format!("http{s}://{host}:{port}"),
            Self::Unix { path, .. } => format!("unix{s}://{path}"),
        }
    }

    /// The host as an IP address, or `None` if it is a name.
    fn ip(&self) -> Option<IpAddr> {
        match self {
            Self::Tcp { host, .. } => Some(ip_and_zone(host)?.0),
            Self::Unix { .. } => None,
        }
    }

    /// The socket addresses that the URL refers to: one for an IP address in any spelling, or all that a name resolves
    /// to.
    fn sockets(&self) -> BTreeSet<SocketAddr> {
        match (self, self.ip()) {
            (Self::Tcp { port, .. }, Some(ip)) => [SocketAddr::new(ip, *port)].into(),
            (Self::Tcp { host, port, .. }, None) => resolve_now(&format!("{host}:{port}"))
                .map(BTreeSet::from_iter)
                .unwrap_or_default(),
            (Self::Unix { .. }, _) => BTreeSet::new(),
        }
    }

    /// Whether both URLs refer to the same endpoint. Names are resolved only if the URLs differ.
    pub(super) fn leads_to(&self, other: &Self) -> bool {
        self == other
            || (self.is_secure() == other.is_secure()
                && !self.sockets().is_disjoint(&other.sockets()))
    }
}

/// Splits a comma-separated list, ignoring surrounding whitespace and empty items.
pub(super) fn parts(text: &str) -> impl Iterator<Item = &str> {
    text.split(',')
        .map(str::trim)
        .filter(|part| !part.is_empty())
}

/// Parses a comma-separated list, sorts it as etcd does, and removes duplicates.
pub(super) fn list(flag: &str, text: &str) -> Result<Vec<CheckedUrl>, ConfigError> {
    let mut urls = parts(text)
        .map(|url| parse(url).map_err(|reason| ConfigError::invalid(flag, text, reason)))
        .collect::<Result<Vec<_>, _>>()?;
    if urls.is_empty() {
        return Err(ConfigError::invalid(flag, text, "it contains no URL"));
    }
    urls.sort();
    urls.dedup();
    Ok(urls)
}

/// Like [`list`], for addresses to listen on. They must be local, so host names other than `localhost` are rejected.
pub(super) fn listen_list(flag: &str, text: &str) -> Result<Vec<CheckedUrl>, ConfigError> {
    let mut urls = list(flag, text)?;
    // Binding 0.0.0.0 also takes the port for IPv6 if it is free, so IPv6 addresses with the same port must be bound
    // first.
    let socket = |url: &CheckedUrl| url.ip().and_then(|_| url.sockets().pop_first());
    let ipv6: Vec<_> = urls
        .iter()
        .filter_map(socket)
        .filter(SocketAddr::is_ipv6)
        .collect();
    urls.sort_by_key(|url| {
        socket(url).is_some_and(|own| {
            own.ip().is_unspecified() && ipv6.iter().any(|other| other.port() == own.port())
        })
    });
    for url in &urls {
        let is_name = matches!(url, CheckedUrl::Tcp { host, .. } if host != "localhost");
        if is_name && url.ip().is_none() {
            let reason = format!("expected IP in URL for binding ({})", url.text());
            return Err(ConfigError::invalid(flag, text, reason));
        }
    }
    Ok(urls)
}

/// Checks a new member's peer URLs as etcd does, and returns them sorted. There must be at least one, and all must be valid.
pub fn check_peer_urls(peer_urls: &[String]) -> Option<Vec<String>> {
    if !peer_urls.iter().all(|url| has_possible_host(url.trim())) {
        return None;
    }
    let parsed: Result<Vec<_>, _> = peer_urls.iter().map(|url| parse(url.trim())).collect();
    let mut urls: Vec<String> = parsed.ok()?.iter().map(CheckedUrl::text).collect();
    urls.sort();
    (!urls.is_empty()).then_some(urls)
}

/// Whether a URL has only characters that a host name, an IP address or a socket's path can have. This check isn't
/// applied to a member's own flags, because an existing member with an invalid URL must still start.
pub fn has_possible_host(url: &str) -> bool {
    let is_path = url.to_ascii_lowercase().starts_with("unix");
    let is_possible = |it: char| match is_path {
        true => !it.is_control(),
        false => it.is_alphanumeric() || "-._:/[]%".contains(it),
    };
    url.chars().all(is_possible)
}

pub(super) fn parse(url: &str) -> Result<CheckedUrl, String> {
    let (scheme, rest) = url.split_once(':').unwrap_or(("", url));
    let behind = rest.strip_prefix("//");
    match (scheme.to_ascii_lowercase().as_str(), behind) {
        (scheme @ ("http" | "https"), Some(rest)) => parse_tcp(url, rest, scheme == "https"),
        (scheme @ ("unix" | "unixs"), _) => {
            parse_unix(url, behind.unwrap_or(rest), scheme == "unixs")
        }
        _ => Err(format!(
            "URL scheme must be http, https, unix, or unixs: {url}"
        )),
    }
}

/// As in etcd, everything after `unix://` is the path, even if it looks like `host:port`.
fn parse_unix(url: &str, path: &str, is_secure: bool) -> Result<CheckedUrl, String> {
    if path.is_empty() || path.ends_with('/') || path.contains('\0') {
        return Err(format!(
            "URL must name a socket, such as unix:///run/etcd.sock: {url}"
        ));
    }
    Ok(CheckedUrl::Unix {
        is_secure,
        path: path.to_owned(),
    })
}

fn parse_tcp(url: &str, rest: &str, is_secure: bool) -> Result<CheckedUrl, String> {
    let no_address = || format!("URL address does not have the form \"host:port\": {url}");
    let (authority, path) = match rest.find('/') {
        Some(at) => rest.split_at(at),
        None => (rest, ""),
    };
    let (host, port) = authority.rsplit_once(':').ok_or_else(no_address)?;
    let bracketed = host.starts_with('[') && host.ends_with(']');
    if (host.contains(':') && !bracketed) || host.contains(['@', '?', '#', ' ']) {
        return Err(no_address());
    }
    let is_number = !port.is_empty() && port.bytes().all(|digit| digit.is_ascii_digit());
    let port = port
        .parse()
        .ok()
        .filter(|_| is_number)
        .ok_or_else(no_address)?;
    if !path.is_empty() {
        return Err(format!("URL must not contain a path: {url}"));
    }
    // etcd listens on every address if the host is empty.
    let host = if host.is_empty() { "0.0.0.0" } else { host };
    Ok(CheckedUrl::Tcp {
        is_secure,
        host: host.to_owned(),
        port,
    })
}
