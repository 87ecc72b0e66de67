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

/// The member that a majority follows. During an election, this waits for the winner.
pub(super) async fn find(members: &Mutex<Members>, network: &Arc<dyn Network>) -> Result<usize> {
    let places = members.lock().places;
    let majority = places.count() / 2 + 1;
    let deadline = Instant::now() + ELECTION_WAIT;
    loop {
        let usable = members.lock().usable();
        ensure!(
            usable.len() >= majority,
            "there is no leader, because too few members are running and connected"
        );
        let calls = usable.into_iter().map(|member| {
            let mut observer = ExternalObserver::new(network, places.peer(member));
            async move { Some((member, observer.inspect(false, CALL_TIMEOUT).await.ok()?)) }
        });
        let reports: Vec<_> = join_all(calls).await.into_iter().flatten().collect();
        for (member, report) in &reports {
            let following = reports.iter().filter(|it| it.1.leader == report.member_id);
            if report.role == "leader" && following.count() >= majority {
                return Ok(*member);
            }
        }
        ensure!(
            Instant::now() < deadline,
            "no leader was elected within {ELECTION_WAIT:?}"
        );
        sleep(POLL_INTERVAL).await;
    }
}
