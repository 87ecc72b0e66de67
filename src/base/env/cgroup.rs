//! Finds the memory limit that cgroups put on this process.
#![allow(clippy::disallowed_methods, reason = "env is the one home of files")]

use std::cell::Cell;
use std::io::{self, ErrorKind};
use std::ops::RangeInclusive;
use std::path::{Component, Path, PathBuf};

/// Version 1 reports a number near 2^63 if there is no limit.
const UNLIMITED: u64 = 1 << 62;
/// A limit that is shared with other cgroups is divided into this many steps. The other cgroups' usage is rounded down
/// to whole steps.
const STEPS: u64 = 16;
/// Other cgroups' usage never reduces the limit below this, or below two steps, because the member must still be able
/// to work.
const FLOOR_BYTES: u64 = 64 << 20;
const V1_LIMITS: &[&str] = &["memory.limit_in_bytes"];
/// The entries of `memory.stat` that the kernel can't reclaim without swap. The first two include tmpfs, and omit
/// pages that an allocator has given back. Version 1 has only the first three.
const HELD: [&str; 7] = [
    "active_anon",
    "inactive_anon",
    "unevictable",
    "slab_unreclaimable",
    "kernel_stack",
    "pagetables",
    "sock",
];

/// The lowest limit of this process's cgroup and its ancestors, in bytes.
///
/// An ancestor's limit is reduced by the memory that its other groups hold. The ancestor is skipped if a group closer
/// to this process has a smaller limit. Inside a container, cgroup v2 doesn't report the ancestors outside it.
pub fn memory_limit() -> Option<u64> {
    memory_limit_after(None)
}

/// Like [`memory_limit`], but keeps the `earlier` result if it is still close enough. That stops the limit from
/// flapping while other groups' usage hovers around a step boundary.
pub fn memory_limit_after(earlier: Option<u64>) -> Option<u64> {
    next_limit(earlier, |path| {
        Ok(String::from_utf8_lossy(&std::fs::read(path)?).into_owned())
    })
}

fn next_limit(earlier: Option<u64>, read: impl Fn(&Path) -> io::Result<String>) -> Option<u64> {
    let has_failed = Cell::new(false);
    let found = find_limit(|path| match read(path) {
        Ok(text) => Some(text),
        Err(error) => {
            if !matches!(
                error.kind(),
                ErrorKind::NotFound | ErrorKind::PermissionDenied
            ) {
                has_failed.set(true);
            }
            None
        }
    });
    let latest = found.as_ref().map(|range| *range.end());
    if has_failed.get() {
        // Never raise the limit after a failed read. If the process is out of file descriptors, for example, the limit
        // only appears to be higher or gone.
        return earlier.into_iter().chain(latest).min();
    }
    let is_close = |limit: &u64| found.as_ref().is_some_and(|range| range.contains(limit));
    earlier.filter(is_close).or(latest)
}

/// Returns a range that ends at the current limit. An earlier limit within this range is close enough to keep. The
/// range starts at zero if a `memory.stat` is needed but unreadable, so that the earlier limit stays.
fn find_limit(read: impl Fn(&Path) -> Option<String>) -> Option<RangeInclusive<u64>> {
    let groups = read(Path::new("/proc/self/cgroup"))?;
    let mounts = read(Path::new("/proc/self/mountinfo"))?;
    let (mut low, mut high) = (UNLIMITED, UNLIMITED);
    for (dirs, names) in mounts.lines().filter_map(|it| hierarchy(it, &groups)) {
        let stat = |dir: &Path| read(&dir.join("memory.stat"));
        let (mut own, mut smallest) = (None, UNLIMITED);
        for (level, dir) in dirs.iter().enumerate() {
            let number = |name: &str| read(&dir.join(name))?.trim().parse::<u64>().ok();
            // On older kernels, a version 1 group can exempt its children from its limit.
            if level > 0 && number("memory.use_hierarchy") == Some(0) {
                break;
            }
            let mut limits: Vec<u64> = names
                .iter()
                .filter_map(|name| read(&dir.join(name)))
                .map(|text| text.trim().parse().unwrap_or(UNLIMITED))
                .collect();
            // Version 1 also reports the limit of ancestors that a container hides.
            if names == V1_LIMITS && own.is_none() {
                match stat(dir) {
                    Some(text) => {
                        limits.push(entry(&text, "hierarchical_memory_limit").unwrap_or(UNLIMITED));
                    }
                    None => low = 0,
                }
            }
            // A group without the memory controller has no limit files. Its memory is charged to the nearest ancestor
            // that has the controller.
            let Some(limit) = limits.into_iter().min() else {
                continue;
            };
            let own_dir = *own.get_or_insert(dir);
            if limit >= UNLIMITED || limit > smallest {
                continue;
            }
            smallest = limit;
            let others = if own_dir == dir {
                0
            } else if let Some((all, ours)) = stat(dir).zip(stat(own_dir)) {
                held_bytes(&all).saturating_sub(held_bytes(&ours))
            } else {
                low = 0;
                0
            };
            high = high.min(remainder(limit, others));
            low = low.min(remainder(limit, others.saturating_add(limit / STEPS / 2)));
        }
    }
    (high < UNLIMITED).then_some(low..=high)
}

