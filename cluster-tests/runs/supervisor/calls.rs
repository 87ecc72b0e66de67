//! The system calls that change files, and what each does to which file.

use super::seccomp::Notification;
use libc::c_long;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

/// How a call names its file, by the positions of its arguments.
#[derive(Clone, Copy)]
enum Names {
    Descriptor,
    Path(usize),
    /// A directory's descriptor, followed by a path.
    At(usize),
    Nothing,
}

const CALLS: &[(c_long, &str, Names)] = &[
    (libc::SYS_write, "write", Names::Descriptor),
    (libc::SYS_pwrite64, "write", Names::Descriptor),
    (libc::SYS_writev, "write", Names::Descriptor),
    (libc::SYS_pwritev, "write", Names::Descriptor),
    (libc::SYS_pwritev2, "write", Names::Descriptor),
    (libc::SYS_fsync, "sync", Names::Descriptor),
    (libc::SYS_fdatasync, "sync", Names::Descriptor),
    (libc::SYS_ftruncate, "truncate", Names::Descriptor),
    (libc::SYS_truncate, "truncate", Names::Path(0)),
    (libc::SYS_fallocate, "allocate", Names::Descriptor),
    (libc::SYS_openat, "create", Names::At(0)),
    (libc::SYS_mkdirat, "mkdir", Names::At(0)),
    (libc::SYS_renameat, "rename to", Names::At(2)),
    (libc::SYS_renameat2, "rename to", Names::At(2)),
    (libc::SYS_linkat, "link", Names::At(2)),
    (libc::SYS_unlinkat, "delete", Names::At(0)),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_open, "create", Names::Path(0)),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_mkdir, "mkdir", Names::Path(0)),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_rename, "rename to", Names::Path(1)),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_link, "link", Names::Path(1)),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_unlink, "delete", Names::Path(0)),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_rmdir, "delete", Names::Path(0)),
    (libc::SYS_sync, "sync", Names::Nothing),
    (libc::SYS_syncfs, "sync", Names::Nothing),
    (libc::SYS_msync, "sync", Names::Nothing),
    (libc::SYS_io_setup, "async", Names::Nothing),
    (libc::SYS_io_uring_setup, "async", Names::Nothing),
];

pub(super) fn numbers() -> Vec<c_long> {
    CALLS.iter().map(|(number, ..)| *number).collect()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    Write {
        offset: u64,
        bytes: u64,
    },
    /// A write with `O_SYNC` or a similar flag, which needs no separate sync.
    DurableWrite,
    Sync,
    SyncAll,
    Truncate,
    /// Uses disk space: creates a file or directory, or preallocates space.
    Allocate,
    /// Changes only directory entries: a rename, a link or a deletion.
    Name,
    /// Sets up asynchronous I/O. From then on, the program can sync without a system call that we can intercept.
    AsyncIo,
}

#[derive(Debug)]
pub(super) struct Call {
    pub(super) name: &'static str,
    pub(super) effect: Effect,
    /// Relative to the data directory.
    pub(super) path: PathBuf,
    /// A path that opens the file, even after it has been renamed.
    pub(super) handle: PathBuf,
}

