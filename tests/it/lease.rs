//! Leases, tested through the client API.

use crate::harness::{Cluster, eventually};
use quorate::proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseRevokeRequest, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, PutRequest, RangeRequest,
    RequestOp, TxnRequest, request_op::Request,
};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

async fn grant(cluster: &Cluster, member: usize, id: i64, ttl: i64) -> Result<(i64, i64), Status> {
    let mut lease = cluster.lease(member);
    let answer = lease.lease_grant(LeaseGrantRequest { ttl, id }).await?;
    let answer = answer.into_inner();
    Ok((answer.id, answer.ttl))
}

/// Retries a grant until it succeeds. No other client may grant the same ID.
async fn granted(cluster: &Cluster, member: usize, id: i64, ttl: i64) {
    eventually("a grant", async || {
        match grant(cluster, member, id, ttl).await {
            Ok(_) => Some(()),
            // The lease exists if an earlier attempt succeeded but its response was lost.
            Err(status) => (status.code() == Code::FailedPrecondition).then_some(()),
        }
    })
    .await;
}

async fn put(cluster: &Cluster, member: usize, key: &str, lease: i64) -> Result<i64, Status> {
    let request = PutRequest {
        key: key.to_owned().into(),
        value: "v".into(),
        lease,
        ..PutRequest::default()
    };
    let answer = cluster.kv(member).put(request).await?;
    Ok(answer.into_inner().header.unwrap().revision)
}

async fn time_to_live(cluster: &Cluster, member: usize, id: i64) -> LeaseTimeToLiveResponse {
    eventually("a time to live", async || {
        let request = LeaseTimeToLiveRequest { id, keys: true };
        let asked = cluster.lease(member).lease_time_to_live(request).await;
        asked.ok().map(tonic::Response::into_inner)
    })
    .await
}

async fn count(cluster: &Cluster, member: usize, from: &str, to: &str) -> Option<i64> {
    let request = RangeRequest {
        key: from.to_owned().into(),
        range_end: to.to_owned().into(),
        count_only: true,
        ..RangeRequest::default()
    };
    let answer = cluster.kv(member).range(request).await.ok()?;
    Some(answer.into_inner().count)
}

/// A keep-alive stream.
struct KeepAliveStream {
    requests: mpsc::Sender<LeaseKeepAliveRequest>,
    responses: Streaming<LeaseKeepAliveResponse>,
}

impl KeepAliveStream {
    async fn open(cluster: &Cluster, member: usize) -> Self {
        let (requests, waiting) = mpsc::channel(64);
        let mut lease = cluster.lease(member);
        let responses = lease.lease_keep_alive(ReceiverStream::new(waiting)).await;
        Self {
            requests,
            responses: responses.unwrap().into_inner(),
        }
    }

    async fn send(&self, id: i64) {
        self.requests
            .send(LeaseKeepAliveRequest { id })
            .await
            .unwrap();
    }

    async fn renew(&mut self, id: i64) -> i64 {
        self.send(id).await;
        let answer = self.responses.message().await.unwrap().unwrap();
        assert_eq!(answer.id, id);
        answer.ttl
    }
}

