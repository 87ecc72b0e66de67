//! Looks in the bucket for reasons to upload early: an operator's request, or a proof (a run of `archive verify`) that
//! has failed or is under way.
//!
//! The bucket itself shows which of them a base has answered, so a leader change neither loses nor repeats one.

use super::archiver::{Archiver, DAY};
use quorate_archive::{ArchiveLine, BucketError};
use quorate_base::env::tasks::TaskSet;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A failed `archive verify` triggers a new base. This is the longest pause between two such bases. It is short enough
/// that a failure every night gets a base each time.
const PROOF_PAUSE_MAX: Duration = Duration::from_secs(6 * 3600);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wanted {
    /// A new base, for this reason.
    Base(&'static str),
    /// Any new log entry, so that a running `archive verify` can see how far the cluster has come.
    Entry,
}

pub(super) struct Requests {
    poll_pause: Duration,
    /// At most one listing. It has its own task, so that a slow one delays no upload.
    poll: TaskSet<Result<BTreeSet<String>, BucketError>>,
    /// The requests in the bucket for which this leader has already started a base snapshot.
    answered: BTreeSet<String>,
    /// When a failed `archive verify` last triggered a base, and the pause before another failure can.
    last_proof: Option<(Instant, Duration)>,
}

impl Requests {
    pub(super) fn new(poll_pause: Duration) -> Self {
        Self {
            poll_pause,
            poll: TaskSet::new(),
            answered: BTreeSet::new(),
            last_proof: None,
        }
    }

    /// Waits for the next listing, and returns what it calls for. Safe to cancel.
    pub(super) async fn next(
        &mut self,
        archiver: &Arc<Archiver>,
        line: ArchiveLine,
    ) -> Option<Wanted> {
        if self.poll.is_empty() {
            let (archiver, pause) = (archiver.clone(), self.poll_pause);
            self.poll.spawn(async move {
                sleep(pause).await;
                archiver.bucket.base_requests(line).await
            });
        }
        match self.poll.join_next().await?.ok()? {
            Ok(listed) => self.accept(listed, Instant::now()),
            Err(error) => {
                // No warning is needed, because uploads and checks already report a bucket that is down.
                tracing::debug!(%error, "cannot list the requests for a base");
                None
            }
        }
    }

    /// Discards a listing that is under way, because the base that starts now makes it stale.
    pub(super) fn cancel(&mut self) {
        self.poll = TaskSet::new();
    }

    fn accept(&mut self, listed: BTreeSet<String>, now: Instant) -> Option<Wanted> {
        let is_proof = |name: &String| name.starts_with("proof-");
        let (entries, bases): (Vec<_>, Vec<_>) = (listed.difference(&self.answered).cloned())
            .partition(|name| name.starts_with("newest-"));
        let (proofs, requests): (Vec<_>, Vec<_>) = bases.into_iter().partition(is_proof);
        let reason = if requests.iter().any(|name| name.starts_with("operator-")) {
            "an operator asked for it"
        } else if !requests.is_empty() {
            "another cluster asked whether this one still runs"
        } else if !proofs.is_empty() && self.admit_proof(now) {
            "a proof failed"
        } else {
            let wanted = (!entries.is_empty()).then_some(Wanted::Entry);
            (self.answered).retain(|name| !name.starts_with("newest-") || listed.contains(name));
            self.answered.extend(entries);
            return wanted;
        };
        self.answered = listed;
        Some(Wanted::Base(reason))
    }

    /// Whether a failed `archive verify` can trigger a new base now. It can fail for a reason that no base fixes, so
    /// the pause grows with each failure.
    fn admit_proof(&mut self, now: Instant) -> bool {
        let pause = match self.last_proof {
            Some((at, pause)) if now < at + pause => return false,
            Some((at, pause)) if now < at + DAY => PROOF_PAUSE_MAX.min(pause * 4),
            _ => self.poll_pause * 4,
        };
        self.last_proof = Some((now, pause));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failed_proof(second: u64) -> String {
        format!("proof-{second:020}-0")
    }

    #[test]
    fn request_that_stays_listed_gets_one_base() {
        let (mut requests, now) = (Requests::new(Duration::from_secs(10)), Instant::now());
        let listed = BTreeSet::from(["operator-1-0".to_owned(), failed_proof(0)]);
        assert!(requests.accept(listed.clone(), now).is_some());
        assert_eq!(requests.accept(listed, now + DAY), None);
    }

    #[test]
    fn proof_that_keeps_failing_gets_few_bases_and_does_not_delay_the_operator() {
        let (mut requests, start) = (Requests::new(Duration::from_secs(10)), Instant::now());
        let at = |second| start + Duration::from_secs(second);
        let bases: Vec<u64> = (0..=33_000)
            .step_by(10)
            .filter(|second| {
                let listed = BTreeSet::from([failed_proof(*second)]);
                requests.accept(listed, at(*second)).is_some()
            })
            .collect();
        assert_eq!(bases, [0, 40, 200, 840, 3400, 13_640]);
        assert_eq!(
            requests.accept(["operator-1-0".to_owned()].into(), at(33_000)),
            Some(Wanted::Base("an operator asked for it"))
        );
    }
}
