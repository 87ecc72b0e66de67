//! The calls that a member makes before its first vote. `src/directory/start/first_vote.rs` decides on their replies.

use super::join::{check_origin, claim_and_join, claim_late};
use super::peers::Peers;
use super::startup::Startup;
use anyhow::{Context, ensure};
use quorate_base::config::Config;
use quorate_base::env::Randomness;
use quorate_base::env::tasks::TaskSet;
use quorate_base::types::{HexId, NodeId};
use quorate_directory::start::{Candidacy, Move, Needed, Reply, Standing};
use quorate_proto::peer;
use quorate_raft::{
    Links, MemberNode, Pins, REMOVED, Rejection, RestoreAttempt, Seen, account_in, ask,
    inspect_history,
};
use quorate_store::history::{Fork, rules};
use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};

/// The pause between two calls to a member.
const RETRY: Duration = Duration::from_millis(50);
/// Minimum timeout of a call. It is generous because no round trip has been measured yet, and the peers write the
/// member's identity to disk before they respond.
const TIME_LIMIT_MIN: Duration = Duration::from_secs(2);
/// The upper bound for a timeout that doubles after each attempt.
const TIME_LIMIT_MAX: Duration = Duration::from_secs(10);

const NO_LEADER: &str =
    "its restore began without this member, and has no leader that could admit it";

const WAS_ADDED: &str = "its cluster is running, and has added this member: restart with --initial-cluster-state existing";
const STILL_RUNNING: &str =
    "; it still runs with other data, so restore it too, or replace this member";

type Replies = BTreeMap<NodeId, Reply>;

/// A member whose files are open, and that doesn't start Raft until [`Self::confirm`] is called.
pub struct Candidate {
    calls: Arc<Calls>,
    needed: Needed,
    /// Raft's runtime. The calls run there, because consensus keeps their connections.
    runtime: Handle,
    randomness: Arc<dyn Randomness>,
    /// Each member has its own task, so that a silent member doesn't delay the rest.
    polls: TaskSet<()>,
    replies: watch::Sender<Replies>,
    seen: watch::Receiver<Replies>,
    confirmed: oneshot::Sender<()>,
}

/// Sends a [`Candidate`] to the loop of the start, and waits until that confirms it.
pub(super) async fn stand(
    (config, startup): (&Config, &Startup),
    Peers { links, pins }: &Peers,
    needed: Needed,
    to_loop: oneshot::Sender<Candidate>,
) -> anyhow::Result<()> {
    let (members, me) = (startup.mode.members(), pins.me().node);
    let is_dialable =
        |(node, member): (&NodeId, &MemberNode)| *node != me && links.to(*node, member).is_ok();
    ensure!(
        needed != Needed::Leader || members.iter().any(is_dialable),
        "no other member has a peer URL that can be dialed"
    );
    let calls = Calls {
        members,
        links: links.clone(),
        pins: pins.clone(),
        time_limit: config.election_timeout.max(TIME_LIMIT_MIN),
        given_up: config.keep_own_data.clone(),
    };
    let ((confirmed, confirmation), (replies, seen)) =
        (oneshot::channel(), watch::channel(Replies::new()));
    let mut candidate = Candidate {
        calls: Arc::new(calls),
        needed,
        runtime: Handle::current(),
        randomness: startup.bucket_env.randomness.clone(),
        polls: TaskSet::new(),
        replies,
        seen,
        confirmed,
    };
    candidate.start_polls();
    if to_loop.send(candidate).is_err() || confirmation.await.is_err() {
        // The loop has given up, and is about to stop this task.
        pending::<()>().await;
    }
    Ok(())
}

impl Candidate {
    fn start_polls(&mut self) {
        let me = self.calls.pins.me().node;
        let others = self.calls.members.keys().filter(|it| **it != me);
        let unasked = |node: &NodeId| (*node, Reply::Absent("not contacted yet".to_owned()));
        self.replies
            .send_replace(others.clone().map(unasked).collect());
        for node in others {
            let poll = (self.calls.clone()).poll(*node, self.needed, self.replies.clone());
            self.polls.spawn_on(poll, &self.runtime);
        }
    }

    /// What is known so far.
    pub fn candidacy(&self) -> Candidacy {
        let pins = &self.calls.pins;
        Candidacy {
            cluster: pins.me().cluster,
            me: pins.me().node,
            members: self.calls.members.clone(),
            needed: self.needed,
            replies: self.seen.borrow().clone(),
            own: Standing {
                has_joined: pins.attempt().is_some(),
                ..standing(pins.restore_status())
            },
        }
    }

    /// Waits a moment, unless a member has replied since the last time.
    pub async fn next_reply(&mut self) {
        timeout(RETRY, self.seen.changed()).await.ok();
    }

