//! Every member's own requests to the bucket. They show a problem before the member becomes the leader, and keep its
//! metrics current.

use super::archiver::{Archiver, RETRY_PAUSE};
use quorate_archive::notices::{Notice, Notices};
use quorate_archive::{ArchiveLine, BucketError, names};
use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// A check that takes this long counts as failed. Requests to a network share can hang forever.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// How soon a member notices that another one was removed. The cluster could be stopped right afterward.
const TICK: Duration = Duration::from_millis(250);

/// A change of this calls for a new survey.
#[derive(Clone, PartialEq, Eq)]
struct Subject {
    /// The timeline, once it can be restored.
    line: Option<ArchiveLine>,
    peer_urls: BTreeSet<String>,
}

impl Archiver {
    /// Returns once this member can write to the bucket, and has recorded its settings there. That must come before
    /// its first upload, so that the archive never has data without that record.
    pub(super) async fn check_access(&self) {
        let random = self.node.replica.randomness.next_u64();
        let check = || async move {
            self.bucket.probe(random).await?;
            self.post_settings(&self.bucket.notices().await?).await
        };
        while self.checked(Box::pin(check())).await.is_none() {
            sleep(RETRY_PAUSE).await;
        }
    }

    pub(super) async fn check_regularly(&self) {
        // The peer URLs that a member's flags can list: those in its own, and those of all members since its start.
        let mut known = self.listed_peers.clone();
        let mut surveyed: Option<(Subject, Instant)> = None;
        loop {
            let subject = self.subject().await;
            if let Some(known) = &mut known {
                known.extend(subject.peer_urls.iter().cloned());
            }
            surveyed.take_if(|(it, at)| *it != subject || at.elapsed() >= self.survey_pause());
            if surveyed.is_none() {
                let is_complete = self.checked(Box::pin(self.survey(known.as_ref()))).await;
                surveyed = (is_complete == Some(true)).then(|| (subject.clone(), Instant::now()));
            } else if self.checked(Box::pin(self.touch())).await.is_none() {
                surveyed = None;
            }
            let due = Instant::now() + self.check_pause();
            while Instant::now() < due && self.subject().await == subject {
                sleep(TICK).await;
            }
        }
    }

    /// Posts each revocation as soon as this member applies it, because the cluster can be lost at any moment. A survey
    /// can't do that, because it can wait for a quorum.
    pub(super) async fn post_new_revocations(&self) {
        let inspector = &self.node.inspector;
        loop {
            // The server sets its reporter just after it has started this thread.
            let Some(next) = inspector.reporter().map(|it| it.next_revocation()) else {
                sleep(TICK).await;
                continue;
            };
            let kept = inspector.kept_revocations();
            let post = async {
                let notices = self.bucket.notices().await?;
                self.bucket.post_revocations(&notices, &kept).await
            };
            if kept.is_empty() || self.checked(Box::pin(post)).await.is_some() {
                next.await;
            } else {
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// Waits for `check`, and reports its outcome.
    async fn checked<T>(&self, check: impl Future<Output = Result<T, BucketError>>) -> Option<T> {
        let mut check = pin!(check);
        let outcome = match timeout(SILENCE_MAX, &mut check).await {
            Ok(outcome) => outcome,
            Err(_) => {
                self.report_check(Some(format!("no response in {SILENCE_MAX:?}")));
                // Keep waiting, because another request would only block one more thread.
                check.await
            }
        };
        self.report_check(outcome.as_ref().err().map(ToString::to_string));
        outcome.ok()
    }

    async fn subject(&self) -> Subject {
        let archived = self.node.replica.store().archived();
        let restorable = archived.filter(|it| it.restorable.is_some());
        Subject {
            line: restorable.map(|it| it.line),
            peer_urls: self.peer_urls().await.unwrap_or_default(),
        }
    }

    async fn peer_urls(&self) -> Option<BTreeSet<String>> {
        let members = self.node.replica.consensus.committed_members().await?;
        Some(members.into_iter().flat_map(|it| it.peer_urls).collect())
    }

    /// The cheapest request that shows whether the bucket responds.
    async fn touch(&self) -> Result<(), BucketError> {
        let archived = self.node.replica.store().archived();
        match archived {
            Some(archived) => (self.bucket.head(&names::origin(archived.line)).await).map(drop),
            None => self.bucket.lines().await.map(drop),
        }
    }

    /// Reads the verification results for the current timeline, finds the oldest base backup of any timeline, and
    /// corrects the notices. Returns false if that has to wait for a quorum.
    async fn survey(&self, known: Option<&BTreeSet<String>>) -> Result<bool, BucketError> {
        let bucket = &self.bucket;
        if self.key_file.is_none() {
            self.read_marker().await?;
        }
        let proofs = match self.node.replica.store().archived() {
            Some(archived) => bucket.proofs(archived.line).await?,
            None => [].into(),
        };
        let mut oldest = None;
        for line in bucket.lines().await? {
            oldest = bucket
                .first_with_base(line, &bucket.chapters(line).await?)
                .await?;
            if oldest.is_some() {
                break;
            }
        }
        self.node.archive.update(|status| {
            status.proven_ms = proofs.iter().rfind(|proof| proof.1).map(|proof| proof.0);
            status.has_failed_proof = proofs.last().is_some_and(|proof| !proof.1);
            status.oldest_ms = oldest.map(|base| base.unix_ms);
        });
        let notices = bucket.notices().await?;
        self.post_settings(&notices).await?;
        let revocations = self.node.inspector.kept_revocations();
        bucket.post_revocations(&notices, &revocations).await?;
        match known {
            Some(known) => self.post_removals(&notices, known).await,
            None => Ok(true),
        }
    }

    async fn post_settings(&self, notices: &Notices) -> Result<(), BucketError> {
        for (setting, is_set) in self.overrides {
            let notice = Notice::LeftSet(setting, &self.node.replica.identity.name);
            if notices.has(notice) != is_set {
                self.bucket.set_notice(notice, is_set).await?;
            }
        }
        Ok(())
    }

    /// Records which of the `known` peer URLs belong to no member, so that an automatic restore doesn't wait for them.
    /// Returns false if that has to wait for a quorum.
    async fn post_removals(
        &self,
        notices: &Notices,
        known: &BTreeSet<String>,
    ) -> Result<bool, BucketError> {
        let wrong = |current: &BTreeSet<String>| {
            let is_wrong =
                |url: &&String| notices.has(Notice::Removed(url)) == current.contains(*url);
            Vec::from_iter(known.iter().filter(is_wrong))
        };
        match self.peer_urls().await {
            Some(current) if wrong(&current).is_empty() => return Ok(true),
            Some(current) if !current.is_empty() => {}
            _ => return Ok(false),
        }
        // A member that lags would mistake a new member for a removed one.
        let deadline = Instant::now() + self.time_limit.min(SILENCE_MAX / 2);
        let is_current = self.node.reads.barrier(deadline).await.is_ok();
        let Some(current) = self.peer_urls().await.filter(|_| is_current) else {
            return Ok(false);
        };
        for url in wrong(&current) {
            let is_removed = !current.contains(url);
            (self.bucket.set_notice(Notice::Removed(url), is_removed)).await?;
        }
        Ok(true)
    }
}
