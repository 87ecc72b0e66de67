//! An established TLS connection, which encrypts writes and decrypts reads.
//!
//! Writes are batched as for plaintext: `env::write_buffer` collects those of one poll, and their records are sent in
//! one call. At most one write is buffered here while the socket is full.
//!
//! `tokio-rustls` would run handshakes on the runtime. Ours run on worker threads, so that a wave of new connections
//! doesn't delay heartbeats.

use super::admission::Admission;
use super::failure;
use crate::env::network::{Session, Wire};
use rustls::Connection;
use std::io::{self, BufRead, IoSlice, Write};
use std::mem::{self, MaybeUninit};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::ReadBuf;

/// The read size, which is the size of the largest record.
const RECEIVED_BYTES: usize = 16 << 10;
/// rustls accepts no more input while this many decrypted bytes are unread.
const PLAIN_BYTES_MAX: usize = 16 << 10;

pub(super) struct TlsSession {
    connection: Connection,
    /// Received bytes that will be decrypted once rustls has space for them.
    received: Vec<u8>,
    admission: Option<Admission>,
    common_name: Option<Arc<str>>,
    /// Whether `close_notify` has been queued.
    is_closed: bool,
}

impl TlsSession {
    /// Wraps a connection whose handshake is complete.
    pub(super) fn new(connection: Connection) -> Self {
        Self {
            connection,
            received: Vec::new(),
            admission: None,
            common_name: None,
            is_closed: false,
        }
    }

    /// Attaches the other end's common name, and the check that its certificate is still trusted.
    pub(super) fn of(mut self, common_name: Option<String>, admission: Admission) -> Self {
        self.common_name = common_name.map(Into::into);
        self.admission = Some(admission);
        self
    }

    /// Processes the available input, which can be several records or part of one.
    fn poll_receive(
        &mut self,
        mut wire: Wire<'_>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        let decrypted = if self.received.is_empty() {
            let mut space = [MaybeUninit::uninit(); RECEIVED_BYTES];
            let mut received = ReadBuf::uninit(&mut space);
            ready!(wire.as_mut().poll_read(context, &mut received))?;
            self.decrypt(received.filled())
        } else {
            let received = mem::take(&mut self.received);
            self.decrypt(&received)
        };
        // rustls might have to respond, with a key update or an alert.
        let answered = self.poll_send(wire, context);
        decrypted?;
        match answered {
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            // The next call sends the rest.
            Poll::Ready(Ok(())) | Poll::Pending => Poll::Ready(Ok(())),
        }
    }

    /// Empty input means the end of the stream.
    fn decrypt(&mut self, mut received: &[u8]) -> io::Result<()> {
        loop {
            let taken = self.connection.read_tls(&mut received)?;
            let state = self.connection.process_new_packets();
            let state = state.map_err(|error| failure::of(&error))?;
            // rustls accepts no input after the other end's `close_notify`.
            if received.is_empty() || taken == 0 {
                return Ok(());
            }
            if state.plaintext_bytes_to_read() >= PLAIN_BYTES_MAX {
                self.received = received.to_vec();
                return Ok(());
            }
        }
    }

    /// Ready once all pending records have been written.
    fn poll_send(&mut self, mut wire: Wire<'_>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.connection.wants_write() {
            let mut sent = Blocking {
                wire: wire.as_mut(),
                context,
            };
            match self.connection.write_tls(&mut sent) {
                Ok(0) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Poll::Pending,
                Err(error) => {
                    let alert = self.pending_alert(wire, context);
                    return Poll::Ready(Err(alert.unwrap_or(error)));
                }
                Ok(_) => {}
            }
        }
        Poll::Ready(Ok(()))
    }

    /// The alert that the other end sent before closing, if any. A rejected client considers the handshake complete,
    /// and can get a write error before it has read the reason.
    fn pending_alert(
        &mut self,
        mut wire: Wire<'_>,
        context: &mut Context<'_>,
    ) -> Option<io::Error> {
        while self.received.is_empty() {
            let mut space = [MaybeUninit::uninit(); RECEIVED_BYTES];
            let mut received = ReadBuf::uninit(&mut space);
            let read = wire.as_mut().poll_read(context, &mut received);
            if !matches!(read, Poll::Ready(Ok(()))) || received.filled().is_empty() {
                return None;
            }
            if let Err(alert) = self.decrypt(received.filled()) {
                return Some(alert);
            }
        }
        None
    }
}

