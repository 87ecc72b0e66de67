//! Starts this program again as a helper process. The helper's stdin is a socket to its parent, which carries lines of JSON.

use crate::exec::Ended;
use quorate_base::env::process::{ChildSocket, child_socket};
use serde_json::Value;
use std::ffi::{OsStr, OsString};
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines, ReadHalf, WriteHalf};
use tokio::process::{Child, Command};

pub(super) struct Link {
    pub(super) incoming: Incoming,
    pub(super) outgoing: Outgoing,
}

pub(super) struct Incoming(Lines<BufReader<ReadHalf<ChildSocket>>>);
pub(super) struct Outgoing(WriteHalf<ChildSocket>);

impl Incoming {
    /// Returns `None` once the other process is gone. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<Value> {
        serde_json::from_str(&self.0.next_line().await.ok()??).ok()
    }
}

impl Outgoing {
    /// Ignores errors, because [`Incoming`] shows that the other process is gone.
    pub(super) async fn send(&mut self, message: impl Into<Value>) {
        let line = format!("{}\n", message.into());
        self.0.write_all(line.as_bytes()).await.unwrap_or_default();
    }
}

impl Link {
    pub(super) fn new(socket: UnixStream) -> io::Result<Self> {
        let (incoming, outgoing) = tokio::io::split(child_socket(socket)?);
        Ok(Self {
            incoming: Incoming(BufReader::new(incoming).lines()),
            outgoing: Outgoing(outgoing),
        })
    }

    pub(super) fn to_parent() -> io::Result<Self> {
        Self::new(io::stdin().as_fd().try_clone_to_owned()?.into())
    }
}

/// Starts a helper, and waits for its first message, which says that it has installed its signal handlers.
pub(super) async fn start(
    name: &str,
    variables: &[(&str, OsString)],
) -> Result<(Child, Link), Ended> {
    let spawn = |program: &OsStr| {
        let (ours, theirs) = UnixStream::pair()?;
        let mut command = Command::new(program);
        // The name differs from ours, so that `pkill -9 quorate` leaves the guard to do its work.
        command
            .arg0("helper")
            .arg(name)
            .stdin(OwnedFd::from(theirs));
        let child = command.envs(variables.iter().cloned()).spawn()?;
        io::Result::Ok((child, Link::new(ours)?))
    };
    // This path works even if an upgrade has replaced the program's file. A chroot may not have it.
    let spawned = spawn("/proc/self/exe".as_ref()).or_else(|error| match error.kind() {
        ErrorKind::NotFound => spawn(&std::env::args_os().next().unwrap_or_default()),
        _ => Err(error),
    });
    let (child, mut link) =
        spawned.map_err(|error| Ended::error(format!("cannot start {name}: {error}")))?;
    match link.incoming.next().await {
        Some(_) => Ok((child, link)),
        None => Err(Ended::error(format!(
            "{name} exited before the command was started"
        ))),
    }
}
