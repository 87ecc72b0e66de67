//! The proxies in `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`. Only the bucket's client uses them. A proxy's URL can hold
//! a password, so messages show only its host and port.

use bytes::Bytes;
use futures_util::TryFutureExt;
use http::header::{HOST, HeaderValue, PROXY_AUTHORIZATION};
use http::{Request, Uri};
use http_body_util::Empty;
use hyper::client::conn::http1;
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::TokioIo;
use quorate_base::env::network::{BoxFuture, secure_address, without_security};
use quorate_base::env::{Listener, Network, Stream};
use quorate_base::tls::ClientTls;
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;

/// The variables that name a service which hands out this machine's or this container's credentials.
const CREDENTIAL_SERVICES: [&str; 5] = [
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AWS_METADATA_ENDPOINT",
    "AZURE_IDENTITY_ENDPOINT",
    "AZURE_MSI_ENDPOINT",
    "IDENTITY_ENDPOINT",
];

#[derive(Clone)]
pub(super) struct Proxy {
    /// `host:port`.
    pub(super) place: String,
    is_secure: bool,
    /// The value of `Proxy-Authorization`.
    pub(super) authorization: Option<HeaderValue>,
}

/// The configured proxies. An invalid variable is kept as an error, which is reported only if a request needs that
/// proxy.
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
        // As in Go, only the last @ ends the password.
        let url = url.replacen('@', "%40", url.matches('@').count().saturating_sub(1));
        let matcher = Matcher::builder().all(url.trim_end_matches('/'));
        let found = matcher
            .build_lossy()
            .intercept(&Uri::from_static("http://any"))?;
        let url = found.uri();
        let (host, port) = host_and_port(url.authority()?.as_str());
        let is_valid = matches!(url.scheme_str(), Some("http" | "https"))
            && !host.is_empty()
            && port.is_some() == url.port().is_some();
        is_valid.then(|| Self {
            place: place_of(url),
            is_secure: url.scheme_str() == Some("https"),
            authorization: found.basic_auth().cloned(),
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

    /// Asks the proxy at the other end of `stream` for a tunnel to `place`. hyper-util's `Tunnel` would hide a refusal's status.
    pub(super) async fn tunnel(&self, stream: Stream, place: &str) -> io::Result<Stream> {
        let mut request = Request::connect(place).header(HOST, place);
        if let Some(login) = &self.authorization {
            request = request.header(PROXY_AUTHORIZATION, login);
        }
        let request = request
            .body(Empty::<Bytes>::new())
            .map_err(io::Error::other)?;
        let opened = http1::Builder::new()
            .title_case_headers(true)
            .handshake(TokioIo::new(stream));
        let (mut sender, connection) = opened.await.map_err(io::Error::other)?;
        let accepted = async move {
            let reply = sender.send_request(request).await;
            match reply.map_err(io::Error::other)?.status() {
                status if status.is_success() => Ok(()),
                status => Err(refusal(status.as_u16(), place)),
            }
        };
        let ended = connection.without_shutdown().map_err(io::Error::other);
        let ((), rest) = tokio::try_join!(biased; accepted, ended)?;
        let stream = rest.io.into_inner();
        if !stream.is_secure() && rest.read_buf.is_empty() {
            return Ok(stream);
        }
        // The caller adds TLS next, so wrap the stream in a new one. A `Stream` holds only one TLS session, which the
        // connection to the proxy may already use. And bytes that are pushed back into a `Stream` bypass its session.
        Ok(Stream::new(stream.unread(rest.read_buf), place.to_owned()))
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
        let is_excepted = is_covered(&self.exceptions, host, port);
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

/// Whether the entries of `NO_PROXY` cover a host. As in Go, an entry can have a port or the form `*.domain`, which
/// `Matcher` doesn't support.
fn is_covered(entries: &[String], host: &str, port: Option<&str>) -> bool {
    let entries = entries.iter().map(|it| host_and_port(it));
    let entries = entries.filter(|(_, only)| only.is_none() || *only == port);
    let names = entries.map(|(name, _)| name.trim_start_matches("*.").trim_matches(['[', ']']));
    let matcher = Matcher::builder()
        .all("any")
        .no(Vec::from_iter(names).join(","));
    let url = format!("http://{host}").parse();
    url.is_ok_and(|url| matcher.build_lossy().intercept(&url).is_none())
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
