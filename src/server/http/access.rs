//! Browser access control on the client port: etcd's `--host-whitelist` and `--cors` (`server/embed/serve.go`).

use super::{gateway, response};
use crate::api::{HttpBody, HttpClient};
use http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN, HOST,
    HeaderMap, HeaderValue, ORIGIN,
};
use http::{Request, Response, StatusCode};
use std::net::IpAddr;
use tonic::Status;

/// The member's own page sends this header with every call. A browser sends it to another origin only if a preflight
/// allows that, and [`allow`] never does.
const PAGE_HEADER: &str = "grpc-metadata-quorate-has-alternatives";

pub(super) struct Access {
    /// The allowed origins, each in the form `http://host:port`, or `*` for all.
    origins: Vec<String>,
    /// An empty list allows every host name.
    hosts: Vec<String>,
    own_names: OwnNames,
}

impl Access {
    /// `urls` are this member's advertised URLs.
    pub(super) fn new(origins: Vec<String>, hosts: Vec<String>, urls: &[String]) -> Self {
        Self {
            own_names: OwnNames::new(urls, &hosts),
            origins,
            hosts,
        }
    }

    /// Rejects a plaintext request for an unknown host name, to prevent DNS rebinding (CVE-2018-5702). A page whose
    /// name resolves to this member would otherwise count as same-origin. With TLS, the certificate prevents that.
    pub(super) fn check_host<B>(
        &self,
        request: &Request<B>,
    ) -> Result<(), Box<Response<HttpBody>>> {
        let host = host_name(request);
        let is_known = |known: &String| known.eq_ignore_ascii_case(host);
        if self.hosts.is_empty() || is_secure(request) || self.hosts.iter().any(is_known) {
            return Ok(());
        }
        tracing::warn!(
            host,
            "rejecting HTTP request to prevent DNS rebinding attacks"
        );
        let text = format!(
            "\netcd received your request, but the Host header was unrecognized.\n\n\
             To fix this, choose one of the following options:\n\
             - Enable TLS, then any HTTPS request will be allowed.\n\
             - Add the hostname you want to use to the whitelist in settings.\n  \
             - e.g. etcd --host-whitelist {host:?}\n\n\
             This requirement has been added to help prevent \"DNS Rebinding\" attacks (CVE-2018-5702).\n"
        );
        let refusal = response::error(StatusCode::MISDIRECTED_REQUEST, &text);
        Err(Box::new(refusal))
    }

    /// Rejects a POST from a page that `--cors` doesn't list. Browsers send forms and `no-cors` requests without a
    /// preflight, so CORS headers alone would only hide the response.
    pub(super) fn check_origin<B>(
        &self,
        request: &Request<B>,
    ) -> Result<(), Box<Response<HttpBody>>> {
        if request.method().is_safe()
            || self.allowed_origin(request.headers()).is_some()
            || (seems_same_origin(request) && !self.may_be_rebound(request))
        {
            return Ok(());
        }
        let text = "quorate: requests from this origin are not allowed; add it to --cors";
        Err(Box::new(gateway::refuse(&Status::permission_denied(text))))
    }

    /// Like [`OwnNames::may_be_rebound`], but a page with an HTTPS URL can't do that.
    fn may_be_rebound<B>(&self, request: &Request<B>) -> bool {
        let origin = request.headers().get(ORIGIN);
        origin.is_some_and(|it| !it.as_bytes().starts_with(b"https://"))
            && self.own_names.may_be_rebound(request)
    }

    /// The value of `Access-Control-Allow-Origin` for a request with these headers, if its origin is allowed.
    pub(super) fn allowed_origin(&self, asked: &HeaderMap) -> Option<HeaderValue> {
        if self.origins.iter().any(|it| it == "*") {
            return Some(HeaderValue::from_static("*"));
        }
        let origin = asked.get(ORIGIN)?;
        let text = origin.to_str().ok()?;
        // The flag requires a port, but browsers omit the default one.
        let with_port = match text.split_once("://") {
            Some(("http", _)) => format!("{text}:80"),
            Some(("https", _)) => format!("{text}:443"),
            _ => return None,
        };
        let is_allowed = |known: &String| *known == text || *known == with_port;
        let is_allowed = self.origins.iter().any(is_allowed);
        is_allowed.then(|| origin.clone())
    }
}

/// The host names under which a page is the member's own, in addition to IP addresses and `localhost`.
pub(super) struct OwnNames(Vec<String>);

impl OwnNames {
    /// `urls` are this member's advertised URLs, and `names` are additional host names.
    pub(super) fn new(urls: &[String], names: &[String]) -> Self {
        let of_url = |url: &String| {
            let place = url.split_once("://")?.1;
            let host = place.split('/').next()?;
            Some(host.split(':').next()?.to_owned())
        };
        let of_urls = urls.iter().filter_map(of_url);
        Self(of_urls.chain(names.iter().cloned()).collect())
    }

    /// With TLS, any name counts, because the browser has checked it against the certificate.
    pub(super) fn include_host_of<B>(&self, request: &Request<B>) -> bool {
        let host = host_name(request);
        is_secure(request)
            || host.parse::<IpAddr>().is_ok()
            || host.eq_ignore_ascii_case("localhost")
            || self.0.iter().any(|name| name.eq_ignore_ascii_case(host))
    }