#[tokio::test]
async fn lease_can_be_granted_inspected_and_revoked_through_every_member() {
    let cluster = Cluster::started(3);
    cluster.put(0, "before", "1").await;
    for member in 0..3 {
        let (id, ttl) = grant(&cluster, member, 0, 100).await.unwrap();
        assert!(id > 0, "a random id is positive: {id}");
        assert_eq!(ttl, 100);
        let refused = grant(&cluster, member, id, 100).await.unwrap_err();
        assert_eq!(refused.message(), "etcdserver: lease already exists");
        assert_eq!(refused.code(), Code::FailedPrecondition);

        for key in ["b", "a"] {
            put(&cluster, (member + 1) % 3, &format!("{member}{key}"), id)
                .await
                .unwrap();
        }
        for asked in 0..3 {
            let seen = time_to_live(&cluster, asked, id).await;
            assert_eq!((seen.id, seen.granted_ttl), (id, 100));
            assert!(
                (90..100).contains(&seen.ttl),
                "whole seconds left: {}",
                seen.ttl
            );
            let expected = [format!("{member}a"), format!("{member}b")].map(String::into_bytes);
            assert_eq!(seen.keys, expected);
        }

        let before = put(&cluster, member, "other", 0).await.unwrap();
        let revoke = LeaseRevokeRequest { id };
        let mut lease = cluster.lease((member + 2) % 3);
        let answer = lease.lease_revoke(revoke).await.unwrap().into_inner();
        assert_eq!(
            answer.header.unwrap().revision,
            before + 1,
            "one revision for all keys"
        );
        let refused = lease.lease_revoke(revoke).await.unwrap_err();
        assert_eq!(refused.message(), "etcdserver: requested lease not found");
        assert_eq!(refused.code(), Code::NotFound);
        let seen = time_to_live(&cluster, member, id).await;
        assert_eq!((seen.ttl, seen.granted_ttl, seen.keys.len()), (-1, 0, 0));
    }
    cluster.converged().await;
}

#[tokio::test]
async fn grant_enforces_ttl_bounds_but_accepts_any_lease_id() {
    let cluster = Cluster::started(1);
    cluster.put(0, "before", "1").await;
    // The minimum TTL is 1.5 times etcd's election timeout of 1000 ms, rounded up to whole seconds.
    for (asked, given) in [
        (0, 2),
        (-5, 2),
        (1, 2),
        (2, 2),
        (3, 3),
        (9_000_000_000, 9_000_000_000),
    ] {
        assert_eq!(grant(&cluster, 0, 0, asked).await.unwrap().1, given);
    }
    let refused = grant(&cluster, 0, 0, 9_000_000_001).await.unwrap_err();
    assert_eq!(refused.message(), "etcdserver: too large lease TTL");
    assert_eq!(refused.code(), Code::OutOfRange);
    assert_eq!(grant(&cluster, 0, -7, 60).await.unwrap(), (-7, 60));
    assert_eq!(grant(&cluster, 0, i64::MIN, 50).await.unwrap().0, i64::MIN);
    put(&cluster, 0, "k", -7).await.unwrap();
    let refused = put(&cluster, 0, "k", 99).await.unwrap_err();
    assert_eq!(refused.message(), "etcdserver: requested lease not found");
    assert_eq!(time_to_live(&cluster, 0, -7).await.keys, ["k"]);
    let mut lease = cluster.lease(0);
    let refused = lease.lease_revoke(LeaseRevokeRequest { id: 0 }).await;
    assert_eq!(refused.unwrap_err().code(), Code::NotFound);
    let listed = lease.lease_leases(LeaseLeasesRequest {}).await.unwrap();
    let listed = listed.into_inner().leases;
    let ids: Vec<_> = listed.iter().map(|lease| lease.id).collect();
    let place = |id| ids.iter().position(|other| *other == id).unwrap();
    assert!(place(i64::MIN) < place(-7), "sorted by expiry: {ids:?}");
}

