//! Finds the memory limit that cgroups put on this process.
#![allow(clippy::disallowed_methods, reason = "env is the one home of files")]

use std::path::{Path, PathBuf};

/// Version 1 reports a number near 2^63 if there is no limit.
const UNLIMITED: u64 = 1 << 62;

/// The lowest limit of this process's cgroup and its ancestors, in bytes. Version 2 doesn't report ancestors outside a container.
pub fn memory_limit() -> Option<u64> {
    find_limit(|path| Some(String::from_utf8_lossy(&std::fs::read(path).ok()?).into_owned()))
}

fn find_limit(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let groups = read(Path::new("/proc/self/cgroup"))?;
    let mounts = read(Path::new("/proc/self/mountinfo"))?;
    let files = mounts
        .lines()
        .filter_map(|mount| limit_files(mount, &groups));
    let limits = files.flatten().filter_map(|file| limit_in(&read(&file)?));
    limits.filter(|limit| *limit < UNLIMITED).min()
}

/// Reads a file with one number, or version 1's `memory.stat`, which also covers the ancestors that a container hides.
fn limit_in(text: &str) -> Option<u64> {
    let inherited = text
        .lines()
        .find_map(|it| it.strip_prefix("hierarchical_memory_limit "));
    inherited.unwrap_or(text).trim().parse().ok()
}

/// The files that can hold this process's limits, below the mount that one line of `mountinfo` describes.
fn limit_files(mount: &str, groups: &str) -> Option<Vec<PathBuf>> {
    let (place, kind) = mount.split_once(" - ")?;
    let mut place = place.split(' ').skip(3);
    let (root, mount_point) = (place.next()?, Path::new(place.next()?));
    let lists = |list: &str, name: &str| list.split(',').any(|item| item == name);
    let (controller, names) = match kind.split(' ').collect::<Vec<_>>()[..] {
        // Above `memory.high`, a process is throttled so hard that it might as well be dead.
        ["cgroup2", ..] => ("", &["memory.max", "memory.high"][..]),
        ["cgroup", _, options] if lists(options, "memory") => {
            ("memory", &["memory.limit_in_bytes", "memory.stat"][..])
        }
        _ => return None,
    };
    let group = groups.lines().find_map(|line| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        lists(controllers, controller).then_some(group)
    })?;
    // systemd's names can contain backslashes, which only `mountinfo` escapes.
    let group = Path::new(group)
        .strip_prefix(root.replace("\\134", "\\"))
        .ok()?;
    let files = |dir| {
        names
            .iter()
            .map(move |name| mount_point.join(dir).join(name))
    };
    Some(group.ancestors().flat_map(files).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const V2: &str = "35 24 0:30 / /cg rw shared:9 - cgroup2 cgroup2 rw,nsdelegate\n";

    fn limit(groups: &str, mounts: &str, files: &[(&str, &str)]) -> Option<u64> {
        let own = [
            ("/proc/self/cgroup", groups),
            ("/proc/self/mountinfo", mounts),
        ];
        find_limit(|path| {
            let found = own
                .iter()
                .chain(files)
                .find(|(name, _)| Path::new(name) == path);
            found.map(|(_, text)| (*text).to_owned())
        })
    }

    #[test]
    fn lowest_limit_of_the_group_and_its_ancestors_counts() {
        let files = [
            ("/cg/pod/member/memory.max", "max\n"),
            ("/cg/pod/member/memory.high", "700\n"),
            ("/cg/pod/memory.max", "500\n"),
            ("/cg/other/memory.max", "1\n"),
        ];
        assert_eq!(limit("0::/pod/member\n", V2, &files), Some(500));
        assert_eq!(limit("0::/pod/member\n", V2, &files[..2]), Some(700));
        assert_eq!(limit("0::/pod/member\n", V2, &files[..1]), None);
        assert_eq!(limit("0::/\n", V2, &[("/cg/memory.max", "9\n")]), Some(9));
    }

    #[test]
    fn version_1_container_sees_its_group_as_the_root() {
        let groups = "5:cpu,cpuacct:/x\n4:memory:/docker/a\\x2db\n0::/\n";
        let mounts =
            format!("{V2}garbage\n9 8 0:2 /docker/a\\134x2db /mem ro - cgroup cgroup rw,memory\n");
        let with = |text| limit(groups, &mounts, &[("/mem/memory.limit_in_bytes", text)]);
        assert_eq!(with("268435456\n"), Some(256 << 20));
        assert_eq!(with("9223372036854771712\n"), None);
        let stat = "cache 4096\nhierarchical_memory_limit 500\nhierarchical_memsw_limit 900\ntotal_rss 7\n";
        assert_eq!(
            limit(groups, &mounts, &[("/mem/memory.stat", stat)]),
            Some(500)
        );
    }
}
