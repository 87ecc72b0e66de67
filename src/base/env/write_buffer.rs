//! Buffers everything that a connection's task writes during one poll, and sends it in one call.
//!
//! h2 writes every DATA frame of 256 bytes or more separately, and a TCP system call costs more than all the rest of a
//! response. With buffering, the events for a hundred watchers on ten connections take ten calls instead of a hundred.
//! Data stays here, even after a flush, until the connection's task has finished its poll ([`WriteBuffer::turn`]).
//! Nothing waits for a timer or for more data.

use parking_lot::Mutex;
use std::future::Future;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Once this many bytes are buffered, they are sent without waiting for the poll to end. This is four HTTP/2 frames of
/// the default size.
const HELD_BYTES_MAX: usize = 64 * 1024;
/// The largest buffer that an idle connection keeps. h2 keeps one of this size too.
const KEPT_BYTES_MAX: usize = 16 * 1024;

/// The stream that the connection uses. Writes to it are buffered.
#[derive(Debug)]
pub struct BufferedStream<S>(Arc<Mutex<Held<S>>>);

/// The handle with which the connection's task sends the buffered data.
#[derive(Debug)]
pub struct WriteBuffer<S>(Arc<Mutex<Held<S>>>);

#[derive(Debug)]
struct Held<S> {
    stream: S,
    bytes: Vec<u8>,
    /// How many of the bytes have been sent.
    sent: usize,
    /// How many bytes can be read in one poll, and written between two pauses.
    allowed: (usize, usize),
    left: (usize, usize),
    pause: Option<Arc<Pause>>,
}

/// A pause in writing, which lasts until the runtime has polled its sockets and timers.
///
/// Merely waking the task again wouldn't do: tokio can run it 61 times before that poll, so it could send megabytes
/// while a request or a heartbeat waits unnoticed.
#[derive(Debug)]
struct Pause {
    /// Set only by the runtime's wakeup. A task that produces a response also wakes the connection, but must not end
    /// the pause.
    is_over: AtomicBool,
    task: Waker,
}

impl Pause {
    fn begin(task: &Waker) -> Arc<Self> {
        let pause = Arc::new(Self {
            is_over: AtomicBool::new(false),
            task: task.clone(),
        });
        let waker = Waker::from(Arc::clone(&pause));
        // The first poll hands the waker to the runtime.
        let _pending = pin!(tokio::task::yield_now()).poll(&mut Context::from_waker(&waker));
        pause
    }
}

impl Wake for Pause {
    fn wake(self: Arc<Self>) {
        self.is_over.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

/// Makes the task continue after the others on its thread.
fn give_way<T>(context: &Context<'_>) -> Poll<T> {
    context.waker().wake_by_ref();
    Poll::Pending
}

/// Wraps a stream, and returns both handles.
pub fn buffered<S>(stream: S) -> (BufferedStream<S>, WriteBuffer<S>) {
    let held = Arc::new(Mutex::new(Held {
        stream,
        bytes: Vec::new(),
        sent: 0,
        allowed: (usize::MAX, usize::MAX),
        left: (usize::MAX, usize::MAX),
        pause: None,
    }));
    (BufferedStream(Arc::clone(&held)), WriteBuffer(held))
}

impl<S: AsyncWrite + Unpin> Held<S> {
    /// Ready once the buffer is empty.
    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let Some(left @ [_, ..]) = self.bytes.get(self.sent..) {
            match ready!(Pin::new(&mut self.stream).poll_write(context, left))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                sent => self.sent += sent,
            }
        }
        self.sent = 0;
        self.bytes.clear();
        // TLS might still hold the last of the data.
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_hold(
        &mut self,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.left.1 == 0 {
            let pause = self
                .pause
                .take()
                .unwrap_or_else(|| Pause::begin(context.waker()));
            if !pause.is_over.load(Ordering::Acquire) {
                self.pause = Some(pause);
                return Poll::Pending;
            }
            self.left.1 = self.allowed.1;
        }
        let length = slices.iter().map(|slice| slice.len()).sum();
        if self.bytes.len() + length > HELD_BYTES_MAX {
            ready!(self.poll_send(context))?;
        }
        if length > HELD_BYTES_MAX {
            let sent = ready!(Pin::new(&mut self.stream).poll_write_vectored(context, slices))?;
            self.left.1 = self.left.1.saturating_sub(sent);
            return Poll::Ready(Ok(sent));
        }
        self.left.1 = self.left.1.saturating_sub(length);
        for slice in slices {
            self.bytes.extend_from_slice(slice);
        }
        Poll::Ready(Ok(length))
    }
}

impl<S: AsyncWrite + Unpin> WriteBuffer<S> {
    /// Makes the connection yield after it has read about `read_bytes` in one poll, or written about `written_bytes`.
    ///
    /// tokio itself interrupts a task only after 128 reads or writes, by which time the task can have started thousands
    /// of calls. Written bytes add up across polls, because under a memory limit a single poll writes only a little.
    pub fn limit_turns(&self, read_bytes: usize, written_bytes: usize) {
        let mut held = self.0.lock();
        held.allowed = (read_bytes, written_bytes);
        held.left.1 = written_bytes;
    }

