//! Tracks the current leader, so that requests can be sent to it.

use super::election::state::ElectionState;
use crate::type_config::{MemberNode, TypeConfig};
use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use quorate_base::telemetry::metrics::Counter;
use quorate_base::types::NodeId;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Where to send a request that only the leader can serve.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaderHint {
    Me,
    Other(NodeId, MemberNode),
    Unknown,
}

/// Tracks the current leader. Cheap but possibly outdated, so safety must not depend on it.
pub struct LeaderWatch {
    metrics: WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>,
    election: Arc<ElectionState>,
}

impl LeaderWatch {
    pub(super) fn new(
        metrics: WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>,
        election: Arc<ElectionState>,
    ) -> Self {
        Self { metrics, election }
    }

    /// The current leader. [`Self::changed`] reports changes after this call.
    pub fn hint(&mut self) -> LeaderHint {
        self.hint_and_term().0
    }

    /// Like [`Self::hint`], but also returns the leader's term.
    pub fn hint_and_term(&mut self) -> (LeaderHint, u64) {
        let metrics = self.metrics.borrow_and_update();
        let newer = self.election.leader_after(metrics.vote.leader_id.term);
        let term = newer.map_or(metrics.vote.leader_id.term, |(_, term)| term);
        let hint = match newer.map(|(leader, _)| leader).or(metrics.current_leader) {
            Some(leader) if leader == metrics.id => LeaderHint::Me,
            Some(leader) => {
                let membership = metrics.membership_config.membership();
                match membership.get_node(&leader) {
                    Some(member) => LeaderHint::Other(leader, member.clone()),
                    None => LeaderHint::Unknown,
                }
            }
            None => LeaderHint::Unknown,
        };
        (hint, term)
    }

    /// Waits until leadership has changed since the last [`Self::hint`], or until the timeout expires.
    pub async fn changed(&mut self, wait_max: Duration) {
        // The caller checks again after either a change or a timeout.
        if let Ok(Err(_)) = timeout(wait_max, self.metrics.changed()).await {
            // Consensus has stopped, so nothing will change. Sleep to keep the caller from spinning.
            sleep(wait_max).await;
        }
    }

    /// Counts leader changes until consensus stops. Several changes in quick succession might count as one.
    pub async fn count_changes(mut self, changes: Arc<Counter>) {
        let mut leader = None;
        loop {
            let now = self.metrics.borrow_and_update().current_leader;
            if now.is_some() && now != leader {
                changes.increment();
            }
            leader = now;
            if self.metrics.changed().await.is_err() {
                return;
            }
        }
    }
}
