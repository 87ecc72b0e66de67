//! Unix sockets, which are protected by their file's permissions. An address is `unix:` followed by the path.
#![allow(
    clippy::disallowed_methods,
    reason = "env is the one home of real sockets and files"
)]

use super::connection_limit::connections_max;
use super::network::{BoxFuture, Listener, Stream};
use std::fs;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};
use tokio::net::{UnixListener, UnixStream};

/// The path in an address, if it has one.
pub(super) fn path_of(address: &str) -> Option<&Path> {
    address.strip_prefix("unix:").map(Path::new)
}

pub(super) async fn connect(path: &Path) -> io::Result<Stream> {
    let stream = with_any_length(path, UnixStream::connect).await?;
    Ok(Stream::new(stream, name(path)))
}

pub(super) async fn listen(path: &Path) -> io::Result<Box<dyn Listener>> {
    let listener = bind(path).await?;
    super::private::share_socket(path)?;
    Ok(Box::new(Accept {
        listener,
        path: path.to_owned(),
        owner: None,
        accepted: 0,
    }))
}

pub(super) async fn listen_for_owner(path: &Path) -> io::Result<Box<dyn Listener>> {
    let listener = with_any_length(path, |path| async move { bind(&path).await }).await?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o600))?;
    let owner = Some(rustix::process::geteuid().as_raw());
    Ok(Box::new(Accept {
        listener,
        path: path.to_owned(),
        owner,
        accepted: 0,
    }))
}

/// A socket address is limited to 107 bytes, and a volume's path can be longer. In that case, this opens the socket
/// through its directory's file descriptor.
async fn with_any_length<T, F>(path: &Path, open: impl Fn(PathBuf) -> F) -> io::Result<T>
where
    F: Future<Output = io::Result<T>>,
{
    match (
        open(path.to_owned()).await,
        path.parent().zip(path.file_name()),
    ) {
        (Err(error), Some((dir, name))) if error.kind() == io::ErrorKind::InvalidInput => {
            let dir = fs::File::open(dir)?;
            open(Path::new(&format!("/proc/self/fd/{}", dir.as_raw_fd())).join(name)).await
        }
        (opened, _) => opened,
    }
}

/// Listens at `path`. As in etcd, a socket that a dead process left there is replaced. Any other file is left alone.
async fn bind(path: &Path) -> io::Result<UnixListener> {
    match fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
        Ok(found) if !found.file_type().is_socket() => {
            return Err(io::Error::new(
                io::ErrorKind::AlreadyExists,
                "the path exists and is not a socket",
            ));
        }
        Ok(_) => match UnixStream::connect(path).await {
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                fs::remove_file(path)?;
            }
            Err(error) => return Err(error),
            Ok(_) => return Err(io::ErrorKind::AddrInUse.into()),
        },
    }
    UnixListener::bind(path)
}

fn name(path: &Path) -> String {
    format!("unix:{}", path.display())
}

struct Accept {
    listener: UnixListener,
    path: PathBuf,
    /// The only user besides root who is allowed to connect. The file's mode is not enough, because it is only set
    /// after binding.
    owner: Option<u32>,
    accepted: u64,
}

impl Listener for Accept {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Stream>> {
        Box::pin(async move {
            let (stream, _) = self.listener.accept().await?;
            if let Some(owner) = self.owner
                && ![0, owner].contains(&stream.peer_cred()?.uid())
            {
                return Err(io::ErrorKind::PermissionDenied.into());
            }
            // The caller has no address, so use the socket's. A number in place of the port tells connections apart.
            self.accepted += 1;
            let peer = format!("{}:{}", name(&self.path), self.accepted);
            Ok(Stream::new(stream, peer))
        })
    }

    fn local_address(&self) -> String {
        name(&self.path)
    }

    fn connections_max(&self) -> usize {
        connections_max()
    }
}

impl Drop for Accept {
    fn drop(&mut self) {
        // If the file is left behind, the next listener replaces it.
        fs::remove_file(&self.path).unwrap_or_default();
    }
}

#[cfg(test)]
mod tests {
    use super::super::network::Network;
    use super::super::network_tcp::Tcp;
    use super::*;
    use rustix::fs::{CWD, FileType, Mode, mknodat};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test]
    async fn listener_creates_and_removes_its_socket_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("quorate.sock");
        let address = name(&path);
        let missing = Tcp.connect(&address).await.err().unwrap();
        assert_eq!(missing.kind(), io::ErrorKind::NotFound);
        let mut listener = Tcp.listen(&address).await.unwrap();
        assert_eq!(listener.local_address(), address);
        let (near, far) = tokio::join!(Tcp.connect(&address), listener.accept());
        let (mut near, mut far) = (near.unwrap(), far.unwrap());
        near.write_all(b"words").await.unwrap();
        near.shutdown().await.unwrap();
        let mut received = Vec::new();
        far.read_to_end(&mut received).await.unwrap();
        assert_eq!(received, b"words");
        let second = Tcp.listen(&address).await.err().unwrap();
        assert_eq!(second.kind(), io::ErrorKind::AddrInUse);
        drop(listener);
        assert!(!path.exists());
    }

    #[tokio::test]
    async fn stale_socket_is_replaced_but_other_files_are_not() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("quorate.sock");
        // Create the stale socket file directly. If we closed a listener instead, a process that another test starts
        // could briefly inherit it and keep it open.
        mknodat(CWD, &path, FileType::Socket, Mode::RWXU, 0).unwrap();
        drop(Tcp.listen(&name(&path)).await.unwrap());
        fs::write(&path, "somebody's notes").unwrap();
        let refused = Tcp.listen(&name(&path)).await.err().unwrap();
        assert_eq!(refused.kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(fs::read(&path).unwrap(), b"somebody's notes");
    }
}
