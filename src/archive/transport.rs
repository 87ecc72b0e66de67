//! object_store's HTTP, over this program's own network and TLS.

use super::object::BYTES_MAX;
use crate::env::network::{BoxFuture, secure_address};
use crate::env::{Network, Stream};
use anyhow::{Context as _, ensure};
use async_trait::async_trait;
use http::header::{CONTENT_LENGTH, HeaderValue, USER_AGENT};
use http::{Method, Uri};
use http_body_util::BodyExt;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::{TokioExecutor, TokioIo};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use std::net::IpAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fmt, io};
use tokio::time::timeout;

/// A server that is silent for this long counts as unreachable.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// An upload gets time for this rate.
const BYTES_PER_SECOND_MIN: u64 = 256 << 10;
/// ECS and EKS hand out a container's credentials here, and name the address in a variable.
const CONTAINER_HOSTS: [&str; 3] = ["169.254.170.2", "169.254.170.23", "[fd00:ec2::23]"];

#[derive(Clone)]
pub(super) struct Transport {
    pub(super) network: Arc<dyn Network>,
    pub(super) uses_machine_role: bool,
    pub(super) uses_container_role: bool,
}

#[derive(Debug)]
struct Service {
    client: Client<Transport, HttpRequestBody>,
    allows_http: bool,
}

impl fmt::Debug for Transport {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Transport")
    }
}

impl HttpConnector for Transport {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let allows_http = options.get_config_value(&ClientConfigKey::AllowHttp);
        Ok(HttpClient::new(Service {
            client: Client::builder(TokioExecutor::new()).build(self.clone()),
            allows_http: allows_http.is_some_and(|it| it.eq_ignore_ascii_case("true") || it == "1"),
        }))
    }
}

impl Transport {
    /// object_store falls back to the metadata service whenever it finds no credentials, so every connection is checked.
    pub(super) fn address(&self, uri: &Uri) -> io::Result<String> {
        let host = uri.host().unwrap_or_default().to_ascii_lowercase();
        let is_metadata = match host
            .trim_matches(['[', ']'])
            .parse()
            .map(|it: IpAddr| it.to_canonical())
        {
            Ok(IpAddr::V4(address)) => address.is_link_local(),
            Ok(IpAddr::V6(address)) => {
                address.is_unicast_link_local() || address.segments()[..2] == [0xfd00, 0xec2]
            }
            Err(_) => matches!(
                host.trim_end_matches('.'),
                "metadata" | "metadata.google.internal"
            ),
        };
        let is_containers = self.uses_container_role && CONTAINER_HOSTS.contains(&host.as_str());
        if is_metadata && !self.uses_machine_role && !is_containers {
            return Err(io::Error::other(format!(
                "refusing to contact the instance metadata address {host} without --archive-machine-role"
            )));
        }
        Ok(match uri.scheme_str() {
            Some("http") => format!("{host}:{}", uri.port_u16().unwrap_or(80)),
            _ => secure_address(&format!("{host}:{}", uri.port_u16().unwrap_or(443))),
        })
    }
}

impl tower::Service<Uri> for Transport {
    type Response = TokioIo<Stream>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let (network, address) = (self.network.clone(), self.address(&uri));
        Box::pin(async move { network.connect(&address?).await.map(TokioIo::new) })
    }
}

impl Connection for Stream {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

#[async_trait]
impl HttpService for Service {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let response = self.exchange(request).await;
        response.map_err(|error| {
            HttpError::new_boxed(HttpErrorKind::Interrupted, format!("{error:#}").into())
        })
    }
}

impl Service {
    /// Reads the whole response, because every one is small or a range.
    async fn exchange(&self, mut request: HttpRequest) -> anyhow::Result<HttpResponse> {
        ensure!(
            self.allows_http || request.uri().scheme_str() != Some("http"),
            "the endpoint is not encrypted: use https, or set AWS_ALLOW_HTTP=true (AZURE_ALLOW_HTTP, GOOGLE_ALLOW_HTTP)"
        );
        let bytes = request.body().content_length() as u64;
        let has_body = [Method::PUT, Method::POST].contains(request.method());
        let headers = request.headers_mut();
        headers.insert(USER_AGENT, HeaderValue::from_static("quorate"));
        if has_body {
            headers.entry(CONTENT_LENGTH).or_insert(bytes.into());
        }
        let limit = SILENCE_MAX + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN);
        let response = timeout(limit, self.client.request(request)).await;
        let (head, mut frames) = response
            .with_context(|| format!("no response in {limit:?}"))??
            .into_parts();
        let mut body = Vec::new();
        while let Some(frame) = timeout(SILENCE_MAX, frames.frame())
            .await
            .context("the response stalled")?
        {
            body.extend_from_slice(&frame?.into_data().unwrap_or_default());
            ensure!(body.len() <= BYTES_MAX, "the response is too large");
        }
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}
