//! Writes a plan in small transactions.
//!
//! Each changes a key only if it is unchanged since the preview. So other clients' writes are preserved, a transaction
//! without a response can be resent, and running the undo again after an interruption does the remaining work.

use super::cluster::{Cluster, key_of};
use super::plan::{Fate, Job, KeyHashes, Plan};
use bytes::Bytes;
use futures_util::TryStreamExt;
use quorate_base::types::{LeaseId, Revision};
use quorate_client::{ClientError, Reason};
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse,
};
use quorate_proto::quorate::{ChangesRequest, DiffRequest, Difference};
use quorate_store::state_machine::command::Txn;
use tonic::{Code, Status};

/// The size of a transaction. If the cluster's limits are lower, it is split.
pub(super) const KEYS_PER_STEP: usize = 64;
const BYTES_PER_STEP: usize = 512 << 10;

/// What an undo has done so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Written {
    pub keys: u64,
    /// Those of `keys` that were restored without their lease.
    pub without_lease: u64,
    /// Those of `keys` that got their lease back after a sweep. The user must check that none is a released lock, so the
    /// undo isn't a full success. [`Plan::swept`] bounds this list.
    pub to_check: Vec<Bytes>,
    /// Keys that were skipped because another client changed them after the preview.
    pub overtaken: u64,
    /// Keys that were skipped because even a transaction of one key exceeds the cluster's request limit.
    pub too_large: u64,
    /// The cluster's revision after the last transaction, or 0 before the first.
    pub revision: Revision,
    /// The revisions of its transactions, which [`Plan::limit_to_written`] needs to take the undo back.
    pub revisions: Vec<Revision>,
    /// Those of `keys` that already had their old value when a transaction arrived. An earlier attempt or another client
    /// wrote them, so they aren't in `revisions`.
    pub found_in_place: u64,
    /// Whether the undo stopped at a transaction that may have been applied.
    pub is_in_doubt: bool,
}

impl Plan {
    /// Reverts the keys, and calls `progress` after each step. `written` is also valid after an error.
    pub async fn write(
        &self,
        cluster: &dyn Cluster,
        written: &mut Written,
        progress: &(dyn Fn(&Written) + Sync),
    ) -> Result<(), ClientError> {
        let obstacles = self.obstacles(cluster, 1).await?.texts;
        if !obstacles.is_empty() {
            return Err(Status::failed_precondition(obstacles.join(" ")).into());
        }
        let mut differences = cluster.differences(DiffRequest {
            keys_only: false,
            ..self.keys_until(self.seen)
        });
        let (mut step, mut bytes) = (Vec::new(), 0);
        let deleted_again = self.deleted_since_preview(cluster).await?;
        while let Some(difference) = differences.try_next().await? {
            if self.fate(&difference) != Fate::Reverted {
                continue;
            }
            if difference.now.is_none() && deleted_again.contains(key_of(&difference)) {
                written.overtaken += 1;
                continue;
            }
            // A transaction names each key three times.
            let value = difference.then.as_ref().map_or(0, |pair| pair.value.len());
            let size = 3 * key_of(&difference).len() + value;
            if step.len() == KEYS_PER_STEP || bytes + size > BYTES_PER_STEP {
                self.write_step(cluster, step, written).await?;
                progress(written);
                (step, bytes) = (Vec::new(), 0);
            }
            step.push(difference);
            bytes += size;
        }
        self.write_step(cluster, step, written).await
    }

    /// Returns the keys that were deleted since the preview. A transaction's comparison can't detect that a missing
    /// key was created and deleted again.
    async fn deleted_since_preview(&self, cluster: &dyn Cluster) -> Result<KeyHashes, ClientError> {
        let mut request = ChangesRequest {
            before: 0,
            ..self.deletes_until_seen()
        };
        let mut deleted = KeyHashes::default();
        if self.seen == 0 {
            return Ok(deleted);
        }
        loop {
            let page = match cluster.changes(request.clone()).await {
                // etcd can't list deletions.
                Err(ClientError::Status(status)) if status.code() == Code::Unimplemented => break,
                page => page?,
            };
            let later = page
                .changes
                .iter()
                .filter(|it| it.deleted && it.revision > self.seen);
            for change in later {
                deleted.insert(&change.key);
            }
            if page.next <= self.seen {
                break;
            }
            (request.before, request.before_part) = (page.next, page.next_part);
        }
        Ok(deleted)
    }

