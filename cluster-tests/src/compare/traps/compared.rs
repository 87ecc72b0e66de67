//! Traps that are nothing but a surprising response, which must be the same as etcd's.

use super::transcript::Transcript;
use crate::compare::call::Call;
use crate::compare::requests::{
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

/// `--max-request-bytes` of etcd, and of Quorate.
const REQUEST_BYTES_MAX: usize = 1_572_864;
/// And half a megabyte.
const MESSAGE_BYTES_MAX: usize = 2_097_152;

pub(super) async fn count_ignores_limit_and_filters_and_more_does_not(
    store: &mut Transcript,
) -> Result<()> {
    for key in ["a", "b", "c", "d", "e"] {
        store.tell(put(key, "x")).await?;
    }
    let limited = with(all(), |range| range.limit = 2);
    store.tell(limited.clone()).await?;
    // Two are left by the filter, and both are shown.
    let last_but_one = store.revision() - 1;
    store
        .tell(with(limited, |range| range.min_mod_revision = last_but_one))
        .await
}

pub(super) async fn a_limit_meets_sorting_and_counting(store: &mut Transcript) -> Result<()> {
    for (key, value) in [("a", "3"), ("b", "2"), ("c", "1")] {
        store.tell(put(key, value)).await?;
    }
    // Everything is sorted, then cut; without an order only the first two by key are sorted.
    for order in [SortOrder::Ascend, SortOrder::None] {
        let sorted = with(all(), |range| {
            range.limit = 1;
            range.set_sort_target(SortTarget::Value);
            range.set_sort_order(order);
        });
        store.tell(sorted).await?;
    }
    store.tell(with(all(), |range| range.limit = -1)).await?;
    let counted = with(all(), |range| (range.limit, range.count_only) = (1, true));
    store.tell(counted).await
}

pub(super) async fn range_ends_that_are_zero_or_before_the_key(
    store: &mut Transcript,
) -> Result<()> {
    for key in ["\0", "a", "b"] {
        store.tell(put(key, "x")).await?;
    }
    for (key, end) in [
        ("b", "\0"),
        ("\0", "\0"),
        ("\0", ""),
        ("b", "a"),
        ("b", "b"),
        ("", "\0"),
    ] {
        store.tell(range(key, end)).await?;
    }
    Ok(())
}

pub(super) async fn the_compacted_revision_is_readable_and_the_next_one_is_the_future(
    store: &mut Transcript,
) -> Result<()> {
    store.tell(put("a", "old")).await?;
    store.tell(put("a", "new")).await?;
    let now = store.revision();
    store.tell(compact(now)).await?;
    for revision in [now, now - 1, now + 1] {
        store
            .tell(with(get("a"), |range| range.revision = revision))
            .await?;
    }
    store.tell(compact(now)).await?;
    store.tell(compact(now + 1)).await
}

pub(super) async fn what_changes_nothing_makes_no_revision(store: &mut Transcript) -> Result<()> {
    let before = store.revision();
    store.tell(delete("a", "z")).await?;
    store.tell(TxnRequest::default()).await?;
    store.tell(just([delete("a", "").op()])).await?;
    store.tell(grant(501, 600)).await?;
    store.tell(LeaseRevokeRequest { id: 501 }).await?;
    store.tell(all()).await?;
    ensure!(store.revision() == before, "a revision without a change");
    // Three puts, and one revision for all three deletions.
    store.tell(grant(501, 600)).await?;
    for key in ["a", "b", "c"] {
        store.tell(leased(key, 501)).await?;
    }
    store.tell(LeaseRevokeRequest { id: 501 }).await?;
    store.tell(all()).await?;
    ensure!(
        store.revision() == before + 4,
        "not one revision for a lease's keys"
    );
    Ok(())
}

pub(super) async fn comparing_the_value_of_a_missing_key_is_false_whatever_is_asked(
    store: &mut Transcript,
) -> Result<()> {
    use CompareResult::{Equal, Greater, Less, NotEqual};
    for result in [Equal, NotEqual, Less, Greater] {
        let compare = vec![value_is("missing", result, "")];
        store
            .tell(with(TxnRequest::default(), |txn| txn.compare = compare))
            .await?;
    }
    Ok(())
}

pub(super) async fn comparisons_see_the_state_before_and_errors_leave_no_trace(
    store: &mut Transcript,
) -> Result<()> {
    store.tell(put("a", "before")).await?;
    let nested = TxnRequest {
        compare: vec![value_is("a", CompareResult::Equal, "after")],
        success: vec![put("wrong", "x").op()],
        failure: vec![put("right", "x").op()],
    };
    store
        .tell(just([put("a", "after").op(), nested.op()]))
        .await?;
    store.tell(all()).await?;
    // The last operation cannot be done, so the first is not either.
    let future = store.revision() + 1;
    for impossible in [
        with(get("a"), |range| range.revision = future).op(),
        with(put("nothing", ""), |put| put.ignore_value = true).op(),
        leased("b", 777).op(),
    ] {
        store
            .tell(just([put("half", "x").op(), impossible]))
            .await?;
    }
    store.tell(all()).await
}

pub(super) async fn duplicate_keys_are_refused_in_the_branch_not_taken_too(
    store: &mut Transcript,
) -> Result<()> {
    let (one, two) = (put("a", "1").op(), put("a", "2").op());
    let twice = vec![one.clone(), two.clone()];
    store
        .tell(with(TxnRequest::default(), |txn| txn.failure = twice))
        .await?;
    store
        .tell(just([one.clone(), delete("a", "").op()]))
        .await?;
    // Once in each branch is no duplicate, nor are two deletions.
    store
        .tell(with(just([one]), |txn| txn.failure = vec![two]))
        .await?;
    store
        .tell(just([delete("a", "").op(), delete("a", "").op()]))
        .await
}

pub(super) async fn a_path_of_128_operations_is_taken_and_129_is_refused(
    store: &mut Transcript,
) -> Result<()> {
    // What counts is the longest way down. (Deeper ones: the hostile story of the fault suite.)
    for (levels, puts) in [(1, 128), (1, 129), (28, 101), (28, 102)] {
        let puts: Vec<_> = (0..puts)
            .map(|n: usize| put(n.to_string(), "x").op())
            .collect();
        let nested = (1..levels).fold(just(puts), |inner, _| just([inner.op()]));
        store.tell(nested).await?;
    }
    Ok(())
}

pub(super) async fn a_put_without_a_lease_detaches_and_ignore_lease_keeps(
    store: &mut Transcript,
) -> Result<()> {
    store.ignore_revisions();
    store.tell(grant(1001, 600)).await?;
    store.tell(leased("detached", 1001)).await?;
    store.tell(leased("kept", 1001)).await?;
    store.tell(put("detached", "y")).await?;
    store
        .tell(with(put("kept", "y"), |put| put.ignore_lease = true))
        .await?;
    store
        .tell(LeaseTimeToLiveRequest {
            id: 1001,
            keys: true,
        })
        .await?;
    store.tell(LeaseRevokeRequest { id: 1001 }).await?;
    store.tell(all()).await
}

pub(super) async fn headers_carry_the_revision_at_their_place(
    store: &mut Transcript,
) -> Result<()> {
    // The old one, the new one twice, and of a transaction inside an empty header.
    let inside = just([get("a").op()]);
    let operations = [
        get("a").op(),
        put("a", "x").op(),
        get("a").op(),
        inside.op(),
    ];
    store.tell(just(operations)).await?;
    store.tell(grant(1101, 600)).await?;
    store.tell(Call::LeaseKeepAlive(vec![1101])).await?;
    store.tell(LeaseRevokeRequest { id: 1101 }).await?;
    store.tell(MemberListRequest { linearizable: true }).await
}

pub(super) async fn leases_have_a_least_time_and_unknown_ones_are_minus_one(
    store: &mut Transcript,
) -> Result<()> {
    store.ignore_revisions();
    for ttl in [0, -5, i64::MIN, 1, 9_000_000_001] {
        store.tell(Call::LeaseGrantAndRevoke(grant(0, ttl))).await?;
    }
    store
        .tell(LeaseTimeToLiveRequest {
            id: 1601,
            keys: true,
        })
        .await?;
    store.tell(grant(1602, 600)).await?;
    store.tell(grant(1602, 600)).await?;
    // The stream goes on after an unknown one.
    store.tell(Call::LeaseKeepAlive(vec![1601, 1602])).await?;
    store.tell(LeaseRevokeRequest { id: 1602 }).await?;
    store.tell(LeaseRevokeRequest { id: 1602 }).await
}

pub(super) async fn some_refusals_have_the_code_unknown(store: &mut Transcript) -> Result<()> {
    store
        .tell(LockRequest {
            name: "lock".into(),
            lease: 2101,
        })
        .await?;
    store
        .tell(LeaderRequest {
            name: "election".into(),
        })
        .await?;
    store.tell(ProclaimRequest::default()).await?;
    store.tell(ResignRequest::default()).await?;
    let leader = Some(LeaderKey {
        name: "election".into(),
        key: "election/1".into(),
        rev: 1,
        lease: 1,
    });
    store
        .tell(ProclaimRequest {
            leader,
            value: "x".into(),
        })
        .await
}

pub(super) async fn too_large_is_said_in_two_ways_at_two_limits(
    store: &mut Transcript,
) -> Result<()> {
    let around = MESSAGE_BYTES_MAX - put("a", "").encoded_len() - 5;
    for bytes in [
        REQUEST_BYTES_MAX - 200,
        REQUEST_BYTES_MAX,
        around,
        MESSAGE_BYTES_MAX,
    ] {
        store.tell(put("a", vec![b'x'; bytes])).await?;
    }
    Ok(())
}

pub(super) async fn without_space_deletions_and_reads_go_through(
    store: &mut Transcript,
) -> Result<()> {
    store.tell(put("a", "x")).await?;
    store.tell(put("b", "x")).await?;
    let alarm = |action| AlarmRequest {
        action,
        member_id: 2601,
        alarm: 1,
    };
    store.tell(alarm(1)).await?;
    store.tell(put("c", "x")).await?;
    store.tell(grant(2601, 600)).await?;
    // In the branch that is not taken, too.
    let puts = vec![put("c", "x").op()];
    store
        .tell(with(just([delete("a", "").op()]), |txn| txn.failure = puts))
        .await?;
    store.tell(all()).await?;
    store.tell(StatusRequest {}).await?;
    store.tell(just([delete("a", "").op()])).await?;
    store.tell(delete("b", "")).await?;
    store.tell(compact(store.revision())).await?;
    store.tell(alarm(2)).await?;
    store.tell(put("c", "x")).await
}

pub(super) async fn the_hash_of_all_pairs_is_etcds_bit_by_bit(
    store: &mut Transcript,
) -> Result<()> {
    store.tell(HashKvRequest { revision: 0 }).await?;
    store.tell(put("a", "")).await?;
    store.tell(grant(7, 600)).await?;
    store.tell(leased("b", 7)).await?;
    store
        .tell(just(["c", "d", "e"].map(|key| put(key, "3").op())))
        .await?;
    store.tell(delete("a", "c")).await?;
    let deleted = store.revision();
    store.tell(put("b", "4")).await?;
    store.tell(HashKvRequest { revision: 0 }).await?;
    store
        .tell(HashKvRequest {
            revision: deleted - 1,
        })
        .await?;
    // At the revision of the deletion: its tombstone is kept for watchers, and not in the hash.
    store.tell(compact(deleted)).await?;
    store.tell(HashKvRequest { revision: 0 }).await
}