/// What is left of `limit` after the other groups' usage. Rounds `others` down, so that a small neighbor such as a
/// pod's pause container changes nothing.
fn remainder(limit: u64, others: u64) -> u64 {
    let step = (limit / STEPS).max(1);
    let floor = FLOOR_BYTES.max(2 * step).min(limit);
    limit.saturating_sub(others - others % step).max(floor)
}

/// The memory that a group and its descendants can't give back.
fn held_bytes(stat: &str) -> u64 {
    // In version 1, only the totals include descendants.
    let bytes = |name: &str| entry(stat, &format!("total_{name}")).or_else(|| entry(stat, name));
    HELD.into_iter()
        .filter_map(bytes)
        .fold(0, u64::saturating_add)
}

fn entry(stat: &str, name: &str) -> Option<u64> {
    stat.lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}

/// `mountinfo` escapes spaces, and the backslashes in systemd's names.
fn unescape(path: &str) -> PathBuf {
    path.replace("\\040", " ").replace("\\134", "\\").into()
}

/// The directories of this process's group and its ancestors, below the mount that one line of `mountinfo` describes.
/// Also returns the names of the files that hold their limits.
fn hierarchy(mount: &str, groups: &str) -> Option<(Vec<PathBuf>, &'static [&'static str])> {
    let (place, kind) = mount.split_once(" - ")?;
    let mut place = place.split(' ').skip(3);
    let (root, mount_point) = (unescape(place.next()?), unescape(place.next()?));
    let lists = |list: &str, name: &str| list.split(',').any(|item| item == name);
    let (controller, names) = match kind.split(' ').collect::<Vec<_>>()[..] {
        // Above `memory.high`, a process is throttled so hard that it might as well be dead.
        ["cgroup2", ..] => ("", &["memory.max", "memory.high"][..]),
        ["cgroup", _, options] if lists(options, "memory") => ("memory", V1_LIMITS),
        _ => return None,
    };
    let group = groups.lines().find_map(|line| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        lists(controllers, controller).then_some(group)
    })?;
    let group = Path::new(group).strip_prefix(root).ok()?;
    // The process is outside its cgroup namespace, so the mount shows none of its ancestors.
    if group.components().any(|it| it == Component::ParentDir) {
        return None;
    }
    let dirs = group.ancestors().map(|dir| mount_point.join(dir));
    Some((dirs.collect(), names))
}

#[cfg(test)]
mod tests {
    use super::*;

    const V2: &str = "35 24 0:30 / /cg rw shared:9 - cgroup2 cgroup2 rw,nsdelegate\n";

    fn limit(groups: &str, mounts: &str, files: &[(&str, &str)]) -> Option<u64> {
        range(groups, mounts, files).map(|it| *it.end())
    }

