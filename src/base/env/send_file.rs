//! Sends a file to a socket without copying the data through user space.

use super::{DiskFile, Worker};
use rustix::fs::sendfile;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Sends part of a file with `sendfile`. Returns the socket and the range that is still unsent. That range is empty
/// unless the file is simulated or its file system doesn't support `sendfile`.
pub(super) async fn send_file(
    mut socket: TcpStream,
    file: &Arc<dyn DiskFile>,
    mut range: Range<u64>,
    (worker, stall_timeout): (&Worker, Duration),
) -> io::Result<(TcpStream, Range<u64>)> {
    while !range.is_empty() && file.descriptor().is_some() {
        timeout(stall_timeout, socket.writable()).await??;
        let (file, part) = (file.clone(), range.clone());
        // Call `sendfile` on the worker thread, because reading from the disk can hang. The socket is non-blocking, so
        // a slow receiver doesn't hold up the worker.
        let job = move || {
            let sent = socket.try_io(Interest::WRITABLE, || send_some(&socket, &*file, part));
            (socket, sent)
        };
        let sent;
        (socket, sent) = worker.run(job).await?;
        match sent {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(sent) => range.start += sent as u64,
            Err(error) => match error.kind() {
                io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted => {}
                io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported => break,
                _ => return Err(error),
            },
        }
    }
    Ok((socket, range))
}

/// Sends as much as fits in the socket's buffer.
fn send_some(socket: &TcpStream, file: &dyn DiskFile, part: Range<u64>) -> io::Result<usize> {
    let file = file.descriptor().ok_or(io::ErrorKind::Unsupported)?;
    let (mut from, bytes) = (part.start, part.end - part.start);
    let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
    Ok(sendfile(socket, file, Some(&mut from), bytes)?)
}
