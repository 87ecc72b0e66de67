//! `member/fetched-DONOR`: a copy of another member's state that waits for a repair.

use quorate_base::env::Disk;
use quorate_base::layout::Layout;
use quorate_base::types::NodeId;
use std::io;
use std::path::{Path, PathBuf};

const PREFIX: &str = Layout::Fetched.name();

/// Moves the directory `state` to `member/fetched-DONOR`, replacing any earlier copy. Blocks.
pub(super) fn keep(
    disk: &dyn Disk,
    member_dir: &Path,
    donor: NodeId,
    state: &Path,
) -> io::Result<()> {
    discard_fetched(disk, member_dir)?;
    disk.rename(state, &member_dir.join(format!("{PREFIX}{donor:x}")))?;
    disk.sync_dir(member_dir)
}

/// Each copy with its donor. Blocks.
pub(super) fn list(disk: &dyn Disk, member_dir: &Path) -> io::Result<Vec<(NodeId, PathBuf)>> {
    let copies = disk.list(member_dir)?.into_iter().filter_map(|name| {
        let donor = NodeId::from_str_radix(name.strip_prefix(PREFIX)?, 16).ok()?;
        Some((donor, member_dir.join(name)))
    });
    Ok(copies.collect())
}

/// Removes copies that no repair has used. Blocks.
pub fn discard_fetched(disk: &dyn Disk, member_dir: &Path) -> io::Result<()> {
    let copies = list(disk, member_dir)?;
    copies.iter().try_for_each(|it| disk.remove_dir_all(&it.1))
}
