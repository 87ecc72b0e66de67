//! The HTTP responses of a starting member: it is live, but not ready, and it reports why.

use super::disclosure::Disclosure;
use super::query::Query;
use super::{gateway, response, site};
use crate::api::RequestBody;
use crate::api::{self, HttpBody, HttpFallback};
use http::header::CONTENT_TYPE;
use http::{Request, Response, StatusCode};
use quorate_base::env::network::BoxFuture;
use tokio::sync::watch;

/// Handles all requests on a port until the member is ready.
pub struct Starting {
    /// The current stage of startup.
    stage: watch::Receiver<String>,
    /// The site that serves `/metrics`. It is set once consensus has started.
    site: Option<site::Site>,
    disclosure: Disclosure,
}

impl Starting {
    pub fn new(
        stage: watch::Receiver<String>,
        site: Option<site::Site>,
        disclosure: Disclosure,
    ) -> Self {
        Self {
            stage,
            site,
            disclosure,
        }
    }

    fn response<B>(&self, request: &Request<B>) -> Response<HttpBody> {
        if let Err(refusal) = self.disclosure.check(request) {
            return *refusal;
        }
        if self.disclosure.shows_details(request) {
            return page(request, &self.stage.borrow());
        }
        let first = request.uri().path().split('/').nth(1);
        let exists = matches!(first, Some("metrics" | "health" | "livez" | "readyz"));
        if self.disclosure.is_metrics_port() && !exists {
            return response::not_found();
        }
        let stage = match self.site {
            Some(_) => "waiting for the cluster",
            None => "starting",
        };
        page(
            request,
            &format!("{stage}; the log and /readyz on the client port have the details"),
        )
    }
}

impl HttpFallback for Starting {
    fn answer(&self, request: Request<RequestBody>) -> BoxFuture<'static, Response<HttpBody>> {
        if let Some(site) = self
            .site
            .as_ref()
            .filter(|_| request.uri().path() == "/metrics")
        {
            return site.answer(request);
        }
        let response = self.response(&request);
        let mut body = request.into_body();
        Box::pin(async move {
            api::drain(&mut body).await;
            response
        })
    }
}

fn page<B>(request: &Request<B>, stage: &str) -> Response<HttpBody> {
    let content_type = request.headers().get(CONTENT_TYPE);
    let is_call =
        content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"));
    let refused = || api::not_serving(stage);
    if is_call {
        let (head, _) = api::refusal_for(request.headers(), refused()).into_parts();
        return Response::from_parts(head, response::empty().into_body());
    }
    let (path, query) = (request.uri().path(), Query::of(request.uri().query()));
    let not_yet = |text: &str| response::error(StatusCode::SERVICE_UNAVAILABLE, text);
    match path {
        "/version" => site::version(request.method()),
        _ if path == "/livez" || path.starts_with("/livez/") => {
            response::plain_text(StatusCode::OK, "ok\n".to_owned())
        }
        // Older kubelets use this as their liveness probe.
        "/health" if query.is_true("serializable") => response::whole(
            StatusCode::OK,
            response::TEXT,
            r#"{"health":"true","reason":""}"#,
        ),
        "/health" => {
            let reason = format!("STARTING: {stage}");
            not_yet(&serde_json::json!({"health": "false", "reason": reason}).to_string())
        }
        _ if path.starts_with("/v3") => gateway::refuse(&refused()),
        _ => not_yet(&format!("[-]started failed: {stage}")),
    }
}
