//! The connection to one endpoint, which is opened when first needed, and avoided after it has failed.

use super::endpoint::address;
use super::error::{ClientError, ENDPOINT};
use super::link::Link;
use parking_lot::Mutex;
use quorate_base::env::Network;
use quorate_base::env::network::without_security;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

/// An endpoint that is avoided is tested at most this often, and only while the client makes calls.
const TEST_PAUSE: Duration = Duration::from_millis(250);
/// How long calls prefer other endpoints after a member has said that it can't serve.
const REST: Duration = Duration::from_secs(1);
/// How long a member has to answer a probe before its link is given up.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1500);
/// The probe timeout if the client has only one endpoint.
///
/// It is longer, because the endpoint may be one member behind a slow network, where reconnecting would only be slower.
/// But it is finite, because the endpoint is often a load balancer, where reconnecting may reach a live member.
const SOLE_PROBE_TIMEOUT: Duration = Duration::from_secs(4);

/// One endpoint and the link to it, if there is one.
pub(super) struct Connection {
    pub(super) address: String,
    network: Arc<dyn Network>,
    dial_timeout: Duration,
    /// Whether the client has other endpoints.
    has_alternatives: bool,
    link: Mutex<Option<Link>>,
    is_avoided: AtomicBool,
    is_tested: AtomicBool,
    rests_until: Mutex<Option<Instant>>,
    /// Why the latest dial or test has failed.
    failure: Mutex<Option<String>>,
}

impl Connection {
    /// `endpoint` is in any form that [`address`] accepts. An invalid one is only reported when it is dialed.
    pub(super) fn new(
        network: Arc<dyn Network>,
        endpoint: &str,
        dial_timeout: Duration,
        has_alternatives: bool,
    ) -> Self {
        Self {
            address: address(endpoint).unwrap_or_else(|_| endpoint.to_owned()),
            network,
            dial_timeout,
            has_alternatives,
            link: Mutex::new(None),
            is_avoided: AtomicBool::new(false),
            is_tested: AtomicBool::new(false),
            rests_until: Mutex::new(None),
            failure: Mutex::new(None),
        }
    }

    /// Returns the link, and dials first if needed. `None` means that nothing was sent.
    pub(super) async fn link(self: &Arc<Self>) -> Option<Link> {
        if let Some(link) = self.link.lock().clone()
            && !link.channel.is_closed()
        {
            return Some(link);
        }
        let connection = Arc::downgrade(self);
        let forget = move || connection.upgrade().iter().for_each(|it| it.forget());
        let patience = match self.has_alternatives {
            true => PROBE_TIMEOUT,
            false => SOLE_PROBE_TIMEOUT,
        };
        // Boxed, because few calls dial.
        let dial = Box::pin(Link::dial(
            self.network.as_ref(),
            &self.address,
            patience,
            Box::new(forget),
        ));
        let dialed = timeout(self.dial_timeout, dial).await;
        let dialed = dialed.unwrap_or_else(|_| Err("dial timed out".to_owned()));
        *self.failure.lock() = dialed.as_ref().err().cloned();
        match &dialed {
            Ok(link) => *self.link.lock() = Some(link.clone()),
            Err(_) => self.is_avoided.store(true, Relaxed),
        }
        dialed.ok()
    }

    /// Converts an error status for the caller, and tags it so that [`ClientError::endpoint`] returns this endpoint.
    pub(super) fn refusal(&self, mut status: Status) -> ClientError {
        if let Ok(address) = self.address.parse() {
            status.metadata_mut().insert(ENDPOINT, address);
        }
        status.into()
    }

    /// Drops the link. Calls prefer the other endpoints until this one has passed a [test](Self::test).
    pub(super) fn forget(&self) {
        *self.link.lock() = None;
        self.is_avoided.store(true, Relaxed);
    }

    /// Avoids this endpoint for `REST`, because its member can't serve, for example without a leader. `forget` wouldn't
    /// work here, because such a member still passes a test.
    pub(super) fn rest(&self) {
        *self.rests_until.lock() = Some(Instant::now() + REST);
    }

    /// Whether calls should use another endpoint. After a failure, this also tests the endpoint in the background. The
    /// test makes a call, because the kernel accepts connections even for a frozen process.
    pub(super) fn is_avoided(self: &Arc<Self>) -> bool {
        let is_avoided = self.has_alternatives && self.is_avoided.load(Relaxed);
        if is_avoided && !self.is_tested.swap(true, Relaxed) {
            let connection = self.clone();
            tokio::spawn(async move {
                if !connection.test().await {
                    sleep(TEST_PAUSE).await;
                }
                connection.is_tested.store(false, Relaxed);
            });
        }
        let mut rests_until = self.rests_until.lock();
        rests_until.take_if(|it| *it <= Instant::now());
        is_avoided || rests_until.is_some()
    }

    /// Whether the member responds to a call.
    pub(super) async fn test(self: &Arc<Self>) -> bool {
        let Some(link) = self.link().await else {
            return false;
        };
        let mut failure = link.probe(self.dial_timeout).await.err();
        if let Some(failure) = &mut failure
            && link.channel.is_closed()
            && without_security(&self.address).is_none()
        {
            failure.push_str(", perhaps because it uses TLS");
        }
        let has_passed = failure.is_none();
        match has_passed {
            true => self.is_avoided.store(false, Relaxed),
            false => self.forget(),
        }
        *self.failure.lock() = failure;
        has_passed
    }

    pub(super) fn failure(&self) -> Option<String> {
        self.failure.lock().clone()
    }
}
