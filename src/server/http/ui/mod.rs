//! `/ui`: the web page that shows the cluster, and its API.
//!
//! The page uses the public API through the JSON gateway where it can. `/ui/api` has only what that API can't provide
//! cheaply.
//!
//! | file | what |
//! |---|---|
//! | [`assets`] | the page's files |
//! | [`answers`] | `Insight` calls as JSON for the page |
//! | [`undo`] | the preview of an undo, and the undo itself |
//! | [`guard`] | host and origin checks, and security headers |
//! | [`feed`] | `live`: streams frames and events to pages |

mod answers;
pub mod assets;
pub mod feed;
pub mod guard;
mod undo;

use super::query::Query;
use super::{gateway, response};
use crate::api::RequestBody;
use crate::api::{EtcdService, HttpBody, HttpClient};
use answers::PageRequest;
use feed::{Feed, Hello};
use futures_util::stream;
use guard::{Guard, refusal};
use http::header::{
    AUTHORIZATION, CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_LENGTH, HeaderValue, LOCATION,
};
use http::{Method, Request, Response, StatusCode};
use quorate_base::config::{Config, ETCD_VERSION, QUORATE_VERSION, UiMode};
use quorate_base::types::HexId;
use quorate_diagnosis::{TICK, frame::id_text};
use quorate_node::Node;
use quorate_proto::etcdserverpb::{
    SnapshotRequest, SnapshotResponse, StatusRequest, StatusResponse,
};
use std::sync::Arc;
use tonic::Status;

/// Five minutes of history, at one frame per second.
const FRAMES_MAX: usize = 300;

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
    can_write: bool,
}

impl Ui {
    /// Returns `None` if the page is disabled.
    pub(super) fn new(config: &Config, node: &Arc<Node>, service: &EtcdService) -> Option<Self> {
        let mode = match config.ui {
            UiMode::Off => return None,
            UiMode::Read => "read",
            UiMode::Write => "write",
        };
        let feed = Feed::new(FRAMES_MAX);
        let hello = Hello {
            version: QUORATE_VERSION,
            etcd: ETCD_VERSION,
            mode,
            dev: false,
            flags: Vec::new(),
            auth: false,
            cluster: HexId(node.replica.identity.cluster_id).to_string(),
            me: id_text(node.replica.identity.member_id),
            tick: u64::try_from(TICK.as_millis()).unwrap_or(0),
        };
        let inner = Inner {
            guard: Guard::new(&config.advertise_client_urls, &config.host_whitelist),
            service: service.clone(),
            feed,
            hello,
            can_write: matches!(config.ui, UiMode::Write),
        };
        Some(Self {
            inner: Arc::new(inner),
        })
    }

    pub(super) fn feed(&self) -> &Feed {
        &self.inner.feed
    }

    /// Whether a path belongs to the page.
    pub(super) fn has(path: &str) -> bool {
        let rest = path.strip_prefix("/ui");
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }

    pub(super) async fn answer(&self, request: Request<RequestBody>) -> Response<HttpBody> {
        let mut response = match self.inner.guard.check_host(&request) {
            Err(refusal) => *refusal,
            Ok(()) => self.inner.page(request).await,
        };
        guard::protect(response.headers_mut());
        response
    }
}

