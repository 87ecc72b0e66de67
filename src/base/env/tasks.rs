//! Starts a member's tasks, so that none of them can panic unnoticed.
//!
//! A member that has lost a task would keep responding without upholding its guarantees. As a program of its own, it aborts in a
//! panic hook. Inside another program it has a [`Fuse`] instead, which all its threads share. The first panic blows the fuse, and
//! from then on none of the member's tasks is polled again.
#![allow(clippy::disallowed_methods, reason = "env is the one home of threads")]

use pin_project_lite::pin_project;
use std::cell::RefCell;
use std::future::pending;
use std::io;
use std::ops::{Deref, DerefMut};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::thread;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::task::{AbortHandle, JoinHandle, JoinSet};

thread_local! {
    static FUSE: RefCell<Option<Arc<Fuse>>> = const { RefCell::new(None) };
}

#[derive(Default)]
pub struct Fuse {
    /// The message of the first panic.
    panic: OnceLock<String>,
    blown: Notify,
    /// Each thread holds a receiver, so the channel closes when the last thread ends.
    threads: watch::Sender<()>,
}

impl Fuse {
    /// Gives this fuse to the threads that `start` spawns, and to any threads that those spawn.
    pub fn cover<T>(self: &Arc<Self>, start: impl FnOnce() -> T) -> T {
        let outer = FUSE.replace(Some(self.clone()));
        let started = start();
        FUSE.set(outer);
        started
    }

    /// The message of the first panic, if there was one.
    pub fn panic(&self) -> Option<&str> {
        self.panic.get().map(String::as_str)
    }

    /// Waits for a panic.
    pub async fn blown(&self) {
        let blown = self.blown.notified();
        if self.panic().is_none() {
            blown.await;
        }
    }

    /// Waits until all its threads have ended.
    pub async fn threads_ended(&self) {
        self.threads.closed().await;
    }
}

fn current() -> Option<Arc<Fuse>> {
    FUSE.with_borrow(Clone::clone)
}

pub(super) fn is_blown() -> bool {
    FUSE.with_borrow(|fuse| fuse.as_ref().is_some_and(|it| it.panic().is_some()))
}

/// Waits until this thread's fuse blows, or forever if it has none.
pub(super) async fn blown() {
    match current() {
        Some(fuse) => fuse.blown().await,
        None => pending().await,
    }
}

/// Runs `work`, and blows this thread's fuse if it panics.
fn fused<T>(work: impl FnOnce() -> T) -> T {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
        if let Some(fuse) = current() {
            let formatted = panic.downcast_ref::<String>().map(String::as_str);
            let text = formatted.or_else(|| panic.downcast_ref::<&str>().copied());
            fuse.panic
                .get_or_init(|| text.unwrap_or("no message").to_owned());
            fuse.blown.notify_waiters();
        }
        resume_unwind(panic)
    })
}

/// Starts a thread that has the same fuse as this one.
pub(super) fn start_thread(
    name: &str,
    body: impl FnOnce() + Send + 'static,
) -> io::Result<thread::JoinHandle<()>> {
    let fuse = current();
    let running = fuse.as_ref().map(|it| it.threads.subscribe());
    thread::Builder::new().name(name.to_owned()).spawn(move || {
        let _running = running;
        FUSE.set(fuse);
        fused(body);
    })
}

pin_project! {
    pub(super) struct Fused<F> {
        #[pin]
        pub(super) task: F,
    }
}

impl<F: Future> Future for Fused<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        match is_blown() {
            true => Poll::Pending,
            false => fused(|| self.project().task.poll(context)),
        }
    }
}

pub fn spawn<F>(task: F) -> JoinHandle<F::Output>
where
    F: Future<Output: Send> + Send + 'static,
{
    tokio::spawn(Fused { task })
}

pub fn spawn_on<F>(runtime: &Handle, task: F) -> JoinHandle<F::Output>
where
    F: Future<Output: Send> + Send + 'static,
{
    runtime.spawn(Fused { task })
}

/// Tokio's `JoinSet`, for a member's tasks.
pub struct TaskSet<T>(JoinSet<T>);

impl<T> TaskSet<T> {
    pub fn new() -> Self {
        Self(JoinSet::new())
    }
}

impl<T: Send + 'static> TaskSet<T> {
    pub fn spawn(&mut self, task: impl Future<Output = T> + Send + 'static) -> AbortHandle {
        self.0.spawn(Fused { task })
    }

    pub fn spawn_on(
        &mut self,
        task: impl Future<Output = T> + Send + 'static,
        runtime: &Handle,
    ) -> AbortHandle {
        self.0.spawn_on(Fused { task }, runtime)
    }
}

impl<T> Default for TaskSet<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> Deref for TaskSet<T> {
    type Target = JoinSet<T>;

    fn deref(&self) -> &JoinSet<T> {
        &self.0
    }
}

impl<T> DerefMut for TaskSet<T> {
    fn deref_mut(&mut self) -> &mut JoinSet<T> {
        &mut self.0
    }
}

/// Starts the tasks of HTTP/2.
#[derive(Clone, Copy)]
pub struct Executor;

impl<F: Future<Output: Send> + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, task: F) {
        spawn(task);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::Threads;
    use crate::env::threads::RealThreads;
    use tokio::sync::oneshot;

    /// Runs a runtime under a new fuse, until all its threads have ended.
    async fn covered(main: impl Future<Output = ()> + Send + 'static) -> Arc<Fuse> {
        let fuse = Arc::new(Fuse::default());
        let started = fuse.cover(|| RealThreads.runtime("test", Box::pin(main)));
        started.unwrap();
        fuse.threads_ended().await;
        fuse
    }

    #[tokio::test]
    async fn task_that_is_ready_when_another_panics_never_runs() {
        let (acknowledge, acknowledged) = oneshot::channel();
        let fuse = covered(async {
            spawn(async { panic!("broken {}", line!() / line!()) });
            spawn(async { acknowledge.send(()) });
            pending::<()>().await;
        });
        assert_eq!(fuse.await.panic(), Some("broken 1"));
        assert!(acknowledged.await.is_err());
    }

    #[tokio::test]
    async fn panic_of_a_worker_ends_the_runtimes_of_its_fuse_only() {
        let fuse = covered(async {
            RealThreads.runtime("second", Box::pin(pending())).unwrap();
            let worker = RealThreads.worker("job").unwrap();
            worker.post(|| panic!("broken"));
            pending::<()>().await;
        });
        assert_eq!(fuse.await.panic(), Some("broken"));
        assert_eq!(spawn(async { 7 }).await.unwrap(), 7);
    }
}
