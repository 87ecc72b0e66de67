//! The past, written as new revisions: nothing is restored or restarted, and watchers see ordinary changes.
//!
//! It goes in steps, for a transaction has a limit. Each changes a key only if it is still what was shown; so what others write
//! meanwhile stays, a step that got no answer is asked for again, and the command can be run again after an interruption: it
//! does what is left.

use super::difference::{Differences, key_of, mark_of};
use super::times::Times;
use super::{counted, shown, warn_unless_text};
use crate::client::{Client, ClientError};
use crate::ctl::options::Revert;
use crate::ctl::outcome::{Done, Failure, write_out};
use crate::ctl::session::Session;
use crate::ctl::session::password::read_word;
use crate::ctl::session::retry::retry;
use crate::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::proto::etcdserverpb::request_op::Request as Operation;
use crate::proto::etcdserverpb::response_op::Response as Answer;
use crate::proto::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest, RequestOp,
    ResponseOp, TxnRequest,
};
use crate::proto::quorate::Difference;
use crate::types::{LeaseId, Revision};
use bytes::Bytes;
use std::cell::Cell;
use std::collections::HashMap;

/// Of a transaction: no cluster takes fewer, unless somebody lowered its limit.
const KEYS_A_STEP: usize = 64;
const BYTES_A_STEP: usize = 512 << 10;
/// Keys listed before the confirmation prompt.
const LINES: u64 = 20;

pub(in crate::ctl) async fn revert(session: &Session, options: &Revert) -> Result<Done, Failure> {
    let range = options.range.of()?;
    warn_unless_text(session, "revert");
    let client = session.client().await?;
    let request = RangeRequest {
        key: range.0.clone(),
        range_end: range.1.clone(),
        count_only: true,
        ..RangeRequest::default()
    };
    let now = client
        .range(request)
        .await?
        .header
        .map_or(0, |header| header.revision);
    let times = Times::of(client, [&options.to]).await?;
    let revisions = (times.at(&options.to)?, now);
    let plan = || {
        let differences = Differences::new(client, &range, revisions);
        differences.missing_only(options.missing).retrying()
    };
    let target = format!("revision {}{}", revisions.0, times.remark(revisions.0));
    if show(plan().keys_only(), &target).await? == 0 {
        return Ok(Done::text(match options.missing {
            true => format!("nothing to restore: no keys from {target} are missing\n"),
            false => format!("nothing to revert: the keys already match {target}\n"),
        }));
    }
    if !options.yes {
        write_out(b"Continue? [y/N] ")?;
        if !matches!(read_word()?.as_str(), "y" | "Y" | "yes") {
            return Err(Failure::interrupted(
                "canceled, nothing was changed (--yes skips the question)",
            ));
        }
    }
    let mut reverting = Reverting {
        client,
        leases: HashMap::new(),
        done: 0,
        kept: 0,
        without_lease: 0,
        revision: now,
    };
    let mut differences = plan();
    let (mut step, mut bytes) = (Vec::new(), 0);
    while let Some(difference) = differences.next().await? {
        bytes += difference.then.as_ref().map_or(0, |pair| pair.value.len());
        step.push(difference);
        if step.len() == KEYS_A_STEP || bytes > BYTES_A_STEP {
            reverting.carry_out(&step).await?;
            (step, bytes) = (Vec::new(), 0);
        }
    }
    reverting.carry_out(&step).await?;
    Ok(Done::text(reverting.summary()))
}

/// Prints what would change, and returns the number of keys.
async fn show(mut differences: Differences<'_>, target: &str) -> Result<u64, Failure> {
    let (mut back, mut other, mut gone) = (0, 0, 0);
    let mut text = String::new();
    while let Some(difference) = differences.next().await? {
        // A revert is the diff in reverse: keys that were added get deleted.
        let (mark, count) = match mark_of(&difference) {
            '+' => ('-', &mut gone),
            '-' => ('+', &mut back),
            mark => (mark, &mut other),
        };
        *count += 1;
        if back + other + gone <= LINES {
            text.push_str(&format!("{mark} {}\n", shown(key_of(&difference))));
        }
    }
    let total = back + other + gone;
    if total > LINES {
        text.push_str(&format!("and {}\n", counted(total - LINES, "more key")));
    }
    if total > 0 {
        let actions = [
            ("restore", back, "deleted key"),
            ("overwrite", other, "changed key"),
            ("delete", gone, "new key"),
        ];
        let actions: Vec<_> = actions
            .into_iter()
            .filter(|(_, keys, _)| *keys > 0)
            .map(|(verb, keys, noun)| format!("{verb} {}", counted(keys, noun)))
            .collect();
        text.push_str(&format!(
            "reverting to {target} will {}\n",
            actions.join(", ")
        ));
        write_out(text.as_bytes())?;
    }
    Ok(total)
}

fn read(key: &Bytes) -> RequestOp {
    let request = RangeRequest {
        key: key.clone(),
        ..RangeRequest::default()
    };
    RequestOp {
        request: Some(Operation::RequestRange(request)),
    }
}

