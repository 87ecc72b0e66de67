//! A [`Trust`] that follows its files.

use super::files::Files;
use super::live::Live;
use super::record::RevocationRecord;
use super::revocation::Revocations;
use super::settings::TlsSettings;
use super::trust::Trust;
use crate::env::{Worker, tasks};
use anyhow::Context;
use parking_lot::Mutex;
use std::future::poll_fn;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;
use tokio::task::AbortHandle;
use tokio::time::sleep;

/// How often the files are checked while a dialed connection is open.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);

/// Cheap to clone. A member's peer port and its outgoing connections share one, so they can't disagree. It is loaded
/// apart from the member's own certificate and key, so that a mismatch between those holds up no revocation.
#[derive(Clone)]
pub struct LiveTrust {
    pub(super) live: Arc<Live<Trust>>,
    /// `None` for the system's CAs.
    pub(super) ca_file: Option<PathBuf>,
    crl_file: Option<PathBuf>,
    record: Arc<RevocationRecord>,
    follower: Arc<Mutex<Weak<Follower>>>,
}

/// Checks the files for changes until it is dropped.
pub(super) struct Follower(AbortHandle);

impl Drop for Follower {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl LiveTrust {
    /// Doesn't read the files yet.
    pub fn of_port(settings: &TlsSettings, record: RevocationRecord) -> Self {
        let (authorities, lists) = (settings.trusted_ca_file.clone(), settings.crl_file.clone());
        let own = settings.certificate.as_ref().filter(|_| lists.is_some());
        Self::new(authorities, lists, own.map(|it| it.cert.clone()), record)
    }

    /// The intermediates in `own_file` can sign lists too.
    pub(super) fn new(
        ca_file: Option<PathBuf>,
        crl_file: Option<PathBuf>,
        own_file: Option<PathBuf>,
        record: RevocationRecord,
    ) -> Self {
        let (paths, record) = (
            [ca_file.clone(), crl_file.clone(), own_file],
            Arc::new(record),
        );
        let (followed, kept) = (paths.clone().into_iter().flatten(), record.clone());
        let make = move |files: &Files| {
            let [authorities, lists, own] = &paths;
            let unusable = |path: &Path| format!("cannot use {}", path.display());
            let trust = match authorities {
                Some(path) => {
                    Trust::new(files.certificates(path)?).with_context(|| unusable(path))?
                }
                None => Trust::of_this_machine()?,
            };
            let own = own.as_ref().and_then(|it| files.certificates(it).ok());
            match lists {
                Some(path) => trust
                    .without(
                        &files.revocation_lists(path)?,
                        &own.unwrap_or_default(),
                        &kept,
                    )
                    .with_context(|| unusable(path)),
                None => trust.without(&[], &[], &kept),
            }
        };
        Self {
            live: Arc::new(Live::new("the CAs and revocation lists", followed, make)),
            ca_file,
            crl_file,
            record,
            follower: Arc::default(),
        }
    }

    pub(super) fn latest(&self) -> Option<Arc<Trust>> {
        self.live.latest()
    }

    /// Keeps checking the files while the result is held. Without that, only a new connection would notice a change.
    pub(super) fn follow(&self, worker: &Worker) -> Option<Arc<Follower>> {
        self.live.has_files().then_some(())?;
        let mut shared = self.follower.lock();
        if let Some(follower) = shared.upgrade() {
            return Some(follower);
        }
        let (live, worker) = (self.live.clone(), worker.clone());
        let task = tasks::spawn(async move {
            loop {
                sleep(FOLLOW_INTERVAL).await;
                let live = live.clone();
                worker.run(move || drop(live.current())).await.ok();
            }
        });
        let follower = Arc::new(Follower(task.abort_handle()));
        *shared = Arc::downgrade(&follower);
        Some(follower)
    }

    /// Completes once the record has entries that aren't saved.
    pub async fn has_unsaved_revocations(&self) {
        self.record_becomes(|it| !it.is_saved()).await;
    }

    /// Completes once the record has more entries than at the time of this call.
    pub fn next_revocation(&self) -> impl Future<Output = ()> + Send + use<> {
        let (trust, before) = (self.clone(), self.record.count());
        async move { trust.record_becomes(move |it| it.count() > before).await }
    }

    async fn record_becomes(&self, is_met: impl Fn(&RevocationRecord) -> bool) {
        let waker = self.live.listen();
        poll_fn(|context| {
            waker.register(context.waker());
            match is_met(&self.record) {
                true => Poll::Ready(()),
                false => Poll::Pending,
            }
        })
        .await;
    }

    /// Also rejects the entries in another [record's text](RevocationRecord::text), and keeps them. This can read the disk.
    pub fn learn(&self, text: &[u8]) -> anyhow::Result<()> {
        match self.record.merge(text) {
            Some(true) => return self.live.rebuild(),
            Some(false) => {}
            None => {
                tracing::warn!("ignoring another data directory's damaged record of revocations");
            }
        }
        Ok(())
    }

    pub fn record(&self) -> &Arc<RevocationRecord> {
        &self.record
    }

    pub fn crl_file(&self) -> Option<&Path> {
        self.crl_file.as_deref()
    }

    /// `None` until the files have been read.
    pub fn revocations(&self) -> Option<Revocations> {
        Some(self.latest()?.revocations.clone())
    }

    /// `None` unless the CA file has a CA that a newer one is replacing.
    pub fn succession(&self) -> Option<super::Succession> {
        self.latest()?.succession()
    }

    /// Whether removing the old CAs would lock out a certificate with these [`authorities`](super::Reliance).
    pub fn needs_old_authority(&self, authorities: &[&[u8]]) -> bool {
        self.latest()
            .is_some_and(|it| it.needs_old_authority(authorities))
    }
}

/// What a member with these two files would report. This reads the disk.
pub fn read_revocations(ca_file: &Path, crl_file: &Path) -> anyhow::Result<Revocations> {
    let [authorities, lists] = [ca_file, crl_file].map(|it| Some(it.to_owned()));
    let trust = LiveTrust::new(authorities, lists, None, RevocationRecord::default());
    Ok(trust.live.current()?.revocations.clone())
}
