//! Calls to the other pods during startup.

use super::pods::Pods;
use crate::start::Start;
use crate::start::fetch::fetch;
use http::Request;
use http::header::HOST;
use http_body_util::Empty;
use quorate_base::config::{Config, StatefulSet};
use quorate_base::env::Network;
use quorate_base::env::network::without_security;
use quorate_base::types::ClusterId;
use quorate_proto::peer::InspectRequest;
use quorate_proto::peer::peer_client::PeerClient;
use quorate_raft::{AddressBook, LinkTimes, anonymous_client};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use tonic::transport::Channel;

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

pub(super) struct Others {
    pub pods: Pods,
    book: AddressBook,
    plain: Arc<dyn Network>,
    /// Uses the peer certificates.
    network: Arc<dyn Network>,
    election_timeout: Duration,
}

impl Others {
    pub(super) fn of(start: &Start<'_>, set: &StatefulSet) -> anyhow::Result<Self> {
        Ok(Self {
            pods: Pods::of(set, start.config)?,
            book: AddressBook::new(start.config.peer_dial.clone()),
            plain: start.env.network.clone(),
            network: start.peer_env.network.clone(),
            election_timeout: start.config.election_timeout,
        })
    }

    fn addresses(&self, pod: u32) -> Vec<String> {
        self.book.addresses(&self.pods.peer_urls(pod))
    }

    pub(super) fn client(&self, pod: u32) -> PeerClient<Channel> {
        let times = LinkTimes::from_election_timeout(self.election_timeout);
        anonymous_client(self.network.clone(), self.addresses(pod), times)
    }

    /// Returns `None` if the pod doesn't respond or isn't a member yet.
    pub(super) async fn cluster_of(&self, pod: u32) -> Option<ClusterId> {
        let mut client = self.client(pod);
        let asked = quorate_raft::ask(
            self.election_timeout * CALL_ELECTION_TIMEOUTS,
            client.inspect(InspectRequest::default()),
        );
        let answer = asked.await.answer()?;
        // In term 0, an initial member hasn't seen an election yet, so its cluster doesn't really exist.
        (answer.term > 0).then_some(answer.cluster_id)
    }

    /// Probes a pod's peer port, and waits up to `limit` for each step.
    pub(super) async fn port(&self, pod: u32, limit: Duration) -> Port {
        let mut best = Port::Unreachable;
        for address in self.addresses(pod) {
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
        let stream = match timeout(limit, self.network.connect(address)).await {
            Ok(Ok(stream)) => stream,
            Ok(Err(_)) => return Port::Rejects,
            Err(_) => return Port::Open,
        };
        let request = Request::get("/version").header(HOST, "quorate");
        let request = request.body(Empty::new()).expect("the request is constant");
        match timeout(limit, fetch(stream, request)).await {
            Ok(Ok(_)) => Port::Open,
            Err(_) if without_tls.is_none() => Port::Open,
            // Silence after the TLS handshake counts as a rejection too. The other pod is still checking this pod's
            // address against DNS.
            Ok(Err(_)) | Err(_) => Port::Rejects,
        }
    }
}
