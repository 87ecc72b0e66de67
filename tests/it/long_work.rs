//! What a member still does while one entry takes long to apply.

use crate::harness::auth::{delete, put};
use crate::harness::{Cluster, Member, eventually, http};
use quorate::config::{Config, MemoryLimit};
use quorate::env::network::BoxFuture;
use quorate::env::threads::{Job, Joiner, RealThreads};
use quorate::env::{Env, Threads, Worker};
use quorate::proto::etcdserverpb::request_op::Request;
use quorate::proto::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, LeaseKeepAliveRequest, RequestOp, TxnRequest,
};
use quorate::proto::v3lockpb::LockRequest;
use quorate_base::types::HAS_ALTERNATIVES;
use quorate_store::mvcc::Store;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;
use tokio::sync::RwLock;

const KEYS: usize = 3_000;
const KEYS_PER_TXN: usize = 100;
const PAUSING_THREAD: &str = "pausing-apply";
/// While this is locked, a [`PAUSING_THREAD`] pauses after each step of a huge delete.
static PAUSE: RwLock<()> = RwLock::const_new(());
/// Short enough for the health checks to see progress.
const STEP_PAUSE: Duration = Duration::from_millis(700);

/// The keys are so long that deleting them all takes about 150 steps.
fn long_key(number: usize) -> String {
    format!("k{number:08000}")
}

/// Real threads, except that the apply thread is a [`PAUSING_THREAD`].
struct PausingApply;

impl Threads for PausingApply {
    fn worker(&self, name: &str) -> io::Result<Worker> {
        RealThreads.worker(if name == "apply" {
            PAUSING_THREAD
        } else {
            name
        })
    }

    fn spawn(&self, name: &str, body: Job) -> io::Result<Joiner> {
        RealThreads.spawn(name, body)
    }

    fn runtime(&self, name: &str, future: BoxFuture<'static, ()>) -> io::Result<()> {
        RealThreads.runtime(name, future)
    }
}

async fn filled_cluster() -> Cluster {
    quorate_base::mark::observe(|mark| {
        if mark == "batch-step-staged"
            && std::thread::current().name() == Some(PAUSING_THREAD)
            && PAUSE.try_read().is_err()
        {
            std::thread::park_timeout(STEP_PAUSE);
        }
    });
    let mut cluster = Cluster::new(3);
    for number in 0..3 {
        // The limit makes the steps of a delete small.
        let config = Config {
            memory_limit: MemoryLimit::Bytes(64 << 20),
            ..cluster.config(number)
        };
        let env = Env {
            threads: Arc::new(PausingApply),
            ..cluster.env(number)
        };
        cluster.members[number] = Some(Member::spawn(|stop| {
            quorate::server::serve(config, env, stop)
        }));
    }
    cluster.gets_all_features(0).await;
    let mut kv = cluster.kv(cluster.leader().await);
    for first in (0..KEYS).step_by(KEYS_PER_TXN) {
        let puts = (first..first + KEYS_PER_TXN).map(|number| RequestOp {
            request: Some(Request::RequestPut(put(&long_key(number), ""))),
        });
        let txn = TxnRequest {
            success: puts.collect(),
            ..TxnRequest::default()
        };
        eventually("a batch of keys", async || kv.txn(txn.clone()).await.ok()).await;
    }
    cluster
}