/// Whether these answers say that all keys of a step are what they were to become. No answers say nothing.
fn holds(answers: &[ResponseOp], step: &[Difference]) -> bool {
    let is_so = |(answer, difference): (&ResponseOp, &Difference)| match &answer.response {
        Some(Answer::ResponseRange(found)) => {
            let value = found.kvs.first().map(|pair| &pair.value);
            value == difference.then.as_ref().map(|pair| &pair.value)
        }
        _ => false,
    };
    answers.len() == step.len() && answers.iter().zip(step).all(is_so)
}

struct Reverting<'c> {
    client: &'c Client,
    /// Those that were asked about, and whether they are there.
    leases: HashMap<LeaseId, bool>,
    done: usize,
    /// Changed by somebody else since they were shown.
    kept: usize,
    without_lease: usize,
    revision: Revision,
}

impl Reverting<'_> {
    async fn carry_out(&mut self, step: &[Difference]) -> Result<(), Failure> {
        if step.is_empty() || self.change(step).await? {
            return Ok(());
        }
        // Somebody changed one of them: the others are not to suffer for it.
        for difference in step {
            if !self.change(std::slice::from_ref(difference)).await? {
                self.kept += 1;
            }
        }
        Ok(())
    }

    /// False: nothing was changed, for one of the keys is no longer what it was.
    async fn change(&mut self, step: &[Difference]) -> Result<bool, Failure> {
        let (mut request, mut lost) = (TxnRequest::default(), 0);
        for difference in step {
            let seen = difference.now.as_ref().map_or(0, |pair| pair.mod_revision);
            request.compare.push(Compare {
                result: CompareResult::Equal.into(),
                target: CompareTarget::Mod.into(),
                key: key_of(difference).clone(),
                target_union: Some(TargetUnion::ModRevision(seen)),
                ..Compare::default()
            });
            let operation = match &difference.then {
                Some(pair) => {
                    let has_lease = !difference.lease_ended && self.has_lease(pair.lease).await?;
                    lost += usize::from(pair.lease != 0 && !has_lease);
                    Operation::RequestPut(PutRequest {
                        key: pair.key.clone(),
                        value: pair.value.clone(),
                        lease: if has_lease { pair.lease } else { 0 },
                        ..PutRequest::default()
                    })
                }
                None => Operation::RequestDeleteRange(DeleteRangeRequest {
                    key: key_of(difference).clone(),
                    ..DeleteRangeRequest::default()
                }),
            };
            request.success.push(RequestOp {
                request: Some(operation),
            });
        }
        let is_asked = Cell::new(false);
        let answer = retry(|| {
            let mut request = request.clone();
            if is_asked.replace(true) {
                // The one before may have been carried out: what is there tells.
                request.failure = step.iter().map(|it| read(key_of(it))).collect();
            }
            self.client.txn(request)
        });
        let answer = answer.await?;
        let is_done = answer.succeeded || holds(&answer.responses, step);
        if is_done {
            self.done += step.len();
            self.without_lease += lost;
            self.revision = answer.header.map_or(0, |header| header.revision);
        }
        Ok(is_done)
    }

    async fn has_lease(&mut self, id: LeaseId) -> Result<bool, ClientError> {
        if id == 0 {
            return Ok(false);
        }
        if let Some(known) = self.leases.get(&id) {
            return Ok(*known);
        }
        let request = LeaseTimeToLiveRequest { id, keys: false };
        let answer = retry(|| self.client.lease_time_to_live(request)).await?;
        let is_there = answer.ttl > 0;
        self.leases.insert(id, is_there);
        Ok(is_there)
    }

    fn summary(&self) -> String {
        let keys = |number: usize| counted(number as u64, "key");
        // No separators in this number: scripts read it.
        let plural = if self.done == 1 { "" } else { "s" };
        let mut text = format!(
            "reverted {} key{plural}; the cluster is now at revision {}\n",
            self.done, self.revision
        );
        if self.kept > 0 {
            text.push_str(&format!(
                "skipped {} that another client changed in the meantime\n",
                keys(self.kept)
            ));
        }
        if self.without_lease > 0 {
            text.push_str(&format!(
                "restored {} without a lease, because the original lease is gone. Keys without a lease never expire\n",
                keys(self.without_lease)
            ));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::etcdserverpb::RangeResponse;
    use crate::proto::mvccpb::KeyValue;

    fn pair(value: &'static str) -> KeyValue {
        KeyValue {
            key: "k".into(),
            value: value.into(),
            ..KeyValue::default()
        }
    }

    #[test]
    fn what_was_done_without_an_answer_is_told_from_what_somebody_else_did() {
        let step = [Difference {
            then: Some(pair("old")),
            ..Difference::default()
        }];
        let found = |kvs| ResponseOp {
            response: Some(Answer::ResponseRange(RangeResponse {
                kvs,
                ..RangeResponse::default()
            })),
        };
        assert!(holds(&[found(vec![pair("old")])], &step));
        assert!(!holds(&[found(vec![pair("another")])], &step));
        assert!(!holds(&[found(vec![])], &step));
        assert!(!holds(&[], &step), "a first try, which was refused");
    }
}
