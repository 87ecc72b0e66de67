//! Tracks the current leader, so that requests can be sent to it.

use super::election::state::ElectionState;
use crate::type_config::{MemberNode, Membership, TypeConfig};
use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use quorate_base::telemetry::metrics::Counter;
use quorate_base::types::NodeId;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

type ServerMetrics = WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>;

/// Where to send a request that only the leader can serve.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaderHint {
    Me,
    Other(NodeId, MemberNode),
    Unknown,
}

/// Tracks the current leader. Cheap but possibly outdated, so safety must not depend on it.
pub struct LeaderWatch {
    metrics: ServerMetrics,
    /// See [`announce_changes`].
    changes: watch::Receiver<()>,
    election: Arc<ElectionState>,
}

impl LeaderWatch {
    pub(super) fn new(
        metrics: ServerMetrics,
        changes: watch::Receiver<()>,
        election: Arc<ElectionState>,
    ) -> Self {
        Self {
            metrics,
            changes,
            election,
        }
    }

    /// The current leader. [`Self::changed`] reports changes after this call.
    pub fn hint(&mut self) -> LeaderHint {
        self.hint_and_term().0
    }

    /// Like [`Self::hint`], but also returns the leader's term.
    pub fn hint_and_term(&mut self) -> (LeaderHint, u64) {
        self.changes.mark_unchanged();
        let metrics = self.metrics.borrow_watched();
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

    /// Waits until the leader, the term, this member's role or the membership has changed since the last
    /// [`Self::hint`], or until the timeout expires.
    pub async fn changed(&mut self, wait_max: Duration) {
        // The caller checks again after either a change or a timeout.
        if let Ok(Err(_)) = timeout(wait_max, self.changes.changed()).await {
            // Consensus has stopped, so nothing will change. Sleep to keep the caller from spinning.
            sleep(wait_max).await;
        }
    }

    /// Counts leader changes until consensus stops. Several changes in quick succession might count as one.
    pub async fn count_changes(mut self, changes: Arc<Counter>) {
        let mut leader = None;
        loop {
            self.changes.mark_unchanged();
            let now = self.metrics.borrow_watched().current_leader;
            if now.is_some() && now != leader {
                changes.increment();
            }
            leader = now;
            if self.changes.changed().await.is_err() {
                return;
            }
        }
    }
}

/// Signals `changes` when leadership or the membership changes, and closes it when consensus stops. A new membership is
/// passed to `adopt` before the signal.
///
/// Only this task waits on openraft's server metrics, because on a follower they change with every heartbeat and entry.
pub(super) async fn announce_changes(
    mut metrics: ServerMetrics,
    election: Arc<ElectionState>,
    changes: watch::Sender<()>,
    adopt: impl Fn(&Membership),
) {
    let (mut known_leadership, mut known_membership) = (None, None);
    loop {
        let (leadership, membership) = {
            let now = metrics.borrow_and_update();
            let leadership = (now.vote, now.state, now.current_leader);
            (Some(leadership), now.membership_config.clone())
        };
        if *membership.log_id() != known_membership {
            adopt(membership.membership());
        }
        if (leadership, *membership.log_id()) != (known_leadership, known_membership) {
            (known_leadership, known_membership) = (leadership, *membership.log_id());
            changes.send_replace(());
        }
        tokio::select! {
            biased;
            () = election.new_leader.notified() => changes.send_replace(()),
            changed = metrics.changed() => {
                if changed.is_err() {
                    return;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::type_config::vote_of;
    use openraft::async_runtime::watch::WatchSender;
    use openraft::metrics::SerdeInstant;
    use openraft::type_config::TypeConfigExt;
    use tokio::time::Instant;

    /// Whether the watch wakes up before its timeout. The clock is paused, so it advances only if the timeout expires.
    async fn wakes(watch: &mut LeaderWatch) -> bool {
        let begun = Instant::now();
        watch.changed(Duration::from_secs(1)).await;
        watch.hint();
        begun.elapsed().is_zero()
    }

    #[tokio::test(start_paused = true)]
    async fn new_leader_wakes_a_watch_but_a_heartbeat_does_not() {
        let (openraft, metrics) = TypeConfig::watch_channel(RaftServerMetrics::<TypeConfig> {
            id: 1,
            vote: vote_of(0, 1, false),
            state: openraft::ServerState::Follower,
            current_leader: None,
            last_leader_contact: None,
            membership_config: Arc::default(),
            committed_membership_config: Arc::default(),
        });
        let election = Arc::new(ElectionState::new(0, Duration::from_millis(300)));
        let (sender, changes) = watch::channel(());
        let announce = announce_changes(metrics.clone(), election.clone(), sender, |_| {});
        let announcer = tokio::spawn(announce);
        let mut watch = LeaderWatch::new(metrics, changes, election.clone());
        wakes(&mut watch).await;
        let report = |term, leader| {
            openraft.send_if_modified(|now| {
                (now.vote, now.current_leader) = (vote_of(term, leader, true), Some(leader));
                now.last_leader_contact = Some(SerdeInstant::new(TypeConfig::now()));
                true
            })
        };

        election.renew(&vote_of(2, 3, true));
        assert!(wakes(&mut watch).await, "a hung disk can't save the vote");
        assert_eq!(watch.hint_and_term().1, 2);
        report(2, 3);
        assert!(wakes(&mut watch).await, "the vote was saved");

        election.renew(&vote_of(2, 3, true));
        report(2, 3);
        assert!(!wakes(&mut watch).await, "another heartbeat");

        report(3, 3);
        assert!(wakes(&mut watch).await, "the leader was elected again");
        drop(openraft);
        announcer.await.unwrap();
    }
}
