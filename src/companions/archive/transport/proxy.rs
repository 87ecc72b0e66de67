//! The proxies in `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`. Only the bucket's client uses them. A proxy's URL can hold
//! a password, so messages show only its host and port.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::Uri;
use percent_encoding::percent_decode_str;
use quorate_base::env::network::{BoxFuture, secure_address, without_security};
use quorate_base::env::{Listener, Network, Stream};
use quorate_base::tls::ClientTls;
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// The variables that name a service which hands out this machine's or this container's credentials.
const CREDENTIAL_SERVICES: [&str; 5] = [
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AWS_METADATA_ENDPOINT",
    "AZURE_IDENTITY_ENDPOINT",
    "AZURE_MSI_ENDPOINT",
    "IDENTITY_ENDPOINT",
];
/// The longest reply to `CONNECT`.
const HEAD_BYTES_MAX: usize = 16 << 10;

#[derive(Clone)]
pub(super) struct Proxy {
    /// `host:port`.
    pub(super) place: String,
    is_secure: bool,
    /// The value of `Proxy-Authorization`.
    pub(super) authorization: Option<String>,
}

/// An invalid variable holds its error, which only a request that needs this proxy reports.
#[derive(Clone)]
pub(crate) struct Proxies {
    http: Option<Result<Proxy, String>>,
    https: Option<Result<Proxy, String>>,
    exceptions: Vec<String>,
}

/// A network that uses TLS for addresses that start with `tls://`, through a proxy's tunnel if one applies.
pub(crate) struct Tunnels {
    pub(crate) network: Arc<dyn Network>,
    pub(crate) tls: ClientTls,
    pub(crate) proxies: Proxies,
}

fn ip_address(host: &str) -> Option<IpAddr> {
    let address: IpAddr = host.trim_matches(['[', ']']).parse().ok()?;
    Some(address.to_canonical())
}

/// Whether a lowercase host is an instance metadata service, or another address on the local link.
pub(super) fn is_metadata(host: &str) -> bool {
    match ip_address(host) {
        Some(IpAddr::V4(address)) => address.is_link_local(),
        Some(IpAddr::V6(address)) => {
            address.is_unicast_link_local() || address.segments()[..2] == [0xfd00, 0xec2]
        }
        None => matches!(
            host.trim_end_matches('.'),
            "metadata" | "metadata.google.internal"
        ),
    }
}

fn is_loopback(host: &str) -> bool {
    host == "localhost" || ip_address(host).is_some_and(|it| it.is_loopback())
}

/// Splits off the port, if there is one. An IPv6 address needs brackets to have a port.
fn host_and_port(place: &str) -> (&str, Option<&str>) {
    match place.rsplit_once(':') {
        Some((host, port)) if host.ends_with(']') || !host.contains(':') => (host, Some(port)),
        _ => (place, None),
    }
}

/// The `host:port` of a URL, in lowercase.
pub(super) fn place_of(url: &Uri) -> String {
    let host = url.host().unwrap_or_default().to_ascii_lowercase();
    let usual = if url.scheme_str() == Some("http") {
        80
    } else {
        443
    };
    format!("{host}:{}", url.port_u16().unwrap_or(usual))
}

impl Proxy {
    fn parse(url: &str) -> Option<Self> {
        let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
        let (is_secure, usual) = match scheme.to_ascii_lowercase().as_str() {
            "http" => (false, 80),
            "https" => (true, 443),
            _ => return None,
        };
        let (user, place) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (host, port) = host_and_port(place.trim_end_matches('/'));
        let port = port.map_or(Some(usual), |it| it.parse::<u16>().ok())?;
        let is_name = !host.is_empty()
            && host
                .chars()
                .all(|it| it.is_ascii_alphanumeric() || "-_.".contains(it));
        let is_address = host.starts_with('[') && ip_address(host).is_some();
        let authorization = (!user.is_empty()).then(|| {
            let mut pair = Vec::from_iter(percent_decode_str(user));
            pair.extend((!user.contains(':')).then_some(b':'));
            format!("Basic {}", BASE64_STANDARD.encode(pair))
        });
        (is_name || is_address).then(|| Self {
            place: format!("{}:{port}", host.to_ascii_lowercase()),
            is_secure,
            authorization,
        })
    }

    /// The address to dial.
    pub(super) fn address(&self) -> String {
        match self.is_secure {
            true => secure_address(&self.place),
            false => self.place.clone(),
        }
    }

    pub(super) fn blame(&self, error: &io::Error) -> io::Error {
        io::Error::new(
            error.kind(),
            format!("cannot use the proxy {}: {error}", self.place),
        )
    }

