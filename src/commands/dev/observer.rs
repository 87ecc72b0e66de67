//! Queries a member's status over its peer port, which responds even when the member has no quorum.

use anyhow::{Context as _, Result};
use quorate_base::env::Network;
use quorate_base::types::NodeId;
use quorate_node::{Member, Observation};
use quorate_proto::peer::peer_client::PeerClient;
use quorate_proto::peer::{InspectRequest, InspectResponse};
use quorate_raft::{LinkTimes, anonymous_client};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tonic::transport::Channel;

/// The members' default election timeout.
const ELECTION_TIMEOUT: Duration = Duration::from_millis(300);

/// Observes one member. Clones share the connection.
#[derive(Clone)]
pub(super) struct ExternalObserver {
    client: PeerClient<Channel>,
    /// Set by the member's first response.
    id: Option<NodeId>,
}

impl ExternalObserver {
    /// `address` is the `host:port` of the member's peer port.
    pub(super) fn new(network: &Arc<dyn Network>, address: String) -> Self {
        let times = LinkTimes::from_election_timeout(ELECTION_TIMEOUT);
        Self {
            client: anonymous_client(network.clone(), vec![address], times),
            id: None,
        }
    }

    /// Gets the member's report. `with_hash` makes the member scan its store.
    pub(super) async fn inspect(
        &mut self,
        with_hash: bool,
        limit: Duration,
    ) -> Result<InspectResponse> {
        let response = timeout(limit, self.client.inspect(InspectRequest { with_hash })).await;
        let response = response.with_context(|| format!("no answer within {limit:?}"))?;
        let report = response.context("cannot inspect the member")?.into_inner();
        self.id = Some(report.member_id);
        Ok(report)
    }

    /// Polls the member for a frame, recording its report or that it didn't respond. Returns `None` if it has never
    /// responded, because its ID is then unknown.
    pub(super) async fn look(&mut self, limit: Duration) -> Option<Observation> {
        let started = Instant::now();
        let response = self.inspect(false, limit).await.ok();
        Some(Observation {
            clock_offset_ms: None,
            member: self.id?,
            round_trip: response.is_some().then(|| started.elapsed()),
            response,
        })
    }

    /// The cluster's members, if this member can list them.
    pub(super) async fn roster(&mut self, limit: Duration) -> Option<Vec<Member>> {
        let response = timeout(limit, self.client.roster(quorate_raft::roster_request())).await;
        let members = response.ok()?.ok()?.into_inner().members;
        Some(members.into_iter().map(Into::into).collect())
    }
}
