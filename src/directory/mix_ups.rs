//! Detects a member's files in the wrong place, so that the member neither serves mixed data nor starts empty next to
//! them.

use super::data_dir::read_identity;
use anyhow::bail;
use quorate_base::env::Disk;
use quorate_base::layout::Layout;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// The name prefixes that operators and the manual use for data that was moved aside on purpose.
const ASIDE: &[&str] = &["member.", "member-", "member_", "old-", "."];
/// A directory with more entries than this is probably shared, like `/tmp`, so its subdirectories aren't searched.
const NAMES_MAX: usize = 100;

/// Call this before a new cluster starts empty in `data_dir`. Blocks.
pub fn check_nothing_is_misplaced(disk: &dyn Disk, data_dir: &Path) -> anyhow::Result<()> {
    let Some(found) = misplaced(disk, data_dir) else {
        return Ok(());
    };
    let advice = match (found.file_name(), found.parent()) {
        (Some(name), Some(parent)) if name == "member" => {
            format!("set --data-dir to {}", parent.display())
        }
        _ => format!(
            "move those files into {}",
            data_dir.join(Layout::Member).display()
        ),
    };
    bail!(
        "not starting an empty cluster: {} holds a member's files, but they belong directly in {}; {advice}, or move them out of \
         {} to start empty",
        found.display(),
        data_dir.join(Layout::Member).display(),
        data_dir.display()
    )
}

fn misplaced(disk: &dyn Disk, data_dir: &Path) -> Option<PathBuf> {
    let mut names = disk.list(data_dir).ok()?;
    names.retain(|name| !ASIDE.iter().any(|it| name.starts_with(it)));
    if names.len() > NAMES_MAX {
        names.clear();
    }
    names.sort();
    let below = names.iter().map(|it| data_dir.join(it));
    let below = below.flat_map(|it| [it.join(Layout::Member), it]);
    let mut places = [data_dir.to_owned()].into_iter().chain(below);
    places.find(|it| holds_member(disk, it) && !is_running(disk, it))
}

fn holds_member(disk: &dyn Disk, dir: &Path) -> bool {
    let exists = |name| disk.exists(&dir.join(name)).unwrap_or(false);
    let identity = exists(Layout::Identity.name()).then(|| read_identity(disk, dir).ok().flatten());
    identity
        .flatten()
        .is_some_and(|it| !it.is_blank() && !it.removed)
        || exists("snap/db")
}

/// Whether another process has locked `dir`. It then belongs to a neighboring member, and isn't this member's lost
/// data.
fn is_running(disk: &dyn Disk, dir: &Path) -> bool {
    let lock = dir.join(Layout::Lock);
    disk.exists(&lock).unwrap_or(false)
        && disk
            .lock(&lock)
            .is_err_and(|it| it.kind() == ErrorKind::WouldBlock)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_dir::{IdentityFile, write_identity};
    use quorate_base::env::clock::SystemRandomness;
    use quorate_base::env::disk_real::RealDisk;

    #[test]
    fn only_files_inside_the_data_directory_count_unless_they_were_put_aside() {
        let identity = IdentityFile {
            bootstrapped: true,
            ..IdentityFile::new(1, 2, &SystemRandomness)
        };
        for (place, counts) in [
            ("data", true),
            ("data/member/member", true),
            ("data/default.etcd/member", true),
            ("data/backup", true),
            ("data/member.old", false),
            ("data/old-1700000000/member", false),
            ("neighbor/member", false),
        ] {
            let root = tempfile::tempdir().unwrap();
            let (data_dir, place) = (root.path().join("data"), root.path().join(place));
            RealDisk.create_dir_all(&data_dir).unwrap();
            RealDisk.create_dir_all(&place).unwrap();
            write_identity(&RealDisk, &place, &identity).unwrap();
            assert_eq!(misplaced(&RealDisk, &data_dir), counts.then_some(place));
        }
    }
}