#[tokio::test]
async fn lease_expires_with_its_keys_only_if_it_is_not_renewed() {
    let cluster = Cluster::started(3);
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    granted(&cluster, leader, 1, 4).await;
    granted(&cluster, leader, 2, 4).await;
    for (key, lease) in [("kept", 1), ("left/b", 2), ("left/a", 2)] {
        put(&cluster, follower, key, lease).await.unwrap();
    }
    let mut here = KeepAliveStream::open(&cluster, leader).await;
    let mut there = KeepAliveStream::open(&cluster, follower).await;
    let begun = Instant::now();
    let mut gone = None;
    // Renew lease 1 until well after both leases would have expired.
    while begun.elapsed() < Duration::from_secs(8) {
        assert_eq!(here.renew(1).await, 4);
        assert_eq!(there.renew(1).await, 4, "forwarded");
        if count(&cluster, follower, "left/", "left0").await == Some(0) {
            gone.get_or_insert(begun.elapsed());
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let gone = gone.expect("the abandoned lease never expired");
    println!("a lease of 4 s was gone after {gone:?}");
    assert_eq!(count(&cluster, follower, "kept", "").await, Some(1));
    // Renewing an unknown lease returns a TTL of 0, and the stream stays open.
    for stream in [&mut here, &mut there] {
        assert_eq!(stream.renew(2).await, 0);
        assert_eq!(stream.renew(77).await, 0);
        assert_eq!(stream.renew(1).await, 4);
    }
    cluster.converged().await;
}

#[tokio::test]
async fn large_leases_that_expire_together_get_a_log_entry_each() {
    const LEASES: i64 = 8;
    let mut cluster = Cluster::started(1);
    for lease in 1..=LEASES {
        granted(&cluster, 0, lease, 8).await;
    }
    for (lease, part) in (1..=LEASES).flat_map(|lease| (0..4).map(move |part| (lease, part))) {
        let put = |number| RequestOp {
            request: Some(Request::RequestPut(PutRequest {
                key: format!("k{lease}/{part}/{number}").into(),
                lease,
                ..PutRequest::default()
            })),
        };
        let txn = TxnRequest {
            success: (0..128).map(put).collect(),
            ..TxnRequest::default()
        };
        cluster.kv(0).txn(txn).await.unwrap();
    }
    // A new leader starts all TTLs at the same moment.
    cluster.stop(0);
    cluster.start(0);
    let entries_with = async |keys| {
        eventually("the number of keys", async || {
            (count(&cluster, 0, "k", "l").await? == keys).then_some(())
        })
        .await;
        cluster.last_log(0).await
    };
    let before = entries_with(LEASES * 512).await;
    let entries = entries_with(0).await - before;
    assert!(entries >= LEASES.cast_unsigned(), "{entries} entries");
}

#[tokio::test]
async fn keep_alive_responses_arrive_in_request_order() {
    let cluster = Cluster::started(3);
    let leader = cluster.leader().await;
    for id in 1..=40 {
        granted(&cluster, leader, id, 60 + id).await;
    }
    for member in 0..3 {
        let mut stream = KeepAliveStream::open(&cluster, member).await;
        let asked: Vec<i64> = (1..=60).rev().collect();
        for id in &asked {
            stream.send(*id).await;
        }
        for id in asked {
            let answer = stream.responses.message().await.unwrap().unwrap();
            let expected = if id <= 40 { 60 + id } else { 0 };
            assert_eq!((answer.id, answer.ttl), (id, expected));
        }
        // After the client closes its side, it still gets the pending responses, and then the stream ends.
        stream.send(7).await;
        let KeepAliveStream {
            requests,
            mut responses,
        } = stream;
        drop(requests);
        assert_eq!(responses.message().await.unwrap().unwrap().id, 7);
        assert_eq!(responses.message().await.unwrap(), None);
    }
}

#[tokio::test]
async fn leases_survive_a_restart_of_all_members() {
    let mut cluster = Cluster::started(3);
    let leader = cluster.leader().await;
    granted(&cluster, leader, 5, 100).await;
    granted(&cluster, leader, 6, 1).await;
    put(&cluster, leader, "five", 5).await.unwrap();
    put(&cluster, leader, "six", 6).await.unwrap();
    for number in 0..3 {
        cluster.stop(number);
    }
    for number in 0..3 {
        cluster.start(number);
    }
    let seen = time_to_live(&cluster, 1, 5).await;
    assert_eq!(
        (seen.granted_ttl, &seen.keys[..]),
        (100, &["five".into()][..])
    );
    eventually("the short lease to expire", async || {
        (count(&cluster, 1, "six", "").await? == 0).then_some(())
    })
    .await;
    assert_eq!(count(&cluster, 1, "five", "").await, Some(1));
    cluster.converged().await;
}

/// Each new leader restarts the full TTL, so an acknowledged renewal is always honored.
#[tokio::test]
async fn leader_change_never_shortens_a_lease() {
    let mut cluster = Cluster::started(3);
    let mut leader = cluster.leader().await;
    granted(&cluster, leader, 9, 3).await;
    put(&cluster, leader, "nine", 9).await.unwrap();
    for _ in 0..3 {
        let mut stream = KeepAliveStream::open(&cluster, (leader + 1) % 3).await;
        assert_eq!(stream.renew(9).await, 3);
        let renewed = Instant::now();
        // Wait a second before the leader change, so that the restarted TTL ends well after the acknowledged one.
        while renewed.elapsed() < Duration::from_secs(1) {
            assert_ne!(count(&cluster, leader, "nine", "").await, Some(0));
        }
        cluster.stop(leader);
        let old = leader;
        leader = cluster.leader().await;
        cluster.start(old);
        cluster.put(leader, "serving", "1").await;
        // Without further renewals, the lease must last for the acknowledged TTL.
        while renewed.elapsed() < Duration::from_millis(2900) {
            if let Some(left) = count(&cluster, leader, "nine", "").await
                && renewed.elapsed() < Duration::from_millis(2900)
            {
                assert_eq!(
                    left,
                    1,
                    "gone {:?} after a renewal for 3 s",
                    renewed.elapsed()
                );
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let mut stream = KeepAliveStream::open(&cluster, leader).await;
        assert_eq!(stream.renew(9).await, 3, "the new leader restarts the TTL");
    }
    eventually("the lease to expire", async || {
        (count(&cluster, leader, "nine", "").await? == 0).then_some(())
    })
    .await;
}

/// A partitioned leader still proposes revokes for the leases that expire on its clock. Those revokes must never take
/// effect, even though it forwards its queued proposals to the new leader when the partition heals.
#[tokio::test]
async fn deposed_leader_cannot_revoke_leases() {
    let cluster = Cluster::started(3);
    cluster.put(0, "before", "1").await;
    let old = cluster.leader().await;
    granted(&cluster, old, 4, 2).await;
    put(&cluster, old, "four", 4).await.unwrap();
    cluster.cuts.cut_off(old);
    // While this put is in flight on the old leader, its revokes queue up behind it.
    let mut kv = cluster.kv(old);
    let stuck = tokio::spawn(async move {
        let request = PutRequest {
            key: "stuck".into(),
            ..PutRequest::default()
        };
        kv.put(request).await
    });
    let next = cluster.leader_instead_of(old).await;
    let mut stream = KeepAliveStream::open(&cluster, next).await;
    let begun = Instant::now();
    let mut healed = false;
    while begun.elapsed() < Duration::from_secs(6) {
        assert_eq!(stream.renew(4).await, 2, "after {:?}", begun.elapsed());
        // By the old leader's clock, the lease has long expired.
        if begun.elapsed() > Duration::from_millis(3500) && !std::mem::replace(&mut healed, true) {
            cluster.cuts.heal();
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(count(&cluster, next, "four", "").await, Some(1));
    stuck.await.unwrap().ok();
    drop(stream);
    eventually("the abandoned lease to expire", async || {
        (count(&cluster, old, "four", "").await? == 0).then_some(())
    })
    .await;
    cluster.converged().await;
}

/// A partitioned leader must not acknowledge a renewal, because it cannot know whether it is still the leader.
#[tokio::test]
async fn a_leader_without_a_quorum_acknowledges_no_renewal() {
    let cluster = Cluster::started(3);
    cluster.put(0, "before", "1").await;
    let old = cluster.leader().await;
    granted(&cluster, old, 4, 100).await;
    let mut stream = KeepAliveStream::open(&cluster, old).await;
    assert_eq!(stream.renew(4).await, 100);
    cluster.cuts.cut_off(old);
    stream.send(4).await;
    let refused = stream.responses.message().await.unwrap_err();
    assert!(
        refused.message().ends_with("waiting for a quorum"),
        "{refused:?}"
    );
    assert_eq!(refused.code(), Code::Unavailable);
    let request = LeaseTimeToLiveRequest { id: 4, keys: false };
    let mut request = tonic::Request::new(request);
    request.set_timeout(Duration::from_millis(500));
    let refused = cluster.lease(old).lease_time_to_live(request).await;
    assert!(refused.is_err(), "{refused:?}");
    // It can still list the leases.
    let listed = cluster.lease(old).lease_leases(LeaseLeasesRequest {}).await;
    assert_eq!(listed.unwrap().into_inner().leases.len(), 1);
}

/// Starts a cluster with one key, attached to lease 1 with a TTL of `ttl` seconds. Returns the cluster and its leader.
async fn with_leased_key(ttl: i64) -> (Cluster, usize) {
    let cluster = Cluster::started(3);
    cluster.put(0, "before", "1").await;
    let leader = cluster.leader().await;
    granted(&cluster, leader, 1, ttl).await;
    put(&cluster, leader, "held", 1).await.unwrap();
    (cluster, leader)
}

/// Checks that after an outage the lease can be renewed and still has its key, and that it expires once renewals stop.
async fn lease_survived(cluster: &Cluster, member: usize, ttl: i64) {
    // A write commits everything before it in the leader's log, including any revoke.
    cluster.put(member, "after", "1").await;
    assert_eq!(time_to_live(cluster, member, 1).await.keys, ["held"]);
    assert_eq!(
        KeepAliveStream::open(cluster, member).await.renew(1).await,
        ttl
    );
    eventually("the abandoned lease to expire", async || {
        (count(cluster, member, "held", "").await? == 0).then_some(())
    })
    .await;
}

/// Only one follower returns, and it cannot elect another leader by itself. So the old leader usually keeps its term.
#[tokio::test]
async fn a_lease_survives_an_outage_that_is_longer_than_its_ttl() {
    let (mut cluster, leader) = with_leased_key(4).await;
    let followers = [(leader + 1) % 3, (leader + 2) % 3];
    for follower in followers {
        cluster.cuts.cut_off(follower);
    }
    cluster.stop(followers[1]);
    tokio::time::sleep(Duration::from_secs(6)).await;
    cluster.cuts.heal();
    lease_survived(&cluster, leader, 4).await;
}

/// When these leases expire, the leader has not yet noticed the outage, so it could still append their revokes to its
/// log.
#[tokio::test]
async fn leases_that_expire_as_the_quorum_is_lost_are_not_revoked_when_it_returns() {
    const LEASES: i64 = 40;
    let mut cluster = Cluster::started(3);
    cluster.put(0, "before", "1").await;
    let leader = cluster.leader().await;
    // Spread the leases' expiry times over one second. The outage begins halfway through that second.
    let mut ticks = tokio::time::interval(Duration::from_millis(25));
    let mut earliest_ends = Vec::new();
    for id in 1..=LEASES {
        ticks.tick().await;
        earliest_ends.push(tokio::time::Instant::now() + Duration::from_secs(4));
        granted(&cluster, leader, id, 4).await;
    }
    tokio::time::sleep_until(earliest_ends[20]).await;
    cluster.cuts.cut_off(leader);
    let lost = tokio::time::Instant::now();
    cluster.stop((leader + 1) % 3);
    tokio::time::sleep(Duration::from_secs(3)).await;
    cluster.cuts.heal();
    cluster.put(leader, "after", "1").await;
    let listed = cluster
        .lease(leader)
        .lease_leases(LeaseLeasesRequest {})
        .await;
    let listed = listed.unwrap().into_inner().leases;
    for (id, _) in (1..).zip(earliest_ends).filter(|(_, end)| *end > lost) {
        assert!(listed.iter().any(|it| it.id == id), "lease {id} is gone");
    }
}

/// Ten thousand leases expire at once while a client writes.
#[tokio::test]
#[ignore = "slow"]
async fn mass_expiry_removes_exactly_the_expired_leases() {
    const LEASES: i64 = 10_000;
    let cluster = Cluster::started(3);
    let leader = cluster.leader().await;
    granted(&cluster, leader, LEASES + 1, 1000).await;
    put(&cluster, leader, "stays", LEASES + 1).await.unwrap();
    // Grant concurrently, because granting one at a time would take longer than the TTL.
    let workers = (0..50).map(|worker| {
        let (mut lease, mut kv) = (cluster.lease(leader), cluster.kv(leader));
        tokio::spawn(async move {
            for id in (1..=LEASES).filter(|id| id % 50 == worker) {
                let grant = LeaseGrantRequest { ttl: 8, id };
                lease.lease_grant(grant).await.unwrap();
                let put = PutRequest {
                    key: format!("dies/{id:05}").into(),
                    lease: id,
                    ..PutRequest::default()
                };
                kv.put(put).await.unwrap();
            }
        })
    });
    for worker in workers.collect::<Vec<_>>() {
        worker.await.unwrap();
    }
    let written = count(&cluster, leader, "dies/", "dies0").await.unwrap();
    let (mut slowest, mut writes, mut begun) = (Duration::ZERO, 0u32, None);
    let ended = eventually("all leases to expire", async || {
        for _ in 0..20 {
            let before = Instant::now();
            put(&cluster, leader, "write", 0).await.unwrap();
            slowest = slowest.max(before.elapsed());
            writes += 1;
        }
        let left = count(&cluster, leader, "dies/", "dies0").await?;
        if left < LEASES {
            begun.get_or_insert_with(Instant::now);
        }
        (left == 0).then(|| begun.map(|begun| begun.elapsed()))
    })
    .await;
    println!(
        "{written} of {LEASES} were left after the last grant; they expired within {ended:?}; {writes} puts \
         meanwhile, the slowest took {slowest:?}"
    );
    assert_eq!(count(&cluster, leader, "stays", "").await, Some(1));
    let listed = cluster
        .lease(leader)
        .lease_leases(LeaseLeasesRequest {})
        .await
        .unwrap();
    let listed = listed.into_inner().leases;
    assert_eq!(
        listed.iter().map(|lease| lease.id).collect::<Vec<_>>(),
        [LEASES + 1]
    );
    cluster.converged().await;
}

/// etcd's client resends each renewal every half second until it gets a response, so renewals pile up while there is no
/// leader.
#[tokio::test]
async fn renewals_queued_without_a_leader_do_not_close_the_connection() {
    const LEASES: i64 = 2000;
    const TIMES: i64 = 10;
    let cluster = Cluster::started(3);
    cluster.put(0, "before", "1").await;
    let old = cluster.leader().await;
    granted(&cluster, old, 1, 1000).await;
    let mut stream = KeepAliveStream::open(&cluster, old).await;
    assert_eq!(stream.renew(1).await, 1000);
    cluster.cuts.cut_off(old);
    for _ in 0..TIMES {
        for id in 1..=LEASES {
            stream.send(id).await;
        }
    }
    cluster.cuts.heal();
    // Every renewal gets a response, even for a lease that doesn't exist.
    let (mut there, mut gone) = (0, 0);
    while there + gone < LEASES * TIMES {
        let answer = stream.responses.message().await.unwrap().unwrap();
        match answer.ttl {
            0 => gone += 1,
            _ => there += 1,
        }
    }
    assert_eq!((there, gone), (TIMES, (LEASES - 1) * TIMES));
}
