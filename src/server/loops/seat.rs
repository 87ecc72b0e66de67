//! Runs gRPC connections on Raft's loop while that is mostly idle, and on their own threads otherwise.
//!
//! Every call needs some work on Raft's loop. On a quiet member, passing a call from another thread to that loop and
//! back costs more than all of the member's other work. Under load, passing it is cheap, because many calls share each
//! wake-up, and the loop has no time to spare for connections. A connection moves with its socket and its open streams,
//! so its client notices nothing.

use crate::loops::raft_loop::RaftLoop;
use futures_util::future::{BoxFuture, Either};
use parking_lot::Mutex;
use quorate_base::env::tasks::{TaskSet, spawn};
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::Poll;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::yield_now;
use tokio::time::Instant;

/// Connections leave Raft's loop if it was busy for at least half of an interval of this length.
const BUSY_AFTER: Duration = Duration::from_millis(50);
/// Connections return if Raft's loop and the client threads together were busy for less than a third of an interval of
/// this length.
const QUIET_AFTER: Duration = Duration::from_secs(2);

tokio::task_local! {
    static SEAT: Seat;
}

/// Raft's loop, and whether it has time for connections.
pub(crate) struct SharedLoop {
    raft: RaftLoop,
    client_threads: Vec<Handle>,
    is_busy: AtomicBool,
    /// When `is_busy` was last decided, and the totals at that time.
    decided: Mutex<(Instant, Work)>,
    /// Keeps the client threads running, as `raft` keeps Raft's loop running. A task that has moved can still hold
    /// timers on the runtime that it left.
    _running: watch::Sender<()>,
}

/// The time that threads have spent awake.
#[derive(Clone, Copy, Default)]
struct Work {
    raft: Duration,
    clients: Duration,
}

/// Whether Raft's loop is busy, given the work since the last decision. `None` if it is too early to tell.
fn decide(was_busy: bool, elapsed: Duration, work: Work) -> Option<bool> {
    match was_busy {
        false => (elapsed >= BUSY_AFTER).then(|| work.raft * 2 >= elapsed),
        true => (elapsed >= QUIET_AFTER).then(|| (work.raft + work.clients) * 3 >= elapsed),
    }
}

impl SharedLoop {
    pub(crate) fn new(
        raft: RaftLoop,
        client_threads: Vec<Handle>,
        running: watch::Sender<()>,
    ) -> Self {
        Self {
            raft,
            client_threads,
            is_busy: AtomicBool::new(false),
            decided: Mutex::new((Instant::now(), Work::default())),
            _running: running,
        }
    }

    /// Updates `is_busy`. Connections call this as they work, so an idle member needs no timer for it.
    fn measure(&self) {
        let Some(mut decided) = self.decided.try_lock() else {
            return;
        };
        let ((since, before), now) = (*decided, Instant::now());
        if now - since < BUSY_AFTER {
            return;
        }
        let awake = |runtime: &Handle| runtime.metrics().worker_total_busy_duration(0);
        let total = Work {
            raft: awake(&self.raft.runtime),
            clients: self.client_threads.iter().map(awake).sum(),
        };
        let work = Work {
            raft: total.raft.saturating_sub(before.raft),
            clients: total.clients.saturating_sub(before.clients),
        };
        if let Some(is_busy) = decide(self.is_busy.load(Relaxed), now - since, work) {
            self.is_busy.store(is_busy, Relaxed);
            *decided = (now, total);
        }
    }
}

/// Says where the tasks of one connection run. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Seat(Arc<Inner>);

struct Inner {
    own_thread: Handle,
    shared_loop: Arc<SharedLoop>,
    has_calls: AtomicBool,
    /// A connection with plain HTTP requests stays off Raft's loop. Converting a large response to JSON would hold up
    /// heartbeats, and health checks must work while Raft starts.
    has_plain_http: AtomicBool,
}

type Task = BoxFuture<'static, ()>;

impl Seat {
    pub(crate) fn new(own_thread: Handle, shared_loop: Arc<SharedLoop>) -> Self {
        Self(Arc::new(Inner {
            own_thread,
            shared_loop,
            has_calls: AtomicBool::new(false),
            has_plain_http: AtomicBool::new(false),
        }))
    }

    fn runtime(&self) -> &Handle {
        let (seat, shared) = (&self.0, &self.0.shared_loop);
        let is_welcome = seat.has_calls.load(Relaxed) && !seat.has_plain_http.load(Relaxed);
        match is_welcome && !shared.is_busy.load(Relaxed) {
            true => &shared.raft.runtime,
            false => &seat.own_thread,
        }
    }

    /// Runs `task` to its end, and moves it whenever its connection changes runtimes. Dropping the future cancels the
    /// task.
    pub(crate) async fn carry(self, mut task: Task) {
        while let Some(moving) = self.clone().run_here(task).await {
            let mut away = TaskSet::new();
            away.spawn_on(self.clone().run_here(moving), self.runtime());
            let Some(Ok(Some(returned))) = away.join_next().await else {
                return;
            };
            task = returned;
        }
    }

