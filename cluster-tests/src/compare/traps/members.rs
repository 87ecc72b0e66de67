//! Traps of members that come, go, start again or are alone, and of leases and locks meanwhile.

use super::listener::Listener;
use crate::cluster::local::{Cluster, PATIENCE};
use crate::cluster::process::terminate;
use crate::compare::requests::{
    all, compact, delete, get, grant, is_status, refused, revision, watch, with,
};
use crate::wait::{Look, until, until_ok};
use anyhow::{Context as _, Result, ensure};
use quorate_proto::etcdserverpb::{
    LeaseRevokeRequest, LeaseTimeToLiveRequest, MemberAddRequest, MemberListRequest,
    MemberPromoteRequest,
};
use quorate_proto::v3lockpb::{LockRequest, UnlockRequest};
use std::time::Duration;
use tokio::time::Instant;
use tonic::Code;

/// The leader, and a follower.
async fn roles(cluster: &Cluster) -> Result<(usize, usize)> {
    let all: Vec<usize> = cluster.nodes().collect();
    let leader = cluster.wait_leader(&all, PATIENCE).await?;
    let follower = all.into_iter().find(|node| *node != leader);
    Ok((leader, follower.context("no follower")?))
}

/// Kills every member but `node`.
fn leave_alone(cluster: &mut Cluster, node: usize) -> Result<()> {
    for other in cluster.nodes().filter(|other| *other != node) {
        cluster.member(other)?.kill();
    }
    Ok(())
}

/// It gives them their whole time again, and never less than they had.
pub(super) async fn a_new_leader_extends_leases(cluster: &mut Cluster) -> Result<()> {
    let (leader, follower) = roles(cluster).await?;
    let mut door = cluster.door(follower, PATIENCE)?;
    door.lease.lease_grant(grant(1603, 4)).await?;
    let mut rest = async || {
        let request = LeaseTimeToLiveRequest {
            id: 1603,
            keys: false,
        };
        anyhow::Ok(
            door.lease
                .lease_time_to_live(request)
                .await?
                .into_inner()
                .ttl,
        )
    };
    until_ok("half of the lease's time to pass", PATIENCE, async || {
        let ttl = rest().await?;
        ensure!(ttl == 2, "{ttl} s are left");
        Ok(())
    })
    .await?;
    cluster.member(leader)?.kill();
    let extended = until_ok("the new leader to know the lease", PATIENCE, &mut rest).await?;
    ensure!(
        extended >= 1,
        "{extended} s are left after a change of leaders"
    );
    Ok(())
}

pub(super) async fn a_waiter_whose_session_ended_does_not_get_the_lock(
    cluster: &mut Cluster,
) -> Result<()> {
    let mut door = cluster.door(cluster.node_count(), PATIENCE)?;
    door.lease.lease_grant(grant(1801, 600)).await?;
    door.lease.lease_grant(grant(1802, 600)).await?;
    let lock = |lease| LockRequest {
        name: "lock".into(),
        lease,
    };
    let held = door.lock.lock(lock(1801)).await?.into_inner();
    ensure!(held.key == "lock/709", "{held:?}");
    // The holder gets it again at once.
    door.lock.lock(lock(1801)).await?;
    let mut other = cluster.door(1, PATIENCE)?;
    let waiting = tokio::spawn(async move { other.lock.lock(lock(1802)).await });
    until_ok("the waiter to stand in the queue", PATIENCE, async || {
        let keys = door.kv.range(all()).await?.into_inner().count;
        ensure!(keys == 2, "{keys} keys");
        Ok(())
    })
    .await?;
    // Its key goes with its lease; then the lock is let go.
    door.lease
        .lease_revoke(LeaseRevokeRequest { id: 1802 })
        .await?;
    door.lock.unlock(UnlockRequest { key: held.key }).await?;
    refused(waiting.await?, Code::Unknown, "mutex: session is expired")
}

pub(super) async fn a_stream_that_needs_a_leader_ends_without_one(
    cluster: &mut Cluster,
) -> Result<()> {
    let (_, follower) = roles(cluster).await?;
    let door = cluster.door(follower, PATIENCE)?;
    let anything = || watch("\0", "\0", 0);
    let needs = Listener::open_as(&door, anything(), true).await??;
    let mut waits = Listener::open(&door, anything()).await?;
    leave_alone(cluster, follower)?;
    let killed = Instant::now();
    let words = "etcdserver: no leader";
    is_status(&needs.end().await?, Code::Unavailable, words)?;
    // Three election timeouts, and the time that it takes to miss a leader.
    let after = killed.elapsed();
    ensure!(
        after > Duration::from_millis(300),
        "ended already after {after:?}"
    );
    let other = waits.next_within(Duration::from_millis(100)).await?;
    ensure!(other.is_none(), "{other:?} where nothing happens");
    // Quorate gives a leader as long to come as to the streams that are there.
    match Listener::open_as(&door, anything(), true).await {
        Ok(late) => is_status(&late?.end().await?, Code::Unavailable, words),
        Err(refusal) => is_status(&refusal, Code::Unavailable, words),
    }
}