    /// Tries to join a restore as a latecomer. The result's replies say why that has failed.
    pub async fn claim_late(&self) -> anyhow::Result<Candidacy> {
        let (calls, mut replies) = (self.calls.clone(), self.seen.borrow().clone());
        let claims = async move {
            for (node, reply) in &mut replies {
                if matches!(reply, Reply::SameBackup(it, _) if it.has_joined) {
                    *reply = calls
                        .claim_late(*node, calls.time_limit)
                        .await
                        .unwrap_or_else(|it| refusal(&it));
                }
                if matches!(reply, Reply::Confirms) {
                    break;
                }
            }
            replies
        };
        let mut task = TaskSet::new();
        task.spawn_on(claims, &self.runtime);
        let replies = task.join_next().await.context("the claim was lost")??;
        Ok(Candidacy {
            replies,
            ..self.candidacy()
        })
    }

    pub async fn take(&mut self, step: Move) -> anyhow::Result<()> {
        let pins = self.calls.pins.clone();
        match step {
            Move::AskMost => {
                self.polls.shutdown().await;
                pins.set_may_found(false);
                self.needed = Needed::Most;
                self.start_polls();
            }
            Move::Propose(round, founders) => {
                let latecomers = self.calls.members.keys().map(|node| (*node, 0));
                let attempt = RestoreAttempt {
                    round,
                    id: self.randomness.next_u64().max(1),
                    origin: pins.origin(),
                    members: latecomers.chain(founders).collect(),
                };
                pins.support(attempt).await?;
            }
            Move::Support(attempt) => pins.support(attempt).await?,
            Move::Join(attempt) => pins.join(attempt).await?,
        }
        Ok(())
    }

    pub async fn confirm(mut self) {
        self.polls.shutdown().await;
        if let (Needed::Majority, Some(attempt)) = (self.needed, self.calls.pins.attempt()) {
            tracing::info!(attempt = %HexId(attempt.id), "joined the restored cluster");
        }
        // This fails only if the member is stopping.
        self.confirmed.send(()).ok();
    }
}

struct Calls {
    members: BTreeMap<NodeId, MemberNode>,
    links: Links,
    pins: Pins,
    time_limit: Duration,
    /// The codes of `--keep-own-data`.
    given_up: Vec<String>,
}

impl Calls {
    /// Asks one member, until its reply is final.
    async fn poll(self: Arc<Self>, node: NodeId, needed: Needed, replies: watch::Sender<Replies>) {
        let mut time_limit = self.time_limit;
        loop {
            let reply =
                match needed {
                    Needed::Leader => self.claim(node).await,
                    Needed::Majority => Ok((self.ask_restored(node, &mut time_limit).await)
                        .unwrap_or_else(Reply::Absent)),
                    Needed::Most | Needed::All => self.greet(node, needed, &mut time_limit).await,
                };
            let reply = reply.unwrap_or_else(|it| refusal(&it));
            let is_absent = matches!(reply, Reply::Absent(_));
            // Keep the last reply of a member with newer writes, because they still exist while it is down.
            if !is_absent
                || !matches!(
                    replies.borrow().get(&node),
                    Some(Reply::SameBackup(_, Some(_)))
                )
            {
                replies.send_modify(|all| drop(all.insert(node, reply)));
            }
            if !is_absent && needed != Needed::Majority {
                return;
            }
            sleep(RETRY).await;
        }
    }

    /// Asks a member to bind a joining member's ID to this directory. Any of them may be the leader, and if the leader
    /// can't dial this member, it depends on the connection that this call opens.
    async fn claim(&self, node: NodeId) -> anyhow::Result<Reply> {
        let is_claimed = match self.links.to(node, &self.members[&node]) {
            Ok(links) => claim_and_join(links.control, &self.pins, self.time_limit).await?,
            Err(_) => false,
        };
        Ok(confirms_if(is_claimed, "it is not the leader"))
    }

    async fn claim_late(&self, node: NodeId, time_limit: Duration) -> anyhow::Result<Reply> {
        let member = (node, &self.members[&node]);
        let is_claimed = claim_late(member, &self.links, &self.pins, time_limit).await?;
        Ok(confirms_if(is_claimed, NO_LEADER))
    }

