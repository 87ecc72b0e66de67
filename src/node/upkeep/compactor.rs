//! Maintains the state's files: frees the space of compacted revisions, and merges small files. This is invisible to
//! readers, and each member does it independently.

use quorate_base::env::Worker;
use quorate_base::env::disk::free_bytes_min;
use quorate_raft::{SharedStore, Snapshots};
use quorate_store::mvcc::store::compaction::Step;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const PAUSE: Duration = Duration::from_secs(1);
/// The time between attempts to reclaim space. A compaction or a defragmentation triggers one immediately.
const RECLAIM_INTERVAL: Duration = Duration::from_secs(30);
/// The snapshot is rebuilt once it pins this many dead bytes, and also a quarter of the state's size.
const PINNED_BYTES_MIN: u64 = 8 << 20;

#[derive(Clone)]
pub struct Compactor {
    store: SharedStore,
    snapshots: Snapshots,
    worker: Worker,
    defragmentation: Arc<Defragmentation>,
}

#[derive(Default)]
struct Defragmentation {
    is_running: AtomicBool,
    has_just_ended: AtomicBool,
}

impl Compactor {
    pub(crate) fn new(store: SharedStore, snapshots: Snapshots, worker: Worker) -> Self {
        Self {
            store,
            snapshots,
            worker,
            defragmentation: Arc::default(),
        }
    }

    /// Runs until it is dropped.
    pub(crate) async fn run(self) {
        let mut reclaimed = Instant::now();
        loop {
            sleep(PAUSE).await;
            let mut is_due = reclaimed.elapsed() >= RECLAIM_INTERVAL;
            let now = self.store.load_full();
            match self.worker.run(move || now.remove_compacted()).await {
                Ok(Ok(Step::Idle | Step::Waiting)) => {}
                Ok(Ok(Step::Removed)) => {
                    tracing::info!("finished scheduled compaction");
                    is_due = true;
                }
                // Nothing is lost: the rows stay until the next attempt.
                Ok(Err(error)) => tracing::warn!(%error, "cannot remove compacted revisions"),
                Err(_) => return,
            }
            let now = self.store.load_full();
            match self.worker.run(move || now.merge_event_files()).await {
                Ok(Ok(false)) => {}
                Ok(Ok(true)) => tracing::debug!("merged small event files"),
                Ok(Err(error)) => tracing::warn!(%error, "cannot merge small event files"),
                Err(_) => return,
            }
            let ended = &self.defragmentation.has_just_ended;
            if ended.swap(false, Ordering::AcqRel) || is_due {
                if let Err(error) = self.reclaim().await {
                    tracing::warn!(error = format!("{error:#}"), "cannot reclaim disk space");
                }
                reclaimed = Instant::now();
            }
        }
    }

    /// Rewrites mostly dead files. The Raft snapshot has hard links to the old ones, so it must be replaced too.
    async fn reclaim(&self) -> anyhow::Result<()> {
        let (store, disk) = (self.store.load_full(), self.snapshots.disk().clone());
        let dir = self.snapshots.dir().to_owned();
        let rewrite = move || {
            let free = disk.free_bytes(&dir)?;
            // Stay out of the reserve, unless the disk is already full and only a rewrite can help.
            let reserve = free_bytes_min(disk.capacity_bytes(&dir)?);
            let usable = free.checked_sub(reserve).unwrap_or(free);
            // A row moves down one level at a time, so two new copies of it can exist at once.
            if store.reclaim(usable / 2)? {
                tracing::info!("rewrote files to reclaim disk space");
            }
            anyhow::Ok(store.sizes()?.on_disk)
        };
        let tolerated = PINNED_BYTES_MIN.max(self.worker.run(rewrite).await?? / 4);
        let store = self.store.clone();
        if self.snapshots.rebuild_if_pinning(store, tolerated).await? {
            tracing::info!("rebuilt the snapshot to reclaim disk space");
        }
        Ok(())
    }

    /// Starts rewriting every file without its deleted rows, unless that is already running. Blocks no request.
    pub fn defragment(&self) {
        if self.defragmentation.is_running.swap(true, Ordering::AcqRel) {
            return;
        }
        let (store, state) = (self.store.load_full(), self.defragmentation.clone());
        self.worker.post(move || {
            tracing::info!("starting defragment");
            match store.defragment() {
                Ok(()) => tracing::info!("finished defragment"),
                Err(error) => tracing::warn!(%error, "failed to defragment"),
            }
            state.has_just_ended.store(true, Ordering::Release);
            state.is_running.store(false, Ordering::Release);
        });
    }

    pub fn is_defragmenting(&self) -> bool {
        self.defragmentation.is_running.load(Ordering::Acquire)
    }
}
