//! Asks the other initial members until [`first_vote::decide`] lets this one vote.

use super::first_calls::{check_origin, longer};
use super::join::claim_late;
use super::progress::Progress;
use anyhow::bail;
use futures_util::future::try_join_all;
use quorate_base::config::Config;
use quorate_base::env::Randomness;
use quorate_base::types::{HexId, NodeId};
use quorate_directory::start::Standing;
use quorate_directory::start::first_vote::{self, Founders, Needed, Reply, Verdict};
use quorate_proto::peer;
use quorate_raft::{
    Links, MemberNode, Pins, REMOVED, Rejection, RestoreAttempt, Seen, account_in, ask,
    inspect_history,
};
use quorate_store::history::{Fork, rules};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// The pause between two calls to a member.
const RETRY: Duration = Duration::from_millis(50);

const NO_LEADER: &str =
    "its restore began without this member, and has no leader that could admit it";

const WAS_ADDED: &str = "its cluster is running, and has added this member: restart with --initial-cluster-state existing";
const STILL_RUNNING: &str =
    "; it still runs with other data, so restore it too, or replace this member";

/// A pod cannot bootstrap a cluster, because another pod belongs to one or is bootstrapping a different one. Nothing has
/// been written to the log.
#[derive(Debug, thiserror::Error)]
#[error("{pod} is not bootstrapping the same cluster: {response}")]
pub struct ClusterExists {
    pod: String,
    response: String,
}

type Replies = BTreeMap<NodeId, Reply>;

pub(super) struct FirstStart<'a> {
    pub(super) members: &'a BTreeMap<NodeId, MemberNode>,
    pub(super) links: &'a Links,
    pub(super) pins: &'a Pins,
    pub(super) randomness: &'a dyn Randomness,
    pub(super) progress: &'a Progress,
    pub(super) time_limit: Duration,
    pub(super) config: &'a Config,
}

impl FirstStart<'_> {
    /// Returns once this member can vote. A pod that must join another cluster fails with [`ClusterExists`].
    pub(super) async fn run(&self, mut needed: Needed) -> anyhow::Result<()> {
        let others = self.members.keys().filter(|it| **it != self.pins.me().node);
        let others = Vec::from_iter(others.copied());
        let mut may_vote = self.pins.attempt().is_some();
        while !may_vote {
            let unasked = |node: &NodeId| (*node, Reply::Absent("not contacted yet".to_owned()));
            let replies = watch::Sender::new(Replies::from_iter(others.iter().map(unasked)));
            // Each member has its own polls, so that a silent member doesn't delay the rest.
            let polls = try_join_all(others.iter().map(|node| self.poll(*node, needed, &replies)));
            may_vote = tokio::select! {
                biased;
                may_vote = self.follow(needed, replies.subscribe()) => may_vote?,
                Err(error) = polls => return Err(error),
            };
            self.pins.set_may_found(false);
            needed = Needed::Most;
        }
        self.pins.set_may_found(false);
        Ok(())
    }

    /// Carries out the verdicts. Returns false if a majority turns out not to be enough.
    async fn follow(
        &self,
        needed: Needed,
        mut replies: watch::Receiver<Replies>,
    ) -> anyhow::Result<bool> {
        let mut since = Instant::now();
        loop {
            let mut founders = Founders {
                config: self.config,
                me: self.pins.me().node,
                members: self.members,
                needed,
                replies: replies.borrow_and_update().clone(),
                own: standing(self.pins.restore_status()),
                waited: since.elapsed(),
                has_claimed: false,
            };
            let mut verdict = first_vote::decide(&founders);
            if verdict == Verdict::Claim && !self.claim(&mut founders.replies).await {
                founders.has_claimed = true;
                verdict = first_vote::decide(&founders);
            }
            let lingers = verdict == Verdict::Linger;
            match verdict {
                Verdict::Vote => return Ok(true),
                Verdict::AskMost => return Ok(false),
                Verdict::Propose(round, founders) => {
                    self.pins.support(self.proposal(round, founders)).await?;
                }
                Verdict::Support(attempt) => self.pins.support(attempt).await?,
                Verdict::Join(attempt) => self.pins.join(attempt).await?,
                Verdict::Claim | Verdict::Linger => {}
                Verdict::Wait(reason) => self.progress.set_stage(&reason),
                Verdict::Yield(node, response) => {
                    let pod = self.members[&node].name.clone();
                    return Err(ClusterExists { pod, response }.into());
                }
                Verdict::Fail(why) => bail!("{why}"),
            }
            if !lingers {
                since = Instant::now();
            }
            if needed != Needed::Majority {
                replies.changed().await?;
            } else if let Some(attempt) = self.pins.attempt() {
                tracing::info!(attempt = %HexId(attempt.id), "joined the restored cluster");
                return Ok(true);
            } else {
                sleep(RETRY).await;
            }
        }
    }

    fn proposal(&self, round: u64, founders: BTreeMap<NodeId, u64>) -> RestoreAttempt {
        RestoreAttempt {
            round,
            id: self.randomness.next_u64().max(1),
            origin: self.pins.origin(),
            members: self
                .members
                .keys()
                .map(|node| (*node, 0))
                .chain(founders)
                .collect(),
        }
    }

    /// Tries to join as a latecomer. Notes the reasons for a failure in `replies`.
    async fn claim(&self, replies: &mut Replies) -> bool {
        for (node, reply) in replies {
            if matches!(reply, Reply::SameBackup(it, _) if it.has_joined) {
                *reply = match claim_late(
                    (*node, &self.members[node]),
                    self.links,
                    self.pins,
                    self.time_limit,
                )
                .await
                {
                    Ok(true) => return true,
                    Ok(false) => Reply::Absent(NO_LEADER.to_owned()),
                    Err(error) => Reply::Refuses(format!("{error:#}")),
                };
            }
        }
        false
    }

    /// Asks one member, until its reply is final.
    async fn poll(
        &self,
        node: NodeId,
        needed: Needed,
        replies: &watch::Sender<Replies>,
    ) -> anyhow::Result<()> {
        let mut time_limit = self.time_limit;
        loop {
            let reply = match needed {
                Needed::Majority => self
                    .ask_restored(node, &mut time_limit)
                    .await
                    .unwrap_or_else(Reply::Absent),
                Needed::Most | Needed::All => self.greet(node, needed, &mut time_limit).await?,
            };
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
                return Ok(());
            }
            sleep(RETRY).await;
        }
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
            _ if is_late => match claim_late((node, member), self.links, self.pins, limit).await? {
                true => Reply::Admits,
                false => Reply::Absent(NO_LEADER.to_owned()),
            },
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
        let is_given_up = self.config.keep_own_data.contains(&fork.theirs.code());
        (rules::would_drop(&own, &theirs) && !is_given_up).then_some(fork)
    }
}

fn standing(status: peer::RestoreStatusResponse) -> Standing {
    Standing {
        incarnation: status.incarnation,
        attempt: status.attempt.map(Into::into),
        has_joined: !status.is_undecided,
        has_writes: false,
    }
}
