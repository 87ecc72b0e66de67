//! Tests of surprising etcd behavior that only send requests. The responses must match those recorded from etcd.

use super::transcript::Transcript;
use crate::call::Call;
use crate::requests::{
    Operation, all, compact, delete, get, grant, just, leased, put, range, value_is, with,
};
use anyhow::{Result, ensure};
use prost::Message as _;
use quorate_proto::etcdserverpb::compare::CompareResult;
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::{
    AlarmRequest, HashKvRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, MemberListRequest,
    StatusRequest, TxnRequest,
};
use quorate_proto::v3electionpb::{LeaderKey, LeaderRequest, ProclaimRequest, ResignRequest};
use quorate_proto::v3lockpb::LockRequest;

/// The default `--max-request-bytes` of etcd and Quorate.
const REQUEST_BYTES_MAX: usize = 1_572_864;
/// The request limit plus 512 KiB.
const MESSAGE_BYTES_MAX: usize = 2_097_152;

pub(super) async fn count_ignores_limit_and_filters_and_more_does_not(
    store: &mut Transcript,
) -> Result<()> {
    for key in ["a", "b", "c", "d", "e"] {
        store.send(put(key, "x")).await?;
    }
    let limited = with(all(), |range| range.limit = 2);
    store.send(limited.clone()).await?;
    // Two keys pass the filter, and both are returned.
    let last_but_one = store.revision() - 1;
    store
        .send(with(limited, |range| range.min_mod_revision = last_but_one))
        .await
}

pub(super) async fn limit_interacts_with_sorting_and_counting(
    store: &mut Transcript,
) -> Result<()> {
    for (key, value) in [("a", "3"), ("b", "2"), ("c", "1")] {
        store.send(put(key, value)).await?;
    }
    // With `Ascend`, etcd sorts all keys and then applies the limit, which gives "c". With `None`, it sorts only the
    // first two keys (one more than the limit), which gives "b".
    for order in [SortOrder::Ascend, SortOrder::None] {
        let sorted = with(all(), |range| {
            range.limit = 1;
            range.set_sort_target(SortTarget::Value);
            range.set_sort_order(order);
        });
        store.send(sorted).await?;
    }
    store.send(with(all(), |range| range.limit = -1)).await?;
    let counted = with(all(), |range| (range.limit, range.count_only) = (1, true));
    store.send(counted).await
}

pub(super) async fn range_ends_that_are_zero_or_before_the_key(
    store: &mut Transcript,
) -> Result<()> {
    for key in ["\0", "a", "b"] {
        store.send(put(key, "x")).await?;
    }
    for (key, end) in [
        ("b", "\0"),
        ("\0", "\0"),
        ("\0", ""),
        ("b", "a"),
        ("b", "b"),
        ("", "\0"),
    ] {
        store.send(range(key, end)).await?;
    }
    Ok(())
}

pub(super) async fn the_compacted_revision_is_readable_and_the_next_one_is_the_future(
    store: &mut Transcript,
) -> Result<()> {
    store.send(put("a", "old")).await?;
    store.send(put("a", "new")).await?;
    let now = store.revision();
    store.send(compact(now)).await?;
    for revision in [now, now - 1, now + 1] {
        store
            .send(with(get("a"), |range| range.revision = revision))
            .await?;
    }
    store.send(compact(now)).await?;
    store.send(compact(now + 1)).await
}

pub(super) async fn no_op_requests_create_no_revision(store: &mut Transcript) -> Result<()> {
    let before = store.revision();
    store.send(delete("a", "z")).await?;
    store.send(TxnRequest::default()).await?;
    store.send(just([delete("a", "").op()])).await?;
    store.send(grant(501, 600)).await?;
    store.send(LeaseRevokeRequest { id: 501 }).await?;
    store.send(all()).await?;
    ensure!(store.revision() == before, "a revision without a change");
    // Expect three revisions for the puts, and a single one for the revocation that deletes all three keys.
    store.send(grant(501, 600)).await?;
    for key in ["a", "b", "c"] {
        store.send(leased(key, 501)).await?;
    }
    store.send(LeaseRevokeRequest { id: 501 }).await?;
    store.send(all()).await?;
    ensure!(
        store.revision() == before + 4,
        "not one revision for a lease's keys"
    );
    Ok(())
}

