//! Protects `/ui` from other web pages that are open in the user's browser.

use super::super::access::{self, OwnNames};
use super::super::response;
use crate::api::HttpBody;
use http::header::{HeaderMap, HeaderName, HeaderValue, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS};
use http::{Request, Response, StatusCode};
use serde_json::json;

/// The content security policy: the page can run only its own scripts, and connect only to the member that served it.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; \
                      connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
                      require-trusted-types-for 'script'";

pub struct Guard {
    names: OwnNames,
}

impl Guard {
    /// `urls` are this member's advertised URLs, and `names` are additional host names.
    pub fn new(urls: &[String], names: &[String]) -> Self {
        Self {
            names: OwnNames::new(urls, names),
        }
    }

    /// Rejects unknown host names, to prevent DNS rebinding. A page whose name resolves to this member would otherwise
    /// count as same-origin. With TLS, the certificate prevents that.
    pub fn check_host<B>(&self, request: &Request<B>) -> Result<(), Box<Response<HttpBody>>> {
        if self.names.include_host_of(request) {
            return Ok(());
        }
        let text = access::unknown_host(request);
        Err(Box::new(refusal(StatusCode::MISDIRECTED_REQUEST, &text)))
    }

    /// Rejects requests from pages of another origin.
    pub fn check_origin<B>(request: &Request<B>) -> Result<(), Box<Response<HttpBody>>> {
        match access::seems_same_origin(request) {
            true => Ok(()),
            false => Err(Box::new(refusal(
                StatusCode::FORBIDDEN,
                "cross-origin requests are not allowed",
            ))),
        }
    }
}

/// Adds the security headers that every response under `/ui` has.
pub fn protect(headers: &mut HeaderMap) {
    let mut say = |name, value| headers.insert(name, HeaderValue::from_static(value));
    say(http::header::CONTENT_SECURITY_POLICY, POLICY);
    say(X_CONTENT_TYPE_OPTIONS, "nosniff");
    say(REFERRER_POLICY, "no-referrer");
    say(
        HeaderName::from_static("cross-origin-resource-policy"),
        "same-origin",
    );
}

pub fn refusal(status: StatusCode, sentence: &str) -> Response<HttpBody> {
    let body = json!({"error": sentence, "code": status.as_u16()});
    response::whole(status, response::JSON, body.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::header::HOST;

    fn asked(headers: &[(&str, &str)]) -> Request<()> {
        let mut request = Request::get("/ui/api/live");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        request.body(()).unwrap()
    }

    #[test]
    fn only_ip_addresses_and_known_host_names_are_accepted() {
        let guard = Guard::new(&["http://n1.example:2379".into()], &["etcd".into()]);
        let hosts = |host| guard.check_host(&asked(&[(HOST.as_str(), host)]));
        for host in [
            "127.0.0.1:2379",
            "[::1]:2379",
            "localhost",
            "N1.example:9",
            "etcd",
        ] {
            assert!(hosts(host).is_ok(), "{host}");
        }
        for host in [
            "",
            "evil.example",
            "127.0.0.1.evil.example:2379",
            "localhost.evil",
        ] {
            let refused = hosts(host).unwrap_err();
            assert_eq!(refused.status(), StatusCode::MISDIRECTED_REQUEST, "{host}");
        }
    }

    #[test]
    fn cross_origin_requests_are_rejected() {
        let host = ("host", "10.0.0.1:2379");
        let site = |site| Guard::check_origin(&asked(&[host, ("sec-fetch-site", site)]));
        assert!(site("same-origin").is_ok() && site("none").is_ok());
        assert!(site("cross-site").is_err() && site("same-site").is_err());
        let origin = |origin| Guard::check_origin(&asked(&[host, ("origin", origin)]));
        assert!(origin("http://10.0.0.1:2379").is_ok());
        for other in ["http://10.0.0.1:2380", "http://evil.example", "null"] {
            assert!(origin(other).is_err(), "{other}");
        }
        assert!(Guard::check_origin(&asked(&[host])).is_ok());
    }
}
