//! One call: who asks, and until when.

use super::record::Record;
use super::relay;
use super::request_log::Question;
use super::rpc::{Rpc, Rule};
use super::service::{EtcdService, Limits};
use super::writers::Client;
use crate::api::grpc::deadline::Deadline;
use crate::api::messages::{credentials, status};
use crate::node::{Credentials, Node};
use crate::state_machine::Caller;
use http::HeaderMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tonic::Status;

/// One call on its way through.
#[derive(Clone)]
pub(in crate::api) struct Call {
    pub(super) service: EtcdService,
    pub(super) rpc: &'static Rpc,
    pub(in crate::api) deadline: Deadline,
    /// Apart, because a call is kept in several places.
    pub(in crate::api) question: Arc<Question>,
    /// Who asks; nobody where that does not matter, or is found out for each message ([`Self::identified`]).
    pub(in crate::api) caller: Caller,
    /// Of a stream.
    pub(super) credentials: Option<Arc<Credentials>>,
    /// Of a call that may go on long after its caller was let in.
    pub(super) record: Record,
    /// The client wants a snapshot in Quorate's format instead of etcd's.
    pub(in crate::api) wants_own_format: bool,
}

impl Call {
    pub(in crate::api) fn node(&self) -> &Arc<Node> {
        &self.service.inner.node
    }

    pub(in crate::api) fn limits(&self) -> &Limits {
        &self.service.inner.limits
    }

    pub(in crate::api) fn remote(&self) -> Option<&str> {
        self.service.inner.remote.as_deref()
    }

    /// The client's address without its port.
    pub(in crate::api) fn address(&self) -> &str {
        host(self.remote().unwrap_or(""))
    }

    /// Counts this call as a write by its client.
    pub(in crate::api) fn count_write(&self) {
        let inner = &self.service.inner;
        let remote = self.remote().unwrap_or("");
        let user = self.caller.name().unwrap_or("");
        let own = &mut inner.own_counters.lock();
        inner.writers.count(own, remote, user, self.question.begun);
    }

    /// The clients that recently sent the most writes to this member.
    pub(in crate::api) fn busiest_writers(&self, limit: usize) -> Vec<(Client, u64)> {
        let writers = &self.service.inner.writers;
        writers.busiest(limit, self.question.begun)
    }

    /// Who asks now: what a stream was opened with may be over.
    pub(in crate::api) async fn identified(&self, deadline: Deadline) -> Result<Caller, Status> {
        let Some(credentials) = &self.credentials else {
            return Ok(self.caller.clone());
        };
        let caller = self.node().auth.identify(credentials, deadline.at).await;
        caller.map_err(|error| status::failed(error, deadline))
    }

    /// Finds out who makes a unary call, and whether it may.
    pub(super) async fn let_in(&mut self, rule: Rule, headers: &HeaderMap) -> Result<(), Status> {
        let common_name = self.service.inner.common_name.as_ref();
        let shown = credentials::shown(headers, common_name);
        let caller = self.node().auth.identify(&shown, self.deadline.at).await;
        self.caller = caller.map_err(|error| rule.said(status::failed(error, self.deadline)))?;
        self.check(rule).await
    }

    /// The same of a call that goes on.
    pub(super) async fn let_in_stream(&mut self, rule: Rule) -> Result<(), Status> {
        let deadline = self.next_deadline();
        let caller = self.identified(deadline).await;
        self.caller = caller.map_err(|status| rule.said(status))?;
        self.check(rule).await
    }

    async fn check(&self, rule: Rule) -> Result<(), Status> {
        let caller = &self.caller;
        let judged = self
            .node()
            .auth
            .judge(|rights| rule.allows(rights, caller), self.deadline.at);
        judged.await.map_err(|error| {
            // The user may have been added while this member was down, and any other member can answer.
            let is_unsure = !self.node().availability.now().has_started()
                && caller.name().is_some()
                && !relay::is_local(self.rpc.path);
            match is_unsure {
                true => status::no_quorum(),
                false => status::failed(error, self.deadline),
            }
        })
    }

    /// What is left of the time that the client allowed.
    pub(super) fn time_left(&self, allowed: Option<Duration>) -> Option<Duration> {
        allowed.map(|allowed| allowed.saturating_sub(self.question.begun.elapsed()))
    }

    /// The encoded request; 0 on a stream.
    pub(in crate::api) fn message_bytes(&self) -> usize {
        self.question.message_bytes
    }

    /// A new deadline of our own, for one more piece of work of a stream.
    pub(in crate::api) fn next_deadline(&self) -> Deadline {
        Deadline::new(Instant::now(), None, self.limits().request_timeout)
    }
}

/// An address without its port.
pub(in crate::api) fn host(remote: &str) -> &str {
    remote.rsplit_once(':').map_or(remote, |(host, _)| host)
}
