//! State shared by all calls of a member, or of one client connection.

use super::refusal::RefusedCalls;
use super::rpc::{Learner, Rpc, Rule};
use super::tab::Standing;
use crate::api::grpc::deadline::Deadline;
use crate::api::grpc::framing::Metadata;
use crate::api::grpc::meters::CallMeters;
use crate::api::grpc::upload::Upload;
use crate::api::messages::{credentials, status};
use http::HeaderMap;
use parking_lot::Mutex;
use quorate_base::config::Config;
use quorate_base::memory::Budget;
use quorate_base::memory::Pool;
use quorate_base::telemetry::audit::AuditLog;
use quorate_node::Node;
use quorate_store::auth::ROOT;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;
use tonic::Status;

/// How far a message can exceed the request size limit. This is etcd's allowance for framing.
const RECEIVE_SLACK_BYTES: usize = 512 * 1024;

/// How long a stream can stay open if only the leader was able to verify its caller. The client then reconnects and is
/// verified again.
const CONFIRMED_LOGIN_MAX: Duration = Duration::from_secs(60);

/// Limits of the API, from the configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The maximum size of a log entry.
    pub max_request_bytes: usize,
    /// The maximum number of operations along one path through a transaction.
    pub max_txn_ops: usize,
    /// How often an idle watcher gets a progress notification, if it has requested them.
    pub watch_progress_interval: Duration,
    /// The server-side timeout for a request, as in etcd.
    pub request_timeout: Duration,
    /// Whether to record call durations in the metrics.
    pub measures_durations: bool,
    /// Reads that take longer than this are logged. The next field does the same for any unary call.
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

    /// The maximum size of a received message, and of a watch response fragment.
    pub(in crate::api) fn receive_bytes_max(&self) -> usize {
        self.max_request_bytes.saturating_add(RECEIVE_SLACK_BYTES)
    }
}

/// All gRPC services of a member. Cheap to clone.
#[derive(Clone)]
pub struct EtcdService {
    pub(super) inner: Arc<Inner>,
}

/// The settings that a member sends along with a relayed call. Calls that weren't relayed have the default value.
#[derive(Clone, Copy, Default)]
pub(super) struct Relayer {
    pub(super) budget: Budget,
    pub(super) ticket: Option<u64>,
}