    /// Polls the connection, then sends what it wrote. Call this instead of polling the connection directly.
    pub fn turn<C: Future>(
        &self,
        connection: Pin<&mut C>,
        context: &mut Context<'_>,
    ) -> Poll<C::Output> {
        let ended = connection.poll(context);
        // The result of `poll_send` can be ignored. If it is pending, the task is woken when the stream is writable. If
        // it is an error, the connection sees that when it next reads.
        let mut held = self.0.lock();
        held.left.0 = held.allowed.0;
        let _sent = held.poll_send(context);
        // Shrink the buffer only here, after the poll. Shrinking it after every send would make a large message grow it
        // again for each of its parts.
        if held.bytes.is_empty() {
            held.bytes.shrink_to(KEPT_BYTES_MAX);
        }
        ended
    }
}

impl<S: AsyncRead + Unpin> WriteBuffer<S> {
    /// Discards what arrives, until the other end closes. Closing a socket with unread data resets the connection, and the
    /// other end may then never see the last frames.
    pub async fn drain(&self) {
        let mut stream = BufferedStream(Arc::clone(&self.0));
        self.0.lock().left.0 = usize::MAX;
        tokio::io::copy(&mut stream, &mut tokio::io::sink())
            .await
            .ok();
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for BufferedStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (mut held, before) = (self.0.lock(), buffer.filled().len());
        if held.left.0 == 0 {
            return give_way(context);
        }
        let read = Pin::new(&mut held.stream).poll_read(context, buffer);
        held.left.0 = held.left.0.saturating_sub(buffer.filled().len() - before);
        read
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for BufferedStream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.0.lock().poll_hold(context, &[IoSlice::new(bytes)])
    }

