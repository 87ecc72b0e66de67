//! What the pages that need no login reveal, and to whom.
//!
//! Two kinds of callers get less: anyone on a metrics port, which usually has no TLS even if the client port does, and
//! a website that has pointed its own DNS name at this member (DNS rebinding).

use super::access::{self, OwnNames};
use super::response;
use crate::api::HttpBody;
use http::header::{ACCEPT_LANGUAGE, USER_AGENT};
use http::{Request, Response, StatusCode};
use quorate_base::config::Config;
use std::sync::Arc;

/// The rules of one port. Cheap to clone.
#[derive(Clone)]
pub struct Disclosure {
    names: Arc<OwnNames>,
    is_metrics_port: bool,
}

impl Disclosure {
    /// The rules of the client ports.
    pub fn new(config: &Config) -> Self {
        let names = OwnNames::new(&config.advertise_client_urls, &config.host_whitelist);
        Self {
            names: Arc::new(names),
            is_metrics_port: false,
        }
    }

    pub fn for_metrics(&self) -> Self {
        Self {
            is_metrics_port: true,
            ..self.clone()
        }
    }

    pub(super) fn is_metrics_port(&self) -> bool {
        self.is_metrics_port
    }

    /// Rejects a request for a page that another website must not read. Scrapers and clients reach a member under any
    /// name, such as a Service's, so only browsers need a known name for their pages. Probes are never rejected.
    pub(super) fn check<B>(&self, request: &Request<B>) -> Result<(), Box<Response<HttpBody>>> {
        let is_refused = match request.uri().path() {
            "/debug/vars" => self.names.may_be_rebound(request),
            "/metrics" | "/version" => self.is_foreign_page(request),
            _ => false,
        };
        if !is_refused {
            return Ok(());
        }
        let text = access::unknown_host(request);
        let refusal = response::error(StatusCode::MISDIRECTED_REQUEST, &text);
        Err(Box::new(refusal))
    }

    /// Whether the response can say why the member is waiting. The reasons name peers, paths and the archive.
    pub(super) fn shows_details<B>(&self, request: &Request<B>) -> bool {
        !self.is_metrics_port && !self.is_foreign_page(request)
    }

    fn is_foreign_page<B>(&self, request: &Request<B>) -> bool {
        is_from_browser(request) && self.names.may_be_rebound(request)
    }
}

/// A page can change `User-Agent` in some browsers, but it can't remove `Accept-Language`, or set a `Sec-` header.
fn is_from_browser<B>(request: &Request<B>) -> bool {
    let headers = request.headers();
    if headers.contains_key("sec-fetch-mode") {
        // Node's `fetch` sends a language too. Unlike a browser, it sends the mode without the site.
        return headers.contains_key("sec-fetch-site");
    }
    let agent = headers.get(USER_AGENT);
    headers.contains_key(ACCEPT_LANGUAGE)
        || agent.is_some_and(|it| it.as_bytes().starts_with(b"Mozilla/"))
}
