//! Prevents a double vote at the first start of an initial member.
//!
//! A data directory that was never bootstrapped may belong to a member that voted earlier and then lost its disk. So
//! the member first asks the other initial members. If one knows its id with a different incarnation, the start fails.
//!
//! The number of responses must be a majority of all initial members, *not counting the asker* (or all the others, in a
//! cluster of one or two). Before any earlier directory of this member could vote, the same number of members had to
//! record its incarnation, and any two such sets of members intersect. As a result, the very first start of a
//! three-member cluster needs all three. Afterward two suffice, as usual. While it waits, the member reports which
//! members are missing and why.
//!
//! A restore by hand needs [only a majority](super::restored). If one has begun without this member, it joins as a latecomer.
//!
//! Pods of a StatefulSet need a response from every initial member, and give up as soon as one belongs to another
//! cluster. Each pod reads the replica count separately, so two pods can have different lists of initial members. Both
//! lists contain the first pod, so only one of them can form a cluster. A pod that gives up returns [`ClusterExists`],
//! and then asks to join instead.

use super::first_calls::{check_origin, longer};
use super::join::claim_late;
use super::progress::Progress;
use anyhow::bail;
use futures_util::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use quorate_base::types::{HexId, NodeId};
use quorate_proto::peer;
use quorate_raft::{Links, MemberNode, Pins, REMOVED, Rejection, Seen};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::sleep;

/// Pause between two attempts to reach a member that does not answer.
const RETRY: Duration = Duration::from_millis(50);

pub(super) const NO_LEADER: &str =
    "its restore began without this member, and has no leader that could admit it";

const WAS_ADDED: &str = "its cluster is running, and has added this member: restart with --initial-cluster-state existing";

/// A pod cannot bootstrap a cluster, because another pod belongs to one or is bootstrapping a different one. Nothing has
/// been written to the log.
#[derive(Debug, thiserror::Error)]
#[error("{pod} is not bootstrapping the same cluster: {response}")]
pub struct ClusterExists {
    pod: String,
    response: String,
}

/// Asks until a majority of the initial members has responded, or all of them if `together` is set.
///
/// Fails with `member ... has already been bootstrapped` if one of them knows this member with another data directory.
/// Also fails if this member was removed. With `together`, any rejection fails with [`ClusterExists`].
pub(super) async fn ask_initial_members(
    members: &BTreeMap<NodeId, MemberNode>,
    links: &Links,
    pins: &Pins,
    time_limit: Duration,
    together: bool,
    progress: &Progress,
) -> anyhow::Result<()> {
    let count = members.len() - 1;
    let needed = match together {
        true => count,
        false => (members.len() / 2 + 1).min(count),
    };
    let awaited = Awaited::new(members, pins.me().node, needed, progress.clone());
    let others = members.iter().filter(|(node, _)| **node != pins.me().node);
    let mut others: FuturesUnordered<_> = others
        .map(|(node, member)| ask(*node, member, links, pins, (time_limit, together), &awaited))
        .collect();
    for _ in 0..needed {
        match others.next().await {
            Some(answer) => answer?,
            None => bail!("no other initial member is left to contact"),
        }
        if pins.attempt().is_some() {
            break;
        }
    }
    Ok(())
}

/// The initial members that have not responded yet, and why.
struct Awaited {
    /// For each id: the member's name and URLs, and the last error.
    silent: Mutex<BTreeMap<NodeId, (String, String)>>,
    own_urls: Vec<String>,
    count: usize,
    needed: usize,
    progress: Progress,
}

impl Awaited {
    fn new(
        members: &BTreeMap<NodeId, MemberNode>,
        me: NodeId,
        needed: usize,
        progress: Progress,
    ) -> Self {
        let others = members.iter().filter(|(node, _)| **node != me);
        let others: BTreeMap<_, _> = others
            .map(|(node, member)| {
                let place = format!("{} at {}", member.name, member.peer_urls.join(","));
                (*node, (place, "not contacted yet".to_owned()))
            })
            .collect();
        Self {
            own_urls: members
                .get(&me)
                .map(|it| it.peer_urls.clone())
                .unwrap_or_default(),
            count: others.len(),
            needed,
            progress,
            silent: Mutex::new(others),
        }
    }

    fn fails(&self, node: NodeId, why: String) {
        if let Some((_, reason)) = self.silent.lock().get_mut(&node) {
            *reason = why;
        }
        self.progress.set_stage(&self.text());
    }

    fn answered(&self, node: NodeId) {
        self.silent.lock().remove(&node);
    }

