//! Races that a real cluster can't be made to lose on cue. `tests/it/durability/` has the ordinary cases.

use super::plan::Fate;
use super::{Checked, Cluster, Plan, Written};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use parking_lot::Mutex;
use quorate_client::ClientError;
use quorate_proto::etcdserverpb::compare::TargetUnion;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{Compare, RangeResponse, ResponseOp, TxnRequest, TxnResponse};
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::quorate::{DeletionsRequest, DeletionsResponse, DiffRequest, Difference};
use std::collections::BTreeMap;
use tonic::Status;

const KEYS: u8 = 100;
/// Only this key had a lease.
const LEASED: u8 = 7;
const SEEN: i64 = 2;

/// A cluster in which all keys had the value `old`, and were deleted before the preview.
#[derive(Default)]
struct Emptied {
    now: Mutex<BTreeMap<Bytes, KeyValue>>,
    /// Transactions reject the lease, although the differences don't show yet that it is gone.
    lease_expires: bool,
    /// Every transaction arrives twice, as if its first response was lost.
    resends: bool,
    operations_max: Option<usize>,
}

fn pair(key: u8, value: &'static str) -> KeyValue {
    KeyValue {
        key: vec![key].into(),
        value: value.into(),
        lease: i64::from(key == LEASED),
        mod_revision: SEEN + 1,
        ..KeyValue::default()
    }
}

impl Emptied {
    fn put(&self, pair: KeyValue) {
        self.now.lock().insert(pair.key.clone(), pair);
    }

    fn apply(&self, request: &TxnRequest) -> Result<TxnResponse, ClientError> {
        if self
            .operations_max
            .is_some_and(|it| request.success.len() > it)
        {
            return Err(Status::invalid_argument("too many operations in txn request").into());
        }
        let found = |it: &Compare| self.now.lock().get(&it.key).cloned();
        let succeeded = request.compare.iter().all(|it| {
            let revision = found(it).map_or(0, |pair| pair.mod_revision);
            it.target_union == Some(TargetUnion::ModRevision(revision))
        });
        let read = |it| ResponseOp {
            response: Some(Response::ResponseRange(RangeResponse {
                kvs: found(it).into_iter().collect(),
                ..RangeResponse::default()
            })),
        };
        let responses = request.compare.iter().map(read).collect();
        let mut puts = Vec::new();
        for operation in request.success.iter().filter(|_| succeeded) {
            let Some(Request::RequestPut(put)) = &operation.request else {
                panic!("{operation:?}");
            };
            if put.lease != 0 && self.lease_expires {
                return Err(Status::not_found("requested lease not found").into());
            }
            puts.push(KeyValue {
                value: put.value.clone(),
                lease: put.lease,
                ..pair(put.key[0], "")
            });
        }
        for put in puts {
            self.put(put);
        }
        Ok(TxnResponse {
            succeeded,
            responses,
            ..TxnResponse::default()
        })
    }

    async fn write(&self, plan: &Plan) -> Written {
        let mut written = Written::default();
        plan.write(self, &mut written, &|_| {}).await.unwrap();
        written
    }

    async fn undo(&self, plan: &Plan) -> (Written, Checked, bool) {
        let written = self.write(plan).await;
        let checked = plan.check(self).await.unwrap();
        let is_complete = checked.is_complete(KEYS.into(), &written);
        (written, checked, is_complete)
    }
}

impl Cluster for Emptied {
    fn differences(&self, request: DiffRequest) -> BoxStream<'_, Result<Difference, ClientError>> {
        let mut differences = Vec::new();
        for key in 0..=KEYS {
            let then = (key < KEYS).then(|| pair(key, "old"));
            let now = self.now.lock().get(&[key][..]).cloned();
            let now = now.filter(|_| request.to != SEEN);
            if then.as_ref().map(|it| &it.value) != now.as_ref().map(|it| &it.value) {
                differences.push(Ok(Difference {
                    then,
                    now,
                    lease_ended: key == LEASED && self.lease_expires && request.to != SEEN,
                    ..Difference::default()
                }));
            }
        }
        Box::pin(stream::iter(differences))
    }

    fn txn(&self, request: TxnRequest) -> BoxFuture<'_, Result<TxnResponse, ClientError>> {
        Box::pin(async move {
            if self.resends {
                self.apply(&request)?;
            }
            self.apply(&request)
        })
    }

    fn deletions(
        &self,
        _: DeletionsRequest,
    ) -> BoxFuture<'_, Result<DeletionsResponse, ClientError>> {
        Box::pin(async { Err(Status::unimplemented("as on etcd").into()) })
    }
}

