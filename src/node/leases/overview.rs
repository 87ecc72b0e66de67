//! An overview of all leases for the UI: which expire first, and which keys they hold.

use super::api::Leases;
use super::keeper::Question;
use crate::NodeError;
use bytes::Bytes;
use futures_util::future::join_all;
use quorate_base::types::{KeyRange, KeyValue, Lease, LeaseId, RangeQuery};
use quorate_store::state_machine::{Caller, verdict};
use std::collections::BTreeMap;
use tokio::time::Instant;

/// Maximum number of leases to scan.
const LEASES_MAX: usize = 10_000;
/// Number of questions to queue at a time, which leaves queue space for other callers.
const QUESTIONS_PER_CHUNK: usize = 1000;
/// Maximum number of keys to list for a lease.
const KEYS_MAX: usize = 20;
/// The total size allowed for keys of at least `LONG_KEY_BYTES`. Further long keys are left out. Shorter keys are
/// bounded by the limits above.
const LONG_KEYS_BYTES_MAX: usize = 4 << 20;
const LONG_KEY_BYTES: usize = 256;

pub struct LeaseOverview {
    pub total: usize,
    /// The leases that expire first.
    pub leases: Vec<LeaseSummary>,
    /// The contenders' keys for each lock or election name, oldest first. The oldest key belongs to the holder.
    pub queues: BTreeMap<Bytes, Vec<KeyValue>>,
}

pub struct LeaseSummary {
    pub id: LeaseId,
    pub ttl: i64,
    pub remaining: i64,
    /// The first keys of the lease. `more` counts the rest.
    pub keys: Vec<Bytes>,
    pub more: usize,
}

/// The name of the lock or election that a key queues for. Such keys end in `/` and their lease ID in hex.
fn queue_of(key: &Bytes, lease: LeaseId) -> Option<Bytes> {
    let sign = if lease < 0 { "-" } else { "" };
    let end = format!("/{sign}{:x}", lease.unsigned_abs());
    let name = key.len().checked_sub(end.len())?;
    (name > 0 && key.ends_with(end.as_bytes())).then(|| key.slice(..name))
}

impl Leases {
    /// Summarizes the `limit` leases that expire first. Leaves out any lease with a key that the caller can't read.
    pub async fn overview(
        &self,
        caller: &Caller,
        limit: usize,
        deadline: Instant,
    ) -> Result<LeaseOverview, NodeError> {
        self.reads.current_enough(true, deadline).await?;
        let read = self.reads.read(caller, deadline, move |view, caller| {
            let (grant, mut leases) = (view.auth().of(caller)?, Vec::new());
            for lease in view.leases()? {
                match verdict::may_read_lease(grant, view, lease.id) {
                    Ok(()) => leases.push(lease),
                    Err(error) => drop(error.into_refusal()?),
                }
            }
            let total = leases.len();
            leases.truncate(LEASES_MAX);
            let mut kept: Vec<(Lease, Vec<Bytes>, usize)> = Vec::with_capacity(leases.len());
            let mut queues: BTreeMap<Bytes, Vec<KeyValue>> = BTreeMap::new();
            let mut long_bytes = 0;
            for lease in leases {
                let (mut keys, mut contenders, mut count) = (Vec::new(), Vec::new(), 0);
                view.each_key_of_lease(lease.id, &mut |key| {
                    count += 1;
                    let key = Bytes::copy_from_slice(key);
                    let (name, is_listed) = (queue_of(&key, lease.id), count <= KEYS_MAX);
                    let is_long = key.len() >= LONG_KEY_BYTES;
                    if is_long && (is_listed || name.is_some()) {
                        long_bytes += key.len();
                    }
                    if !is_long || long_bytes <= LONG_KEYS_BYTES_MAX {
                        contenders.extend(name.map(|name| (name, key.clone())));
                        keys.extend(is_listed.then_some(key));
                    }
                    true
                })?;
                for (name, key) in contenders {
                    let found = view.range(&RangeQuery::latest(KeyRange::single(key)))?;
                    queues.entry(name).or_default().extend(found.kvs);
                }
                kept.push((lease, keys, count));
            }
            for queue in queues.values_mut() {
                queue.sort_by_key(|pair| pair.create_revision);
            }
            Ok((total, kept, queues))
        });
        let (total, kept, queues) = read.await?;
        let mut leases = Vec::with_capacity(kept.len());
        for some in kept.chunks(QUESTIONS_PER_CHUNK) {
            let left = some.iter().map(|(lease, ..)| {
                let question = Question::TimeLeft(lease.id);
                self.ask_keeper(question, deadline)
            });
            for ((lease, keys, count), left) in some.iter().zip(join_all(left).await) {
                // Skip leases that have expired since the read.
                if let Some(left) = left?.0 {
                    leases.push(LeaseSummary {
                        id: lease.id,
                        ttl: left.ttl,
                        remaining: left.seconds,
                        more: count - keys.len(),
                        keys: keys.clone(),
                    });
                }
            }
        }
        leases.sort_by_key(|lease| (lease.remaining, lease.id));
        leases.truncate(limit);
        Ok(LeaseOverview {
            total,
            leases,
            queues,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_ending_in_its_lease_id_is_recognized_as_a_lock_contender() {
        let queue = |key: &'static str, lease| queue_of(&Bytes::from_static(key.as_bytes()), lease);
        assert_eq!(queue("job/694d", 0x694d), Some("job".into()));
        assert_eq!(queue("a/b/-1", -1), Some("a/b".into()));
        for (key, lease) in [("job/694d", 0x94d), ("job", 1), ("/1", 1), ("job/1/x", 1)] {
            assert_eq!(queue(key, lease), None, "{key}");
        }
    }
}