impl Call {
    /// Returns `None` if the call changes nothing under `data`, or if its thread is gone.
    pub(super) fn of(call: &Notification, data: &Path) -> Option<Self> {
        let &(_, name, names) = CALLS.iter().find(|it| it.0 == call.number)?;
        let (handle, position) = match names {
            Names::Descriptor => (descriptor(call, call.arguments[0]), 0),
            Names::Path(at) => (proc(call, "cwd"), at),
            Names::At(at) => (descriptor(call, call.arguments[at]), at + 1),
            Names::Nothing => (data.to_owned(), 0),
        };
        let (path, handle) = match names {
            Names::Descriptor => (fs::read_link(&handle).ok()?, handle),
            Names::Nothing => (handle.clone(), handle),
            Names::Path(_) | Names::At(_) => {
                let bytes = memory(call, call.arguments[position], 4096)?;
                let path = OsStr::from_bytes(bytes.split(|byte| *byte == 0).next()?);
                let path = fs::read_link(handle).unwrap_or_default().join(path);
                // Resolves `..` and links. The file itself may not exist yet.
                let path = path.parent()?.canonicalize().ok()?.join(path.file_name()?);
                (path.clone(), path)
            }
        };
        let path = path.strip_prefix(data).ok()?.to_owned();
        let effect = match (name, names) {
            ("write", _) => write(call, &handle)?,
            ("sync", Names::Nothing) => Effect::SyncAll,
            ("sync", _) => Effect::Sync,
            ("truncate", _) => Effect::Truncate,
            ("allocate", _) => Effect::Allocate,
            ("async", _) => Effect::AsyncIo,
            ("mkdir", _) => (!handle.exists()).then_some(Effect::Allocate)?,
            ("create", _) => match (call.arguments[position + 1], handle.exists()) {
                (flags, false) if has(flags, libc::O_CREAT) => Effect::Allocate,
                (flags, true) if has(flags, libc::O_TRUNC) => Effect::Truncate,
                _ => return None,
            },
            _ => Effect::Name,
        };
        Some(Self {
            name,
            effect,
            path,
            handle,
        })
    }
}

fn write(call: &Notification, file: &Path) -> Option<Effect> {
    let [descriptor, address, count, given_offset, _, call_flags] = call.arguments;
    let info = fs::read_to_string(proc(call, &format!("fdinfo/{}", int(descriptor)))).ok()?;
    let field = |name: &str, radix| {
        let value = info.lines().find_map(|line| line.strip_prefix(name))?;
        u64::from_str_radix(value.trim(), radix).ok()
    };
    let flags = field("flags:", 8)?;
    let call_has = |flag| call.number == libc::SYS_pwritev2 && has(call_flags, flag);
    // O_SYNC includes the bit of O_DSYNC.
    if has(flags, libc::O_DSYNC) || call_has(libc::RWF_DSYNC | libc::RWF_SYNC) {
        return Some(Effect::DurableWrite);
    }
    let offset = if has(flags, libc::O_APPEND) || call_has(libc::RWF_APPEND) {
        fs::metadata(file).ok()?.len()
    } else if matches!(call.number, libc::SYS_write | libc::SYS_writev) || given_offset == u64::MAX
    {
        field("pos:", 10)?
    } else {
        given_offset
    };
    let bytes = if matches!(call.number, libc::SYS_write | libc::SYS_pwrite64) {
        count
    } else {
        // Each `iovec` is an address and a length, and there are at most 1024.
        let vectors = memory(call, address, usize::try_from(count.min(1024)).ok()? * 16)?;
        let lengths = vectors.as_chunks::<8>().0.iter().skip(1).step_by(2);
        lengths.fold(0, |sum, it| u64::from_ne_bytes(*it).saturating_add(sum))
    };
    // The most that Linux writes in one call.
    let bytes = bytes.min(0x7fff_f000);
    Some(Effect::Write { offset, bytes })
}

fn has(flags: u64, any: libc::c_int) -> bool {
    int(flags) & any != 0
}

#[expect(
    clippy::cast_possible_truncation,
    reason = "the register holds a C int"
)]
fn int(argument: u64) -> libc::c_int {
    argument as libc::c_int
}

fn proc(call: &Notification, name: &str) -> PathBuf {
    format!("/proc/{}/{name}", call.thread).into()
}

fn descriptor(call: &Notification, argument: u64) -> PathBuf {
    match int(argument) {
        libc::AT_FDCWD => proc(call, "cwd"),
        number => proc(call, &format!("fd/{number}")),
    }
}

/// Up to `most` bytes of the caller's memory.
fn memory(call: &Notification, address: u64, most: usize) -> Option<Vec<u8>> {
    let mut bytes = vec![0; most];
    let memory = File::open(proc(call, "mem")).ok()?;
    let read = memory.read_at(&mut bytes, address).ok()?;
    bytes.truncate(read);
    Some(bytes)
}
