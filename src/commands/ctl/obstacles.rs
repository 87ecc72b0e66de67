//! Warns that `lock` or `elect` waits for a key that will never expire.

use super::outcome::complain;
use futures_util::FutureExt;
use quorate_client::{Obstacle, Place};

/// Warns about each such key, until the place is dropped.
pub(super) fn report(place: &Place<'_>) {
    let warn = |obstacle: Obstacle| complain(&format!("Warning: {obstacle}"));
    let mut obstacles = place.obstacles();
    // With `--wait 0`, the command exits before a task could run.
    if let Some(obstacle) = obstacles.next().now_or_never().flatten() {
        warn(obstacle);
    }
    tokio::spawn(async move {
        while let Some(obstacle) = obstacles.next().await {
            warn(obstacle);
        }
    });
}
