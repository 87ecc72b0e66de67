//! The HTTP endpoints for browsers. Everything is served from one origin, so our page can use all endpoints and other
//! sites can use none. Every path rejects foreign hosts and origins, because any caller that is accepted here can also
//! write to the cluster.

use super::fault::{Fault, LEADER};
use super::leader;
use super::live::Live;
use super::members::Members;
use super::named::Named;
use super::places::name;
use super::storm::{self, Storm};
use super::upstream::Upstream;
use http::header::{HeaderName, HeaderValue, LOCATION, ORIGIN};
use http::{Method, Request, Response, StatusCode};
use parking_lot::Mutex;
use quorate_base::env::Network;
use quorate_base::env::network::BoxFuture;
use quorate_server::api::RequestBody;
use quorate_server::api::{HttpBody, HttpFallback};
use quorate_server::http::ui::assets;
use quorate_server::http::ui::guard::{Guard, protect, refusal};
use quorate_server::http::{JSON, read, whole};
use serde_json::{Value, json};
use std::sync::Arc;

/// Requests to `/dev/` are only a few words long.
const BODY_BYTES_MAX: usize = 4096;
const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
const SEC_FETCH_MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");

/// Cheap to clone.
#[derive(Clone)]
pub(super) struct Site {
    inner: Arc<Inner>,
}

struct Inner {
    guard: Guard,
    network: Arc<dyn Network>,
    members: Arc<Mutex<Members>>,
    live: Live,
    storm: Arc<Storm>,
    /// One for every number that a member can get, in order.
    upstream: Vec<Upstream>,
}

impl Site {
    pub(super) fn new(
        network: Arc<dyn Network>,
        members: Arc<Mutex<Members>>,
        live: Live,
        storm: Arc<Storm>,
        upstream: Vec<Upstream>,
    ) -> Self {
        let inner = Inner {
            guard: Guard::new(&[], &[]),
            network,
            members,
            live,
            storm,
            upstream,
        };
        Self {
            inner: Arc::new(inner),
        }
    }
}

impl HttpFallback for Site {
    fn answer(&self, request: Request<RequestBody>) -> BoxFuture<'static, Response<HttpBody>> {
        let inner = self.inner.clone();
        Box::pin(async move {
            let allowed = inner.guard.check_host(&request);
            let allowed = allowed.and_then(|()| match is_visit(&request) {
                true => Ok(()),
                false => Guard::check_origin(&request),
            });
            let mut response = match allowed {
                Ok(()) => inner.answer(request).await,
                Err(refusal) => *refusal,
            };
            protect(response.headers_mut());
            response
        })
    }
}

impl Inner {
    async fn answer(&self, mut request: Request<RequestBody>) -> Response<HttpBody> {
        let path = request.uri().path();
        let not_allowed = |text| refusal(StatusCode::METHOD_NOT_ALLOWED, text);
        match (path, request.method()) {
            ("/dev/fault", &Method::POST) => {
                return respond(self.inject(request.into_body()).await);
            }
            ("/dev/fault", _) => return not_allowed("use POST to inject a fault"),
            ("/dev/machine", &Method::POST) => {
                let added = self.live.add_machine().await;
                return respond(added.map(|number| json!({"name": name(number)})));
            }
            ("/dev/machine", _) => return not_allowed("use POST to add a machine"),
            ("/dev/storm", &Method::POST) => return self.start_storm(request.into_body()).await,
            ("/dev/storm", &Method::GET) => return self.storm_report(),
            ("/dev/storm", _) => {
                return not_allowed("use POST to start a storm, or GET for its report");
            }
            _ => {}
        }
        if path == "/ui/api/live" {
            return self.live.stream(request.uri().query());
        }
        if path.starts_with("/v3/") || path.starts_with("/ui/api/") {
            // The origin was already checked here. Remove these headers, or the member would compare the origin with
            // its own address.
            for header in [ORIGIN, SEC_FETCH_SITE] {
                request.headers_mut().remove(header);
            }
            return self.pass(request).await;
        }
        let file = path
            .strip_prefix("/ui/")
            .and_then(|name| assets::file(name, request.headers()));
        file.unwrap_or_else(|| to_the_page(path))
    }