impl Inner {
    async fn page(&self, request: Request<RequestBody>) -> Response<HttpBody> {
        let (head, body) = request.into_parts();
        let request = &Request::from_parts(head, ());
        let Some(name) = request.uri().path().strip_prefix("/ui/") else {
            let mut response = response::empty();
            *response.status_mut() = StatusCode::TEMPORARY_REDIRECT;
            // Relative, so that it stays under a reverse proxy's path prefix.
            let page = HeaderValue::from_static("ui/");
            response.headers_mut().insert(LOCATION, page);
            return response;
        };
        let Some(question) = name.strip_prefix("api/") else {
            return match response::only_get(request.method()) {
                Err(refusal) => *refusal,
                Ok(()) => assets::file(name, request.headers()).unwrap_or_else(response::not_found),
            };
        };
        if let Err(refusal) = Guard::check_origin(request) {
            return *refusal;
        }
        let is_post = request.method() == Method::POST;
        let is_undo = question == "undo" && is_post;
        if is_undo && !self.can_write {
            let text =
                "this page is read-only: start the member with --ui=write, or use quorate revert";
            return refusal(StatusCode::FORBIDDEN, text);
        }
        if matches!(question, "logout" | "plan" | "obstacles") {
            if !is_post {
                return refusal(StatusCode::METHOD_NOT_ALLOWED, "only POST is allowed");
            }
        } else if !is_undo && request.method() != Method::GET {
            return refusal(StatusCode::METHOD_NOT_ALLOWED, "only GET is allowed");
        }
        if self.service.is_auth_enabled() && !request.headers().contains_key(AUTHORIZATION) {
            return gateway::refuse(&Status::unauthenticated("log in first"));
        }
        let asked = || PageRequest {
            service: self.service(request),
            headers: request.headers(),
            query: Query::of(request.uri().query()),
        };
        let answer = match question {
            "live" => self.live(request).await,
            "backup" => self.backup(request).await,
            "logout" => asked().log_out().await.map(|value| json(&value)),
            "times" => asked().times().await.map(|value| json(&value)),
            "children" => asked().children().await.map(|value| json(&value)),
            "changes" => asked().changes().await.map(|value| json(&value)),
            "deletions" => asked().deletions().await.map(|value| json(&value)),
            "usage" => asked().usage().await.map(|value| json(&value)),
            "writers" => asked().writers().await.map(|value| json(&value)),
            "diff" => asked().diff().await.map(|value| json(&value)),
            "undo" if is_undo => undo::run(asked(), body).await,
            "undo" => undo::preview(asked()).await.map(|value| json(&value)),
            "plan" => undo::list(asked(), body).await,
            "obstacles" => (undo::obstacles(asked(), body).await).map(|value| json(&value)),
            "missing" => undo::missing(asked()).await.map(|value| json(&value)),
            "past" => asked().past().await.map(|value| json(&value)),
            "leases" => asked().leases().await.map(|value| json(&value)),
            _ => Err(Status::not_found(format!("unknown API path {question:?}"))),
        };
        answer.unwrap_or_else(|status| gateway::refuse(&status))
    }

    /// The gRPC services for this request's client. Client certificates are ignored, because browsers present them
    /// automatically.
    fn service(&self, request: &Request<()>) -> EtcdService {
        let client = request.extensions().get::<HttpClient>();
        let address = client.map(|client| client.address.clone());
        self.service.for_client(address.unwrap_or_default(), None)
    }

    /// Downloads the same file as `quorate snapshot save --format etcd`. A browser can't save the gateway's JSON lines
    /// as a backup.
    async fn backup(&self, request: &Request<()>) -> Result<Response<HttpBody>, Status> {
        let path = "/etcdserverpb.Maintenance/Snapshot";
        let (service, headers) = (self.service(request), request.headers());
        let asked = gateway::ask(service, path, headers, &SnapshotRequest {});
        let (first, rest): (SnapshotResponse, _) = asked.await?;
        let bytes = first.remaining_bytes + first.blob.len() as u64;
        let pieces = stream::unfold((Some(first.blob), rest), |(first, mut rest)| async move {
            let piece = match first {
                Some(first) => first,
                // On an error, just end the body. The browser notices that it is shorter than `Content-Length`.
                None => rest.message().await.ok()??.blob,
            };
            Some((piece, (None, rest)))
        });
        let kind = HeaderValue::from_static("application/octet-stream");
        let mut response = response::streamed(kind, pieces);
        let headers = response.headers_mut();
        headers.insert(CONTENT_LENGTH, bytes.into());
        let name = HeaderValue::from_static("attachment; filename=\"backup.db\"");
        headers.insert(CONTENT_DISPOSITION, name);
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        Ok(response)
    }

    /// Streams frames and events to a page. The caller needs the same permission as for `Status`, for as long as the
    /// stream is open.
    async fn live(&self, request: &Request<()>) -> Result<Response<HttpBody>, Status> {
        let path = "/etcdserverpb.Maintenance/Status";
        let (service, headers) = (self.service(request), request.headers());
        gateway::ask::<StatusResponse>(service, path, headers, &StatusRequest {}).await?;
        let hello = Hello {
            auth: self.service.is_auth_enabled(),
            ..self.hello.clone()
        };
        let is_logged_in = self.service.login_check(headers).await?;
        Ok(self
            .feed
            .stream(&hello, request.uri().query(), is_logged_in))
    }
}

fn json(value: &serde_json::Value) -> Response<HttpBody> {
    let mut response = response::whole(StatusCode::OK, response::JSON, value.to_string());
    let headers = response.headers_mut();
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
