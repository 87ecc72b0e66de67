//! Channels to endpoints, opened when first needed.

use super::endpoint::address;
use super::error::{ClientError, ENDPOINT};
use http::Uri;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use quorate_base::env::Network;
use quorate_base::env::network::without_security;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};
use tower::service_fn;

/// Tells members that this client retries a rejected call, so they needn't hold it.
pub const USER_AGENT: &str = "quorate-client";
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(6);
/// The largest window that HTTP/2 allows. Unread streams must not block the other calls. h2 also closes the connection
/// once its unread messages, at 256 bytes each, add up to half of this.
const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;

/// One endpoint and the channel to it, if there is one.
pub(super) struct Connection {
    pub(super) address: String,
    network: Arc<dyn Network>,
    dial_timeout: Duration,
    channel: Mutex<Option<Channel>>,
}

impl Connection {
    /// `endpoint` is in any form that [`address`] accepts. An invalid one is only reported when it is dialed.
    pub(super) fn new(network: Arc<dyn Network>, endpoint: &str, dial_timeout: Duration) -> Self {
        Self {
            address: address(endpoint).unwrap_or_else(|_| endpoint.to_owned()),
            network,
            dial_timeout,
            channel: Mutex::new(None),
        }
    }

    /// Returns the channel, and dials first if needed. An error means that nothing was sent.
    pub(super) async fn channel(&self) -> Result<Channel, String> {
        if let Some(channel) = self.channel.lock().clone() {
            return Ok(channel);
        }
        // The HTTP/2 authority for requests. A Unix socket has none, so use a placeholder.
        let place = without_security(&self.address).unwrap_or(&self.address);
        let authority = match place.starts_with("unix:") {
            true => "localhost",
            false => place,
        };
        let uri = format!("http://{authority}");
        let endpoint = Endpoint::from_shared(uri)
            .and_then(|it| it.user_agent(USER_AGENT))
            .map_err(|error| error.to_string())?
            .connect_timeout(self.dial_timeout)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            // By default, the connection closes after 1,024 responses to calls that were already canceled.
            .http2_max_local_error_reset_streams(None)
            .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
            .keep_alive_timeout(KEEP_ALIVE_TIMEOUT);
        let network = Arc::clone(&self.network);
        let address = self.address.clone();
        let connect = service_fn(move |_: Uri| {
            let network = Arc::clone(&network);
            let address = address.clone();
            async move { Ok::<_, io::Error>(TokioIo::new(network.connect(&address).await?)) }
        });
        let connecting = endpoint.connect_with_connector(connect);
        let channel = tokio::time::timeout(self.dial_timeout, connecting)
            .await
            .map_err(|_| "dial timed out".to_owned())?
            .map_err(|error| error.to_string())?;
        *self.channel.lock() = Some(channel.clone());
        Ok(channel)
    }

    /// Converts an error status for the caller, and tags it so that [`ClientError::endpoint`] returns this endpoint.
    pub(super) fn refusal(&self, mut status: Status) -> ClientError {
        if let Ok(address) = self.address.parse() {
            status.metadata_mut().insert(ENDPOINT, address);
        }
        status.into()
    }

    /// Drops the channel, so that the next call dials again.
    pub(super) fn forget(&self) {
        *self.channel.lock() = None;
    }
}