    /// Forwards a request to a running member, preferring the one with the fewest cut links.
    async fn pass(&self, request: Request<RequestBody>) -> Response<HttpBody> {
        let living = self.members.lock().living().first().copied();
        let member = living.and_then(|member| self.upstream.get(member - 1));
        let Some(member) = member else {
            return refusal(StatusCode::SERVICE_UNAVAILABLE, "no member is running");
        };
        let answered = member.pass(request).await;
        answered.unwrap_or_else(|why| refusal(StatusCode::BAD_GATEWAY, &why))
    }

    /// If the request targets [`LEADER`], the response has the name of the member that was leading, so that a script
    /// can heal the same member later.
    async fn inject(&self, body: RequestBody) -> anyhow::Result<Value> {
        let body = read_body(body).await.map_err(anyhow::Error::msg)?;
        if let Some(named) = Named::read(&body) {
            let named = named.map_err(anyhow::Error::msg)?;
            let hit = named
                .inject(&self.live, &self.members, &self.network)
                .await?;
            return Ok(json!({"members": Vec::from_iter(hit.into_iter().map(name))}));
        }
        let leader = match Fault::names_leader(&body) {
            true => Some(leader::find(&self.members, &self.network).await?),
            false => None,
        };
        let fault = Fault::read(&body, |word| match word {
            LEADER => leader,
            word => self.members.lock().find(word),
        });
        let fault = fault.map_err(anyhow::Error::msg)?;
        // Once the leader has been cut off, "leader" refers to its successor, which is rarely the member that needs
        // healing.
        if let (Fault::Heal(member), Some(_)) = (fault, leader) {
            anyhow::ensure!(
                self.members.lock().can_heal(member),
                "cannot heal {}: it leads now, and is not cut off. Name the member that was cut, or use heal-all",
                name(member)
            );
        }
        self.live.inject(fault)?;
        Ok(leader.map_or_else(|| json!({}), |leader| json!({LEADER: name(leader)})))
    }

    async fn start_storm(&self, body: RequestBody) -> Response<HttpBody> {
        let body = read_body(body).await;
        let seconds = body.and_then(|body| storm::read_seconds(&body));
        match seconds.map(|seconds| self.storm.start(seconds)) {
            Ok(Ok(())) => self.storm_report(),
            Ok(Err(busy)) => refusal(StatusCode::CONFLICT, &busy.to_string()),
            Err(why) => refusal(StatusCode::BAD_REQUEST, &why),
        }
    }

    fn storm_report(&self) -> Response<HttpBody> {
        let report = json!(self.storm.report());
        whole(StatusCode::OK, JSON, report.to_string())
    }
}

fn respond(outcome: anyhow::Result<Value>) -> Response<HttpBody> {
    match outcome {
        Ok(response) => whole(StatusCode::OK, JSON, response.to_string()),
        Err(error) => refusal(StatusCode::BAD_REQUEST, &format!("{error:#}")),
    }
}

pub(super) async fn read_body(body: RequestBody) -> Result<Vec<u8>, String> {
    let body = read(body, BODY_BYTES_MAX).await;
    body.map_err(|status| status.message().to_owned())
}

/// Whether the user is navigating to the page. That is allowed from any site, because it only loads the page.
fn is_visit<B>(request: &Request<B>) -> bool {
    let is_page = matches!(request.uri().path(), "/" | "/ui" | "/ui/");
    let mode = request.headers().get(SEC_FETCH_MODE);
    is_page && request.method() == Method::GET && mode.is_some_and(|mode| mode == "navigate")
}

fn to_the_page(path: &str) -> Response<HttpBody> {
    if !matches!(path, "/" | "/ui") {
        return refusal(StatusCode::NOT_FOUND, "not found: the page is at /ui/");
    }
    let mut response = whole(StatusCode::PERMANENT_REDIRECT, JSON, "");
    let page = HeaderValue::from_static("ui/");
    response.headers_mut().insert(LOCATION, page);
    response
}
