//! What a member answers before it serves: that it is alive, that it is not ready, and why.

use super::query::Query;
use super::{answer, gateway, site};
use crate::api::{self, HttpBody, HttpFallback};
use crate::client::NOT_SERVING;
use crate::env::network::BoxFuture;
use http::header::CONTENT_TYPE;
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use tokio::sync::watch;
use tonic::Status;

/// Answers everything on a port until the member serves there.
pub struct Starting {
    /// What the start is at.
    stage: watch::Receiver<String>,
    /// For `/metrics`, once consensus runs.
    site: Option<site::Site>,
}

impl Starting {
    pub fn new(stage: watch::Receiver<String>, site: Option<site::Site>) -> Self {
        Self { stage, site }
    }
}

impl HttpFallback for Starting {
    fn answer(&self, request: Request<Incoming>) -> BoxFuture<'static, Response<HttpBody>> {
        if let Some(site) = self
            .site
            .as_ref()
            .filter(|_| request.uri().path() == "/metrics")
        {
            return site.answer(request);
        }
        let response = page(&request, &self.stage.borrow());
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
    let refused = || Status::unavailable(format!("{NOT_SERVING}: {stage}"));
    if is_call {
        let (head, _) = api::refusal_for(request.headers(), refused()).into_parts();
        return Response::from_parts(head, answer::empty().into_body());
    }
    let (path, query) = (request.uri().path(), Query::of(request.uri().query()));
    let not_yet = |text: &str| answer::error(StatusCode::SERVICE_UNAVAILABLE, text);
    match path {
        "/version" => site::version(request.method()),
        _ if path == "/livez" || path.starts_with("/livez/") => {
            answer::plain_text(StatusCode::OK, "ok\n".to_owned())
        }
        // Older kubelets ask this one whether the member is alive.
        "/health" if query.is_true("serializable") => answer::whole(
            StatusCode::OK,
            answer::TEXT,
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
