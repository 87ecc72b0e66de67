//! Maintains the state's files: frees the space of compacted revisions, and merges small files. This is invisible to
//! readers, and each member does it independently.

use crate::disk_budget::DiskBudget;
use anyhow::Context;
use quorate_base::disk_space::rewrite_room;
use quorate_base::env::Worker;
use quorate_base::mark::reached;
use quorate_raft::{SharedStore, Snapshots};
use quorate_store::mvcc::Store;
use quorate_store::mvcc::store::compaction::Step;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

/// The time between two steps of unfinished work.
const PAUSE: Duration = Duration::from_secs(1);
/// The time between attempts to reclaim space. A compaction or a defragmentation triggers one immediately.
const RECLAIM_INTERVAL: Duration = Duration::from_secs(30);
/// The snapshot is rebuilt once it pins this many dead bytes, and also a quarter of the state's size.
const PINNED_BYTES_MIN: u64 = 8 << 20;

#[derive(Clone)]
pub struct Compactor {
    store: SharedStore,
    pub(crate) snapshots: Snapshots,
    worker: Worker,
    pub(crate) disk_budget: Arc<DiskBudget>,
    requests: Arc<Requests>,
}

#[derive(Default)]
struct Requests {
    arrived: Notify,
    defragmentation: watch::Sender<Defragmentation>,
    is_space_short: AtomicBool,
}

#[derive(Default)]
struct Defragmentation {
    is_running: bool,
    /// Why the last one failed, if it did.
    error: Option<String>,
    /// Whether the last one had room to rewrite every file.
    is_complete: bool,
}

impl Compactor {
    pub(crate) fn new(
        store: SharedStore,
        snapshots: Snapshots,
        worker: Worker,
        disk_budget: Arc<DiskBudget>,
    ) -> Self {
        Self {
            store,
            snapshots,
            worker,
            disk_budget,
            requests: Arc::default(),
        }
    }

    /// Runs until it is dropped.
    pub(crate) async fn run(&self) {
        self.merge_leftovers().await;
        let (mut reclaimed, mut pause) = (Instant::now(), PAUSE);
        loop {
            timeout(pause, self.requests.arrived.notified()).await.ok();
            let defragments = self.is_defragmenting();
            let is_urgent =
                self.requests.is_space_short.swap(false, Ordering::AcqRel) || defragments;
            let mut is_due = is_urgent || reclaimed.elapsed() >= RECLAIM_INTERVAL;
            let store = self.store.load_full();
            let step = move || (store.remove_compacted(), store.merge_small_files());
            let Ok((removal, merge)) = self.worker.run(step).await else {
                return;
            };
            pause = match (&removal, &merge) {
                (Ok(Step::Idle), Ok(false)) => RECLAIM_INTERVAL,
                _ => PAUSE,
            };
            match removal {
                Ok(Step::Idle | Step::Waiting) => {}
                Ok(Step::Removed) => {
                    reached("compaction-finished");
                    tracing::info!("finished scheduled compaction");
                    is_due = true;
                }
                // Nothing is lost: the rows stay until the next attempt.
                Err(error) => tracing::warn!(%error, "cannot remove compacted revisions"),
            }
            match merge {
                Ok(false) => {}
                Ok(true) => tracing::debug!("merged small files"),
                Err(error) => tracing::warn!(%error, "cannot merge small files"),
            }
            if is_due {
                let outcome = self.reclaim(defragments, is_urgent).await;
                let is_complete = matches!(outcome, Ok(true));
                let error = outcome.err().map(|error| format!("{error:#}"));
                if let Some(error) = &error {
                    tracing::warn!(error, "cannot reclaim disk space");
                }
                if defragments {
                    self.requests.defragmentation.send_replace(Defragmentation {
                        is_running: false,
                        error,
                        is_complete,
                    });
                }
                reclaimed = Instant::now();
            }
        }
    }

    /// Merges the small files that earlier shutdowns have left. This runs at startup, because the member may stop again
    /// before the regular merge.
    async fn merge_leftovers(&self) {
        let store = self.store.load_full();
        if store.has_many_files().is_ok_and(|it| it)
            && let Ok(Err(error)) = self.worker.run(move || store.merge_short_runs()).await
        {
            tracing::warn!(%error, "cannot merge small files");
        }
    }

    /// Rewrites mostly dead files. The Raft snapshot has hard links to the old ones, so it must be replaced too.
    /// Returns whether it has defragmented every file.
    async fn reclaim(&self, defragments: bool, is_urgent: bool) -> anyhow::Result<bool> {
        let (store, snapshots) = (self.store.load_full(), self.snapshots.clone());
        let rewrite = move || {
            // Keep going if defragmenting fails, because the later steps matter even more after a failure halfway
            // through.
            let defragmented = match defragments {
                true => defragment(&store).context("failed to defragment"),
                false => Ok(false),
            };
            if store.reclaim(room(&snapshots)?)? {
                tracing::info!("rewrote files to reclaim disk space");
            }
            anyhow::Ok((store.sizes()?.on_disk, defragmented))
        };
        let (on_disk, defragmented) = self.worker.run(rewrite).await??;
        let tolerated = PINNED_BYTES_MIN.max(if is_urgent { 0 } else { on_disk / 4 });
        let store = self.store.clone();
        if self.snapshots.rebuild_if_pinning(store, tolerated).await? {
            tracing::info!("rebuilt the snapshot to reclaim disk space");
        }
        defragmented
    }

    /// Looks for work.
    pub(crate) fn wake(&self) {
        self.requests.arrived.notify_one();
    }

    /// Reclaims space now, even if there is little to gain.
    pub(crate) fn hurry(&self) {
        self.requests.is_space_short.store(true, Ordering::Release);
        self.requests.arrived.notify_one();
    }

    /// Rewrites every file without its deleted rows, unless that is already running, and waits for the end. The work
    /// blocks no request, and continues if this future is dropped. Returns false if the disk has no room for it.
    pub async fn defragment(&self) -> Result<bool, String> {
        let mut state = self.requests.defragmentation.subscribe();
        self.requests
            .defragmentation
            .send_modify(|it| it.is_running = true);
        self.requests.arrived.notify_one();
        let ended = state.wait_for(|it| !it.is_running).await;
        let ended = ended.map_err(|error| error.to_string())?;
        ended.error.clone().map_or(Ok(ended.is_complete), Err)
    }

    pub fn is_defragmenting(&self) -> bool {
        self.requests.defragmentation.borrow().is_running
    }
}

/// How many bytes of live data a rewrite has room to write.
fn room(snapshots: &Snapshots) -> io::Result<u64> {
    snapshots
        .disk()
        .free_bytes(snapshots.dir())
        .map(rewrite_room)
}

fn defragment(store: &Store) -> anyhow::Result<bool> {
    tracing::info!("starting defragment");
    let has_room = store.defragment()?;
    if has_room {
        reached("defragment-finished");
        tracing::info!("finished defragment");
    } else {
        tracing::warn!(
            "not enough disk space to defragment all files; rewriting only mostly dead ones"
        );
    }
    Ok(has_room)
}
