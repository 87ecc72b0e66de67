//! Handles a member whose data directory has vanished, and that would bootstrap an empty cluster if it started again.
//!
//! The member stays up and waits, because a supervisor would start it again if it exited. A directory usually vanishes
//! because an operator has moved it aside for a restore.

use super::Start;
use quorate_base::env::Disk;
use quorate_base::layout::Layout;
use quorate_directory::data_dir::read_identity;
use std::path::Path;
use std::time::Duration;
use tokio::time::sleep;

const INTERVAL: Duration = Duration::from_millis(200);

/// Distinguishes a `member` directory from any other. A copy counts as another directory too, because the copying may
/// not have finished.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct DirectoryId {
    file: Option<(u64, u64)>,
    incarnation: u64,
}

impl DirectoryId {
    /// Returns `None` if the directory or its identity can't be read. Blocking.
    pub fn of(disk: &dyn Disk, data_dir: &Path) -> Option<Self> {
        let member_dir = data_dir.join(Layout::Member);
        Some(Self {
            file: disk.file_id(&member_dir).ok()?,
            incarnation: read_identity(disk, &member_dir).ok()??.incarnation,
        })
    }

    /// Returns once this directory is back in its place.
    pub async fn wait_for_return(self, start: &Start<'_>) -> anyhow::Result<()> {
        let shown = start.config.data_dir.display();
        loop {
            let (disk, data_dir) = (start.env.disk.clone(), start.config.data_dir.clone());
            start.progress.set_stage(&match start.worker.run(move || Self::of(disk.as_ref(), &data_dir)).await? {
                Some(found) if found == self => return Ok(()),
                Some(_) => format!("data directory {shown} was replaced while this member was running; restart the member to use it"),
                None => format!(
                    "data directory {shown} was deleted or moved while this member was running; move it back, or restore a \
                     backup there and restart the member. A restart without either begins an empty cluster"
                ),
            });
            sleep(INTERVAL).await;
        }
    }
}
