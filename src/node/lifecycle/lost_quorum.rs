//! A cluster that has lost most of its members for good stands still until somebody decides what it goes on from. That
//! there is a choice, and which, is said in the survivors' logs: it is where people look at that moment.

use crate::proto::peer;
use crate::raft::{Consensus, Links};
use futures_util::future::join_all;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// Election timeouts without a leader until it is said: two machines that reboot are back by then, mostly.
const ELECTIONS_MAX: u32 = 100;
/// How often it is said again.
const SAY_EVERY: Duration = Duration::from_secs(300);

/// Runs until it is dropped.
pub(super) async fn tell(consensus: Consensus, links: Links, is_pod: bool) {
    let election = consensus.timers().election;
    let mut leader_heard = Instant::now();
    loop {
        sleep(election).await;
        if consensus.status().leader.is_some() {
            leader_heard = Instant::now();
        }
        if leader_heard.elapsed() < election * ELECTIONS_MAX {
            continue;
        }
        if let Some(text) = loss(&consensus, &links, is_pod).await {
            tracing::error!("{text}");
            sleep(SAY_EVERY).await;
        }
    }
}

/// What is to be said, if fewer voters answer than a majority.
async fn loss(consensus: &Consensus, links: &Links, is_pod: bool) -> Option<String> {
    let me = links.me().node;
    let status = consensus.status();
    let time_limit = consensus.timers().election * 2;
    // Raft's membership has names only for founding members.
    let members = consensus.members();
    let others = status.voters.iter().filter(|node| **node != me);
    let asked = others.map(async |node| {
        let member = status.membership.get_node(node)?;
        let name = members.iter().find(|listed| listed.id == *node)?.label();
        let place = format!("{name} at {}", member.peer_urls.join(","));
        let Ok(links) = links.to(*node, member) else {
            return Some(place);
        };
        let mut client = links.control;
        let answer = timeout(time_limit, client.hello(peer::HelloRequest {})).await;
        // A rejection can come from an empty directory, or from another member that has taken over the address.
        (!matches!(answer, Ok(Ok(_)))).then_some(place)
    });
    let mut silent: Vec<String> = join_all(asked).await.into_iter().flatten().collect();
    // By name, as operators list them: the numbers that order the voters are drawn at random.
    silent.sort();
    let voters = status.voters.len();
    (voters - silent.len() <= voters / 2).then(|| text(voters, &silent, is_pod))
}

fn text(voters: usize, silent: &[String], is_pod: bool) -> String {
    let first_step = match is_pod {
        true => format!("If the StatefulSet has too few pods, raise replicaCount to {voters}"),
        false => "If their addresses have changed, restart the members with the new peer URLs in \
                  --initial-advertise-peer-urls and --initial-cluster"
            .to_owned(),
    };
    format!(
        "quorum is lost: {} of {voters} voting members are not responding ({}). The cluster \
         resumes as soon as a majority is back. {first_step}. If they are gone for good: back up \
         this member (`quorate snapshot save`), stop all remaining members, and start the one \
         with the highest revision with --force-new-cluster (if that flag is still set, first \
         start it once without the flag). It keeps all its data and becomes the only member, and you can \
         then add new ones. Alternatively, create a new cluster from the backup (`quorate \
         snapshot restore`)",
        silent.len(),
        silent.join(", ")
    )
}
