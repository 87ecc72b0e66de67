//! Claims a member's ID: an entry in the cluster's log binds the ID to this data directory.

use anyhow::{Context, bail, ensure};
use quorate_base::types::{HexId, NodeId};
use quorate_proto::peer;
use quorate_proto::peer::claim_response::Outcome;
use quorate_raft::{
    Client, Consensus, LeaderHint, Links, MemberNode, Pins, REMOVED, Rejection, RestoreAttempt,
    Seen, ask,
};
use std::time::Duration;

/// A new member's claim gets this many times as long as its other calls, because it waits for a commit.
const CLAIM_TIME_LIMITS: u32 = 6;

#[derive(Debug, thiserror::Error)]
#[error("{}", REMOVED)]
struct Removed;

/// All initial members must start from the same data, or their states would differ from the beginning.
pub(super) fn check_origin(node: NodeId, theirs: u64, ours: u64) -> anyhow::Result<()> {
    let comes = |origin| match origin {
        0 => "empty".to_owned(),
        origin => format!("from backup {}", HexId(origin)),
    };
    ensure!(
        theirs == ours,
        "member {} is starting {}, but this one is starting {}: the members of a new \
         cluster must restore the same backup, with the same release; once a majority serves it, the others can start empty",
        HexId(node),
        comes(theirs),
        comes(ours)
    );
    Ok(())
}

/// Sends a new member's claim, and returns whether it succeeded. If the leader's cluster began with a restore, the
/// member joins that restore attempt.
pub(super) async fn claim_and_join(
    client: Client,
    pins: &Pins,
    time_limit: Duration,
) -> anyhow::Result<bool> {
    let Some(answer) = ask_claim(client, pins.me().node, time_limit * CLAIM_TIME_LIMITS).await?
    else {
        return Ok(false);
    };
    if let Some(attempt) = answer.attempt {
        ensure!(
            [0, attempt.origin].contains(&pins.origin()),
            "the cluster has restored another backup"
        );
        pins.join(attempt.into())
            .await
            .context("cannot write peers.json")?;
    }
    Ok(true)
}

/// Sends one claim, and returns the response if it succeeded. Only a leader can confirm it.
async fn ask_claim(
    mut client: Client,
    me: NodeId,
    time_limit: Duration,
) -> anyhow::Result<Option<peer::ClaimResponse>> {
    match ask(time_limit, client.claim(peer::ClaimRequest {})).await {
        Seen::Answered(answer) => Ok(outcome(answer.outcome(), me)?.then_some(answer)),
        Seen::Rejected(Rejection::Removed, _) => bail!(Removed),
        Seen::Rejected(Rejection::Bootstrapped, _) => {
            outcome(Outcome::KnownElsewhere, me).map(|_| None)
        }
        Seen::Rejected(..) | Seen::Failed(_) | Seen::Late(_) => Ok(None),
    }
}

/// Claims a latecomer's ID from whichever leader `node` follows. That leader may have been added since the restore.
pub(super) async fn claim_late(
    (node, member): (NodeId, &MemberNode),
    links: &Links,
    pins: &Pins,
    time_limit: Duration,
) -> anyhow::Result<bool> {
    let mut client = links.to(node, member)?.control;
    let status = ask(
        time_limit,
        client.restore_status(peer::RestoreStatusRequest {}),
    )
    .await;
    let Some(attempt) = status
        .answer()
        .filter(|it| !it.is_undecided)
        .and_then(|it| it.attempt)
        .map(RestoreAttempt::from)
    else {
        return Ok(false);
    };
    if pins.origin() != 0 {
        check_origin(node, attempt.origin, pins.origin())?;
    }
    let roster = ask(time_limit, client.roster(quorate_raft::roster_request())).await;
    if let Some(roster) = roster.answer()
        && let Some(leader) = roster
            .members
            .into_iter()
            .find(|it| it.id == roster.leader && it.id != node)
    {
        let member = MemberNode {
            peer_urls: leader.peer_urls,
            ..MemberNode::default()
        };
        client = links.to(leader.id, &member)?.control;
    }
    let is_founder = attempt.members.get(&pins.me().node) == Some(&pins.me().incarnation);
    let is_admitted = is_founder || claim_and_join(client, pins, time_limit).await?;
    // A successful claim usually joins the attempt too. Join it here in the other cases: a founder of the attempt sends
    // no claim, and a leader with older data reports no attempt in its response.
    if is_admitted && pins.attempt().is_none() {
        pins.join(attempt)
            .await
            .context("cannot write peers.json")?;
    }
    Ok(is_admitted)
}

fn outcome(outcome: Outcome, me: NodeId) -> anyhow::Result<bool> {
    match outcome {
        Outcome::Claimed => Ok(true),
        Outcome::Again => Ok(false),
        Outcome::KnownElsewhere => bail!("member {} has already been bootstrapped", HexId(me)),
        Outcome::Removed => bail!(Removed),
    }
}

/// Claims an initial member's ID once consensus is running. Until the claim is committed, the ID is protected only by
/// each peer's local record of this member's incarnation. Returns once the claim holds, or the member is removed.
/// Fails if the ID belongs to another data directory.
pub(super) async fn claim_own_id(consensus: &Consensus, links: &Links) -> anyhow::Result<()> {
    match claim_from_leader(consensus, links).await {
        // The usual check then finds out why it was removed, and ends the run.
        Err(error) if error.is::<Removed>() => consensus.membership_doubts().notify_one(),
        claimed => claimed?,
    }
    Ok(())
}

async fn claim_from_leader(consensus: &Consensus, links: &Links) -> anyhow::Result<()> {
    let me = links.me();
    let time_limit = consensus.election_duration();
    let mut leaders = consensus.leader_watch();
    loop {
        if consensus.store().load().members().claim(me.node) == Some(me.incarnation) {
            return Ok(());
        }
        let held = match leaders.hint() {
            LeaderHint::Unknown => false,
            LeaderHint::Me => outcome(consensus.bind(me.node, me.incarnation).await, me.node)?,
            LeaderHint::Other(leader, member) => match links.to(leader, &member) {
                Ok(links) => ask_claim(links.control, me.node, time_limit)
                    .await?
                    .is_some(),
                Err(_) => false,
            },
        };
        if held {
            return Ok(());
        }
        // A new leader may not be ready for the claim yet.
        leaders.changed(consensus.timers().heartbeat).await;
    }
}