    /// The real flush happens after the poll.
    fn poll_flush(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut held = self.0.lock();
        ready!(held.poll_send(context))?;
        Pin::new(&mut held.stream).poll_shutdown(context)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.0.lock().poll_hold(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    /// A mock stream that records each write separately, and accepts a limited number of bytes.
    struct Wire {
        writes: Vec<Vec<u8>>,
        space: usize,
    }

    impl AsyncWrite for Wire {
        fn poll_write(
            mut self: Pin<&mut Self>,
            _context: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            let taken = bytes.len().min(self.space);
            if taken == 0 {
                return Poll::Pending;
            }
            self.space -= taken;
            self.writes.push(bytes[..taken].to_vec());
            Poll::Ready(Ok(taken))
        }

        fn poll_flush(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    fn wire(space: usize) -> (BufferedStream<Wire>, WriteBuffer<Wire>) {
        let writes = Vec::new();
        buffered(Wire { writes, space })
    }

    fn writes(buffer: &WriteBuffer<Wire>) -> Vec<Vec<u8>> {
        buffer.0.lock().stream.writes.clone()
    }

    #[tokio::test]
    async fn frames_written_during_one_poll_are_sent_in_one_write() {
        let (mut stream, buffer) = wire(usize::MAX);
        let mut connection = pin!(async {
            for frame in [b"one ", b"two ", b"six "] {
                stream.write_all(frame).await.unwrap();
                stream.flush().await.unwrap();
            }
            assert!(writes(&buffer).is_empty());
            tokio::task::yield_now().await;
            assert_eq!(writes(&buffer), [b"one two six "]);
            stream.write_all(b"ten ").await.unwrap();
        });
        poll_fn(|context| buffer.turn(connection.as_mut(), context)).await;
        assert_eq!(
            writes(&buffer),
            [b"one two six ".to_vec(), b"ten ".to_vec()]
        );
    }

    #[tokio::test]
    async fn slow_reader_gets_all_data() {
        let (ours, mut theirs) = tokio::io::duplex(1000);
        let (mut stream, buffer) = buffered(ours);
        let data: Vec<u8> = (0..300_000_u32).map(|at| at.to_le_bytes()[0]).collect();
        let mut connection = pin!(async {
            for (number, frame) in data.chunks(777).enumerate() {
                stream.write_all(frame).await.unwrap();
                stream.flush().await.unwrap();
                assert!(buffer.0.lock().bytes.len() <= HELD_BYTES_MAX);
                if number % 200 == 0 {
                    tokio::task::yield_now().await;
                }
            }
            stream.shutdown().await.unwrap();
        });
        let mut received = Vec::new();
        let turns = poll_fn(|context| buffer.turn(connection.as_mut(), context));
        let ((), all) = tokio::join!(turns, theirs.read_to_end(&mut received));
        all.unwrap();
        assert_eq!(received, data);
    }

    #[tokio::test]
    async fn large_write_is_sent_unbuffered_once_earlier_data_is_flushed() {
        let (mut stream, buffer) = wire(usize::MAX);
        let long = vec![b'l'; HELD_BYTES_MAX + 1];
        stream.write_all(b"short").await.unwrap();
        stream.write_all(&long).await.unwrap();
        assert_eq!(writes(&buffer), [b"short".to_vec(), long]);
        assert!(buffer.0.lock().bytes.capacity() <= KEPT_BYTES_MAX);
    }

    #[tokio::test]
    async fn partial_write_resumes_on_the_next_poll() {
        let (mut stream, buffer) = wire(3);
        let mut connection = pin!(async {
            stream.write_all(b"abcdef").await.unwrap();
            std::future::pending::<()>().await;
        });
        for _ in 0..2 {
            let turn = poll_fn(|context| Poll::Ready(buffer.turn(connection.as_mut(), context)));
            assert!(turn.await.is_pending());
            buffer.0.lock().stream.space = 10;
        }
        assert_eq!(writes(&buffer), [b"abc".to_vec(), b"def".to_vec()]);
    }

    #[derive(Default)]
    struct Woken(AtomicBool);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, SeqCst);
        }
    }

    /// How often `step` runs in each of three turns.
    fn steps_per_turn<S: AsyncWrite + Unpin>(
        buffer: &WriteBuffer<S>,
        mut step: impl AsyncFnMut(),
    ) -> [usize; 3] {
        let (steps, woken) = (AtomicUsize::new(0), Arc::new(Woken::default()));
        let waker = Waker::from(Arc::clone(&woken));
        let mut context = Context::from_waker(&waker);
        // A new read limit takes effect when a turn ends.
        assert!(buffer.turn(pin!(async {}), &mut context).is_ready());
        let mut connection = pin!(async {
            for _ in 0..20 {
                step().await;
                steps.fetch_add(1, SeqCst);
            }
        });
        [(); 3].map(|()| {
            assert!(buffer.turn(connection.as_mut(), &mut context).is_pending());
            assert!(woken.0.swap(false, SeqCst), "the task would never continue");
            steps.swap(0, SeqCst)
        })
    }

    #[test]
    fn turn_ends_at_the_read_limit() {
        let (mut stream, buffer) = buffered(io::Cursor::new(vec![0_u8; 1000]));
        buffer.limit_turns(25, 1);
        let read = async || {
            stream.read_exact(&mut [0; 10]).await.unwrap();
        };
        assert_eq!(steps_per_turn(&buffer, read), [3; 3]);
    }

    #[tokio::test]
    async fn request_on_another_socket_is_noticed_during_a_long_response() {
        for (length, has_short_turns) in [(10, false), (HELD_BYTES_MAX + 1, false), (10, true)] {
            let (mut stream, buffer) = wire(usize::MAX);
            buffer.limit_turns(1, length + 1);
            let (buffer, held) = (WriteBuffer(Arc::clone(&buffer.0)), buffer);
            let (mut client, server) = tokio::net::UnixStream::pair().unwrap();
            let noticed = tokio::spawn(async move {
                server.readable().await.unwrap();
                writes(&held).concat().len() / length
            });
            let sent = tokio::spawn(async move {
                client.write_all(b"request").await.unwrap();
                let mut connection = pin!(async {
                    for _ in 0..40 {
                        stream.write_all(&vec![7; length]).await.unwrap();
                        let mut ends_turn = has_short_turns;
                        poll_fn(|context| match std::mem::take(&mut ends_turn) {
                            true => give_way(context),
                            false => Poll::Ready(()),
                        })
                        .await;
                    }
                });
                poll_fn(|context| buffer.turn(connection.as_mut(), context)).await;
                writes(&buffer).concat().len() / length
            });
            assert_eq!((noticed.await.unwrap(), sent.await.unwrap()), (2, 40));
        }
    }
}