pub(super) async fn a_member_alone_answers_serializable_reads_only(
    cluster: &mut Cluster,
) -> Result<()> {
    let (_, follower) = roles(cluster).await?;
    let mut door = cluster.door(follower, PATIENCE)?;
    door.put("a", "x").await?;
    // So that this member has applied it.
    door.get("a").await?;
    leave_alone(cluster, follower)?;
    for _ in 0..3 {
        let serializable = with(get("a"), |range| range.serializable = true);
        let answer = door.kv.range(serializable).await?.into_inner();
        ensure!(
            answer.kvs.first().is_some_and(|pair| pair.value == "x"),
            "{answer:?}"
        );
    }
    let mut hurried = cluster.door(follower, Duration::from_secs(2))?;
    let (read, written) = (hurried.get("a").await, hurried.put("a", "y").await);
    ensure!(
        read.is_err() && written.is_err(),
        "alone, it answers {read:?} and {written:?}"
    );
    Ok(())
}

pub(super) async fn a_restart_keeps_the_revision_when_all_was_compacted(
    cluster: &mut Cluster,
) -> Result<()> {
    let mut door = cluster.door(1, PATIENCE)?;
    for _ in 0..20 {
        door.put("a", "x").await?;
    }
    door.kv.delete_range(delete("a", "")).await?;
    let end = revision(&mut door).await?;
    door.kv.compact(compact(end)).await?;
    for _ in 0..2 {
        terminate(cluster.member(1)?, PATIENCE).await?;
        cluster.member(1)?.start()?;
        cluster.wait_serving(&[1], PATIENCE).await?;
        let now = revision(&mut cluster.door(1, PATIENCE)?).await?;
        ensure!(now == end, "revision {now} after a restart at {end}");
    }
    let gone = with(get("a"), |range| range.revision = end - 1);
    let answer = cluster.door(1, PATIENCE)?.kv.range(gone).await;
    let words = "etcdserver: mvcc: required revision has been compacted";
    refused(answer, Code::OutOfRange, words)
}

pub(super) async fn members_are_added_once_and_promoted_when_in_step(
    cluster: &mut Cluster,
) -> Result<()> {
    let (leader, _) = roles(cluster).await?;
    let mut door = cluster.door(leader, PATIENCE)?;
    let add = |urls: &[&str], is_learner| MemberAddRequest {
        peer_ur_ls: urls.iter().map(|url| (*url).to_owned()).collect(),
        is_learner,
    };
    // Nothing listens there. New members are not taken before the others have been up for a while.
    let stranger = "http://127.0.0.1:9";
    let added = until("a learner to be taken", PATIENCE, async || {
        match door.cluster.member_add(add(&[stranger], true)).await {
            Err(status) if status.message() == "etcdserver: unhealthy cluster" => {
                Look::NotYet(status.to_string())
            }
            other => Look::Ready(other),
        }
    });
    let added = added.await??.into_inner();
    let learner = added.member.context("no member in the answer")?;
    ensure!(learner.is_learner && learner.name.is_empty(), "{learner:?}");
    ensure!(added.members.len() == 4, "{:?}", added.members);

    // A member's id is made of its URLs and the second: of both, so that it is another id.
    let known = format!("http://{}", cluster.peer_address(1));
    for (request, code, words) in [
        (
            add(&["localhost:2520"], false),
            Code::InvalidArgument,
            "etcdserver: given member URLs are invalid",
        ),
        (
            add(&[&known], false),
            Code::FailedPrecondition,
            "etcdserver: Peer URLs already exists",
        ),
        (
            add(&[stranger, &known], false),
            Code::FailedPrecondition,
            "etcdserver: Peer URLs already exists",
        ),
        (
            add(&["http://127.0.0.1:10"], true),
            Code::FailedPrecondition,
            "etcdserver: too many learner members in cluster",
        ),
    ] {
        refused(door.cluster.member_add(request).await, code, words)?;
    }
    let list = MemberListRequest { linearizable: true };
    let members = door.cluster.member_list(list).await?.into_inner().members;
    let voter = members.iter().find(|member| !member.is_learner);
    for (id, code, words) in [
        (
            learner.id,
            Code::FailedPrecondition,
            "etcdserver: can only promote a learner member which is in sync with leader",
        ),
        (
            voter.context("no voter")?.id,
            Code::FailedPrecondition,
            "etcdserver: can only promote a learner member",
        ),
        (7, Code::NotFound, "etcdserver: member not found"),
    ] {
        let promoted = door
            .cluster
            .member_promote(MemberPromoteRequest { id })
            .await;
        refused(promoted, code, words)?;
    }
    Ok(())
}
