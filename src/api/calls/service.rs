//! What the calls of a member share, and those of one client.

use super::refusal::RefusedCalls;
use super::rpc::{Learner, Rpc, Rule};
use super::writers::{OwnCounters, Writers};
use crate::api::grpc::deadline::Deadline;
use crate::api::grpc::framing::Metadata;
use crate::api::grpc::meters::CallMeters;
use crate::api::messages::{credentials, status};
use crate::config::Config;
use crate::node::Node;
use crate::rights::ROOT;
use crate::telemetry::audit::AuditLog;
use http::HeaderMap;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tonic::Status;

/// What a message may be longer than a request: etcd's allowance for framing.
const RECEIVE_SLACK_BYTES: usize = 512 * 1024;

/// Limits of the API, from the configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The largest entry of the log.
    pub max_request_bytes: usize,
    /// Operations along one path of a transaction.
    pub max_txn_ops: usize,
    /// How often an idle watcher that asks for it hears of progress.
    pub watch_progress_interval: Duration,
    /// etcd's own limit on how long a request may take.
    pub request_timeout: Duration,
    /// Whether it is measured how long calls take.
    pub measures_durations: bool,
    /// What takes longer is named in the log: a read, and a call as a whole.
    pub warning_apply_duration: Duration,
    pub warning_unary_request_duration: Duration,
}

impl Limits {
    pub fn of(config: &Config) -> Self {
        Self {
            max_request_bytes: config.max_request_bytes,
            max_txn_ops: config.max_txn_ops,
            watch_progress_interval: config.watch_progress_interval,
            request_timeout: config.request_timeout(),
            measures_durations: config.extensive_metrics,
            warning_apply_duration: config.warning_apply_duration,
            warning_unary_request_duration: config.warning_unary_request_duration,
        }
    }

    /// The longest message that is taken, and the longest that a fragment may be.
    pub(in crate::api) fn receive_bytes_max(&self) -> usize {
        self.max_request_bytes.saturating_add(RECEIVE_SLACK_BYTES)
    }
}

/// All gRPC services of a member. Cheap to clone.
#[derive(Clone)]
pub struct EtcdService {
    pub(super) inner: Arc<Inner>,
}

pub(super) struct Inner {
    pub(super) node: Arc<Node>,
    pub(super) limits: Limits,
    pub(super) meters: Arc<CallMeters>,
    /// The address of the client that is served, if it is one.
    pub(super) remote: Option<Arc<str>>,
    /// Whom its certificate names, if names count.
    pub(super) common_name: Option<Arc<str>>,
    /// The client uses the admin socket, so it can read the data directory anyway.
    pub(super) is_operator: bool,
    pub(super) audit: Option<Arc<AuditLog>>,
    pub(super) writers: Arc<Writers>,
    /// Only this client's connection takes the lock, so it is never contended.
    pub(super) own_counters: Mutex<OwnCounters>,
    pub(super) refused: Mutex<RefusedCalls>,
}

impl EtcdService {
    pub(in crate::api) fn serving(
        rpcs: &'static [Rpc],
        node: Arc<Node>,
        limits: Limits,
        audit: Option<Arc<AuditLog>>,
    ) -> Self {
        let paths = rpcs.iter().map(|rpc| rpc.path);
        Self {
            inner: Arc::new(Inner {
                node,
                limits,
                meters: Arc::new(CallMeters::new(paths, limits.measures_durations)),
                remote: None,
                common_name: None,
                is_operator: false,
                audit,
                writers: Arc::new(Writers::new(Instant::now())),
                own_counters: Mutex::default(),
                refused: Mutex::default(),
            }),
        }
    }

    /// The same for one client: its address, and whom its certificate names if that counts.
    pub fn for_client(&self, address: Arc<str>, common_name: Option<Arc<str>>) -> Self {
        self.for_connection(address, common_name, self.inner.is_operator)
    }

    /// The same for the admin socket, whose clients all act as `root`.
    pub fn for_operators(&self) -> Self {
        self.for_connection(Arc::default(), None, true)
    }

    fn for_connection(
        &self,
        address: Arc<str>,
        common_name: Option<Arc<str>>,
        is_operator: bool,
    ) -> Self {
        let Inner {
            node,
            limits,
            meters,
            audit,
            writers,
            ..
        } = &*self.inner;
        let inner = Inner {
            node: node.clone(),
            limits: *limits,
            meters: meters.clone(),
            remote: Some(address),
            common_name: common_name.or_else(|| is_operator.then(|| ROOT.into())),
            is_operator,
            audit: audit.clone(),
            writers: writers.clone(),
            own_counters: Mutex::default(),
            refused: Mutex::default(),
        };
        Self {
            inner: Arc::new(inner),
        }
    }

    /// Who did what, if it is written.
    pub fn audit(&self) -> Option<&AuditLog> {
        self.inner.audit.as_deref()
    }

    /// What is counted of calls.
    pub fn meters(&self) -> &CallMeters {
        &self.inner.meters
    }

    /// Whether it matters who asks.
    pub fn is_guarded(&self) -> bool {
        self.inner.node.replica.is_guarded()
    }

    /// Returns a check for long-lived HTTP responses: is the caller in `headers` still logged in? It turns false when the
    /// user is deleted, the password changes, or authentication is enabled while the caller is anonymous.
    ///
    /// # Errors
    /// The token is invalid.
    pub async fn login_check(
        &self,
        headers: &HeaderMap,
    ) -> Result<impl Fn() -> bool + Send + use<>, Status> {
        let node = self.inner.node.clone();
        let deadline = Deadline::new(Instant::now(), None, self.inner.limits.request_timeout);
        let shown = credentials::shown(headers, None);
        let caller = node.auth.identify(&shown, deadline.at).await;
        let caller = caller.map_err(|error| status::failed(error, deadline))?;
        Ok(move || Rule::Named.allows(&node.replica.rights(), &caller).is_ok())
    }

    /// The longest message of a request.
    pub fn message_bytes_max(&self) -> usize {
        self.inner.limits.receive_bytes_max()
    }

    /// What every call must satisfy.
    pub(super) fn admit(&self, learner: Learner, metadata: Metadata) -> Result<(), Status> {
        if learner == Learner::Never && self.inner.node.replica.is_learner() {
            return Err(status::not_for_learners());
        }
        if metadata.require_leader && !self.inner.node.replica.has_leader() {
            // Clients retry a write elsewhere only after the second error. They would never meet an etcd in that state.
            return Err(match self.inner.node.availability.now().has_started() {
                true => status::no_leader(),
                false => status::no_quorum(),
            });
        }
        Ok(())
    }
}
