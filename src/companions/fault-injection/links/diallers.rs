//! Asks the kernel which member dialled a connection.
//!
//! etcd's members dial a peer at the one URL that it advertises, so a proxy at that URL gets connections from all of them.
//! `/proc/net/tcp` names the socket at the other end of a connection, and `/proc/PID/fd` the process that holds it. That needs no
//! knowledge of the protocol, so anonymous connections, such as etcd's probes, are cut like any other.

use crate::process_handle::ProcessHandle;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::{SocketAddr, SocketAddrV4};
use std::path::{Path, PathBuf};
use tokio::net::TcpStream;

/// The process at the other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dialler {
    Member(usize),
    /// The dialer has already sent everything and closed its socket, so no process holds that socket any more.
    Finished,
    Unknown,
}

/// The members that may dial.
#[derive(Debug, Default)]
pub struct Diallers {
    members: Mutex<BTreeMap<usize, ProcessHandle>>,
}

impl Diallers {
    /// Adds a member. Its process ID is looked up for every connection, so it can restart.
    pub fn admit(&self, node: usize, identity: ProcessHandle) {
        let mut members = self.members.lock();
        members.insert(node, identity);
    }

    pub(super) async fn who(&self, accepted: &TcpStream) -> Dialler {
        let (Ok(SocketAddr::V4(here)), Ok(SocketAddr::V4(there))) =
            (accepted.local_addr(), accepted.peer_addr())
        else {
            return Dialler::Unknown;
        };
        let members: Vec<(usize, u32)> = {
            let members = self.members.lock();
            let running = members.iter().filter_map(|(n, who)| Some((*n, who.pid()?)));
            running.collect()
        };
        let search = tokio::task::spawn_blocking(move || {
            let socket = || {
                let table = std::fs::read_to_string("/proc/self/net/tcp").ok()?;
                let inode = inode(&table, there, here).filter(|inode| *inode != 0)?;
                Some(format!("socket:[{inode}]"))
            };
            let holder =
                socket().and_then(|it| members.into_iter().find(|(_, pid)| holds(*pid, &it)));
            match holder {
                Some((node, _)) => Dialler::Member(node),
                // The socket may have been closed during the search, so check again whether it exists.
                None if socket().is_none() => Dialler::Finished,
                None => Dialler::Unknown,
            }
        });
        search.await.unwrap_or(Dialler::Unknown)
    }
}

/// The inode of the socket at `here` that is connected to `there`, from the text of /proc/net/tcp.
fn inode(table: &str, here: SocketAddrV4, there: SocketAddrV4) -> Option<u64> {
    let (here, there) = (written(here), written(there));
    table.lines().find_map(|line| {
        let mut fields = line.split_whitespace().skip(1);
        let found = fields.next()? == here && fields.next()? == there;
        // The skipped fields are the state, queues, timer, retransmissions, user and probes.
        found.then(|| fields.nth(6)?.parse().ok())?
    })
}

/// Formats an address as the kernel does: the IP address as a hexadecimal number in native byte order, then the port.
fn written(address: SocketAddrV4) -> String {
    let ip = u32::from_ne_bytes(address.ip().octets());
    format!("{ip:08X}:{:04X}", address.port())
}

/// Whether the process or one of its descendants holds the socket. Descendants count because a member may be started by
/// a script.
fn holds(pid: u32, socket: &str) -> bool {
    let entries = |name| {
        let entries = std::fs::read_dir(format!("/proc/{pid}/{name}"));
        entries.into_iter().flatten().flatten()
    };
    let is_it = |to: PathBuf| to == Path::new(socket);
    entries("fd").any(|file| std::fs::read_link(file.path()).is_ok_and(is_it))
        || entries("task").any(|thread| {
            let children = std::fs::read_to_string(thread.path().join("children"));
            let children = children.unwrap_or_default();
            let mut children = children.split_whitespace().flat_map(str::parse);
            children.any(|child| holds(child, socket))
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn dialing_member_is_identified_from_its_socket() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let dialled = TcpStream::connect(listener.local_addr().unwrap()).await;
        let (accepted, _) = listener.accept().await.unwrap();
        let diallers = Diallers::default();
        diallers.admit(1, ProcessHandle::default());
        assert_eq!(diallers.who(&accepted).await, Dialler::Unknown);
        diallers.admit(2, ProcessHandle::of(std::process::id()));
        assert_eq!(diallers.who(&accepted).await, Dialler::Member(2));
        drop(dialled);
        assert_eq!(diallers.who(&accepted).await, Dialler::Finished);
    }

    #[test]
    fn inode_is_parsed_from_proc_net_tcp() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   \
                     uid  timeout inode\n   0: 0100007F:0050 0200007F:C001 01 00000000:00000000 \
                     00:00000000 00000000     0        0 4711 1 0000000000000000 20 4 30 10 -1\n";
        let here = "127.0.0.1:80".parse().unwrap();
        let there = "127.0.0.2:49153".parse().unwrap();
        if cfg!(target_endian = "little") {
            assert_eq!(inode(table, here, there), Some(4711));
            assert_eq!(inode(table, there, here), None);
        }
    }
}
