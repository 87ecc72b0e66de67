//! The context of one call: its caller and its deadline.

use super::audit_entry::AuditEntry;
use super::relay;
use super::request_log::RequestInfo;
use super::rpc::{Rpc, Rule};
use super::service::{EtcdService, Limits};
use crate::api::grpc::deadline::Deadline;
use crate::api::messages::{credentials, status};
use http::HeaderMap;
use quorate_base::memory::Budget;
use quorate_base::types::Revision;
use quorate_node::{Credentials, Node, ReadLimits, Requester};
use quorate_store::state_machine::{Caller, Outcome};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tonic::Status;

/// The JSON gateway's extra memory for a response, as a multiple of its size. It holds the message, and the JSON, which
/// is larger because of base64.
const GATEWAY_COPIES: usize = 3;

/// A call in progress.
#[derive(Clone)]
pub(in crate::api) struct Call {
    pub(super) service: EtcdService,
    pub(super) rpc: &'static Rpc,
    pub(in crate::api) deadline: Deadline,
    /// Behind an `Arc`, because the call is cloned several times.
    pub(in crate::api) info: Arc<RequestInfo>,
    /// `Caller::Nobody` if the call needs no caller, or if the caller is identified separately for each message
    /// ([`Self::identified`]).
    pub(in crate::api) caller: Caller,
    /// Set only for streams.
    pub(super) credentials: Option<Arc<Credentials>>,
    /// The request's headers. Set only for a stream that its client wouldn't reopen, and that must therefore be held.
    pub(super) headers_for_holding: Option<Arc<HeaderMap>>,
    /// The pending audit log entry of a call that can keep running long after its caller was authorized.
    pub(super) record: AuditEntry,
    /// Whether the client wants a snapshot in Quorate's format instead of etcd's.
    pub(in crate::api) wants_own_format: bool,
    /// Whether the client accepts a snapshot from a member that has had no quorum since it started.
    pub(super) accepts_stale_backup: bool,
}

impl Call {
    pub(in crate::api) fn node(&self) -> &Arc<Node> {
        &self.service.inner.node
    }

    pub(in crate::api) fn is_on_admin_socket(&self) -> bool {
        self.service.inner.is_operator
    }

    pub(in crate::api) fn limits(&self) -> &Limits {
        &self.service.inner.limits
    }

    /// The memory budget that a write's reply must fit. The reply to a relayed write passes through two members, so the
    /// smaller of their limits applies.
    pub(in crate::api) fn reply_budget(&self) -> Budget {
        let limits = [
            self.node().replica.memory.budget().limit,
            self.service.inner.relayer.budget.limit,
        ];
        Budget {
            limit: limits.into_iter().flatten().min(),
        }
    }

    pub(in crate::api) fn remote(&self) -> Option<&str> {
        self.service.inner.remote.as_deref()
    }