impl Session for TlsSession {
    fn poll_read(
        &mut self,
        mut wire: Wire<'_>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(admission) = &mut self.admission {
            admission.wake_on_change(context.waker());
            admission.confirm()?;
        }
        let before = buffer.remaining();
        loop {
            let mut reader = self.connection.reader();
            while buffer.remaining() > 0 {
                let length = match reader.fill_buf() {
                    // The other end has sent `close_notify`.
                    Ok([]) => return Poll::Ready(Ok(())),
                    Ok(plain) => {
                        let length = plain.len().min(buffer.remaining());
                        buffer.put_slice(plain.get(..length).unwrap_or_default());
                        length
                    }
                    Err(_) if buffer.remaining() < before => return Poll::Ready(Ok(())),
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                    Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                        return Poll::Ready(Err(failure::closed()));
                    }
                    Err(error) => return Poll::Ready(Err(error)),
                };
                reader.consume(length);
            }
            if buffer.remaining() < before || before == 0 {
                return Poll::Ready(Ok(()));
            }
            ready!(self.poll_receive(wire.as_mut(), context))?;
        }
    }

    fn poll_write(
        &mut self,
        mut wire: Wire<'_>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        // Checking reads isn't enough, because a snapshot's sender only writes.
        if let Some(admission) = &mut self.admission {
            admission.confirm()?;
        }
        ready!(self.poll_send(wire.as_mut(), context))?;
        let taken = self.connection.writer().write_vectored(slices)?;
        match self.poll_send(wire, context) {
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            Poll::Ready(Ok(())) | Poll::Pending => Poll::Ready(Ok(taken)),
        }
    }

    fn poll_flush(
        &mut self,
        mut wire: Wire<'_>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_send(wire.as_mut(), context))?;
        wire.poll_flush(context)
    }

    fn poll_shutdown(
        &mut self,
        mut wire: Wire<'_>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.is_closed {
            self.connection.send_close_notify();
            self.is_closed = true;
        }
        ready!(self.poll_send(wire.as_mut(), context))?;
        wire.poll_shutdown(context)
    }

    fn common_name(&self) -> Option<&Arc<str>> {
        self.common_name.as_ref()
    }
}

/// Adapts the connection to rustls's blocking interface, by turning `Pending` into `WouldBlock`.
struct Blocking<'a, 'w, 'c> {
    wire: Wire<'w>,
    context: &'a mut Context<'c>,
}

fn now<T>(done: Poll<io::Result<T>>) -> io::Result<T> {
    match done {
        Poll::Ready(done) => done,
        Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
    }
}

impl Write for Blocking<'_, '_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        now(self.wire.as_mut().poll_write(self.context, bytes))
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        now(self.wire.as_mut().poll_write_vectored(self.context, slices))
    }

    fn flush(&mut self) -> io::Result<()> {
        now(self.wire.as_mut().poll_flush(self.context))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::TlsProtocol;
    use crate::tls::protocol;
    use rustls::pki_types::PrivateKeyDer;
    use rustls::{ClientConfig, ClientConnection, RootCertStore, ServerConfig, ServerConnection};
    use std::future::poll_fn;
    use std::pin::Pin;

    fn drain_output(end: &mut Connection) -> Vec<u8> {
        let mut output = Vec::new();
        while end.wants_write() {
            end.write_tls(&mut output).unwrap();
        }
        output
    }

    /// A server and a client that have completed their handshake.
    fn connected_pair() -> [Connection; 2] {
        let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let (certificate, key) = (made.cert.der(), made.signing_key.serialize_der());
        let provider = protocol::provider(&TlsProtocol::default());
        let server = ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(
                vec![certificate.clone()],
                PrivateKeyDer::try_from(key).unwrap(),
            )
            .unwrap();
        let mut trusted = RootCertStore::empty();
        trusted.add(certificate.clone()).unwrap();
        let client = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(trusted)
            .with_no_client_auth();
        let name = "localhost".try_into().unwrap();
        let mut ends = [
            ServerConnection::new(Arc::new(server)).unwrap().into(),
            ClientConnection::new(Arc::new(client), name)
                .unwrap()
                .into(),
        ];
        while ends.iter().any(|end: &Connection| end.is_handshaking()) {
            for speaker in [1, 0] {
                let output = drain_output(&mut ends[speaker]);
                ends[1 - speaker].read_tls(&mut &output[..]).unwrap();
                ends[1 - speaker].process_new_packets().unwrap();
            }
        }
        ends
    }

    #[tokio::test]
    async fn write_to_a_closed_connection_reports_the_alert() {
        let [mut server, client] = connected_pair();
        // A record that fails to decrypt.
        let noise = [&[23, 3, 3, 0, 32][..], &[0; 32]].concat();
        server.read_tls(&mut &noise[..]).unwrap();
        server.process_new_packets().unwrap_err();
        let reader = io::Cursor::new(drain_output(&mut server));
        let (writer, _) = tokio::io::duplex(1);

        let mut wire = tokio::io::join(reader, writer);
        let mut session = TlsSession::new(client);
        let request = [IoSlice::new(b"request")];
        let written = poll_fn(|context| session.poll_write(Pin::new(&mut wire), context, &request));
        let error = written.await.unwrap_err();
        assert_eq!(error.to_string(), "remote error: tls: bad record MAC");
    }
}
