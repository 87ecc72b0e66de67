//! How a starting pod reaches Kubernetes and the other pods.

use super::pods::Pods;
use super::size::Kubernetes;
use crate::start::Start;
use crate::start::ask::{Asker, get_on};
use anyhow::Context;
use quorate_base::config::Config;
use quorate_base::env::Network;
use quorate_base::env::network::without_security;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// The timeout for a call, in election timeouts. The leader consults a quorum first, and may change the membership.
const CALL_ELECTION_TIMEOUTS: u32 = 5;

pub(in crate::start) fn call_timeout(config: &Config) -> Duration {
    config.election_timeout * CALL_ELECTION_TIMEOUTS
}

/// What happens to a connection to a pod's peer port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Port {
    /// The pod is down, or DNS doesn't know it yet.
    Unreachable,
    /// The pod drops the connection. With peer certificates, a member does that until DNS knows the caller's address.
    Rejects,
    /// The pod responds. Or it has bound its port, but is too busy to serve it yet.
    Open,
}

pub(in crate::start) struct Others {
    pub(super) pods: Pods,
    pub(super) kubernetes: Kubernetes,
    pub(super) asker: Asker,
    /// Doesn't use the peer certificates.
    plain: Arc<dyn Network>,
}

impl Others {
    pub(in crate::start) fn of(start: &Start<'_>) -> anyhow::Result<Self> {
        let set = start.config.stateful_set.as_ref();
        let set = set.context("there is no StatefulSet")?;
        Ok(Self {
            pods: Pods::of(set, start.config)?,
            kubernetes: Kubernetes::new(set, start.env)?,
            asker: start.asker.clone(),
            plain: start.env.network.clone(),
        })
    }

    /// Probes a pod's peer port, and waits up to `limit` for each step.
    pub(super) async fn port(&self, pod: u32, limit: Duration) -> Port {
        let mut best = Port::Unreachable;
        for address in self.asker.book.addresses(&self.pods.peer_urls(pod)) {
            best = best.max(self.port_at(&address, limit).await);
        }
        best
    }

    /// Probes one address. It uses HTTP/1.1, because a pod without a member ID doesn't serve gRPC.
    async fn port_at(&self, address: &str, limit: Duration) -> Port {
        let without_tls = without_security(address);
        let connected = timeout(limit, self.plain.connect(without_tls.unwrap_or(address)));
        if !matches!(connected.await, Ok(Ok(_))) {
            return Port::Unreachable;
        }
        let stream = match timeout(limit, self.asker.network.connect(address)).await {
            Ok(Ok(stream)) => stream,
            Ok(Err(_)) => return Port::Rejects,
            Err(_) => return Port::Open,
        };
        match timeout(limit, get_on(stream, "/version")).await {
            Ok(Ok(_)) => Port::Open,
            Err(_) if without_tls.is_none() => Port::Open,
            // Silence after the TLS handshake counts as a rejection too. The other pod is still checking this pod's
            // address against DNS.
            Ok(Err(_)) | Err(_) => Port::Rejects,
        }
    }
}