    pub(in crate::api) fn requester(&self) -> Requester<'_> {
        Requester {
            remote: self.remote().unwrap_or(""),
            ticket: self.service.inner.relayer.ticket,
            outlasts_deadline: false,
        }
    }

    /// Whether this member's queues have been long for several seconds.
    pub(in crate::api) fn is_saturated(&self) -> bool {
        self.node()
            .replica
            .accounts
            .recent
            .is_saturated(self.info.begun)
    }

    /// Whether the caller has the root role, or needs none. False if this member's state is too stale to tell.
    pub(in crate::api) fn is_root(&self) -> bool {
        !self.service.is_frozen()
            && Rule::Root
                .allows(&self.node().replica.auth(), &self.caller)
                .is_ok()
    }

    /// The caller's user, or else the name in its certificate.
    pub(in crate::api) fn user(&self) -> Option<&str> {
        Some(self.service.names(&self.caller).1).filter(|it| !it.is_empty())
    }

    /// Identifies the caller again, because the credentials that opened a stream may no longer be valid.
    pub(in crate::api) async fn identified(&self, deadline: Deadline) -> Result<Caller, Status> {
        let Some(credentials) = &self.credentials else {
            return Ok(self.caller.clone());
        };
        self.check_users_are_current(credentials).await?;
        let caller = self.node().auth.identify(credentials, deadline.at).await;
        if let Ok(caller) = &caller {
            self.info.tab.set_caller(caller);
        }
        self.info.tab.charge_request();
        caller.map_err(|error| status::failed(error, deadline))
    }

    /// Fails if the caller of a stream has logged out since it was identified.
    pub(in crate::api) fn check_logged_in(&self) -> Result<(), Status> {
        let token = self.credentials.as_ref().and_then(|it| it.token.as_deref());
        match token.map(|it| self.node().auth.has_logged_out(it)) {
            None | Some(Ok(false)) => Ok(()),
            Some(Ok(true)) => Err(status::must_reauthenticate()),
            Some(Err(error)) => Err(status::failed(error, self.deadline)),
        }
    }

    /// Identifies and authorizes the caller of a unary call.
    pub(super) async fn authorize(
        &mut self,
        rule: Rule,
        headers: &HeaderMap,
    ) -> Result<(), Status> {
        let common_name = self.service.inner.common_name.as_ref();
        let shown = credentials::extract(headers, common_name);
        self.check_users_are_current(&shown).await?;
        let caller = self.node().auth.identify(&shown, self.deadline.at).await;
        self.caller =
            caller.map_err(|error| rule.convert_error(status::failed(error, self.deadline)))?;
        self.info.tab.set_caller(&self.caller);
        self.check(rule).await
    }

    /// Identifies and authorizes the caller of a long-running call.
    pub(super) async fn authorize_stream(&mut self, rule: Rule) -> Result<(), Status> {
        let deadline = self.next_deadline();
        let caller = self.identified(deadline).await;
        self.caller = caller.map_err(|status| rule.convert_error(status))?;
        self.check(rule).await
    }

    async fn check(&self, rule: Rule) -> Result<(), Status> {
        let caller = &self.caller;
        let judged = self
            .node()
            .auth
            .authorize(|auth| rule.allows(auth, caller), self.deadline.at);
        judged.await.map_err(|error| {
            // A member that is still starting may not know a user that was added while it was down. If another member
            // can answer this call, return an error that makes the client retry there.
            let is_unsure = !self.node().availability.now().has_started()
                && caller.name().is_some()
                && !relay::is_local(self.rpc.path);
            match is_unsure {
                true => status::no_quorum(),
                false => status::failed(error, self.deadline),
            }
        })
    }

    /// The remaining part of the client's timeout.
    pub(super) fn time_left(&self, allowed: Option<Duration>) -> Option<Duration> {
        allowed.map(|allowed| allowed.saturating_sub(self.info.begun.elapsed()))
    }

    /// The size of the encoded request, or 0 for a stream.
    pub(in crate::api) fn message_bytes(&self) -> usize {
        self.info.message_bytes
    }

    /// The limits for a read whose result is in memory `copies` times while it is encoded.
    pub(in crate::api) fn read_limits(&self, copies: usize) -> ReadLimits<'_> {
        let (memory, (remote, user)) = (&self.info.memory, self.service.names(&self.caller));
        ReadLimits {
            deadline: self.deadline.at,
            client_deadline: self.info.client_deadline,
            copies: copies + usize::from(memory.is_for_gateway) * GATEWAY_COPIES,
            connection: self.service.inner.connection,
            is_flood: self.service.inner.standing.is_flood(),
            user,
            remote,
        }
    }

    /// Completes an applied transaction by running its long reads, which the state machine leaves to the client's own
    /// member.
    pub(in crate::api) async fn finish(
        &self,
        (revision, outcome): (Revision, Outcome),
    ) -> Result<(Revision, Outcome), Status> {
        let (reads, reserved) = (&self.node().reads, || self.info.memory.take());
        let finished = reads.finish(outcome, reserved, self.reply_budget(), self.read_limits(1));
        let finished = finished.await;
        let (outcome, memory) = finished.map_err(|it| status::failed(it, self.deadline))?;
        if let Some(reservation) = memory {
            self.info.memory.keep(reservation);
        }
        Ok((revision, outcome))
    }

    /// Starts the server's timeout again, but keeps the client's deadline.
    pub(in crate::api) fn renewed_deadline(&self) -> Deadline {
        self.extended_deadline(Duration::ZERO)
    }

    /// Like `renewed_deadline`, but adds `extra` to the server's timeout.
    pub(in crate::api) fn extended_deadline(&self, extra: Duration) -> Deadline {
        let now = Instant::now();
        let left = self.info.client_deadline.map(|it| it - now);
        let extra = extra + self.node().reads.time_behind_deletion();
        Deadline::new(now, left, self.limits().request_timeout + extra)
    }

    /// A fresh server-side deadline for a stream's next operation.
    pub(in crate::api) fn next_deadline(&self) -> Deadline {
        Deadline::new(Instant::now(), None, self.limits().request_timeout)
    }
}
