//! Notifications to systemd, or any other service manager that uses its protocol (`sd_notify(3)`).
//!
//! A message is one datagram with lines of `NAME=value`. The crate sd-notify 0.5 could send them, but it treats an
//! abstract name (`@...`, which container managers use) as a path, and blocks if the socket is full.

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

/// The service manager that receives this process's status.
#[derive(Debug)]
pub struct Supervisor {
    socket: UnixDatagram,
    address: SocketAddr,
    watchdog: Option<Duration>,
}

impl Supervisor {
    /// Reads the environment. Returns `None` if no service manager expects notifications.
    pub fn of_this_process() -> io::Result<Option<Self>> {
        let Some(name) = std::env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty()) else {
            return Ok(None);
        };
        let number = |name| std::env::var(name).ok()?.parse::<u64>().ok();
        let for_whom = number("WATCHDOG_PID");
        let is_for_us = for_whom.is_none_or(|process| process == u64::from(std::process::id()));
        let watchdog = number("WATCHDOG_USEC").filter(|period| is_for_us && *period > 0);
        Self::at(&name, watchdog.map(Duration::from_micros)).map(Some)
    }

    fn at(name: &OsStr, watchdog: Option<Duration>) -> io::Result<Self> {
        let address = match name.as_bytes().strip_prefix(b"@") {
            Some(abstract_name) => SocketAddr::from_abstract_name(abstract_name),
            None => SocketAddr::from_pathname(name),
        };
        let socket = UnixDatagram::unbound()?;
        // The sender can be a thread that must not block.
        socket.set_nonblocking(true)?;
        Ok(Self {
            socket,
            address: address?,
            watchdog,
        })
    }

    /// The manager considers this process dead if it gets no `WATCHDOG=1` for this long.
    pub fn watchdog(&self) -> Option<Duration> {
        self.watchdog
    }

    /// Sends lines of `NAME=value`.
    pub fn notify(&self, lines: &str) -> io::Result<()> {
        self.socket.send_to_addr(lines.as_bytes(), &self.address)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_delivered(address: &SocketAddr, name: &OsStr) {
        let manager = UnixDatagram::bind_addr(address).unwrap();
        let supervisor = Supervisor::at(name, None).unwrap();
        supervisor.notify("READY=1\nSTATUS=well").unwrap();
        let mut received = [0; 100];
        let bytes = manager.recv(&mut received).unwrap();
        assert_eq!(&received[..bytes], b"READY=1\nSTATUS=well");
    }

    #[test]
    fn notification_socket_can_be_a_path_or_an_abstract_name() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        assert_delivered(&SocketAddr::from_pathname(&path).unwrap(), path.as_os_str());
        let name = format!("quorate-test-{}", std::process::id());
        assert_delivered(
            &SocketAddr::from_abstract_name(&name).unwrap(),
            OsStr::new(&format!("@{name}")),
        );
    }

    #[test]
    fn notifying_a_missing_service_manager_fails_without_blocking() {
        let supervisor = Supervisor::at(OsStr::new("/nonexistent/notify"), None).unwrap();
        assert!(supervisor.notify("READY=1").is_err());
    }
}
