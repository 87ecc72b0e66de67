//! Linux's seccomp notifications: a thread that makes one of the listed system calls waits until we answer.
//!
//! Child processes inherit the filter. So this works for programs in any language, needs no root, and leaves process
//! IDs and signals alone, unlike ptrace.
#![allow(unsafe_code, reason = "neither libc nor nix wraps these calls")]

use libc::{c_int, c_long, c_ulong, sock_filter};
use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd};

/// `AUDIT_ARCH_*`. A 32-bit program numbers its calls differently, and is not intercepted.
const ARCHITECTURE: u32 = match cfg!(target_arch = "x86_64") {
    true => 0xc000_003e,
    false => 0xc000_00b7,
};
const LOAD: u16 = 0x20;
const JUMP_IF_EQUAL: u16 = 0x15;
const RETURN: u16 = 0x06;
/// `SECCOMP_IOCTL_NOTIF_*`
const RECEIVE: libc::Ioctl = 0xc050_2100;
const SEND: libc::Ioctl = 0xc018_2101;
const CONTINUE: u32 = 1;

/// A system call that waits for [`Listener::answer`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Notification {
    pub(super) id: u64,
    pub(super) thread: u32,
    pub(super) number: c_long,
    pub(super) arguments: [u64; 6],
}

#[derive(Debug)]
pub(super) struct Listener(OwnedFd);

fn checked(result: impl Into<c_long>) -> io::Result<c_long> {
    match result.into() {
        ..0 => Err(io::Error::last_os_error()),
        result => Ok(result),
    }
}

fn filter(calls: &[c_long]) -> Vec<sock_filter> {
    let instruction = |code, k, jt, jf| sock_filter { code, jt, jf, k };
    let allow = instruction(RETURN, libc::SECCOMP_RET_ALLOW, 0, 0);
    // The operands of LOAD are offsets into `seccomp_data`.
    let mut program = vec![
        instruction(LOAD, 4, 0, 0),
        instruction(JUMP_IF_EQUAL, ARCHITECTURE, 1, 0),
        allow,
        instruction(LOAD, 0, 0, 0),
    ];
    for number in calls.iter().flat_map(|call| u32::try_from(*call)) {
        program.push(instruction(JUMP_IF_EQUAL, number, 0, 1));
        program.push(instruction(RETURN, libc::SECCOMP_RET_USER_NOTIF, 0, 0));
    }
    program.push(allow);
    program
}

impl Listener {
    /// Intercepts these calls of the current thread, and of every process that it starts.
    pub(super) fn install(calls: &[c_long]) -> io::Result<Self> {
        nix::sys::prctl::set_no_new_privs()?;
        let mut instructions = filter(calls);
        let program = libc::sock_fprog {
            len: u16::try_from(instructions.len()).map_err(io::Error::other)?,
            filter: instructions.as_mut_ptr(),
        };
        let install = |more: c_ulong| {
            let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER | more;
            let mode = libc::SECCOMP_SET_MODE_FILTER;
            // SAFETY: the kernel copies the program, which outlives the call.
            checked(unsafe { libc::syscall(libc::SYS_seccomp, mode, flags, &raw const program) })
        };
        // This flag keeps signals from interrupting a waiting call. It needs Linux 5.19, so on older kernels we see an
        // interrupted call twice.
        let descriptor =
            install(libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV).or_else(|_| install(0))?;
        let descriptor = c_int::try_from(descriptor).map_err(io::Error::other)?;
        // SAFETY: the descriptor is new, and nothing else owns it.
        Ok(Self(unsafe { OwnedFd::from_raw_fd(descriptor) }))
    }

    /// The next call, if one comes within `timeout_ms` (negative: no limit). Fails once every intercepted thread has
    /// exited.
    pub(super) fn next(&self, timeout_ms: c_int) -> io::Result<Option<Notification>> {
        let mut poll = libc::pollfd {
            fd: self.0.as_raw_fd(),
            events: libc::POLLIN,
            revents: 0,
        };
        // SAFETY: `poll` is one valid entry.
        unsafe { libc::poll(&raw mut poll, 1, timeout_ms) };
        if poll.revents & libc::POLLHUP != 0 {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        if poll.revents & libc::POLLIN == 0 {
            return Ok(None);
        }
        // SAFETY: the struct has only integer fields, so zeros are valid. The kernel requires it to be zeroed.
        let mut call: libc::seccomp_notif = unsafe { std::mem::zeroed() };
        // SAFETY: RECEIVE fills a `seccomp_notif`. It fails if the caller has been killed in the meantime.
        let received = checked(unsafe { libc::ioctl(poll.fd, RECEIVE, &raw mut call) });
        Ok(received.ok().map(|_| Notification {
            id: call.id,
            thread: call.pid,
            number: call.data.nr.into(),
            arguments: call.data.args,
        }))
    }

    /// Lets the call proceed, or makes it fail with `errno`.
    pub(super) fn answer(&self, id: u64, errno: Option<c_int>) {
        let answer = libc::seccomp_notif_resp {
            id,
            val: 0,
            error: -errno.unwrap_or(0),
            flags: if errno.is_none() { CONTINUE } else { 0 },
        };
        // SAFETY: SEND reads a `seccomp_notif_resp`. It fails only if the caller has been killed.
        unsafe { libc::ioctl(self.0.as_raw_fd(), SEND, &raw const answer) };
    }
}
