//! `/ui`: the page that shows the cluster, and what it asks for.
//!
//! Whatever the public API can say the page asks there, by the JSON gateway. Below `/ui/api` is only what has no cheap
//! way through it.
//!
//! | file | what |
//! |---|---|
//! | [`assets`] | the page's files |
//! | [`answers`] | the other questions |
//! | [`guard`] | which names and which pages are answered, and what a page from here may do |
//! | [`frames`] | what the cluster looks like at a moment |
//! | [`health`] | when a member counts as stalled, and a disk as slow |
//! | [`events`] | what has happened between two frames |
//! | [`feed`] | `live`: both on their way to pages |
//! | [`sampler`] | a member's own frames, one a second |
//! | [`archive`] | the archive's part of those frames |

mod answers;
mod archive;
pub mod assets;
pub mod events;
pub mod feed;
pub mod frames;
pub mod guard;
mod health;
mod sampler;

use super::query::Query;
use super::{answer, gateway};
use crate::api::{EtcdService, HttpBody, HttpClient};
use crate::config::{Config, ETCD_VERSION, QUORATE_VERSION, UiMode};
use crate::node::Node;
use crate::proto::etcdserverpb::{
    SnapshotRequest, SnapshotResponse, StatusRequest, StatusResponse,
};
use answers::Question;
use feed::{Feed, Hello};
use futures_util::stream;
use guard::{Guard, refusal};
use http::header::{
    AUTHORIZATION, CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_LENGTH, HeaderValue, LOCATION,
};
use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use std::sync::Arc;
use tokio::task::JoinSet;
use tonic::Status;

/// A member's page. Cheap to clone.
#[derive(Clone)]
pub(super) struct Ui {
    inner: Arc<Inner>,
}

struct Inner {
    guard: Guard,
    service: EtcdService,
    feed: Arc<Feed>,
    hello: Hello,
    /// Ends with the page.
    _sampler: JoinSet<()>,
}

impl Ui {
    /// None if this member is not to have one. Its sampler runs on the current runtime.
    pub(super) fn new(config: &Config, node: &Arc<Node>, service: &EtcdService) -> Option<Self> {
        let mode = match config.ui {
            UiMode::Off => return None,
            UiMode::Read => "read",
            UiMode::Write => "write",
        };
        let feed = Feed::new(sampler::FRAMES_MAX);
        let mut sampler = JoinSet::new();
        sampler.spawn(sampler::run(node.clone(), feed.clone()));
        let hello = Hello {
            version: QUORATE_VERSION,
            etcd: ETCD_VERSION,
            mode,
            dev: false,
            auth: false,
            cluster: config.initial_cluster_token.clone(),
            me: frames::id_text(node.replica.identity.member_id),
            tick: u64::try_from(sampler::TICK.as_millis()).unwrap_or(0),
        };
        let inner = Inner {
            guard: Guard::new(&config.advertise_client_urls, &config.host_whitelist),
            service: service.clone(),
            feed,
            hello,
            _sampler: sampler,
        };
        Some(Self {
            inner: Arc::new(inner),
        })
    }

    /// Whether a path is the page's.
    pub(super) fn has(path: &str) -> bool {
        let rest = path.strip_prefix("/ui");
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }

    pub(super) async fn answer(&self, request: Request<Incoming>) -> Response<HttpBody> {
        let mut response = match self.inner.guard.check_host(&request) {
            Err(refusal) => *refusal,
            Ok(()) => self.inner.page(&request).await,
        };
        guard::protect(response.headers_mut());
        response
    }
}

