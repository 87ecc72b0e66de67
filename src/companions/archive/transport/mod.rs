//! An HTTP client for object_store that uses Quorate's own network and TLS layers.
//!
//! | file | what |
//! |---|---|
//! | [`progress`] [`proxy`] | time limits; proxies |
//! | [`signing`] | checksums on uploads |
//! | [`pages`] [`replies`] | checking listings; ranges and the wrong region |

mod pages;
mod progress;
mod proxy;
mod replies;
mod signing;

pub(super) use proxy::{Proxies, Tunnels};
pub(super) use signing::Signer;

use super::object::BYTES_MAX;
use anyhow::{bail, ensure};
use async_trait::async_trait;
use bytes::Bytes;
use http::header::{
    AUTHORIZATION, CONTENT_LENGTH, HeaderValue, PROXY_AUTHORIZATION, RANGE, USER_AGENT,
};
use http::{Method, Response, StatusCode, Uri};
use http_body_util::BodyExt;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioIo;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use pages::Page;
use progress::{SILENCE_MAX, Watched};
use proxy::Proxy;
use quorate_base::env::Network;
use quorate_base::env::network::{BoxFuture, secure_address, without_security};
use quorate_base::env::tasks::Executor;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::{fmt, io};
use tokio::time::timeout;

/// The addresses at which ECS and EKS serve a container's credentials. An environment variable says which one to use.
const CONTAINER_HOSTS: [&str; 3] = ["169.254.170.2", "169.254.170.23", "[fd00:ec2::23]"];

/// The network, and which addresses on it are allowed.
#[derive(Clone)]
pub(super) struct Transport {
    pub(super) network: Arc<dyn Network>,
    pub(super) uses_machine_role: bool,
    pub(super) uses_container_role: bool,
}

/// Makes the HTTP clients for one bucket: one for its objects, and one for its credentials.
#[derive(Clone)]
pub(super) struct Connector {
    pub(super) transport: Transport,
    pub(super) proxies: Proxies,
    /// Set after the bucket's client is built, because that client finds the credentials.
    pub(super) signer: Arc<OnceLock<Signer>>,
    /// The URL that serves the container's credentials, and the token to send there, if any. `None` if there is no such
    /// URL, or if object_store reads the token from a file.
    pub(super) container: Option<(Uri, Option<HeaderValue>)>,
}

#[derive(Debug)]
struct Service {
    client: Client<Connector, HttpRequestBody>,
    connector: Connector,
    allows_http: bool,
}

impl fmt::Debug for Connector {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Connector")
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let allows_http = options.get_config_value(&ClientConfigKey::AllowHttp);
        Ok(HttpClient::new(Service {
            client: Client::builder(Executor).build(self.clone()),
            connector: self.clone(),
            allows_http: allows_http.is_some_and(|it| it.eq_ignore_ascii_case("true") || it == "1"),
        }))
    }
}

impl Transport {
    /// Returns the address to dial. object_store falls back to the metadata service whenever it finds no credentials,
    /// so every connection is checked here.
    pub(super) fn address(&self, uri: &Uri) -> io::Result<String> {
        let host = uri.host().unwrap_or_default().to_ascii_lowercase();
        let is_containers = self.uses_container_role && CONTAINER_HOSTS.contains(&host.as_str());
        if proxy::is_metadata(&host) && !self.uses_machine_role && !is_containers {
            return Err(io::Error::other(format!(
                "refusing to contact the instance metadata address {host} without --archive-machine-role"
            )));
        }
        Ok(match uri.scheme_str() {
            Some("http") => proxy::place_of(uri),
            _ => secure_address(&proxy::place_of(uri)),
        })
    }
}

impl Connector {
    /// The proxy that forwards unencrypted requests to an address. Encrypted ones use the network's tunnels instead.
    fn forwarder(&self, address: &str) -> io::Result<Option<&Proxy>> {
        let proxy = self.proxies.choose(address)?;
        Ok(proxy.filter(|_| without_security(address).is_none()))
    }

    async fn dial(self, uri: Uri) -> io::Result<TokioIo<Watched>> {
        let (network, address) = (&self.transport.network, self.transport.address(&uri)?);
        let forwarder = self.forwarder(&address)?;
        let dialed = forwarder.map_or_else(|| address.clone(), Proxy::address);
        let stream = match timeout(SILENCE_MAX, network.connect(&dialed)).await {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) => return Err(blame(forwarder, error)),
            Err(_) => return Err(blame(self.proxies.choose(&address)?, progress::stalled())),
        };
        Ok(TokioIo::new(Watched::new(stream, forwarder.is_some())))
    }
}