pub(super) async fn comparing_the_value_of_a_missing_key_is_always_false(
    store: &mut Transcript,
) -> Result<()> {
    use CompareResult::{Equal, Greater, Less, NotEqual};
    for result in [Equal, NotEqual, Less, Greater] {
        let compare = vec![value_is("missing", result, "")];
        store
            .send(with(TxnRequest::default(), |txn| txn.compare = compare))
            .await?;
    }
    Ok(())
}

pub(super) async fn comparisons_see_the_state_before_and_errors_leave_no_trace(
    store: &mut Transcript,
) -> Result<()> {
    store.send(put("a", "before")).await?;
    let nested = TxnRequest {
        compare: vec![value_is("a", CompareResult::Equal, "after")],
        success: vec![put("wrong", "x").op()],
        failure: vec![put("right", "x").op()],
    };
    store
        .send(just([put("a", "after").op(), nested.op()]))
        .await?;
    store.send(all()).await?;
    // The last operation fails, so the first must not be applied either.
    let future = store.revision() + 1;
    for impossible in [
        with(get("a"), |range| range.revision = future).op(),
        with(put("nothing", ""), |put| put.ignore_value = true).op(),
        leased("b", 777).op(),
    ] {
        store
            .send(just([put("half", "x").op(), impossible]))
            .await?;
    }
    store.send(all()).await
}

pub(super) async fn duplicate_keys_are_refused_in_the_branch_not_taken_too(
    store: &mut Transcript,
) -> Result<()> {
    let (one, two) = (put("a", "1").op(), put("a", "2").op());
    let twice = vec![one.clone(), two.clone()];
    store
        .send(with(TxnRequest::default(), |txn| txn.failure = twice))
        .await?;
    store
        .send(just([one.clone(), delete("a", "").op()]))
        .await?;
    // One put in each branch is not a duplicate, and neither are two deletions.
    store
        .send(with(just([one]), |txn| txn.failure = vec![two]))
        .await?;
    store
        .send(just([delete("a", "").op(), delete("a", "").op()]))
        .await
}

pub(super) async fn a_path_of_128_operations_is_taken_and_129_is_refused(
    store: &mut Transcript,
) -> Result<()> {
    // Each outer level counts as one operation, so 28 levels with 101 puts in the innermost make 128. The hostile-input
    // test covers deeper nesting.
    for (levels, puts) in [(1, 128), (1, 129), (28, 101), (28, 102)] {
        let puts: Vec<_> = (0..puts)
            .map(|n: usize| put(n.to_string(), "x").op())
            .collect();
        let nested = (1..levels).fold(just(puts), |inner, _| just([inner.op()]));
        store.send(nested).await?;
    }
    Ok(())
}

pub(super) async fn a_put_without_a_lease_detaches_and_ignore_lease_keeps(
    store: &mut Transcript,
) -> Result<()> {
    store.ignore_revisions();
    store.send(grant(1001, 600)).await?;
    store.send(leased("detached", 1001)).await?;
    store.send(leased("kept", 1001)).await?;
    store.send(put("detached", "y")).await?;
    store
        .send(with(put("kept", "y"), |put| put.ignore_lease = true))
        .await?;
    store
        .send(LeaseTimeToLiveRequest {
            id: 1001,
            keys: true,
        })
        .await?;
    store.send(LeaseRevokeRequest { id: 1001 }).await?;
    store.send(all()).await
}

pub(super) async fn nested_headers_carry_the_revision_at_that_point(
    store: &mut Transcript,
) -> Result<()> {
    // The headers should have the old revision for the first get, and the new one for the put and the second get. The
    // nested transaction's header should be empty.
    let inside = just([get("a").op()]);
    let operations = [
        get("a").op(),
        put("a", "x").op(),
        get("a").op(),
        inside.op(),
    ];
    store.send(just(operations)).await?;
    store.send(grant(1101, 600)).await?;
    store.send(Call::LeaseKeepAlive(vec![1101])).await?;
    store.send(LeaseRevokeRequest { id: 1101 }).await?;
    store.send(MemberListRequest { linearizable: true }).await
}

