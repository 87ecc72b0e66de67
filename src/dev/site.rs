//! What this process answers browsers. Everything comes from the same address, so one page has it all, and no other page any
//! of it: every path refuses foreign hosts and origins, for whoever may ask here may also write.

use super::fault::Fault;
use super::live::Live;
use super::members::Members;
use super::onward::Onward;
use crate::api::{HttpBody, HttpFallback};
use crate::env::network::BoxFuture;
use crate::http::ui::assets;
use crate::http::ui::guard::{Guard, protect, refusal};
use crate::http::{JSON, read, whole};
use http::header::{HeaderName, HeaderValue, LOCATION, ORIGIN};
use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use parking_lot::Mutex;
use std::sync::Arc;

/// A fault is a word and two names.
const FAULT_BYTES_MAX: usize = 4096;
const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
const SEC_FETCH_MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");

/// Cheap to clone.
#[derive(Clone)]
pub(super) struct Site {
    inner: Arc<Inner>,
}

struct Inner {
    guard: Guard,
    members: Arc<Mutex<Members>>,
    live: Live,
    /// To each member, in their order.
    onward: Vec<Onward>,
}

impl Site {
    pub(super) fn new(members: Arc<Mutex<Members>>, live: Live, onward: Vec<Onward>) -> Self {
        let inner = Inner {
            guard: Guard::new(&[], &[]),
            members,
            live,
            onward,
        };
        Self {
            inner: Arc::new(inner),
        }
    }
}

impl HttpFallback for Site {
    fn answer(&self, request: Request<Incoming>) -> BoxFuture<'static, Response<HttpBody>> {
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
    async fn answer(&self, mut request: Request<Incoming>) -> Response<HttpBody> {
        let path = request.uri().path();
        if path == "/dev/fault" {
            return match *request.method() {
                Method::POST => self.inflict(request.into_body()).await,
                _ => refusal(StatusCode::METHOD_NOT_ALLOWED, "a fault is posted"),
            };
        }
        if path == "/ui/api/live" {
            return self.live.stream();
        }
        if path.starts_with("/v3/") || path.starts_with("/ui/api/") {
            // Of the question who asks, which is answered here; the member would compare it with its own address.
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

    /// To a member that runs, first those that others hear.
    async fn pass(&self, request: Request<Incoming>) -> Response<HttpBody> {
        let living = self.members.lock().living().first().copied();
        let member = living.and_then(|member| self.onward.get(member - 1));
        let Some(member) = member else {
            return refusal(StatusCode::SERVICE_UNAVAILABLE, "no member runs");
        };
        let answered = member.pass(request).await;
        answered.unwrap_or_else(|why| refusal(StatusCode::BAD_GATEWAY, &why))
    }

    async fn inflict(&self, body: Incoming) -> Response<HttpBody> {
        let body = match read(body, FAULT_BYTES_MAX).await {
            Ok(body) => body,
            Err(status) => return refusal(StatusCode::BAD_REQUEST, status.message()),
        };
        let mut members = self.members.lock();
        let told = Fault::read(&body, &members).and_then(|fault| {
            let told = members.inflict(fault);
            told.map_err(|error| format!("{error:#}"))
        });
        drop(members);
        match told {
            Err(why) => refusal(StatusCode::BAD_REQUEST, &why),
            Ok(event) => {
                self.live.tell(event);
                whole(StatusCode::OK, JSON, "{}")
            }
        }
    }
}

/// Somebody follows a link to the page, wherever it stands: that asks for nothing but the page.
fn is_visit<B>(request: &Request<B>) -> bool {
    let is_page = matches!(request.uri().path(), "/" | "/ui" | "/ui/");
    let mode = request.headers().get(SEC_FETCH_MODE);
    is_page && request.method() == Method::GET && mode.is_some_and(|mode| mode == "navigate")
}

fn to_the_page(path: &str) -> Response<HttpBody> {
    if !matches!(path, "/" | "/ui") {
        return refusal(
            StatusCode::NOT_FOUND,
            "there is nothing here; the page is at /ui/",
        );
    }
    let mut response = whole(StatusCode::PERMANENT_REDIRECT, JSON, "");
    let page = HeaderValue::from_static("ui/");
    response.headers_mut().insert(LOCATION, page);
    response
}