    /// Makes a member record this directory's incarnation. A timeout increases `time_limit`.
    async fn greet(
        &self,
        node: NodeId,
        needed: Needed,
        time_limit: &mut Duration,
    ) -> anyhow::Result<Reply> {
        let (me, member, limit) = (self.pins.me(), &self.members[&node], *time_limit);
        let mut client = self.links.to(node, member)?.control;
        let seen = ask(limit, client.hello(peer::HelloRequest::default())).await;
        let is_late = match &seen {
            // The peer belongs to a restored cluster, and yet accepts this member. So an earlier claim by this member
            // has committed, but the response to that claim was lost or is still on its way.
            Seen::Answered(hello) => hello.has_joined_restore,
            seen => {
                needed != Needed::All && matches!(seen, Seen::Rejected(Rejection::Latecomer, _))
            }
        };
        let has_voted = || {
            Reply::Refuses(format!(
                "member {} has already been bootstrapped",
                HexId(me.node)
            ))
        };
        Ok(match seen {
            _ if is_late => self.claim_late(node, limit).await?,
            Seen::Answered(hello) if ![0, me.incarnation].contains(&hello.known_incarnation) => {
                has_voted()
            }
            Seen::Answered(hello) => {
                check_origin(node, hello.origin, self.pins.origin())?;
                let pinned = self.pins.pin(node, hello.incarnation).await;
                pinned.map_or_else(
                    |it| Reply::Refuses(it.message().to_owned()),
                    |_| Reply::Confirms,
                )
            }
            // For a pod, any rejection means that a cluster exists. That includes a rejection from a pod whose member
            // was replaced, and so no longer has the ID that its URL implies.
            Seen::Rejected(_, response) if needed == Needed::All => Reply::HasCluster(response),
            Seen::Rejected(Rejection::Bootstrapped, _) => has_voted(),
            Seen::Rejected(Rejection::Removed, _) => Reply::Refuses(format!(
                "{REMOVED}: the cluster is still running; to bring this machine back, add it as a new member and start it \
                 with --initial-cluster-state existing"
            )),
            Seen::Rejected(Rejection::OtherCluster, why) => {
                let roster = ask(limit, client.roster(quorate_raft::roster_request())).await;
                let own = self
                    .members
                    .get(&me.node)
                    .map_or(&[][..], |it| &it.peer_urls);
                let mut listed = roster.answer().into_iter().flat_map(|it| it.members);
                let was_added = listed.any(|it| {
                    it.name.is_empty() && it.peer_urls.iter().any(|url| own.contains(url))
                });
                Reply::Absent(if was_added { WAS_ADDED.to_owned() } else { why })
            }
            Seen::Rejected(_, why) | Seen::Failed(why) => Reply::Absent(why),
            Seen::Late(_) => {
                *time_limit = longer(limit);
                Reply::Absent(format!("no response within {limit:?}"))
            }
        })
    }

    /// Asks which attempt a member supports. The error says why it is absent. A timeout increases `time_limit`.
    async fn ask_restored(&self, node: NodeId, time_limit: &mut Duration) -> Result<Reply, String> {
        let (me, limit) = (self.pins.me(), *time_limit);
        let links = self.links.to(node, &self.members[&node]);
        let mut client = links.map_err(|error| error.to_string())?.control;
        let unless_different = |origin, reply| match check_origin(node, origin, self.pins.origin())
        {
            Ok(()) => reply,
            Err(error) => Reply::Refuses(error.to_string()),
        };
        match ask(limit, client.restore_status(peer::RestoreStatusRequest {})).await {
            Seen::Answered(it)
                if (it.cluster_id, it.member_id) == (me.cluster, node)
                    && (it.is_undecided || it.attempt.is_some()) =>
            {
                let mut newer = None;
                if !it.is_undecided {
                    let seen = ask(limit, client.inspect(inspect_history())).await;
                    newer = self.newer_writes(&seen.into_result()?);
                }
                let (origin, has_writes) = (it.origin, newer.is_some());
                return Ok(unless_different(
                    origin,
                    Reply::SameBackup(
                        Standing {
                            has_writes,
                            ..standing(it)
                        },
                        newer,
                    ),
                ));
            }
            Seen::Answered(_) => {}
            Seen::Rejected(_, why) | Seen::Failed(why) => return Err(why),
            Seen::Late(_) => {
                *time_limit = longer(limit);
                return Err("no response".to_owned());
            }
        }
        match ask(limit, client.hello(peer::HelloRequest::default())).await {
            Seen::Answered(hello) if hello.has_joined_restore => {
                Err("it has just joined".to_owned())
            }
            Seen::Rejected(Rejection::Removed, why) => Ok(Reply::Refuses(why)),
            Seen::Rejected(Rejection::Bootstrapped, why) => {
                Ok(Reply::Refuses(format!("{why}{STILL_RUNNING}")))
            }
            seen => Ok(unless_different(
                seen.into_result()?.origin,
                Reply::NeedsMost,
            )),
        }
    }

    /// What the peer has written since this restore, unless the operator has agreed to lose those writes with
    /// `--keep-own-data`.
    fn newer_writes(&self, seen: &peer::InspectResponse) -> Option<Box<Fork>> {
        let (own, theirs) = (self.pins.account().logged, account_in(seen).committed);
        let fork = Box::new(Fork::between(&own, &theirs));
        let is_given_up = self.given_up.contains(&fork.theirs.code());
        (rules::would_drop(&own, &theirs) && !is_given_up).then_some(fork)
    }
}

fn confirms_if(is_confirmed: bool, otherwise: &str) -> Reply {
    match is_confirmed {
        true => Reply::Confirms,
        false => Reply::Absent(otherwise.to_owned()),
    }
}

fn refusal(error: &anyhow::Error) -> Reply {
    Reply::Refuses(format!("{error:#}"))
}

/// The timeout for retrying a call that timed out. It doubles because no round trip has been measured yet, so the peer
/// may just be far away.
fn longer(time_limit: Duration) -> Duration {
    (time_limit * 2).min(TIME_LIMIT_MAX).max(time_limit)
}

fn standing(status: peer::RestoreStatusResponse) -> Standing {
    Standing {
        incarnation: status.incarnation,
        attempt: status.attempt.map(Into::into),
        has_joined: !status.is_undecided,
        has_writes: false,
    }
}