impl Inner {
    async fn page(&self, request: &Request<Incoming>) -> Response<HttpBody> {
        let Some(name) = request.uri().path().strip_prefix("/ui/") else {
            let mut response = answer::empty();
            *response.status_mut() = StatusCode::TEMPORARY_REDIRECT;
            // Relative, so that it stays under a reverse proxy's path prefix.
            let page = HeaderValue::from_static("ui/");
            response.headers_mut().insert(LOCATION, page);
            return response;
        };
        let Some(question) = name.strip_prefix("api/") else {
            return match answer::only_get(request.method()) {
                Err(refusal) => *refusal,
                Ok(()) => assets::file(name, request.headers()).unwrap_or_else(answer::not_found),
            };
        };
        if let Err(refusal) = Guard::check_origin(request) {
            return *refusal;
        }
        if request.method() != Method::GET {
            return refusal(StatusCode::METHOD_NOT_ALLOWED, "only GET is allowed");
        }
        if self.service.is_guarded() && !request.headers().contains_key(AUTHORIZATION) {
            return gateway::refuse(&Status::unauthenticated("log in first"));
        }
        let asked = || Question {
            service: self.service(request),
            headers: request.headers(),
            query: Query::of(request.uri().query()),
        };
        let answer = match question {
            "live" => self.live(request).await,
            "backup" => self.backup(request).await,
            "times" => asked().times().await.map(|value| json(&value)),
            "children" => asked().children().await.map(|value| json(&value)),
            "changes" => asked().changes().await.map(|value| json(&value)),
            "deletions" => asked().deletions().await.map(|value| json(&value)),
            "usage" => asked().usage().await.map(|value| json(&value)),
            "writers" => asked().writers().await.map(|value| json(&value)),
            "diff" => asked().diff().await.map(|value| json(&value)),
            "past" => asked().past().await.map(|value| json(&value)),
            "leases" => asked().leases().await.map(|value| json(&value)),
            _ => Err(Status::not_found(format!("unknown API path {question:?}"))),
        };
        answer.unwrap_or_else(|status| gateway::refuse(&status))
    }

    /// The services in the name of whoever asks. A certificate names nobody here: browsers show them by themselves.
    fn service(&self, request: &Request<Incoming>) -> EtcdService {
        let client = request.extensions().get::<HttpClient>();
        let address = client.map(|client| client.address.clone());
        self.service.for_client(address.unwrap_or_default(), None)
    }

    /// As `quorate snapshot save --format etcd` gets it: the gateway's lines cannot be saved by a browser.
    async fn backup(&self, request: &Request<Incoming>) -> Result<Response<HttpBody>, Status> {
        let path = "/etcdserverpb.Maintenance/Snapshot";
        let (service, headers) = (self.service(request), request.headers());
        let asked = gateway::ask(service, path, headers, &SnapshotRequest {});
        let (first, rest): (SnapshotResponse, _) = asked.await?;
        let bytes = first.remaining_bytes + first.blob.len() as u64;
        let pieces = stream::unfold((Some(first.blob), rest), |(first, mut rest)| async move {
            let piece = match first {
                Some(first) => first,
                // A browser notices a file that is shorter than was said.
                None => rest.message().await.ok()??.blob,
            };
            Some((piece, (None, rest)))
        });
        let kind = HeaderValue::from_static("application/octet-stream");
        let mut response = answer::streamed(kind, pieces);
        let headers = response.headers_mut();
        headers.insert(CONTENT_LENGTH, bytes.into());
        let name = HeaderValue::from_static("attachment; filename=\"backup.db\"");
        headers.insert(CONTENT_DISPOSITION, name);
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        Ok(response)
    }

    /// Requires the same permission as `Status`, for as long as the stream is open.
    async fn live(&self, request: &Request<Incoming>) -> Result<Response<HttpBody>, Status> {
        let path = "/etcdserverpb.Maintenance/Status";
        let (service, headers) = (self.service(request), request.headers());
        gateway::ask::<StatusResponse>(service, path, headers, &StatusRequest {}).await?;
        let hello = Hello {
            auth: self.service.is_guarded(),
            ..self.hello.clone()
        };
        let is_logged_in = self.service.login_check(headers).await?;
        // A hidden tab polls only to keep its title up to date.
        let history = match Query::of(request.uri().query()).is_true("brief") {
            true => 1,
            false => usize::MAX,
        };
        Ok(self.feed.stream_while(&hello, history, is_logged_in))
    }
}

fn json(value: &serde_json::Value) -> Response<HttpBody> {
    let mut response = answer::whole(StatusCode::OK, answer::JSON, value.to_string());
    let headers = response.headers_mut();
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