async fn assert_serve_during_delete(cluster: &Cluster, members: &[usize], when: &str) {
    let serves = async |number: &usize| {
        let renewed = eventually("a renewal", async || {
            let request = tokio_stream::iter([LeaseKeepAliveRequest { id: 1 }]);
            let stream = cluster.lease(*number).lease_keep_alive(request).await;
            stream.ok()?.into_inner().message().await.ok()?
        });
        assert_eq!(renewed.await.ttl, 100, "{when}");
        let is_ready = async || {
            http::get(cluster, *number, "/readyz")
                .await
                .status
                .is_success()
                .then_some(())
        };
        eventually("readiness", is_ready).await;
        let seen = cluster.glance(*number).await.unwrap();
        assert_ne!(
            seen.applying_bytes, 0,
            "n{number} waited for the delete {when}"
        );
    };
    futures_util::future::join_all(members.iter().map(serves)).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn members_stay_ready_and_renew_leases_through_elections_during_a_huge_delete() {
    let cluster = filled_cluster().await;
    let grant = LeaseGrantRequest { id: 1, ttl: 100 };
    cluster.lease(0).lease_grant(grant).await.unwrap();
    for number in 0..3 {
        let read = async || cluster.get(number, &long_key(0), false).await;
        eventually("the grant on every member", read).await;
    }
    let mut kv = cluster.kv(0);
    let _pause = PAUSE.write().await;
    let all = DeleteRangeRequest {
        range_end: "l".into(),
        ..delete("k")
    };
    tokio::spawn(async move { kv.delete_range(all).await });
    let mut leader = None;
    for number in 0..3 {
        let deletes = async || {
            cluster
                .glance(number)
                .await
                .filter(|it| it.applying_bytes > 0)
        };
        let seen = eventually("the delete's start", deletes).await;
        leader = leader.or((seen.role == "leader").then_some(number));
    }
    let old = leader.unwrap();
    let others = [(old + 1) % 3, (old + 2) % 3];
    cluster.cuts.cut_off(old);
    assert_serve_during_delete(&cluster, &others, "after an election").await;

    cluster.cuts.cut_off(others[0]);
    for number in others {
        let is_unready = async || {
            http::get(&cluster, number, "/readyz")
                .await
                .status
                .is_server_error()
                .then_some(())
        };
        eventually("the loss of the quorum", is_unready).await;
    }
    cluster.cuts.heal();
    assert_serve_during_delete(&cluster, &[0, 1, 2], "after an outage").await;
}

/// Real threads, except that setting the flag delays the apply thread's next job by this many seconds. That job
/// clears the flag.
struct SlowApply(Arc<AtomicBool>, u64);

impl Threads for SlowApply {
    fn worker(&self, name: &str) -> io::Result<Worker> {
        if name != "apply" {
            return RealThreads.worker(name);
        }
        let (is_slow, delay) = (self.0.clone(), self.1);
        Ok(Worker::paused(Arc::new(move || {
            let seconds = if is_slow.swap(false, SeqCst) {
                delay
            } else {
                0
            };
            Box::pin(tokio::time::sleep(Duration::from_secs(seconds)))
        })))
    }

    fn spawn(&self, name: &str, body: Job) -> io::Result<Joiner> {
        RealThreads.spawn(name, body)
    }

    fn runtime(&self, name: &str, future: BoxFuture<'static, ()>) -> io::Result<()> {
        RealThreads.runtime(name, future)
    }
}

/// A sole member, and the flag of its [`SlowApply`].
async fn member_with_slow_apply(seconds: u64) -> (Cluster, Arc<AtomicBool>) {
    let (mut cluster, is_slow) = (Cluster::new(1), Arc::new(AtomicBool::new(false)));
    let env = Env {
        threads: Arc::new(SlowApply(is_slow.clone(), seconds)),
        ..cluster.env(0)
    };
    let config = cluster.config(0);
    cluster.members[0] = Some(Member::spawn(|stop| {
        quorate::server::serve(config, env, stop)
    }));
    cluster.gets_all_features(0).await;
    cluster.put(0, "k", "v").await;
    (cluster, is_slow)
}

#[tokio::test]
async fn busy_member_does_not_claim_that_it_has_no_quorum() {
    let (cluster, is_slow) = member_with_slow_apply(8).await;
    crate::lock::grant(&cluster, 1, 600).await;
    is_slow.store(true, SeqCst);
    let mut kv = cluster.kv(0);
    tokio::spawn(async move { kv.delete_range(delete("k")).await });
    eventually("an entry that waits", async || {
        (!is_slow.load(SeqCst)).then_some(())
    })
    .await;
    let renew = async {
        let mut request =
            tonic::Request::new(tokio_stream::iter([LeaseKeepAliveRequest { id: 1 }]));
        // Without this, the member would hold the renewal instead of rejecting it.
        request
            .metadata_mut()
            .insert(HAS_ALTERNATIVES, "true".parse().unwrap());
        let stream = cluster.lease(0).lease_keep_alive(request).await;
        stream.unwrap().into_inner().message().await.unwrap_err()
    };
    let (mut locks, name) = (cluster.lock(0), "job".into());
    let (refusal, locked) = tokio::join!(renew, locks.lock(LockRequest { name, lease: 1 }));
    assert!(refusal.message().contains("too busy"), "{refusal}");
    locked.unwrap();
}

#[tokio::test]
async fn last_flush_includes_the_entry_that_was_being_applied() {
    let (mut cluster, is_slow) = member_with_slow_apply(2).await;
    let before = cluster.last_log(0).await;
    is_slow.store(true, SeqCst);
    let mut kv = cluster.kv(0);
    tokio::spawn(async move { kv.delete_range(delete("k")).await });
    let committed = eventually("a committed entry that waits", async || {
        let committed = cluster.glance(0).await?.committed?.index;
        (committed > before && !is_slow.load(SeqCst)).then_some(committed)
    })
    .await;
    // Otherwise the member would wait for its client.
    cluster.cuts.sever_clients(0);
    cluster.stop(0);
    let flushed = Store::read_checkpoint(&cluster.data_dir(0).join("member/state-000001"));
    assert!(flushed.unwrap().applied.unwrap().index >= committed);
}
