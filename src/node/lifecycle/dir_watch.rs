//! Notices when the data directory disappears under a running member.
//!
//! Writes to open files still succeed then, so the member would keep acknowledging entries that no restart can find.

use super::data_dir::{IDENTITY, LOCK};
use quorate_base::env::{Disk, Worker};
use std::future::pending;
use std::io::ErrorKind::{NotADirectory, NotFound};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const INTERVAL: Duration = Duration::from_millis(100);

/// Returns what happened, once the directory is gone. A disk that hangs or fails proves nothing, so this keeps waiting.
pub(super) async fn until_gone(disk: Arc<dyn Disk>, member_dir: PathBuf, worker: Worker) -> String {
    // The lock file stays open, so no other file can get its ID.
    let lock = match disk.file_id(&member_dir.join(LOCK)) {
        Ok(None) => return pending().await,
        id => id.ok().flatten(),
    };
    loop {
        sleep(INTERVAL).await;
        let (disk, dir) = (disk.clone(), member_dir.clone());
        if let Ok(Some(loss)) = worker.run(move || loss(&*disk, &dir, lock)).await {
            return format!(
                "its data directory was deleted, moved or replaced while it was running ({loss}); if it was moved, \
                 move it back, and otherwise replace this member or restore a backup"
            );
        }
    }
}

fn loss(disk: &dyn Disk, member_dir: &Path, lock: Option<(u64, u64)>) -> Option<String> {
    [LOCK, IDENTITY, "log"].into_iter().find_map(|name| {
        let path = member_dir.join(name);
        match disk.file_id(&path) {
            Ok(id) if name == LOCK && lock.is_some() && id != lock => {
                Some(format!("{} is a different file now", path.display()))
            }
            Err(error) if matches!(error.kind(), NotFound | NotADirectory) => {
                Some(format!("{} is missing", path.display()))
            }
            _ => None,
        }
    })
}
