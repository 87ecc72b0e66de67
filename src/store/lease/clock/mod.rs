//! Tracks when each lease expires, and decides whether it can be renewed.
//!
//! Times are durations since an epoch that the caller chooses. Operations on a lease are O(log n), because they use an
//! ordered set of (expiry, ID) and never scan it. 100,000 leases take about 20 MB.
//!
//! # Checkpoints
//!
//! If each new leader gave every lease its full TTL, a one-day lease would never expire in a cluster that changes
//! leaders twice a day. So the remaining time of a long lease is replicated every [`CHECKPOINT_INTERVAL`], as in
//! etcd, and a new leader starts from there. The code calls such a checkpoint a *mark*.
//!
//! A renewal must clear the checkpoint before it is acknowledged. Otherwise the next leader would give the lease
//! less time than the client was promised. A lease counts as checkpointed as soon as the checkpoint is *proposed*,
//! whether or not it is ever applied.

use quorate_base::types::{Lease, LeaseId, LeaseMark};
use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

/// How often a lease is checkpointed, while it has more than this much time left.
pub const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// An expired lease that must be revoked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ended {
    pub id: LeaseId,
    /// See [`Lease::granted_at`].
    pub granted_at: u64,
}

/// The outcome of a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Renewal {
    Unknown,
    /// The lease has expired and is about to be revoked.
    Ending,
    /// The lease has its full TTL again, in seconds.
    Renewed {
        ttl: i64,
        mark: Option<Marked>,
    },
}

/// A checkpoint that must be cleared before a renewal is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marked {
    pub id: LeaseId,
    /// See [`Lease::granted_at`].
    pub granted_at: u64,
    at: Duration,
}

/// A lease's remaining time, rounded down, and its granted TTL. Both are in seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Left {
    pub seconds: i64,
    pub ttl: i64,
}

/// Invariants: a lease with a revoke in flight is in neither queue. Every other lease is in `by_end` exactly once,
/// and in `by_checkpoint` if and only if it has a `checkpoint`.
#[derive(Debug, Default)]
pub struct LeaseClock {
    records: HashMap<LeaseId, LeaseRecord>,
    by_end: BTreeSet<(Duration, LeaseId)>,
    by_checkpoint: BTreeSet<(Duration, LeaseId)>,
}

#[derive(Debug)]
struct LeaseRecord {
    ttl: i64,
    granted_at: u64,
    /// When the lease expires.
    end: Duration,
    /// The lease's key in `by_end`: its expiry, or the time to retry its revoke. `None` while a revoke is in flight.
    queued: Option<Duration>,
    /// When the next checkpoint is due.
    checkpoint: Option<Duration>,
    /// When the last checkpoint was proposed, unless it has been cleared.
    marked: Option<Duration>,
    /// The seconds that a new leader would give the lease: its TTL, or the time remaining at its last checkpoint.
    inherits: i64,
    /// Whether the lease was ever returned to the caller to be revoked. That revoke may already be in the log, so the
    /// lease must never be renewed again.
    is_condemned: bool,
}

fn seconds(seconds: i64) -> Duration {
    Duration::from_secs(u64::try_from(seconds).unwrap_or(0))
}

impl LeaseClock {
    pub fn len(&self) -> usize {
        self.records.len()
    }

    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Adds a newly granted lease, replacing any earlier one with the same ID.
    pub fn granted(&mut self, lease: &Lease, now: Duration) {
        self.begin(lease, lease.ttl, Duration::ZERO, None, now);
    }

    /// Adds a lease taken over from an earlier leader. `grace` compensates for the time that the leader change took.
    pub fn inherited(&mut self, lease: &Lease, now: Duration, grace: Duration) {
        let is_marked = lease.remaining > 0;
        let left = if is_marked {
            lease.remaining
        } else {
            lease.ttl
        };
        self.begin(lease, left, grace, is_marked.then_some(now), now);
    }

    /// Extends each lease to at least the time that a new leader would give it, except for leases that were already
    /// returned to the caller to be revoked.
    ///
    /// Creating a new clock instead would be unsafe, because revokes and checkpoints from the same term may still
    /// be in flight.
    pub fn restart(&mut self, now: Duration, grace: Duration) {
        let ids: Vec<LeaseId> = self.by_end.iter().map(|(_, id)| *id).collect();
        for id in ids {
            let Some(record) = self.records.get_mut(&id).filter(|it| !it.is_condemned) else {
                continue;
            };
            let end = record.end.max(now + seconds(record.inherits) + grace);
            record.end = end;
            self.unqueue(id);
            self.queue(id, end, now);
        }
    }

    fn begin(
        &mut self,
        lease: &Lease,
        left: i64,
        grace: Duration,
        marked: Option<Duration>,
        now: Duration,
    ) {
        self.gone(lease.id);
        let end = now + seconds(left) + grace;
        let record = LeaseRecord {
            ttl: lease.ttl,
            granted_at: lease.granted_at,
            end,
            queued: None,
            checkpoint: None,
            marked,
            inherits: left,
            is_condemned: false,
        };
        self.records.insert(lease.id, record);
        self.queue(lease.id, end, now);
    }

