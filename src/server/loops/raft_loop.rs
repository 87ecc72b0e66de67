//! The event loop that runs consensus, and the tasks that talk to it: batches, read rounds, leases and watchers. Waking
//! another thread for those tasks would cost more than the work itself.

use anyhow::Context;
use quorate_base::env::Threads;
use std::io;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};

/// With this few processors, the main thread does everything.
const SHARED_CORES_MAX: usize = 2;

/// A handle to the loop, cheap to clone. The loop outlives a member's restarts, because clients' connections have
/// timers on it.
#[derive(Clone)]
pub(crate) struct RaftLoop {
    pub(crate) runtime: Handle,
    /// Its thread exits when the last clone is dropped.
    _running: watch::Sender<()>,
}

impl RaftLoop {
    /// Starts the loop on its own thread, if there are enough cores. That leaves the main thread free to answer health
    /// checks while a large state is opened.
    pub(crate) async fn start(threads: &dyn Threads) -> anyhow::Result<Self> {
        let running = watch::Sender::new(());
        let runtime = match threads.cores() <= SHARED_CORES_MAX {
            true => Ok(Handle::current()),
            false => start_thread("raft", threads, &running).await,
        };
        Ok(Self {
            runtime: runtime.context("cannot start the Raft thread")?,
            _running: running,
        })
    }
}

/// Starts a runtime that lasts until all clones of `running` are dropped.
pub(crate) async fn start_thread(
    name: &str,
    threads: &dyn Threads,
    running: &watch::Sender<()>,
) -> io::Result<Handle> {
    let ((begun, runtime), mut end) = (oneshot::channel(), running.subscribe());
    let body = async move {
        // This fails only if the caller was cancelled.
        begun.send(Handle::current()).ok();
        while end.changed().await.is_ok() {}
    };
    threads.runtime(name, Box::pin(body))?;
    runtime.await.map_err(io::Error::other)
}
