//! The connection to one endpoint, which is opened when first needed, and avoided after it has failed.
//!
//! All callers share one dial and one backoff. So the number of dials doesn't depend on how many calls and streams wait,
//! and a dead endpoint doesn't delay the others.

use super::admission::{Admission, Verdict};
use super::backoff::{self, Backoff};
use super::endpoint::address;
use super::error::{ClientError, ENDPOINT};
use super::link::{Link, Purpose, cause};
use parking_lot::Mutex;
use quorate_base::env::network::without_security;
use quorate_base::env::{AddressOrder, ConnectionTraffic, Network, Randomness};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

/// An endpoint that is avoided is tested at most this often, and only while the client makes calls.
const TEST_PAUSE: Duration = Duration::from_millis(250);
/// How long calls prefer other endpoints after a member has said that it can't serve.
const REST: Duration = Duration::from_secs(1);
/// How long a member has to answer a probe before its link is given up.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1500);
/// The probe timeout if the client has only one address.
///
/// It is longer, because the endpoint may be one member behind a slow network, where reconnecting would only be slower.
/// But it is finite, because the endpoint is often a load balancer, where reconnecting may reach a live member.
const SOLE_PROBE_TIMEOUT: Duration = Duration::from_secs(4);
/// How many dials in a row each address must reject. One isn't enough, because a load balancer may have picked a single
/// misconfigured member, and a member that is stopping also hangs up.
const REJECTIONS_MIN: usize = 4;

/// How a client dials.
#[derive(Clone)]
pub(super) struct Dialer {
    pub(super) network: Arc<dyn Network>,
    pub(super) randomness: Arc<dyn Randomness>,
    pub(super) timeout: Duration,
    /// The longest pause between two dials.
    pub(super) pause_max: Duration,
    /// Whether the client has several endpoints.
    pub(super) has_alternatives: bool,
    pub(super) has_certificate: bool,
}

/// One endpoint and the links to it.
pub(super) struct Connection {
    pub(super) address: String,
    dialer: Dialer,
    order: AddressOrder,
    state: Mutex<State>,
    is_avoided: AtomicBool,
    is_tested: AtomicBool,
    rests_until: Mutex<Option<Instant>>,
}

struct State {
    /// There is more than one only if the member limits the streams on a connection.
    links: Vec<Link>,
    /// Closes when the running dial ends.
    dialing: Option<watch::Receiver<()>>,
    backoff: Backoff,
    /// When to dial again, unless the latest dial was admitted.
    next_dial: Instant,
    latest: Admission,
    /// How many dials in a row were rejected before the latest one.
    rejections: usize,
    /// Why the latest dial or test has failed.
    failure: Option<String>,
}

impl State {
    fn link(&mut self, purpose: Purpose) -> Option<Link> {
        self.links.retain(|it| !it.channel.is_closed());
        self.links.iter().find_map(|it| it.share(purpose))
    }

    fn next_dial(&self) -> Option<Instant> {
        (!self.latest.is_admitted()).then_some(self.next_dial)
    }
}

impl Connection {
    /// `endpoint` is in any form that [`address`] accepts. An invalid one is only reported when it is dialed.
    pub(super) fn new(endpoint: &str, dialer: &Dialer) -> Arc<Self> {
        Arc::new(Self {
            address: address(endpoint).unwrap_or_else(|_| endpoint.to_owned()),
            dialer: dialer.clone(),
            order: AddressOrder::default(),
            state: Mutex::new(State {
                links: Vec::new(),
                dialing: None,
                backoff: Backoff::between(backoff::SHORTEST, dialer.pause_max),
                next_dial: Instant::now(),
                latest: Admission::default(),
                rejections: 0,
                failure: None,
            }),
            is_avoided: AtomicBool::new(false),
            is_tested: AtomicBool::new(false),
            rests_until: Mutex::new(None),
        })
    }

    /// Returns a link, and dials first if that is needed and due. `None` means that nothing was sent.
    pub(super) async fn link(self: &Arc<Self>, purpose: Purpose) -> Option<Link> {
        let mut dialing = {
            let mut state = self.state.lock();
            if let Some(link) = state.link(purpose) {
                return Some(link);
            }
            match state.dialing.clone().filter(|it| it.has_changed().is_ok()) {
                Some(dialing) => dialing,
                None if state.next_dial().is_some_and(|it| it > Instant::now()) => {
                    self.avoid();
                    return None;
                }
                None => {
                    // The dial has its own task, because a caller that stops polling must not block the others.
                    let ((done, dialing), connection) = (watch::channel(()), self.clone());
                    tokio::spawn(async move {
                        connection.dial().await;
                        drop(done);
                    });
                    state.dialing.insert(dialing).clone()
                }
            }
        };
        dialing.changed().await.ok();
        self.state.lock().link(purpose)
    }

