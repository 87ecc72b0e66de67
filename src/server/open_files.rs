//! Counts the process's open files, so that clients get only the descriptors that storage and peers don't need.

use quorate_base::connections::Connections;
use quorate_base::env::{Worker, process};
use rustix::io::Errno;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const INTERVAL: Duration = Duration::from_secs(1);

/// Runs until it is dropped.
pub(super) async fn follow(connections: Connections, worker: Worker) {
    loop {
        let (begun, connections) = (Instant::now(), connections.clone());
        worker.run(move || count(&connections)).await.ok();
        // Counting is slow on older kernels, which must list every descriptor, so spend only about 1% of the time on
        // it.
        sleep((100 * begun.elapsed()).clamp(INTERVAL, 30 * INTERVAL)).await;
    }
}

fn count(connections: &Connections) {
    let Some(files_max) = process::open_files_max() else {
        return;
    };
    let before = connections.count();
    let files = match process::open_files() {
        Ok(files) => files,
        // Counting needs a descriptor too, so this error means that all of them are in use.
        Err(error) if Errno::from_io_error(&error) == Some(Errno::MFILE) => files_max,
        Err(_) => return,
    };
    if let (Ok(files), Ok(files_max)) = (usize::try_from(files), usize::try_from(files_max)) {
        connections.note_files(files, before.max(connections.count()), files_max);
    }
}
