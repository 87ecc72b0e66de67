//! Maintains the state's files: frees the space of compacted revisions, and merges small files. This is invisible to
//! readers, and each member does it independently.

use quorate_base::env::Worker;
use quorate_raft::SharedStore;
use quorate_store::mvcc::store::compaction::Step;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::sleep;

const PAUSE: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub struct Compactor {
    store: SharedStore,
    worker: Worker,
    defragmenting: Arc<AtomicBool>,
}

impl Compactor {
    pub(crate) fn new(store: SharedStore, worker: Worker) -> Self {
        Self {
            store,
            worker,
            defragmenting: Arc::default(),
        }
    }

    /// Runs until it is dropped.
    pub(crate) async fn run(self) {
        loop {
            sleep(PAUSE).await;
            let now = self.store.load_full();
            match self.worker.run(move || now.remove_compacted()).await {
                Ok(Ok(Step::Idle | Step::Waiting)) => {}
                Ok(Ok(Step::Removed)) => tracing::info!("finished scheduled compaction"),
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
        }
    }

    /// Starts rewriting every file without its deleted rows, unless that is already running. Blocks no request.
    pub fn defragment(&self) {
        if self.defragmenting.swap(true, Ordering::AcqRel) {
            return;
        }
        let (store, defragmenting) = (self.store.load_full(), self.defragmenting.clone());
        self.worker.post(move || {
            tracing::info!("starting defragment");
            match store.defragment() {
                Ok(()) => tracing::info!("finished defragment"),
                Err(error) => tracing::warn!(%error, "failed to defragment"),
            }
            defragmenting.store(false, Ordering::Release);
        });
    }

    pub fn is_defragmenting(&self) -> bool {
        self.defragmenting.load(Ordering::Acquire)
    }
}