pub(super) struct Inner {
    pub(super) node: Arc<Node>,
    pub(super) limits: Limits,
    pub(super) meters: Arc<CallMeters>,
    /// The client's address, if this service belongs to a connection.
    pub(super) remote: Option<Arc<str>>,
    /// The common name in the client's certificate, if certificates identify users.
    pub(super) common_name: Option<Arc<str>>,
    /// Whether the client uses the admin socket. Such a client needs no login, because it can read the data directory
    /// anyway.
    pub(super) is_operator: bool,
    pub(super) relayer: Relayer,
    pub(super) audit: Option<Arc<AuditLog>>,
    pub(super) standing: Standing,
    /// A number that distinguishes this connection from other client connections.
    pub(super) connection: u64,
    next_connection: Arc<AtomicU64>,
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
                relayer: Relayer::default(),
                audit,
                standing: Standing::default(),
                connection: 0,
                next_connection: Arc::new(AtomicU64::new(1)),
                refused: Mutex::default(),
            }),
        }
    }

    /// Returns a service for one client connection. `common_name` is set if the client's certificate identifies a user.
    pub fn for_client(&self, address: Arc<str>, common_name: Option<Arc<str>>) -> Self {
        self.for_connection(
            address,
            common_name,
            self.inner.is_operator,
            Relayer::default(),
        )
    }

    /// Like [`Self::for_client`], for one call that another member has relayed.
    pub(super) fn for_relayed(
        &self,
        address: Arc<str>,
        common_name: Option<Arc<str>>,
        relayer: Relayer,
    ) -> Self {
        self.for_connection(address, common_name, self.inner.is_operator, relayer)
    }

    /// Returns a service for the admin socket, whose clients all act as `root`.
    pub fn for_operators(&self) -> Self {
        self.for_connection(Arc::default(), None, true, Relayer::default())
    }

    fn for_connection(
        &self,
        address: Arc<str>,
        common_name: Option<Arc<str>>,
        is_operator: bool,
        relayer: Relayer,
    ) -> Self {
        let Inner {
            node,
            limits,
            meters,
            audit,
            next_connection,
            ..
        } = &*self.inner;
        let inner = Inner {
            node: node.clone(),
            limits: *limits,
            meters: meters.clone(),
            remote: Some(address),
            common_name: common_name.or_else(|| is_operator.then(|| ROOT.into())),
            is_operator,
            relayer,
            audit: audit.clone(),
            standing: Standing::default(),
            connection: next_connection.fetch_add(1, Ordering::Relaxed),
            next_connection: next_connection.clone(),
            refused: Mutex::default(),
        };
        Self {
            inner: Arc::new(inner),
        }
    }

    /// The audit log, if it is enabled.
    pub fn audit(&self) -> Option<&AuditLog> {
        self.inner.audit.as_deref()
    }

    /// The metrics of all calls.
    pub fn meters(&self) -> &CallMeters {
        &self.inner.meters
    }

    /// Whether the member was started with `--metrics extensive`.
    pub fn has_extensive_metrics(&self) -> bool {
        self.inner.limits.measures_durations
    }

    /// Whether callers must be identified and authorized.
    pub fn is_auth_enabled(&self) -> bool {
        self.inner.node.replica.is_auth_enabled()
    }

    /// For long-lived HTTP responses, returns a function that checks whether the caller in `headers` is still logged
    /// in. The function returns false when the token expires or is logged out, the user is deleted, the password
    /// changes, or authentication is enabled while the caller is anonymous.
    ///
    /// The client must have just made a successful `Status` call. A member with a full disk relies on that: it can't
    /// verify a login that is newer than its own state, but during that call it asks the leader to.
    pub async fn login_check(
        &self,
        headers: &HeaderMap,
    ) -> Result<impl Fn() -> bool + Send + use<>, Status> {
        let node = self.inner.node.clone();
        let deadline = Deadline::new(Instant::now(), None, self.inner.limits.request_timeout);
        let shown = credentials::extract(headers, None);
        let caller = node.auth.identify(&shown, deadline.at).await;
        let confirmed_until = self
            .is_frozen()
            .then(|| Instant::now() + CONFIRMED_LOGIN_MAX);
        let caller = match caller {
            Ok(caller) => Some(caller),
            Err(_) if confirmed_until.is_some() => None,
            Err(error) => return Err(status::failed(error, deadline)),
        };
        Ok(move || {
            let is_known = |caller| Rule::Named.allows(&node.replica.auth(), caller).is_ok();
            let is_confirmed = |until| Instant::now() < until && node.availability.is_frozen();
            let has_ended = |token: &str| node.auth.has_ended(token);
            (caller.as_ref().is_some_and(is_known)
                && !shown.token.as_deref().is_some_and(has_ended))
                || confirmed_until.is_some_and(is_confirmed)
        })
    }

    /// The size of the largest response, if the member has a memory limit.
    pub fn response_bytes_max(&self) -> Option<usize> {
        self.inner.node.replica.memory.budget().response_max()
    }

    /// Starts counting a request's memory.
    pub fn upload(&self) -> Upload {
        Upload::new(
            self.inner
                .node
                .replica
                .memory
                .reserve_if_limited(Pool::Requests),
        )
    }

    /// The maximum size of a request message.
    pub fn message_bytes_max(&self) -> usize {
        self.inner.limits.receive_bytes_max()
    }

    /// Checks the preconditions that apply to every call.
    pub(super) fn admit(&self, rpc: &Rpc, metadata: Metadata) -> Result<(), Status> {
        if rpc.learner == Learner::Never && self.inner.node.replica.is_learner() {
            return Err(status::not_for_learners());
        }
        let needs_leader_now = metadata.require_leader && !rpc.waits_for_leader();
        if needs_leader_now && !self.inner.node.replica.has_leader() && !self.has_detour() {
            // A member that is still starting returns `no_quorum`, because clients retry a write on another member
            // after that error, but not after `no_leader`. With etcd, clients would never reach a starting member.
            return Err(match self.inner.node.availability.now().has_started() {
                true => status::no_leader(),
                false => status::no_quorum(),
            });
        }
        Ok(())
    }
}