    /// Whether the request may come from a website that has pointed its own DNS name at this member. A website's name
    /// has a dot.
    pub(super) fn may_be_rebound<B>(&self, request: &Request<B>) -> bool {
        host_name(request).contains('.') && !self.include_host_of(request)
    }
}

/// The error for a host name that is not among [`OwnNames`].
pub(super) fn unknown_host<B>(request: &Request<B>) -> String {
    let host = host_name(request);
    format!(
        "unknown host name {host:?}: use the member's IP address, or start the member with --host-whitelist {host}"
    )
}

pub(super) fn allow(origin: HeaderValue, headers: &mut HeaderMap) {
    headers.insert(
        ACCESS_CONTROL_ALLOW_HEADERS,
        HeaderValue::from_static("accept, content-type, authorization"),
    );
    headers.insert(
        ACCESS_CONTROL_ALLOW_METHODS,
        HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE"),
    );
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
}

/// False if a browser sent the request for a page of another origin. Browsers send `Sec-Fetch-Site` only over HTTPS or
/// to localhost, so `Origin` is the fallback.
pub(super) fn is_same_origin<B>(request: &Request<B>) -> bool {
    let headers = request.headers();
    match (headers.get("sec-fetch-site"), headers.get(ORIGIN)) {
        (Some(site), _) => site == "same-origin" || site == "none",
        (None, Some(origin)) => {
            let origin = origin.to_str().ok().and_then(|text| text.split_once("://"));
            origin.is_some_and(|(_, place)| place == host(request))
        }
        (None, None) => true,
    }
}

/// Like [`is_same_origin`], but also true for the member's page behind a plain HTTP proxy that rewrites `Host`.
pub(super) fn seems_same_origin<B>(request: &Request<B>) -> bool {
    let has = |name| request.headers().contains_key(name);
    is_same_origin(request) || (has(PAGE_HEADER) && !has("sec-fetch-site"))
}

/// Whether a browser sent the request for a page that this member has served.
pub(super) fn is_own_page<B>(request: &Request<B>) -> bool {
    request.headers().contains_key(ORIGIN) && is_same_origin(request)
}

pub(super) fn is_secure<B>(request: &Request<B>) -> bool {
    let client = request.extensions().get::<HttpClient>();
    client.is_some_and(|client| client.is_secure)
}

/// The request's host and port, from the `Host` header or from the URI's authority in HTTP/2.
pub(super) fn host<B>(request: &Request<B>) -> &str {
    match request.uri().authority() {
        Some(authority) => authority.as_str(),
        None => {
            let host = request.headers().get(HOST);
            host.and_then(|host| host.to_str().ok()).unwrap_or("")
        }
    }
}

/// The request's host, without the port or the brackets of an IPv6 address.
pub(super) fn host_name<B>(request: &Request<B>) -> &str {
    let host = host(request);
    match host.strip_prefix('[') {
        Some(address) => address.split(']').next().unwrap_or(address),
        None => host.split(':').next().unwrap_or(host),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(host: &str) -> Request<()> {
        Request::get("/x").header(HOST, host).body(()).unwrap()
    }

    #[test]
    fn unknown_host_is_rejected_unless_the_request_uses_tls() {
        let access = Access::new(Vec::new(), vec!["n1".into(), "::1".into()], &[]);
        for host in ["n1", "N1:2379", "[::1]:2379", "[::1]"] {
            assert!(access.check_host(&asked(host)).is_ok(), "{host}");
        }
        for host in ["", "evil.example:2379", "n1.evil.example", "[::2]:1"] {
            let refusal = access.check_host(&asked(host)).unwrap_err();
            assert_eq!(refusal.status(), StatusCode::MISDIRECTED_REQUEST, "{host}");
        }
        let mut by_tls = asked("evil.example");
        by_tls.extensions_mut().insert(HttpClient {
            is_secure: true,
            ..HttpClient::default()
        });
        assert!(access.check_host(&by_tls).is_ok());
        let open = Access::new(Vec::new(), Vec::new(), &[]);
        assert!(open.check_host(&asked("evil.example")).is_ok());
    }

    #[test]
    fn origin_must_match_scheme_host_and_port() {
        let allowed = |origins: &[&str], origin: &str| {
            let origins = origins.iter().map(ToString::to_string).collect();
            let mut headers = HeaderMap::new();
            headers.insert(ORIGIN, HeaderValue::from_str(origin).unwrap());
            let allowed = Access::new(origins, Vec::new(), &[]).allowed_origin(&headers);
            allowed.map(|origin| origin.to_str().unwrap().to_owned())
        };
        let some = ["http://a:80", "https://b:8443"];
        assert_eq!(allowed(&[], "http://x"), None);
        assert_eq!(allowed(&["*"], "http://x").as_deref(), Some("*"));
        assert_eq!(allowed(&some, "http://a").as_deref(), Some("http://a"));
        assert_eq!(
            allowed(&some, "https://b:8443").as_deref(),
            Some("https://b:8443")
        );
        for origin in [
            "https://a",
            "http://a:81",
            "http://a.b",
            "https://b",
            "null",
        ] {
            assert_eq!(allowed(&some, origin), None, "{origin}");
        }
    }
}