    async fn write_step(
        &self,
        cluster: &dyn Cluster,
        step: Vec<Difference>,
        written: &mut Written,
    ) -> Result<(), ClientError> {
        let mut waiting = vec![step];
        while let Some(mut part) = waiting.pop() {
            if part.is_empty() {
                continue;
            }
            let error = match cluster.txn(transaction(self.job, &part)).await {
                Ok(answer) => {
                    waiting.push(written.record(self, part, &answer)?);
                    continue;
                }
                Err(error) => error,
            };
            let lost_lease = error.reason() == Reason::LeaseNotFound;
            let limits = [
                Reason::TooManyOperations,
                Reason::RequestTooLarge,
                Reason::TooLarge,
            ];
            // A quota counts the versions that a transaction replaces as live, so a smaller transaction may fit.
            let may_fit_in_parts = error.reason() == Reason::OverQuota && part.len() > 1;
            if !lost_lease && !may_fit_in_parts && !limits.contains(&error.reason()) {
                written.is_in_doubt = may_have_applied(&error);
                return Err(error);
            }
            match part.as_mut_slice() {
                [_] if !lost_lease => written.too_large += 1,
                [only] if only.lease_ended => return Err(error),
                [only] => {
                    only.lease_ended = true;
                    if self.fate(only) == Fate::Reverted {
                        waiting.push(part);
                    }
                }
                // Split the transaction, so that one key doesn't hold back the others.
                _ => {
                    let second = part.split_off(part.len() / 2);
                    waiting.extend([second, part]);
                }
            }
        }
        Ok(())
    }
}

impl Written {
    /// Counts the outcome of a transaction. Returns the keys that must be sent again, which are fewer than before.
    fn record(
        &mut self,
        plan: &Plan,
        part: Vec<Difference>,
        answer: &TxnResponse,
    ) -> Result<Vec<Difference>, ClientError> {
        self.revision = answer.header.as_ref().map_or(0, |header| header.revision);
        if answer.succeeded {
            self.revisions.push(self.revision);
        }
        let invalid = || Status::unknown("the response to a transaction is inconsistent");
        let (sent, mut again) = (part.len(), Vec::new());
        for (at, difference) in part.into_iter().enumerate() {
            if !answer.succeeded {
                let read = answer.responses.get(at).and_then(|it| it.response.as_ref());
                let Some(Response::ResponseRange(read)) = read else {
                    return Err(invalid().into());
                };
                let found = read.kvs.first();
                if found.map_or(0, |pair| pair.mod_revision) == seen_at(&difference) {
                    again.push(difference);
                    continue;
                }
                // If the key has the target value and lease, an earlier attempt succeeded and only its response was lost.
                let target = difference
                    .then
                    .as_ref()
                    .map(|it| (&it.value, restored_lease(&difference)));
                if found.map(|pair| (&pair.value, pair.lease)) != target {
                    self.overtaken += 1;
                    continue;
                }
                self.found_in_place += 1;
            }
            self.keys += 1;
            self.without_lease += u64::from(difference.lease_ended);
            if plan.needs_check(&difference) {
                // Copy the key, so that the rest of the response can be freed.
                self.to_check
                    .push(Bytes::copy_from_slice(key_of(&difference)));
            }
        }
        match again.len() < sent {
            true => Ok(again),
            false => Err(invalid().into()),
        }
    }
}

fn may_have_applied(error: &ClientError) -> bool {
    let is_late = matches!(error, ClientError::Status(it) if it.code() == Code::DeadlineExceeded);
    (is_late || error.is_passing()) && !error.reason().is_unserved()
}

/// The key's mod revision in the preview.
fn seen_at(difference: &Difference) -> Revision {
    difference.now.as_ref().map_or(0, |pair| pair.mod_revision)
}

pub(super) fn restored_lease(difference: &Difference) -> LeaseId {
    let then = difference.then.as_ref().filter(|_| !difference.lease_ended);
    then.map_or(0, |pair| pair.lease)
}

/// Reverts all of these keys if none has changed, and otherwise reads them.
fn transaction(job: Job, part: &[Difference]) -> TxnRequest {
    let mut request = TxnRequest::default();
    for difference in part {
        let key = key_of(difference);
        request.compare.push(Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Mod.into(),
            key: key.clone(),
            target_union: Some(TargetUnion::ModRevision(seen_at(difference))),
            ..Compare::default()
        });
        let change = match &difference.then {
            Some(pair) => Request::RequestPut(PutRequest {
                key: key.clone(),
                value: pair.value.clone(),
                lease: restored_lease(difference),
                ..PutRequest::default()
            }),
            None => Request::RequestDeleteRange(DeleteRangeRequest {
                key: key.clone(),
                ..DeleteRangeRequest::default()
            }),
        };
        let read = Request::RequestRange(RangeRequest {
            key: key.clone(),
            limit: if job == Job::Undo { Txn::UNDO_MARK } else { 0 },
            ..RangeRequest::default()
        });
        request.success.push(RequestOp {
            request: Some(change),
        });
        request.failure.push(RequestOp {
            request: Some(read),
        });
    }
    request
}
