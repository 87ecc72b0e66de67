//! A new cluster takes writes before it has raised its feature level, which changes how values are stored and deleted.

use crate::harness::Cluster;
use quorate::proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest};
use quorate_store::mvcc::feature_level::KNOWN;

#[tokio::test]
async fn values_written_before_the_level_rises_survive_compaction_and_restarts() {
    let mut cluster = Cluster::new(5);
    // The level can't rise until every member has answered.
    for number in [0, 1, 3, 4] {
        cluster.start(number);
    }
    let (early, late) = ("e".repeat(100_000), "l".repeat(100_000));
    for key in ["kept", "overwritten", "deleted"] {
        cluster.put(0, key, &early).await;
    }
    assert!(cluster.inspect(0).await.unwrap().level < KNOWN);

    cluster.start(2);
    cluster.gets_all_features(2).await;
    cluster.put(2, "overwritten", &late).await;
    let request = DeleteRangeRequest {
        key: "deleted".into(),
        prev_kv: true,
        ..DeleteRangeRequest::default()
    };
    let mut kv = cluster.kv(2);
    let deleted = kv.delete_range(request).await.unwrap().into_inner();
    assert!(deleted.prev_kvs[0].value == early);
    let request = CompactionRequest {
        revision: deleted.header.unwrap().revision,
        physical: true,
    };
    kv.compact(request).await.unwrap();

    for number in 0..5 {
        cluster.stop(number);
        cluster.start(number);
        cluster.put(number, "restarted", "yes").await;
        assert!(cluster.get(number, "kept", true).await.unwrap() == early);
        assert!(cluster.get(number, "overwritten", true).await.unwrap() == late);
        assert!(cluster.get(number, "deleted", true).await.is_none());
    }
    cluster.converged().await;
}
