//! A member stays within its memory limit for every key that it accepts, and refuses longer ones.

use crate::harness::http::post;
use crate::harness::process::Server;
use crate::harness::{Cluster, eventually};
use quorate::config::{Config, MemoryLimit};
use quorate::proto::etcdserverpb::kv_client::KvClient;
use quorate::proto::etcdserverpb::request_op::Request;
use quorate::proto::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, LeaseTimeToLiveRequest, PutRequest, RequestOp,
    TxnRequest,
};
use quorate::proto::quorate::{ChildrenRequest, LeasesRequest};
use quorate::proto::v3electionpb::CampaignRequest;
use quorate::proto::v3lockpb::LockRequest;
use tonic::Code;

const KEY_BYTES_MAX: usize = 64 << 10;
const LEASE: i64 = 7;

async fn start_limited(cluster: &mut Cluster) {
    let config = Config {
        memory_limit: MemoryLimit::Bytes(64 << 20),
        ..cluster.config(0)
    };
    cluster.start_with(0, config);
    cluster.gets_all_features(0).await;
    let grant = LeaseGrantRequest {
        id: LEASE,
        ttl: 600,
    };
    cluster.lease(0).lease_grant(grant).await.unwrap();
}

fn put(key: String, lease: i64) -> PutRequest {
    PutRequest {
        key: key.into(),
        lease,
        ..PutRequest::default()
    }
}

fn txn_of(requests: impl IntoIterator<Item = Request>) -> TxnRequest {
    let operations = requests
        .into_iter()
        .map(|it| RequestOp { request: Some(it) });
    TxnRequest {
        success: operations.collect(),
        ..TxnRequest::default()
    }
}

#[tokio::test]
async fn key_over_64_kib_is_refused_under_a_limit_but_can_be_read_and_deleted() {
    let long = || "k".repeat(KEY_BYTES_MAX + 1);
    let mut cluster = Cluster::new(1);
    let config = Config {
        memory_limit: MemoryLimit::None,
        ..cluster.config(0)
    };
    cluster.start_with(0, config);
    cluster.put(0, &long(), "old").await;
    cluster.stop(0);
    start_limited(&mut cluster).await;
    cluster.put(0, &long()[1..], "fits").await;

    let mut kv = cluster.kv(0);
    let nested = TxnRequest {
        failure: txn_of([Request::RequestPut(put(long(), 0))]).success,
        ..TxnRequest::default()
    };
    // The name fits, but the key that ends in the lease's ID doesn't.
    let name = || "n".repeat(KEY_BYTES_MAX - 1).into();
    let lock = LockRequest {
        name: name(),
        lease: LEASE,
    };
    let campaign = CampaignRequest {
        name: name(),
        lease: LEASE,
        ..CampaignRequest::default()
    };
    for outcome in [
        kv.put(put(long(), 0)).await.map(drop),
        kv.txn(txn_of([Request::RequestTxn(nested)]))
            .await
            .map(drop),
        cluster.lock(0).lock(lock).await.map(drop),
        cluster.election(0).campaign(campaign).await.map(drop),
    ] {
        let status = outcome.unwrap_err();
        for words in ["65537 bytes", "at most 65536", "--memory-limit-bytes=-1"] {
            assert!(status.message().contains(words), "{status}");
        }
    }
    let body = format!(r#"{{"key":"{}"}}"#, "a2tr".repeat(KEY_BYTES_MAX / 3 + 1));
    assert_eq!(post(&cluster, 0, "/v3/kv/put", &body).await.status, 400);

    assert_eq!(cluster.get(0, &long(), false).await.unwrap(), "old");
    let delete = Request::RequestDeleteRange(DeleteRangeRequest {
        key: long().into(),
        ..DeleteRangeRequest::default()
    });
    kv.txn(txn_of([delete])).await.unwrap();
    assert_eq!(cluster.get(0, &long(), false).await, None);
}

#[tokio::test]
async fn calls_that_list_long_keys_are_bounded() {
    const KEYS: usize = 200;
    let mut cluster = Cluster::new(1);
    start_limited(&mut cluster).await;
    let with_keys = LeaseTimeToLiveRequest {
        id: LEASE,
        keys: true,
    };
    let mut leases = cluster.lease(0).max_decoding_message_size(usize::MAX);
    for number in 0..KEYS {
        if number == 100 {
            let found = leases.lease_time_to_live(with_keys).await.unwrap();
            assert_eq!(found.into_inner().keys.len(), number);
        }
        let key = format!("{number:060000}/{LEASE:x}");
        cluster.kv(0).put(put(key, LEASE)).await.unwrap();
    }
    let refused = leases.lease_time_to_live(with_keys).await.map(drop);
    assert_eq!(refused.unwrap_err().code(), Code::ResourceExhausted);

    let mut insight = cluster.insight(0).max_decoding_message_size(10 << 20);
    let overview = insight.leases(LeasesRequest::default()).await.unwrap();
    let lease = &overview.get_ref().leases[0];
    assert_eq!((lease.keys.len(), lease.more), (20, 180));
    let page = insight.children(ChildrenRequest::default()).await.unwrap();
    assert!(page.get_ref().more);
}

fn peak_mib(server: &Server) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.child.id())).unwrap();
    let peak = status.lines().find_map(|it| it.strip_prefix("VmHWM:"));
    peak.unwrap()
        .trim_end_matches("kB")
        .trim()
        .parse::<usize>()
        .unwrap()
        >> 10
}

#[tokio::test]
async fn writing_and_deleting_long_keys_stays_within_the_memory_limit() {
    const KEYS: usize = 12_000;
    let server = Server::started(&["--memory-limit-bytes=192MiB"]);
    server.gets_all_features();
    let url = format!("http://{}", server.place.endpoint);
    let mut kv = eventually("a connection", async || {
        KvClient::connect(url.clone()).await.ok()
    })
    .await;
    for first in (0..KEYS).step_by(50) {
        let key = |number| format!("k/{number:07}{}", "k".repeat(10_000));
        let puts = (first..first + 50).map(|it| Request::RequestPut(put(key(it), 0)));
        kv.txn(txn_of(puts)).await.unwrap();
    }
    assert_eq!(
        server.text(&["del", "--prefix", "k/"]).trim(),
        KEYS.to_string()
    );
    // This waits for the compactions.
    server.run(&["defrag"]);
    let peak = peak_mib(&server);
    assert!(peak <= 192, "the member has used {peak} MiB");
}