    async fn dial(self: &Arc<Self>) {
        let admission = Admission::default();
        let dialed = timeout(self.dialer.timeout, self.open(&admission)).await;
        let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, "dial timed out");
        let dialed = dialed.map_err(timed_out).flatten();
        let mut state = self.state.lock();
        match dialed {
            Ok(link) => state.links.push(link),
            Err(error) => {
                admission.record(Verdict::of_failed_dial(&error));
                state.failure = Some(cause(&error));
                self.avoid();
            }
        }
        let before = std::mem::replace(&mut state.latest, admission);
        state.rejections = before.rejection().map_or(0, |_| state.rejections + 1);
        if before.is_admitted() {
            state.backoff.reset();
        }
        state.next_dial = Instant::now() + state.backoff.next(&*self.dialer.randomness);
    }

    async fn open(self: &Arc<Self>, admission: &Admission) -> io::Result<Link> {
        let stream = self.dialer.network.connect(&self.address);
        let traffic = Arc::<ConnectionTraffic>::default();
        let stream = self.order.apply(stream).await?.counted(traffic.clone());
        let is_secure = without_security(&self.address).is_some();
        let stream = admission.observe(stream, is_secure && self.dialer.has_certificate);
        let probe_timeout = match self.dialer.has_alternatives || self.machines() > 1 {
            true => PROBE_TIMEOUT,
            false => SOLE_PROBE_TIMEOUT,
        };
        let connection = Arc::downgrade(self);
        let forget = move |link: &Link| connection.upgrade().iter().for_each(|it| it.forget(link));
        let on_silence = Box::new(forget);
        Link::over(stream, &self.address, traffic, probe_timeout, on_silence).await
    }

    /// How many members this endpoint stands for, as far as its addresses show.
    pub(super) fn machines(&self) -> usize {
        self.order.machines()
    }

    /// When the next dial is due, if there is no link and the latest dial has failed.
    pub(super) fn waits_until(&self) -> Option<Instant> {
        let mut state = self.state.lock();
        let has_link = state.link(Purpose::Call).is_some();
        state.next_dial().filter(|_| !has_link)
    }

    /// Returns `None` unless a dial has failed since `since`, and was the latest. If the endpoint keeps rejecting the
    /// TLS handshake, the inner value says why.
    pub(super) fn failed_since(&self, since: Instant) -> Option<Option<String>> {
        let state = self.state.lock();
        match state.latest.verdict_since(since)? {
            Verdict::Unreachable => Some(None),
            _ if state.rejections + 1 < REJECTIONS_MIN * self.machines() => None,
            verdict => Some(Some(verdict.rejection()?.to_owned())),
        }
    }

    /// Converts an error status for the caller, and tags it so that [`ClientError::endpoint`] returns this endpoint.
    pub(super) fn refusal(&self, mut status: Status) -> ClientError {
        if let Ok(address) = self.address.parse() {
            status.metadata_mut().insert(ENDPOINT, address);
        }
        status.into()
    }

    /// Makes calls prefer the other endpoints until this one has passed a [test](Self::test).
    pub(super) fn avoid(&self) {
        self.is_avoided.store(true, Relaxed);
    }

    /// Drops a link that has failed, and avoids the endpoint. Does nothing if that link was already replaced.
    pub(super) fn forget(&self, failed: &Link) {
        let links = &mut self.state.lock().links;
        if links.is_empty() || links.iter().any(|it| it.is(failed)) {
            links.clear();
            self.avoid();
        }
    }

    /// Avoids this endpoint for `REST`, because its member can't serve, for example without a leader. `forget` wouldn't
    /// work here, because such a member still passes a test.
    pub(super) fn rest(&self, link: &Link) {
        *self.rests_until.lock() = Some(Instant::now() + REST);
        let mut state = self.state.lock();
        if self.machines() > 1 && state.links.iter().any(|it| it.is(link)) {
            // Move on to the name's next address. The dial counts as failed, so that the backoff keeps growing if no
            // member serves.
            state.links.clear();
            state.latest = Admission::default();
        }
    }

    /// Whether calls should use another endpoint. After a failure, this also tests the endpoint in the background. The
    /// test makes a call, because the kernel accepts connections even for a frozen process.
    pub(super) fn is_avoided(self: &Arc<Self>) -> bool {
        let is_avoided = self.dialer.has_alternatives && self.is_avoided.load(Relaxed);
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
        let Some(link) = self.link(Purpose::Call).await else {
            return false;
        };
        let mut failure = link.probe(self.dialer.timeout).await.err();
        if let Some(failure) = &mut failure
            && link.channel.is_closed()
            && without_security(&self.address).is_none()
        {
            failure.push_str(", perhaps because it uses TLS");
        }
        let has_passed = failure.is_none();
        match has_passed {
            true => self.is_avoided.store(false, Relaxed),
            false => self.forget(&link),
        }
        self.state.lock().failure = failure;
        has_passed
    }

    pub(super) fn failure(&self) -> Option<String> {
        let state = self.state.lock();
        match state.latest.rejection() {
            Some(why) => Some(why.to_owned()),
            None => state
                .failure
                .clone()
                .filter(|_| !state.latest.is_admitted()),
        }
    }
}
