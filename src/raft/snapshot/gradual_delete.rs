//! Deletes a large snapshot gradually, a file at a time.
//!
//! Some file systems report every freed block to the disk (ext4 with `discard`), which can keep a
//! cloud disk busy for 0.6 s per GB. Log writes wait behind that: deleting a 2 GB snapshot at once
//! stalled every member on the disk for a second. So files are deleted at a limited rate, and only
//! after running transfers have finished. The limit is per directory, so a backlog of several
//! directories is deleted faster.

use super::file::{DATA, SnapshotFile};
use super::resources::Resources;
use quorate_base::disk_space::Purpose;
use quorate_base::env::Disk;
use quorate_base::env::tasks::spawn_on;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Directories up to this size are deleted at once.
const AT_ONCE_BYTES: u64 = 64 << 20;
/// Bytes freed per second, per directory. Deleting most of a snapshot's files frees nothing,
/// because the state has hard links to them too.
const FREED_PER_SECOND: u32 = 128 << 20;
/// The longest that a deletion waits for outgoing transfers to finish. They might never end, because a follower can
/// reject one snapshot after another.
const TRANSFER_WAIT_MAX: Duration = Duration::from_secs(60);
/// How often to check whether a transfer is still running.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Deletes a snapshot's directory: a small one immediately, a large one in the background. Blocks,
/// and runs on the snapshot worker. After an error, the remaining files stay until the next start.
pub(super) fn delete(
    resources: &Resources,
    dir: &Path,
    files: Vec<SnapshotFile>,
) -> io::Result<()> {
    let sizes = files.iter().map(|file| file.bytes);
    let bytes = sizes.fold(0, u64::saturating_add);
    // An installed snapshot counts as small too, because its data has moved to the state directory.
    if bytes <= AT_ONCE_BYTES || !resources.disk.exists(&dir.join(DATA))? {
        return match resources.disk.remove_dir_all(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
                resources.disk.remove_file(dir)
            }
            removed => removed,
        };
    }
    let capacity = resources.disk.capacity_bytes(dir)?;
    let deletion = Deletion {
        dir: set_aside(resources.disk.as_ref(), dir)?,
        resources: resources.clone(),
        purpose: Purpose::SlowDeletion { capacity },
        bytes,
    };
    spawn_on(&resources.runtime, async move {
        if let Err(error) = deletion.run(files).await {
            let dir = deletion.dir.display();
            tracing::warn!(%dir, %error, "cannot remove old snapshot");
        }
    });
    Ok(())
}

/// Renames the directory, so that a partly deleted one isn't mistaken for a snapshot after a crash.
fn set_aside(disk: &dyn Disk, dir: &Path) -> io::Result<PathBuf> {
    let name = dir.file_name().ok_or(io::ErrorKind::InvalidInput)?;
    let name = name.to_string_lossy();
    if name.starts_with("tmp-") {
        return Ok(dir.to_owned());
    }
    let aside = dir.with_file_name(format!("tmp-{name}"));
    disk.rename(dir, &aside)?;
    Ok(aside)
}

struct Deletion {
    resources: Resources,
    dir: PathBuf,
    purpose: Purpose,
    bytes: u64,
}

impl Deletion {
    async fn run(&self, files: Vec<SnapshotFile>) -> io::Result<()> {
        let begun = Instant::now();
        for file in files {
            while self.resources.transfers.needed_after(0).is_some()
                && begun.elapsed() < TRANSFER_WAIT_MAX
                && self.has_disk_space().await?
            {
                sleep(CHECK_INTERVAL).await;
            }
            let path = self.dir.join(DATA).join(&file.name);
            let freed = self.on_disk(move |disk| remove_file(disk, &path)).await?;
            if freed > 0 && self.has_disk_space().await? {
                sleep(Duration::from_secs(freed) / FREED_PER_SECOND).await;
            }
        }
        let dir = self.dir.clone();
        self.on_disk(move |disk| disk.remove_dir_all(&dir)).await
    }

    async fn has_disk_space(&self) -> io::Result<bool> {
        let dir = self.dir.clone();
        let free = self.on_disk(move |disk| disk.free_bytes(&dir)).await?;
        Ok(self.purpose.fits(self.bytes, free))
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        call: impl FnOnce(&dyn Disk) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let disk = self.resources.disk.clone();
        self.resources
            .worker
            .run(move || call(disk.as_ref()))
            .await?
    }
}

