//! Plain HTTP requests on a client port.
//!
//! Their handler belongs to a higher layer, so it is passed in as a value ([`HttpFallback`]). Its responses are boxed.
//! gRPC responses are not, because there can be a hundred thousand per second.

use super::window::RequestBody;
use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Request, Response, Version};
use http_body::Body;
use quorate_base::env::network::BoxFuture;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;

/// Handles plain HTTP requests. Errors are returned as responses.
pub trait HttpFallback: Send + Sync + 'static {
    fn answer(&self, request: Request<RequestBody>) -> BoxFuture<'static, Response<HttpBody>>;
}

/// The client of a connection. It is attached to each request as an extension.
#[derive(Clone, Debug, Default)]
pub struct HttpClient {
    pub address: Arc<str>,
    /// Whether the connection uses TLS.
    pub is_secure: bool,
    /// The common name in the client's certificate, if it identifies a user (`--client-cert-auth`). The gateway must
    /// not allow writes as that user: browsers present certificates automatically, so any web page that the user opens
    /// could write.
    pub common_name: Option<Arc<str>>,
}

/// A handler that attaches one client to each request.
pub(in crate::api) struct ForClient {
    pub(in crate::api) client: HttpClient,
    pub(in crate::api) http: Arc<dyn HttpFallback>,
}

impl HttpFallback for ForClient {
    fn answer(&self, mut request: Request<RequestBody>) -> BoxFuture<'static, Response<HttpBody>> {
        request.extensions_mut().insert(self.client.clone());
        self.http.answer(request)
    }
}

/// The body of a plain HTTP response.
pub type HttpBody = Pin<Box<dyn Body<Data = Bytes, Error = Infallible> + Send>>;

/// Whether a request is a gRPC call, by etcd's rule.
pub(in crate::api) fn is_call<B>(request: &Request<B>) -> bool {
    let content_type = request.headers().get(CONTENT_TYPE);
    request.version() == Version::HTTP_2
        && content_type
            .map(HeaderValue::as_bytes)
            .is_some_and(|value| value.starts_with(b"application/grpc"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_call_needs_http2_and_grpc_content_type() {
        let request = |version, content_type: &str| {
            let request = Request::builder().version(version);
            is_call(&request.header(CONTENT_TYPE, content_type).body(()).unwrap())
        };
        assert!(request(Version::HTTP_2, "application/grpc"));
        assert!(request(Version::HTTP_2, "application/grpc+proto"));
        assert!(!request(Version::HTTP_2, "application/json"));
        assert!(!request(Version::HTTP_11, "application/grpc"));
        assert!(!is_call(&Request::new(())));
    }
}
