//! openraft's tokio runtime, with a lower bound on its timeouts.
//!
//! openraft drops a heartbeat that gets no response within one heartbeat interval, and has no setting for that. A
//! leader whose followers are further away would never see a response. Our calls to peers have their own deadlines
//! (`peer/network.rs`), so openraft's only need to be longer. openraft 0.10.2 waits for the response, which makes this
//! file unnecessary.

use openraft::{AsyncRuntime, OptionalSend};
use openraft_rt_tokio::TokioRuntime;
use std::time::Duration;

/// The lower bound for openraft's timeouts, longer than any usable round trip. Only one of its timeouts isn't for a
/// peer call. That timeout waits for a task to stop and returns as soon as the task exits, so raising it is harmless.
pub(crate) const TIMEOUT_MIN: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub struct Runtime<Inner = TokioRuntime>(Inner);

impl<Inner: AsyncRuntime> AsyncRuntime for Runtime<Inner> {
    type JoinError = Inner::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = Inner::JoinHandle<T>;
    type Sleep = Inner::Sleep;
    type Instant = Inner::Instant;
    type TimeoutError = Inner::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = Inner::Timeout<R, T>;
    type ThreadLocalRng = Inner::ThreadLocalRng;
    type Mpsc = Inner::Mpsc;
    type Watch = Inner::Watch;
    type Oneshot = Inner::Oneshot;
    type Mutex<T: OptionalSend + 'static> = Inner::Mutex<T>;

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        Inner::timeout(duration.max(TIMEOUT_MIN), future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        Inner::timeout_at(deadline, future)
    }

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        Inner::spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        Inner::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        Inner::sleep_until(deadline)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        Inner::is_panic(error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        Inner::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(Inner::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}