    fn range(groups: &str, mounts: &str, files: &[(&str, &str)]) -> Option<RangeInclusive<u64>> {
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

    /// Takes and returns MiB. Unlike the files of `sample`, these weren't copied from a real machine. They follow the
    /// format in the kernel's `cgroup-v2.rst`.
    fn shared(own: Option<u64>, parent: u64, others: u64) -> RangeInclusive<u64> {
        let stat = |anon: u64, file: u64| {
            format!("anon {anon}\nfile {file}\nsock 0\nactive_anon {anon}\ninactive_file {file}\n")
        };
        let own = own.map_or("max\n".to_owned(), |it| format!("{}\n", it << 20));
        let files: [(&str, &str); 4] = [
            ("/cg/a/b/memory.max", &own),
            ("/cg/a/b/memory.stat", &stat(20 << 20, 0)),
            ("/cg/a/memory.max", &format!("{}\n", parent << 20)),
            (
                "/cg/a/memory.stat",
                &stat((20 + others) << 20, (parent - 20 - others) << 20),
            ),
        ];
        let found = range("0::/a/b/no-controller\n", V2, &files).unwrap();
        (found.start() >> 20)..=(found.end() >> 20)
    }

    #[test]
    fn other_groups_reduce_a_shared_limit_in_steps_down_to_a_floor() {
        assert_eq!(shared(None, 1024, 1), 1024..=1024);
        assert_eq!(shared(None, 1024, 512), 512..=512);
        assert_eq!(shared(None, 1024, 511), 512..=576);
        assert_eq!(shared(None, 1024, 470), 576..=576);
        assert_eq!(shared(None, 1024, 1000), 128..=128);
        assert_eq!(shared(None, 128, 100), 64..=64);
    }

    #[test]
    fn a_busy_parent_does_not_reduce_a_groups_smaller_limit() {
        assert_eq!(shared(Some(256), 16_384, 16_000), 256..=256);
        assert_eq!(shared(Some(256), 512, 320), 256..=256);
        assert_eq!(shared(Some(512), 512, 320), 192..=192);
    }

    #[test]
    fn a_process_outside_its_namespace_ignores_the_namespaces_limit() {
        assert_eq!(limit("0::/../b\n", V2, &[("/cg/memory.max", "9\n")]), None);
    }

    fn sample(name: &str) -> String {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/data/cgroups");
        std::fs::read_to_string(dir.join(format!("{name}.txt"))).unwrap()
    }

    fn file_in(sample: &str, path: &Path) -> Option<String> {
        let text = sample.split("==> ").find_map(|file| {
            let (name, text) = file.split_once(" <==\n")?;
            (Path::new(name) == path).then_some(text)
        });
        text.map(str::to_owned)
    }

    #[test]
    fn recorded_files_give_the_limits_that_were_set() {
        for (name, mib) in [
            ("v2-pod", Some(512_u64)),
            ("v2-pod-resized", Some(256)),
            ("v2-unit", Some(384)),
            ("v2-pod-hidden-limit", None),
            ("v1-pod-hidden-limit", Some(768)),
            // The sibling's anonymous memory counts as four steps. Its page cache doesn't count.
            ("v2-shared", Some(384)),
            ("v1-shared", Some(384)),
        ] {
            let files = sample(name);
            let expected = mib.map(|it| (it << 20)..=(it << 20));
            assert_eq!(find_limit(|path| file_in(&files, path)), expected, "{name}");
        }
    }

    #[test]
    fn version_2_reports_every_entry_that_counts_as_held() {
        let stat = file_in(&sample("v2-pod"), Path::new("/sys/fs/cgroup/memory.stat")).unwrap();
        for name in HELD {
            assert!(entry(&stat, name).is_some(), "{name}");
        }
    }

    #[test]
    fn version_1_parent_can_exempt_its_children() {
        let mounts = "9 8 0:2 / /mem rw - cgroup cgroup rw,memory\n";
        let files = [
            ("/mem/a/memory.limit_in_bytes", "500\n"),
            ("/mem/a/memory.use_hierarchy", "0\n"),
        ];
        assert_eq!(limit("4:memory:/a/b\n", mounts, &files[..1]), Some(500));
        assert_eq!(limit("4:memory:/a/b\n", mounts, &files), None);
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

    #[test]
    fn unreadable_statistics_keep_the_earlier_result() {
        for readable in ["/cg/memory.stat", "/cg/a/memory.stat"] {
            let files = [
                ("/cg/a/memory.max", "max\n"),
                ("/cg/memory.max", "500\n"),
                (readable, "active_anon 100\n"),
            ];
            assert_eq!(range("0::/a\n", V2, &files), Some(0..=500));
        }
    }

    #[test]
    fn version_2_reads_no_statistics_without_a_shared_limit() {
        let found = find_limit(|path| {
            assert!(!path.ends_with("memory.stat"));
            let text = match path.to_str()? {
                "/proc/self/cgroup" => "0::/a\n",
                "/proc/self/mountinfo" => V2,
                "/cg/a/memory.max" => "500\n",
                _ => "max\n",
            };
            Some(text.to_owned())
        });
        assert_eq!(found, Some(500..=500));
    }

    #[test]
    fn limit_follows_every_change_but_a_failed_read_never_raises_it() {
        for (earlier, name, unreadable, expected) in [
            (None, "v2-pod", None, Some(512)),
            (Some(512), "v2-pod-resized", None, Some(256)),
            (Some(256), "v2-pod", None, Some(512)),
            (Some(256), "v2-pod-hidden-limit", None, None),
            (Some(512), "v2-pod", Some("mountinfo"), Some(512)),
            (Some(512), "v2-pod", Some("memory.max"), Some(512)),
            (Some(384), "v2-unit", Some("memory.high"), Some(384)),
            (Some(900), "v2-unit", Some("memory.high"), Some(512)),
        ] {
            let (files, bytes) = (sample(name), |mib: u64| mib << 20);
            let found = next_limit(earlier.map(bytes), |path| {
                if unreadable.is_some_and(|it: &str| path.ends_with(it)) {
                    return Err(io::Error::other("too many open files"));
                }
                file_in(&files, path).ok_or_else(|| ErrorKind::NotFound.into())
            });
            assert_eq!(found, expected.map(bytes), "{name} {unreadable:?}");
        }
    }
}
