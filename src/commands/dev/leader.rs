//! Finds the leader for a script. The page's data won't do, because it can be a second old while the page is closed.

use super::members::Members;
use super::observer::ExternalObserver;
use anyhow::{Result, ensure};
use futures_util::future::join_all;
use parking_lot::Mutex;
use quorate_base::env::Network;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Long enough for an election on a busy machine.
const ELECTION_WAIT: Duration = Duration::from_secs(30);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const TOO_FEW: &str = "there is no leader, because too few members are running and connected";

/// The member that a majority follows. During an election, this waits for the winner.
pub(super) async fn find(members: &Mutex<Members>, network: &Arc<dyn Network>) -> Result<usize> {
    let places = members.lock().places;
    let deadline = Instant::now() + ELECTION_WAIT;
    loop {
        let usable = members.lock().usable();
        ensure!(!usable.is_empty(), TOO_FEW);
        let calls = usable.iter().map(|member| {
            let mut observer = ExternalObserver::new(network, places.peer(*member));
            async move { Some((*member, observer.inspect(false, CALL_TIMEOUT).await.ok()?)) }
        });
        let reports: Vec<_> = join_all(calls).await.into_iter().flatten().collect();
        let newest = reports
            .iter()
            .max_by_key(|it| it.1.applied.map(|at| at.index));
        let voters = newest.map(|it| it.1.voters.clone()).unwrap_or_default();
        let own = {
            let members = members.lock();
            Vec::from_iter(members.listed().into_iter().map(|it| (it, members.id(it))))
        };
        // A voter that the user has started isn't asked, so it counts as running and as following any leader.
        let foreign = Vec::from_iter(voters.iter().filter(|id| own.iter().all(|it| it.1 != **id)));
        let is_majority = |count: usize| 2 * (count + foreign.len()) > voters.len();
        let is_ready = |it: &&(usize, u64)| usable.contains(&it.0) && voters.contains(&it.1);
        ensure!(
            voters.is_empty() || is_majority(own.iter().filter(is_ready).count()),
            TOO_FEW
        );
        for (member, report) in &reports {
            let following = reports
                .iter()
                .filter(|it| it.1.leader == report.leader && voters.contains(&it.1.member_id));
            if !is_majority(following.count()) {
                continue;
            }
            if report.role == "leader" && report.leader == report.member_id {
                return Ok(*member);
            }
            ensure!(
                !foreign.contains(&&report.leader),
                "the leader is a member that you started, so quorate dev can't inject faults into it"
            );
        }
        ensure!(
            Instant::now() < deadline,
            "no leader was elected within {ELECTION_WAIT:?}"
        );
        sleep(POLL_INTERVAL).await;
    }
}