fn plan() -> Plan {
    Plan {
        range_end: vec![0].into(),
        target: 1,
        seen: SEEN,
        swept: [vec![LEASED].into()].into(),
        ..Plan::default()
    }
}

#[tokio::test]
async fn lost_responses_and_low_limits_do_not_stop_an_undo() {
    let cluster = Emptied {
        resends: true,
        operations_max: Some(5),
        ..Emptied::default()
    };
    let (written, checked, is_complete) = cluster.undo(&plan()).await;
    assert_eq!((written.keys, written.overtaken), (100, 0));
    assert_eq!(written.to_check, [vec![LEASED]]);
    assert_eq!((checked, is_complete), (Checked::default(), true));
}

#[tokio::test]
async fn key_written_after_the_preview_is_kept_and_the_undo_is_incomplete() {
    for (missing_only, differing) in [(false, 1), (true, 0)] {
        let cluster = Emptied::default();
        cluster.put(pair(70, "fresh"));
        let plan = Plan {
            missing_only,
            ..plan()
        };
        let (written, checked, is_complete) = cluster.undo(&plan).await;
        assert_eq!((written.keys, written.overtaken), (99, 1));
        assert_eq!((checked.differing.total(), is_complete), (differing, false));
        assert_eq!(cluster.now.lock()[&[70][..]].value, "fresh");
    }
}

#[tokio::test]
async fn lease_that_ends_after_the_preview_is_dropped_only_on_request() {
    for (without_lease, keys) in [(false, 99), (true, 100)] {
        let cluster = Emptied {
            lease_expires: true,
            ..Emptied::default()
        };
        let plan = Plan {
            without_lease,
            ..plan()
        };
        let (written, checked, is_complete) = cluster.undo(&plan).await;
        assert_eq!((written.keys, written.without_lease), (keys, keys - 99));
        assert_eq!(
            (checked.lease_gone, is_complete),
            (100 - keys, without_lease)
        );
    }
}

#[test]
fn listed_lock_stays_skipped_if_its_lease_ends_after_the_preview() {
    let mut plan = Plan {
        without_lease: true,
        swept: [].into(),
        ..plan()
    };
    let mut released = Difference {
        then: Some(pair(LEASED, "holder")),
        ..Difference::default()
    };
    assert_eq!(plan.fate(&released), Fate::Lock);
    released.lease_ended = true;
    assert_eq!(plan.fate(&released), Fate::Reverted);
    plan.listed_locks.insert(vec![LEASED].into());
    assert_eq!(plan.fate(&released), Fate::Lock);
}

#[tokio::test]
async fn keys_that_an_undo_found_in_place_are_not_among_its_own_writes() {
    let cluster = Emptied::default();
    cluster.put(pair(70, "old"));
    let written = cluster.write(&plan()).await;
    assert_eq!((written.keys, written.found_in_place), (100, 1));
    // The transaction whose comparison failed has no revision of its own.
    assert_eq!(written.revisions.len(), 2);
}

#[tokio::test]
async fn check_tells_keys_that_were_deleted_again_from_unrelated_new_ones() {
    let (cluster, plan) = (Emptied::default(), plan());
    let written = cluster.write(&plan).await;
    cluster.put(pair(KEYS, "new"));
    let checked = plan.check(&cluster).await.unwrap();
    assert_eq!(checked.differing.created, 1);
    assert!(checked.is_complete(100, &written));
    cluster.now.lock().remove(&[50][..]);
    let checked = plan.check(&cluster).await.unwrap();
    assert_eq!((checked.differing.deleted, checked.failed), (1, 1));
    assert!(!checked.is_complete(100, &written));
}