fn blame(proxy: Option<&Proxy>, error: io::Error) -> io::Error {
    match proxy {
        Some(proxy) => proxy.blame(&error),
        None => error,
    }
}

impl tower::Service<Uri> for Connector {
    type Response = TokioIo<Watched>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        Box::pin(self.clone().dial(uri))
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
    async fn exchange(&self, mut request: HttpRequest) -> anyhow::Result<HttpResponse> {
        ensure!(
            self.allows_http || request.uri().scheme_str() != Some("http"),
            "the endpoint is not encrypted: use https, or set AWS_ALLOW_HTTP=true (AZURE_ALLOW_HTTP, GOOGLE_ALLOW_HTTP)"
        );
        let address = self.connector.transport.address(request.uri())?;
        let forwarder = self.connector.forwarder(&address)?;
        self.complete(&mut request).await?;
        // Add this after signing, because the proxy removes it.
        if let Some(login) = forwarder.and_then(|it| it.authorization.as_ref()) {
            request
                .headers_mut()
                .insert(PROXY_AUTHORIZATION, login.clone());
        }
        let page = Page::of(&request);
        let range = replies::requested_range(request.headers());
        let region = signing::aws_scope(&request).map(|it| it.0.to_owned());

        let mut reply = self.send(request).await?;
        if reply.status().is_success() {
            if let Some(page) = page {
                *reply.body_mut() = page.checked(reply.body())?.into();
            } else if let Some(range) = range {
                replies::cut_to_range(&mut reply, &range)?;
            }
            return Ok(reply.map(Into::into));
        }
        if let Some(region) = region {
            replies::name_the_region(&mut reply, &region);
        }
        if let Some(proxy) = forwarder {
            if reply.status() == StatusCode::PROXY_AUTHENTICATION_REQUIRED {
                bail!(proxy.blame(&proxy::refusal(407, &address)));
            }
            // A proxy's own error page can quote the request, including the password.
            if replies::error_field(reply.body(), "Code").is_none() {
                *reply.body_mut() = format!("through the proxy {}", proxy.place).into();
            }
        }
        Ok(reply.map(Into::into))
    }

    /// Adds what object_store leaves out of a request.
    async fn complete(&self, request: &mut HttpRequest) -> anyhow::Result<()> {
        let bytes = request.body().content_length() as u64;
        let has_body = [Method::PUT, Method::POST].contains(request.method());
        let container = self
            .connector
            .container
            .as_ref()
            .filter(|it| it.0 == *request.uri());
        let headers = request.headers_mut();
        headers.insert(USER_AGENT, HeaderValue::from_static("quorate"));
        if has_body {
            headers.entry(CONTENT_LENGTH).or_insert(bytes.into());
        }
        if let Some((_, token)) = container {
            headers.remove(AUTHORIZATION);
            headers.extend(token.clone().map(|it| (AUTHORIZATION, it)));
        }
        let is_changed =
            pages::resolve_own_token(request)? || signing::add_checksum(request).await?;
        match self.connector.signer.get() {
            Some(signer) if is_changed => signer.sign_again(request).await,
            _ => Ok(()),
        }
    }

    /// Sends a request and buffers the whole response, which is always small or a limited byte range.
    async fn send(&self, request: HttpRequest) -> anyhow::Result<Response<Bytes>> {
        let too_large = match request.headers().contains_key(RANGE) {
            true => {
                "the store ignores the Range header, and the object is too large to read at once: copy the archive to a directory, and use a file:// URL"
            }
            false => "the response is too large",
        };
        let (head, mut frames) = self.client.request(request).await?.into_parts();
        let mut body = Vec::new();
        while let Some(frame) = frames.frame().await {
            body.extend_from_slice(&frame?.into_data().unwrap_or_default());
            ensure!(body.len() <= BYTES_MAX, too_large);
        }
        Ok(Response::from_parts(head, body.into()))
    }
}

/// A header value that debug output hides.
pub(super) fn secret(value: &str) -> anyhow::Result<HeaderValue> {
    let mut value = HeaderValue::from_str(value)?;
    value.set_sensitive(true);
    Ok(value)
}

#[cfg(test)]
mod tests;
