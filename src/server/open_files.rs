//! Counts the process's open files, so that clients get only the descriptors that storage and peers don't need.

use quorate_base::connections::Connections;
use quorate_base::env::{Worker, process};
use rustix::io::Errno;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const INTERVAL: Duration = Duration::from_secs(1);
/// The time between counts while less than a quarter of the limit is in use.
const RELAXED_INTERVAL: Duration = Duration::from_secs(5);

/// Runs until it is dropped.
pub(super) async fn follow(connections: Connections, worker: Worker) {
    loop {
        let (begun, connections) = (Instant::now(), connections.clone());
        let interval = match worker.run(move || count(&connections)).await {
            Ok(Some((files, files_max))) if files < files_max / 4 => RELAXED_INTERVAL,
            _ => INTERVAL,
        };
        // Counting is slow on older kernels, which must list every descriptor, so spend only about 1% of the time on
        // it.
        sleep((100 * begun.elapsed()).clamp(interval, 30 * INTERVAL)).await;
    }
}

/// Returns the number of open files, and its limit.
fn count(connections: &Connections) -> Option<(usize, usize)> {
    let (files_max, before) = (process::open_files_max()?, connections.count());
    let files = match process::open_files() {
        Ok(files) => files,
        // Counting needs a descriptor too, so this error means that all of them are in use.
        Err(error) if Errno::from_io_error(&error) == Some(Errno::MFILE) => files_max,
        Err(_) => return None,
    };
    let (files, files_max) = (
        usize::try_from(files).ok()?,
        usize::try_from(files_max).ok()?,
    );
    connections.note_files(files, before.max(connections.count()), files_max);
    Some((files, files_max))
}
