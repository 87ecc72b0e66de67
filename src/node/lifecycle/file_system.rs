//! Tests the file system operations that a member will need. Many are first used by a snapshot or a restart, and a
//! failure that late would strand the data that the member has accepted.

use anyhow::Context;
use quorate_base::env::Disk;
use quorate_base::env::disk::is_full;
use quorate_base::layout::Layout;
use std::io;
use std::path::Path;

const PROBE: &str = "probe";
const LINK_PROBE: &str = "probe.link";

/// Fails if a member cannot work in `member_dir`. Locks aren't tried here, because every start takes them.
pub(super) fn check(disk: &dyn Disk, member_dir: &Path) -> anyhow::Result<()> {
    let shown = member_dir.display();
    let cannot = |action: &str| {
        format!(
            "cannot {action} in {shown}; if its file system doesn't support that, set --data-dir to another one"
        )
    };
    let root = member_dir.join(PROBE);
    let dir = root.join("inner/dir");
    let (old, new) = (dir.join("old"), dir.join("new"));
    // An interrupted start can leave the probe directory behind. If it can't be removed, a later step fails.
    disk.remove_dir_all(&root).ok();
    disk.create_dir_all(&dir)
        .context(cannot("create a directory"))?;
    let file = disk
        .create(&old)
        .and_then(|_| disk.create(&new))
        .context(cannot("create a file"))?;
    file.write_durably_at(b"first", 0)
        .context(cannot("write durably"))?;
    disk.rename(&new, &old)
        .context(cannot("replace a file by renaming an open one"))?;
    drop(file);
    let file = disk.open(&old).context(cannot("open a file again"))?;
    file.write_all_at(b"again", 0)
        .and_then(|()| file.sync())
        .context(cannot("overwrite a file"))?;
    file.set_len(1).context(cannot("shorten a file"))?;
    drop(file);
    disk.rename(&dir, &root.join("moved"))
        .context(cannot("move a directory"))?;
    disk.sync_dir(&root).context(cannot("sync a directory"))?;
    disk.remove_dir_all(&root)
        .context(cannot("remove a directory"))
}

/// Whether snapshots can share the state's files. This is tested at every start, because the directory may have moved
/// to another file system.
pub(super) fn has_hard_links(disk: &dyn Disk, member_dir: &Path) -> bool {
    let link = member_dir.join(LINK_PROBE);
    let linked = disk.hard_link(&member_dir.join(Layout::Identity), &link);
    disk.remove_file(&link).ok();
    match linked {
        Err(error) if !is_inconclusive(&error) => {
            tracing::warn!(%error, "the file system has no hard links, so each snapshot and backup copies the whole state");
            false
        }
        Ok(()) | Err(_) => true,
    }
}

fn is_inconclusive(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::AlreadyExists || is_full(error)
}