/// Returns how many bytes this freed.
fn remove_file(disk: &dyn Disk, path: &Path) -> io::Result<u64> {
    // The file can be missing if a crash interrupted an earlier deletion.
    if !disk.exists(path)? {
        return Ok(0);
    }
    let freed = disk.bytes_freed_with(path)?;
    disk.remove_file(path).map(|()| freed)
}

#[cfg(test)]
mod tests {
    use super::super::transfers::SnapshotTransfers;
    use super::*;
    use quorate_base::env::Worker;
    use quorate_base::env::disk_memory::MemoryDisk;
    use std::sync::Arc;
    use tokio::runtime::Handle;

    const FILES: [&str; 3] = ["1.sst", "2.sst", "MANIFEST-1"];

    /// A disk with a snapshot whose files are each listed with a size of `bytes`.
    fn with_snapshot(bytes: u64) -> (MemoryDisk, Resources, Vec<SnapshotFile>) {
        let disk = MemoryDisk::default();
        disk.create_dir_all(Path::new("old/data")).unwrap();
        let listed = FILES.map(|name| {
            disk.create(&Path::new("old/data").join(name)).unwrap();
            let name = name.to_owned();
            SnapshotFile { name, bytes }
        });
        let resources = Resources {
            disk: Arc::new(disk.clone()),
            worker: Worker::inline(),
            transfers: SnapshotTransfers::default(),
            runtime: Handle::current(),
        };
        (disk, resources, listed.into())
    }

    #[tokio::test]
    async fn a_small_snapshot_is_deleted_at_once() {
        let (disk, resources, files) = with_snapshot(AT_ONCE_BYTES / 3);
        delete(&resources, Path::new("old"), files).unwrap();
        assert!(!disk.exists(Path::new("old")).unwrap());
    }

    #[tokio::test]
    async fn leftovers_of_an_install_are_deleted_at_once() {
        let (disk, resources, files) = with_snapshot(AT_ONCE_BYTES);
        let (data, state) = (Path::new("old/data"), Path::new("state-000002"));
        disk.rename(data, state).unwrap();
        delete(&resources, Path::new("old"), files).unwrap();
        assert!(!disk.exists(Path::new("old")).unwrap());
        assert_eq!(disk.list(state).unwrap(), FILES);
    }

    #[tokio::test(start_paused = true)]
    async fn deletion_of_a_large_snapshot_waits_for_running_transfers() {
        let (disk, resources, files) = with_snapshot(AT_ONCE_BYTES);
        let sending = resources.transfers.begin(1);
        // Simulate an interrupted deletion.
        disk.remove_file(Path::new("old/data/1.sst")).unwrap();
        delete(&resources, Path::new("old"), files).unwrap();
        sleep(TRANSFER_WAIT_MAX / 2).await;
        assert!(
            !disk.exists(Path::new("old")).unwrap(),
            "a restart must not find the snapshot"
        );
        assert_eq!(disk.list(Path::new("tmp-old/data")).unwrap(), FILES[1..]);
        drop(sending);
        sleep(TRANSFER_WAIT_MAX / 3).await;
        assert!(!disk.exists(Path::new("tmp-old")).unwrap());
    }

    #[tokio::test(start_paused = true)]
    async fn deletion_does_not_wait_forever_for_a_transfer() {
        let (disk, resources, files) = with_snapshot(AT_ONCE_BYTES);
        let _sending = resources.transfers.begin(1);
        delete(&resources, Path::new("old"), files).unwrap();
        sleep(TRANSFER_WAIT_MAX + 2 * CHECK_INTERVAL).await;
        assert!(!disk.exists(Path::new("tmp-old")).unwrap());
    }

    #[tokio::test(start_paused = true)]
    async fn deletion_does_not_wait_when_the_disk_is_nearly_full() {
        let (disk, resources, files) = with_snapshot(AT_ONCE_BYTES);
        let _sending = resources.transfers.begin(1);
        disk.set_capacity(Some(disk.used() + 3 * AT_ONCE_BYTES));
        delete(&resources, Path::new("old"), files).unwrap();
        sleep(Duration::from_millis(1)).await;
        assert!(!disk.exists(Path::new("tmp-old")).unwrap());
    }
}
