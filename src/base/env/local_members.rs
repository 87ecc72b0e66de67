//! Finds the admin sockets of the members that run on this machine, including those in containers.

use crate::layout::Layout;
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// [`Layout::AdminSocket`], relative to the data directory, for matching the text of endpoints.
pub const ADMIN_SOCKET: &str = "member/admin.sock";

/// One path for each socket that this user can open.
pub fn admin_sockets() -> Vec<PathBuf> {
    sockets_of(|_| true)
}

/// Like [`admin_sockets`], but only for members in this network namespace.
pub fn admin_sockets_in_this_network() -> Vec<PathBuf> {
    let own = fs::read_link("/proc/self/ns/net").ok();
    sockets_of(|process| fs::read_link(format!("/proc/{process}/ns/net")).ok() == own)
}

fn sockets_of(is_wanted: impl Fn(u32) -> bool) -> Vec<PathBuf> {
    let user = rustix::process::geteuid().as_raw();
    let mut seen = BTreeSet::new();
    let mut paths = [bound(), beside_locks(is_wanted)].concat();
    paths.retain(|path| {
        fs::metadata(path).is_ok_and(|file| {
            [0, file.uid()].contains(&user) && seen.insert((file.dev(), file.ino()))
        })
    });
    paths
}

/// Needs no privileges, but finds only sockets that were bound to an absolute path in this network namespace.
fn bound() -> Vec<PathBuf> {
    #[allow(
        clippy::disallowed_methods,
        reason = "env is the one home of real files"
    )]
    let sockets = fs::read("/proc/net/unix").unwrap_or_default();
    let sockets = String::from_utf8_lossy(&sockets);
    let paths = sockets.lines().filter_map(|line| line.split_once(" /"));
    let paths = paths.map(|(_, path)| Path::new("/").join(path));
    paths.filter(|path| path.ends_with(ADMIN_SOCKET)).collect()
}

/// Returns the admin socket's path in each data directory whose `member/LOCK` is open in a process. `is_wanted` selects
/// the processes by ID. Needs permission to see their open files.
fn beside_locks(is_wanted: impl Fn(u32) -> bool) -> Vec<PathBuf> {
    // Not `/proc/locks`, which skips entries if other processes release locks while it is read.
    let entries = fs::read_dir("/proc").into_iter().flatten();
    let mut sockets = Vec::new();
    for process in entries.filter_map(|it| it.ok()?.file_name().to_str()?.parse::<u32>().ok()) {
        let files = fs::read_dir(format!("/proc/{process}/fd"))
            .into_iter()
            .flatten();
        let files = files.filter_map(|file| fs::read_link(file.ok()?.path()).ok());
        for mut socket in
            files.filter(|file| file.ends_with(Layout::Lock.under("")) && is_wanted(process))
        {
            socket.pop();
            socket.set_file_name(ADMIN_SOCKET);
            let in_its_root = PathBuf::from(format!("/proc/{process}/root{}", socket.display()));
            let id = |path| fs::metadata(path).ok().map(|it| (it.dev(), it.ino()));
            let is_same = id(&socket) == id(&in_its_root);
            sockets.push(if is_same { socket } else { in_its_root });
        }
    }
    sockets
}
