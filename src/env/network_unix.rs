//! Unix sockets: connections inside one machine, whose address is a file and whose guard the file's
//! rights. An address is `unix:` and the path.
#![allow(
    clippy::disallowed_methods,
    reason = "env is the one home of real sockets and files"
)]

use super::network::{BoxFuture, Listener, Stream};
use super::network_tcp::connections_max;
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
    let stream = UnixStream::connect(path).await?;
    Ok(Stream::new(stream, name(path)))
}

pub(super) async fn listen(path: &Path) -> io::Result<Box<dyn Listener>> {
    Ok(Box::new(Accept {
        listener: bind(path).await?,
        path: path.to_owned(),
        owner: None,
    }))
}

pub(super) async fn listen_for_owner(path: &Path) -> io::Result<Box<dyn Listener>> {
    let listener = match (bind(path).await, path.parent().zip(path.file_name())) {
        // A socket's address has at most 107 bytes, and the path of a volume can be longer.
        (Err(error), Some((dir, name))) if error.kind() == io::ErrorKind::InvalidInput => {
            let dir = fs::File::open(dir)?;
            bind(&Path::new(&format!("/proc/self/fd/{}", dir.as_raw_fd())).join(name)).await?
        }
        (bound, _) => bound?,
    };
    fs::set_permissions(path, fs::Permissions::from_mode(0o600))?;
    let owner = Some(rustix::process::geteuid().as_raw());
    Ok(Box::new(Accept {
        listener,
        path: path.to_owned(),
        owner,
    }))
}

/// Listens at `path`. A socket that a dead process left there is taken over, as in etcd; anything else is
/// left alone.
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
    /// The only user besides root who is let in. The file's mode is not enough, because it is set after binding.
    owner: Option<u32>,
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
            // Who calls has no address.
            Ok(Stream::new(stream, name(&self.path)))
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
        // If it is left behind, the next listener takes it over.
        fs::remove_file(&self.path).unwrap_or_default();
    }
}

#[cfg(test)]
mod tests {
    use super::super::network::Network;
    use super::super::network_tcp::Tcp;
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test]
    async fn a_socket_is_a_file_that_comes_and_goes() {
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
        let mut heard = Vec::new();
        far.read_to_end(&mut heard).await.unwrap();
        assert_eq!(heard, b"words");
        let second = Tcp.listen(&address).await.err().unwrap();
        assert_eq!(second.kind(), io::ErrorKind::AddrInUse);
        drop(listener);
        assert!(!path.exists());
    }

    #[tokio::test]
    async fn what_a_dead_process_left_is_taken_over_and_nothing_else() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("quorate.sock");
        // The standard library leaves the file.
        drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
        assert!(path.exists());
        drop(Tcp.listen(&name(&path)).await.unwrap());
        fs::write(&path, "somebody's notes").unwrap();
        let refused = Tcp.listen(&name(&path)).await.err().unwrap();
        assert_eq!(refused.kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(fs::read(&path).unwrap(), b"somebody's notes");
    }
}
