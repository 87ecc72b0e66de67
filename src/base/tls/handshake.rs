//! The TLS handshake.
//!
//! A handshake costs up to a millisecond of CPU, and a thousand clients can reconnect at once. So the caller's thread
//! only does the I/O, and a worker handles signatures and certificates, one step at a time.

use super::failure;
use crate::env::{Stream, Worker};
use rustls::Connection;
use std::io;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// The read size. Most handshake steps are shorter. The last read can include a client's first requests, which must fit
/// in the connection's 16 KiB buffer.
const READ_BYTES: usize = 4096;

/// Why a handshake failed.
pub(super) struct Refusal {
    pub(super) error: io::Error,
    /// The server name that the client requested, if any.
    pub(super) server_name: Option<String>,
}

impl From<io::Error> for Refusal {
    fn from(error: io::Error) -> Self {
        Self {
            error,
            server_name: None,
        }
    }
}

/// Runs the handshake to completion. `first` holds the bytes that were already read, and `begin` creates the
/// connection. Unless `splits_first` is set, this end's first message goes out in [one write](super::hello).
///
/// If TLS rejects the handshake, the other end is notified before this returns.
pub(super) async fn run_handshake(
    stream: &mut Stream,
    first: Vec<u8>,
    begin: impl FnOnce() -> io::Result<Connection> + Send + 'static,
    (beginning, finishing): (&Worker, &Worker),
    splits_first: bool,
) -> Result<Connection, Refusal> {
    let begun = beginning.run(move || advance(begin()?, &first));
    let mut step = begun.await??;
    let mut splits = splits_first;
    loop {
        // Send small packets, so that members can reconnect even over a link that loses large ones. They can then still
        // relay small calls, and diagnose the link.
        match std::mem::replace(&mut splits, true) {
            true => stream.write_in_small_packets(&step.answer).await?,
            false => stream.write_all(&step.answer).await?,
        }
        stream.flush().await?;
        if let Some(error) = step.failure {
            // Best effort: the alert might not arrive.
            stream.shutdown().await.ok();
            return Err(Refusal {
                error: failure::of(&error),
                server_name: server_name(&step.connection),
            });
        }
        let connection = step.connection;
        if !connection.is_handshaking() {
            return Ok(connection);
        }
        let mut read = Vec::with_capacity(READ_BYTES);
        if stream.read_buf(&mut read).await? == 0 {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        step = finishing.run(move || advance(connection, &read)).await??;
    }
}

struct Step {
    connection: Connection,
    /// The bytes to send to the other end.
    answer: Vec<u8>,
    failure: Option<rustls::Error>,
}

fn advance(mut connection: Connection, mut read: &[u8]) -> io::Result<Step> {
    let mut failure = None;
    while !read.is_empty() && failure.is_none() {
        let taken = connection.read_tls(&mut read)?;
        failure = connection.process_new_packets().err();
        if taken == 0 {
            // The other end sent `close_notify` in the middle of this data.
            break;
        }
    }
    let mut answer = Vec::new();
    while connection.wants_write() {
        connection.write_tls(&mut answer)?;
    }
    Ok(Step {
        connection,
        answer,
        failure,
    })
}

pub(super) fn server_name(connection: &Connection) -> Option<String> {
    match connection {
        Connection::Server(connection) => connection.server_name().map(str::to_owned),
        Connection::Client(_) => None,
    }
}