    fn text(&self) -> String {
        let needed = self.needed;
        let awaited = self.silent.lock();
        let answered = self.count - awaited.len();
        let each = awaited
            .values()
            .map(|(place, why)| format!("{place} ({why})"));
        let each: Vec<String> = each.collect();
        // Match on the text, because the library has no error type for a response that isn't HTTP/2 or gRPC.
        let is_garbled = |why: &str| {
            why.contains("frame with invalid size") || why.contains("invalid compression flag")
        };
        let hint = match awaited.values().any(|it| is_garbled(&it.1)) {
            true => ". That is no member's response: a proxy between members must pass TCP through",
            false => "",
        };
        format!(
            "first start: {answered} of {needed} other initial members have responded; waiting \
             for {}{hint}",
            each.join(", ")
        )
    }
}

async fn ask(
    node: NodeId,
    member: &MemberNode,
    links: &Links,
    pins: &Pins,
    (mut time_limit, together): (Duration, bool),
    awaited: &Awaited,
) -> anyhow::Result<()> {
    let me = pins.me();
    loop {
        let mut client = links.to(node, member)?.control;
        let seen = quorate_raft::ask(time_limit, client.hello(peer::HelloRequest::default())).await;
        let is_late = match &seen {
            // The peer belongs to a restored cluster, and yet accepts this member. So an earlier claim by this member
            // has committed, but the response to that claim was lost or is still on its way.
            Seen::Answered(hello) => hello.has_joined_restore,
            seen => !together && matches!(seen, Seen::Rejected(Rejection::Latecomer, _)),
        };
        match seen {
            _ if is_late => match claim_late((node, member), links, pins, time_limit).await? {
                true => return Ok(()),
                false => awaited.fails(node, NO_LEADER.to_owned()),
            },
            Seen::Answered(answer) => {
                match answer.known_incarnation {
                    known if known == 0 || known == me.incarnation => {}
                    _ => bail!("member {} has already been bootstrapped", HexId(me.node)),
                }
                check_origin(node, answer.origin, pins.origin())?;
                if let Err(status) = pins.pin(node, answer.incarnation).await {
                    bail!("{}", status.message());
                }
                awaited.answered(node);
                return Ok(());
            }
            // For a pod, any rejection means that a cluster exists. That includes a rejection from a pod whose member
            // was replaced, and so no longer has the ID that its URL implies.
            Seen::Rejected(_, response) if together => {
                let pod = member.name.clone();
                return Err(anyhow::Error::new(ClusterExists { pod, response }));
            }
            Seen::Rejected(Rejection::Bootstrapped, _) => {
                bail!("member {} has already been bootstrapped", HexId(me.node));
            }
            Seen::Rejected(Rejection::Removed, _) => bail!(
                "{REMOVED}: the cluster is still running; to bring this machine back, add it as \
                 a new member and start it with --initial-cluster-state existing"
            ),
            Seen::Rejected(Rejection::OtherCluster, why) => {
                let roster =
                    quorate_raft::ask(time_limit, client.roster(quorate_raft::roster_request()))
                        .await;
                let is_awaited = |it: &peer::RosterMember| {
                    it.name.is_empty()
                        && it
                            .peer_urls
                            .iter()
                            .any(|url| awaited.own_urls.contains(url))
                };
                awaited.fails(
                    node,
                    match roster
                        .answer()
                        .is_some_and(|it| it.members.iter().any(is_awaited))
                    {
                        true => WAS_ADDED.to_owned(),
                        false => why,
                    },
                );
            }
            Seen::Rejected(_, why) | Seen::Failed(why) => awaited.fails(node, why),
            Seen::Late(_) => {
                awaited.fails(node, format!("no response within {time_limit:?}"));
                time_limit = longer(time_limit);
            }
        }
        sleep(RETRY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_names_each_missing_member_with_its_url_and_error() {
        let member = |number: u64| {
            let node = MemberNode {
                name: format!("n{number}"),
                peer_urls: vec![format!("http://10.0.0.{number}:2380")],
                votes: true,
                ..MemberNode::default()
            };
            (number, node)
        };
        let awaited = Awaited::new(&(1..=3).map(member).collect(), 1, 2, Progress::default());
        awaited.answered(3);
        awaited.fails(2, "connection refused".to_owned());
        assert_eq!(
            awaited.text(),
            "first start: 1 of 2 other initial members have responded; waiting for n2 at \
             http://10.0.0.2:2380 (connection refused)"
        );
    }
}
