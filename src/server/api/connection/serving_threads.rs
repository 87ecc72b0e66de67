//! The threads that serve clients: one for each core that the member's other threads leave free.
//!
//! Each thread has its own runtime, and each connection belongs to one thread. That halves the cost of a request
//! compared with a work-stealing runtime. On a machine with so few cores that Raft shares the main thread, there are no
//! such threads, and connections stay on the thread that accepted them.

use crate::loops::raft_loop::{RaftLoop, start_thread};
use crate::loops::seat::{Seat, SharedLoop};
use anyhow::Context as _;
use quorate_base::env::tasks::TaskSet;
use quorate_base::env::{Stream, Threads};
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::runtime::Handle;
use tokio::sync::watch;

/// Cheap to clone. The threads exit when the last clone and the last connection are dropped. The default value has no
/// threads.
#[derive(Clone, Default)]
pub struct ServingThreads {
    threads: Arc<[ServingThread]>,
    shared_loop: Option<Arc<SharedLoop>>,
}

struct ServingThread {
    runtime: Handle,
    connections: Arc<AtomicUsize>,
}

/// Counts a connection while it is open.
struct Open(Arc<AtomicUsize>);

impl Open {
    fn on(thread: &ServingThread) -> Self {
        thread.connections.fetch_add(1, Ordering::Relaxed);
        Self(thread.connections.clone())
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl ServingThreads {
    pub(crate) async fn start(
        count: usize,
        threads: &dyn Threads,
        raft_loop: &RaftLoop,
    ) -> anyhow::Result<Self> {
        let running = watch::Sender::new(());
        let mut serving = Vec::with_capacity(count);
        for number in 0..count {
            let runtime = start_thread(&format!("clients-{number}"), threads, &running).await;
            serving.push(ServingThread {
                runtime: runtime.context("cannot start a client thread")?,
                connections: Arc::default(),
            });
        }
        let runtimes = serving.iter().map(|it| it.runtime.clone()).collect();
        let shared_loop = SharedLoop::new(raft_loop.clone(), runtimes, running);
        Ok(Self {
            threads: serving.into(),
            shared_loop: Some(Arc::new(shared_loop)),
        })
    }

    /// Gives a connection to the thread with the fewest connections, or to the current thread if there are no others.
    pub(super) fn spawn<F>(
        &self,
        connections: &mut TaskSet<()>,
        stream: Stream,
        serve: impl FnOnce(Stream) -> F,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        let open = |thread: &&ServingThread| thread.connections.load(Ordering::Relaxed);
        let thread = self.threads.iter().min_by_key(open);
        let Some((thread, shared_loop)) = thread.zip(self.shared_loop.clone()) else {
            connections.spawn(serve(stream));
            return;
        };
        let (open, seat) = (
            Open::on(thread),
            Seat::new(thread.runtime.clone(), shared_loop),
        );
        let served = seat.carry(Box::pin(serve(stream.following_its_task())));
        let served = async move {
            served.await;
            drop(open);
        };
        connections.spawn_on(served, &thread.runtime);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::env::threads::RealThreads;
    use std::collections::BTreeMap;
    use std::thread;
    use tokio::sync::{mpsc, oneshot};

    #[tokio::test]
    async fn open_connections_are_balanced_across_threads() {
        let raft_loop = RaftLoop::start(&RealThreads).await.unwrap();
        let threads = ServingThreads::start(3, &RealThreads, &raft_loop)
            .await
            .unwrap();
        let mut connections = TaskSet::new();
        let (sender, mut receiver) = mpsc::unbounded_channel();
        let (hold, held) = watch::channel(());
        let mut connect = || {
            let (client, server) = tokio::io::duplex(16);
            let (sender, mut held) = (sender.clone(), held.clone());
            let stream = Stream::new(server, "test".to_owned());
            threads.spawn(&mut connections, stream, move |stream| async move {
                let _both = (client, stream);
                sender
                    .send(thread::current().name().map(str::to_owned))
                    .ok();
                held.changed().await.ok();
            });
        };
        (0..6).for_each(|_| connect());
        let mut served = BTreeMap::new();
        for _ in 0..6 {
            *served.entry(receiver.recv().await.unwrap()).or_insert(0) += 1;
        }
        let names = ["clients-0", "clients-1", "clients-2"];
        let two_each = names.map(|name| (Some(name.to_owned()), 2));
        assert_eq!(served, BTreeMap::from(two_each));
        hold.send_replace(());
        while connections.join_next().await.is_some() {}
        let open = |thread: &ServingThread| thread.connections.load(Ordering::Relaxed);
        assert_eq!(threads.threads.iter().map(open).sum::<usize>(), 0);
    }

    #[tokio::test]
    async fn without_threads_connections_run_on_the_current_thread() {
        let threads = ServingThreads::default();
        let mut connections = TaskSet::new();
        let (_client, server) = tokio::io::duplex(16);
        let (sender, receiver) = oneshot::channel();
        let stream = Stream::new(server, "test".to_owned());
        threads.spawn(&mut connections, stream, |_| async move {
            sender.send(thread::current().id()).ok();
        });
        assert_eq!(receiver.await.unwrap(), thread::current().id());
    }
}