    /// Enqueues a lease that is in neither queue. `end` is its expiry, or the time to retry its revoke.
    fn queue(&mut self, id: LeaseId, end: Duration, now: Duration) {
        let Some(record) = self.records.get_mut(&id) else {
            return;
        };
        record.queued = Some(end);
        self.by_end.insert((end, id));
        let is_long = end.saturating_sub(now) > CHECKPOINT_INTERVAL;
        record.checkpoint = is_long.then(|| now + CHECKPOINT_INTERVAL);
        if let Some(at) = record.checkpoint {
            self.by_checkpoint.insert((at, id));
        }
    }

    fn unqueue(&mut self, id: LeaseId) {
        let Some(record) = self.records.get_mut(&id) else {
            return;
        };
        if let Some(at) = record.queued.take() {
            self.by_end.remove(&(at, id));
        }
        if let Some(at) = record.checkpoint.take() {
            self.by_checkpoint.remove(&(at, id));
        }
    }

    /// Removes a revoked lease.
    pub fn gone(&mut self, id: LeaseId) {
        self.unqueue(id);
        self.records.remove(&id);
    }

    pub fn renew(&mut self, id: LeaseId, now: Duration) -> Renewal {
        let Some(record) = self.records.get_mut(&id) else {
            return Renewal::Unknown;
        };
        if record.end <= now {
            return Renewal::Ending;
        }
        let ttl = record.ttl;
        let mark = record.marked.map(|at| Marked {
            id,
            granted_at: record.granted_at,
            at,
        });
        // Never move the expiry earlier: an inherited lease can have more than its TTL left, because of the grace
        // period.
        let end = record.end.max(now + seconds(ttl));
        record.end = end;
        record.inherits = ttl;
        self.unqueue(id);
        self.queue(id, end, now);
        Renewal::Renewed { ttl, mark }
    }

    /// Records that a log entry has cleared a lease's checkpoint.
    pub fn unmarked(&mut self, mark: &Marked) {
        if let Some(record) = self.records.get_mut(&mark.id)
            && record.granted_at == mark.granted_at
            // Clear only this checkpoint, because a newer one may have been proposed in the meantime.
            && record.marked == Some(mark.at)
        {
            record.marked = None;
        }
    }

    /// The lease's remaining time. `None` if it is unknown or expired.
    pub fn left(&self, id: LeaseId, now: Duration) -> Option<Left> {
        let record = self.records.get(&id).filter(|record| record.end > now)?;
        let seconds = (record.end - now).as_secs();
        Some(Left {
            seconds: i64::try_from(seconds).unwrap_or(i64::MAX),
            ttl: record.ttl,
        })
    }

    /// When a lease expires. `None` if it is unknown.
    pub fn end(&self, id: LeaseId) -> Option<Duration> {
        self.records.get(&id).map(|record| record.end)
    }

    /// The time of the next expiry, revoke retry or checkpoint.
    pub fn next(&self) -> Option<Duration> {
        let firsts = [self.by_end.first(), self.by_checkpoint.first()];
        firsts.into_iter().flatten().map(|(at, _)| *at).min()
    }

    /// Returns up to `max` expired leases, oldest first, for the caller to revoke. Each is returned only once,
    /// unless [`Self::not_revoked`] requeues it.
    pub fn take_ended(&mut self, now: Duration, max: usize) -> Vec<Ended> {
        let mut ended = Vec::new();
        while ended.len() < max
            && let Some(&(at, id)) = self.by_end.first()
            && at <= now
        {
            self.unqueue(id);
            if let Some(record) = self.records.get_mut(&id) {
                record.is_condemned = true;
                ended.push(Ended {
                    id,
                    granted_at: record.granted_at,
                });
            }
        }
        ended
    }

    /// Requeues a lease whose revoke failed, for a retry at `again`.
    pub fn not_revoked(&mut self, ended: &Ended, again: Duration, now: Duration) {
        let record = self.records.get(&ended.id);
        if record.is_some_and(|it| it.granted_at == ended.granted_at && it.queued.is_none()) {
            self.queue(ended.id, again, now);
        }
    }

    /// Returns up to `max` checkpoints that are due.
    pub fn take_marks(&mut self, now: Duration, max: usize) -> Vec<LeaseMark> {
        let mut marks = Vec::new();
        while marks.len() < max
            && let Some(&(at, id)) = self.by_checkpoint.first()
            && at <= now
        {
            self.by_checkpoint.remove(&(at, id));
            let Some(record) = self.records.get_mut(&id) else {
                continue;
            };
            record.checkpoint = None;
            let Some(left) = record.end.checked_sub(now).filter(|left| !left.is_zero()) else {
                continue;
            };
            if left > CHECKPOINT_INTERVAL {
                let at = now + CHECKPOINT_INTERVAL;
                record.checkpoint = Some(at);
                self.by_checkpoint.insert((at, id));
            }
            record.marked = Some(now);
            // Round up: the next leader may give a lease more time, but never less.
            let seconds = left.as_secs() + u64::from(left.subsec_nanos() > 0);
            record.inherits = i64::try_from(seconds).unwrap_or(i64::MAX);
            marks.push(LeaseMark {
                id,
                granted_at: record.granted_at,
                remaining: record.inherits,
            });
        }
        marks
    }
}

#[cfg(test)]
mod tests;