pub(super) async fn leases_have_a_minimum_ttl_and_unknown_ones_have_minus_one(
    store: &mut Transcript,
) -> Result<()> {
    store.ignore_revisions();
    for ttl in [0, -5, i64::MIN, 1, 9_000_000_001] {
        store.send(Call::LeaseGrantAndRevoke(grant(0, ttl))).await?;
    }
    store
        .send(LeaseTimeToLiveRequest {
            id: 1601,
            keys: true,
        })
        .await?;
    store.send(grant(1602, 600)).await?;
    store.send(grant(1602, 600)).await?;
    // The stream continues after an unknown lease.
    store.send(Call::LeaseKeepAlive(vec![1601, 1602])).await?;
    store.send(LeaseRevokeRequest { id: 1602 }).await?;
    store.send(LeaseRevokeRequest { id: 1602 }).await
}

pub(super) async fn some_refusals_have_the_code_unknown(store: &mut Transcript) -> Result<()> {
    store
        .send(LockRequest {
            name: "lock".into(),
            lease: 2101,
        })
        .await?;
    store
        .send(LeaderRequest {
            name: "election".into(),
        })
        .await?;
    store.send(ProclaimRequest::default()).await?;
    store.send(ResignRequest::default()).await?;
    let leader = Some(LeaderKey {
        name: "election".into(),
        key: "election/1".into(),
        rev: 1,
        lease: 1,
    });
    store
        .send(ProclaimRequest {
            leader,
            value: "x".into(),
        })
        .await
}

pub(super) async fn large_requests_get_two_errors_at_two_limits(
    store: &mut Transcript,
) -> Result<()> {
    let around = MESSAGE_BYTES_MAX - put("a", "").encoded_len() - 5;
    for bytes in [
        REQUEST_BYTES_MAX - 200,
        REQUEST_BYTES_MAX,
        around,
        MESSAGE_BYTES_MAX,
    ] {
        store.send(put("a", vec![b'x'; bytes])).await?;
    }
    Ok(())
}

pub(super) async fn without_space_deletions_and_reads_go_through(
    store: &mut Transcript,
) -> Result<()> {
    store.send(put("a", "x")).await?;
    store.send(put("b", "x")).await?;
    let alarm = |action| AlarmRequest {
        action,
        member_id: 2601,
        alarm: 1,
    };
    store.send(alarm(1)).await?;
    store.send(put("c", "x")).await?;
    store.send(grant(2601, 600)).await?;
    // During the NOSPACE alarm, a transaction with a put is rejected, even if the put is in the branch that is not
    // taken.
    let puts = vec![put("c", "x").op()];
    store
        .send(with(just([delete("a", "").op()]), |txn| txn.failure = puts))
        .await?;
    store.send(all()).await?;
    store.send(StatusRequest {}).await?;
    store.send(just([delete("a", "").op()])).await?;
    store.send(delete("b", "")).await?;
    store.send(compact(store.revision())).await?;
    store.send(alarm(2)).await?;
    store.send(put("c", "x")).await
}

pub(super) async fn hash_kv_matches_etcd(store: &mut Transcript) -> Result<()> {
    store.send(HashKvRequest { revision: 0 }).await?;
    store.send(put("a", "")).await?;
    store.send(grant(7, 600)).await?;
    store.send(leased("b", 7)).await?;
    store
        .send(just(["c", "d", "e"].map(|key| put(key, "3").op())))
        .await?;
    store.send(delete("a", "c")).await?;
    let deleted = store.revision();
    store.send(put("b", "4")).await?;
    store.send(HashKvRequest { revision: 0 }).await?;
    store
        .send(HashKvRequest {
            revision: deleted - 1,
        })
        .await?;
    // Compact at the deletion's revision. The tombstone is kept for watchers, but isn't hashed.
    store.send(compact(deleted)).await?;
    store.send(HashKvRequest { revision: 0 }).await
}