    /// Asks the proxy at the other end of `stream` for a tunnel to `place`.
    pub(super) async fn tunnel(&self, mut stream: Stream, place: &str) -> io::Result<Stream> {
        let login = self
            .authorization
            .as_ref()
            .map(|it| format!("Proxy-Authorization: {it}\r\n"));
        let login = login.unwrap_or_default();
        let request = format!("CONNECT {place} HTTP/1.1\r\nHost: {place}\r\n{login}\r\n");
        stream.write_all(request.as_bytes()).await?;
        stream.flush().await?;
        // Read single bytes, because everything after the head belongs to the tunnel.
        let mut head = Vec::new();
        while !head.ends_with(b"\n\r\n") && !head.ends_with(b"\n\n") && head.len() < HEAD_BYTES_MAX
        {
            head.push(stream.read_u8().await?);
        }
        let text = String::from_utf8_lossy(&head);
        let status = text
            .strip_prefix("HTTP/1.")
            .and_then(|it| it.split_whitespace().nth(1)?.parse().ok());
        match status.filter(|_| head.len() < HEAD_BYTES_MAX) {
            // A stream holds one TLS session, and the connection to the proxy can already use that.
            Some(200..300) if stream.is_secure() => Ok(Stream::new(stream, place.to_owned())),
            Some(200..300) => Ok(stream),
            Some(status) => Err(refusal(status, place)),
            None => Err(io::Error::other("its reply is not HTTP")),
        }
    }
}

pub(super) fn refusal(status: u16, place: &str) -> io::Error {
    let advice = match status {
        407 => "check the user name and password in the proxy's URL",
        _ => "add the host to NO_PROXY if it doesn't need the proxy",
    };
    io::Error::other(format!("it answered {status} for {place}: {advice}"))
}

impl Proxies {
    pub(crate) fn new(variables: &BTreeMap<String, String>) -> Self {
        // As in the AWS CLI and curl, the lowercase name wins.
        let get = |name: &str| {
            variables
                .get_key_value(name)
                .or_else(|| variables.get_key_value(&name.to_uppercase()))
        };
        let proxy = |name: &str| {
            let (name, url) = get(name)?;
            Some(Proxy::parse(url).ok_or_else(|| {
                format!("{name} must be a URL such as http://proxy.example.com:3128")
            }))
        };
        let listed = get("no_proxy")
            .map(|it| it.1.to_ascii_lowercase())
            .unwrap_or_default();
        let listed = listed
            .split([',', ' ', '\t'])
            .filter(|it| !it.is_empty())
            .map(str::to_owned);
        let services = CREDENTIAL_SERVICES
            .iter()
            .filter_map(|name| Some(place_of(&variables.get(*name)?.parse().ok()?)));
        Self {
            http: proxy("http_proxy"),
            https: proxy("https_proxy"),
            exceptions: listed.chain(services).collect(),
        }
    }

    /// The proxy for an address to dial, or `None` for a direct connection.
    pub(super) fn choose(&self, address: &str) -> io::Result<Option<&Proxy>> {
        let (proxy, place) = match without_security(address) {
            Some(place) => (&self.https, place),
            None => (&self.http, address),
        };
        let (host, port) = host_and_port(place);
        let is_excepted = self.exceptions.iter().any(|it| covers(it, host, port));
        let is_proxy = matches!(&self.http, Some(Ok(it)) if it.is_secure && it.place == place);
        // A proxy on another machine would reach its own loopback addresses instead of this machine's.
        let is_local = matches!(proxy, Some(Ok(it)) if is_loopback(host_and_port(&it.place).0));
        if is_excepted || is_proxy || is_metadata(host) || (is_loopback(host) && !is_local) {
            return Ok(None);
        }
        let proxy = proxy.as_ref().map(Result::as_ref).transpose();
        proxy.map_err(|error| io::Error::other(error.clone()))
    }
}

/// Whether an entry of `NO_PROXY` covers a host. An entry is `*`, a network, or an address or domain with an optional port.
fn covers(entry: &str, host: &str, port: Option<&str>) -> bool {
    if let Some((network, bits)) = entry.split_once('/') {
        let shared_bits = match (ip_address(network), ip_address(host)) {
            (Some(IpAddr::V4(one)), Some(IpAddr::V4(other))) => {
                (one.to_bits() ^ other.to_bits()).leading_zeros()
            }
            (Some(IpAddr::V6(one)), Some(IpAddr::V6(other))) => {
                (one.to_bits() ^ other.to_bits()).leading_zeros()
            }
            _ => return false,
        };
        return bits.parse().is_ok_and(|bits: u32| bits <= shared_bits);
    }
    let (name, only_port) = host_and_port(entry);
    let is_host = match ip_address(host) {
        Some(address) => ip_address(name) == Some(address),
        None => {
            let domain = name.trim_start_matches('*').trim_matches('.');
            let rest = host.trim_end_matches('.').strip_suffix(domain);
            rest.is_some_and(|it| it.is_empty() || it.ends_with('.'))
        }
    };
    (is_host || name == "*") && (only_port.is_none() || only_port == port)
}

impl Tunnels {
    async fn through(&self, proxy: &Proxy, place: &str) -> io::Result<Stream> {
        let mut stream = self.network.connect(&proxy.place).await?;
        if proxy.is_secure {
            stream = self.tls.secure(stream, &proxy.place).await?;
        }
        proxy.tunnel(stream, place).await
    }
}

impl Network for Tunnels {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        let Some(place) = without_security(address) else {
            return self.network.connect(address);
        };
        Box::pin(async move {
            let stream = match self.proxies.choose(address)? {
                Some(proxy) => self
                    .through(proxy, place)
                    .await
                    .map_err(|it| proxy.blame(&it))?,
                None => self.network.connect(place).await?,
            };
            self.tls.secure(stream, place).await
        })
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.network.listen(address)
    }
}
