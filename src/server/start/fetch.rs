//! One HTTP/1.1 request, on a connection of its own.

use anyhow::anyhow;
use bytes::Bytes;
use http::{Request, StatusCode};
use http_body_util::{BodyExt, Empty, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use quorate_base::env::Stream;
use quorate_base::env::tasks::TaskSet;

/// A response. Dropping it closes the connection.
pub(super) struct Fetched {
    pub status: StatusCode,
    pub body: Incoming,
    _connection: TaskSet<hyper::Result<()>>,
}

pub(super) async fn fetch(
    stream: Stream,
    request: Request<Empty<Bytes>>,
) -> hyper::Result<Fetched> {
    let (mut sender, driver) = http1::handshake(TokioIo::new(stream)).await?;
    let mut connection = TaskSet::new();
    connection.spawn(driver);
    let (head, body) = sender.send_request(request).await?.into_parts();
    Ok(Fetched {
        status: head.status,
        body,
        _connection: connection,
    })
}

impl Fetched {
    /// The whole body. Fails if it is longer than `bytes_max`.
    pub(super) async fn bytes(&mut self, bytes_max: usize) -> anyhow::Result<Bytes> {
        let whole = Limited::new(&mut self.body, bytes_max).collect().await;
        let whole = whole.map_err(|error| anyhow!("cannot read the response: {error}"))?;
        Ok(whole.to_bytes())
    }
}