    /// Returns the task if it has to move before it ends.
    async fn run_here(self, mut task: Task) -> Option<Task> {
        let (seat, here) = (self.clone(), Handle::current().id());
        let has_ended = poll_fn(|context| match seat.runtime().id() == here {
            true => task.as_mut().poll(context).map(|()| true),
            false => Poll::Ready(false),
        });
        let has_ended = SEAT.scope(self, has_ended).await;
        (!has_ended).then_some(task)
    }
}

/// Makes a task move with the connection for which it is started.
pub(crate) fn with_connection<F>(task: F) -> impl Future<Output = ()> + Send + 'static
where
    F: Future<Output = ()> + Send + 'static,
{
    match SEAT.try_with(Seat::clone) {
        // Boxed, so that it doesn't enlarge the tasks that never move.
        Ok(seat) => Either::Left(Box::pin(seat.carry(Box::pin(task)))),
        Err(_) => Either::Right(task),
    }
}

/// Records that the current connection is being polled, which is a chance to measure the load.
pub(crate) fn note_turn() {
    SEAT.try_with(|it| it.0.shared_loop.measure()).ok();
}

/// The current connection has made a gRPC call.
pub(crate) fn note_call() {
    SEAT.try_with(|it| it.0.has_calls.store(true, Relaxed)).ok();
}

/// Moves the current connection to its own thread for good.
pub(crate) async fn leave_rafts_loop() {
    let leave = |it: &Seat| it.0.has_plain_http.store(true, Relaxed);
    if SEAT.try_with(leave).is_ok() {
        yield_now().await;
    }
}

/// Spawns HTTP/2's task for each request.
#[derive(Clone, Copy)]
pub(crate) struct Executor;

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, task: F) {
        spawn(with_connection(task));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::loops::raft_loop::start_thread;
    use futures_util::FutureExt;
    use quorate_base::env::threads::RealThreads;
    use quorate_base::env::{Env, Stream};
    use std::thread;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::sync::mpsc;

    #[test]
    fn connections_leave_a_busy_loop_quickly_and_return_only_if_all_their_work_fits() {
        let ms = Duration::from_millis;
        for (was_busy, elapsed, raft, clients, expected) in [
            (false, 49, 49, 0, None),
            (false, 50, 25, 0, Some(true)),
            (false, 50, 24, 50, Some(false)),
            (true, 1999, 0, 0, None),
            (true, 3000, 500, 499, Some(false)),
            (true, 3000, 500, 500, Some(true)),
        ] {
            let (raft, clients) = (ms(raft), ms(clients));
            let decided = decide(was_busy, ms(elapsed), Work { raft, clients });
            assert_eq!(decided, expected, "{was_busy} after {elapsed} ms");
        }
    }

    #[tokio::test]
    async fn moved_socket_no_longer_needs_its_first_loop() {
        let (network, running) = (Env::real().network, watch::Sender::new(()));
        let first = start_thread("first", &RealThreads, &running).await.unwrap();
        let connected = first.spawn(async move {
            let mut listener = network.listen("127.0.0.1:0").await.unwrap();
            let address = listener.local_address();
            let client = network.connect(&address).await.unwrap();
            [client, listener.accept().await.unwrap()].map(Stream::following_its_task)
        });
        let [mut client, mut server] = connected.await.unwrap();
        let forever = first.spawn(std::future::pending::<()>());
        drop(running);
        assert!(forever.await.unwrap_err().is_cancelled());

        assert!(client.read_u8().now_or_never().is_none());
        let (read, written) = tokio::join!(server.read_u8(), client.write_u8(7));
        assert_eq!((read.unwrap(), written.unwrap()), (7, ()));
    }

    #[tokio::test]
    async fn task_moves_with_its_connection_and_ends_when_it_is_cancelled() {
        let running = watch::Sender::new(());
        let thread = async |name| start_thread(name, &RealThreads, &running).await.unwrap();
        let mut raft = RaftLoop::start(&RealThreads).await.unwrap();
        raft.runtime = thread("shared").await;
        let own = thread("own").await;
        let shared = Arc::new(SharedLoop::new(raft, Vec::new(), running.clone()));
        let ((ask, mut asked), (answer, mut answers)) = (mpsc::channel(1), mpsc::channel(1));
        let stream = async move {
            while let Some(step) = asked.recv().await {
                match step {
                    "call" => note_call(),
                    "http" => leave_rafts_loop().await,
                    _ => {}
                }
                yield_now().await;
                let name = thread::current().name().map(str::to_owned);
                answer.send(name.unwrap()).await.unwrap();
            }
        };
        let connection = async {
            let mut streams = TaskSet::new();
            streams.spawn(with_connection(stream));
            while let Some(ended) = streams.join_next().await {
                ended.unwrap();
            }
        };
        let connection =
            own.spawn(Seat::new(own.clone(), shared.clone()).carry(Box::pin(connection)));
        for (step, is_busy, expected) in [
            ("", false, "own"),
            ("call", false, "shared"),
            ("", true, "own"),
            ("", false, "shared"),
            ("http", false, "own"),
            ("call", false, "own"),
        ] {
            shared.is_busy.store(is_busy, Relaxed);
            ask.send(step).await.unwrap();
            assert_eq!(answers.recv().await.unwrap(), expected, "{step} {is_busy}");
        }
        connection.abort();
        assert_eq!(answers.recv().await, None);
    }
}
