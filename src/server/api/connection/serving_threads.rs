//! The threads that serve clients: one for each core that the member's other threads leave free.
//!
//! Each thread has its own runtime, and a connection stays on the thread it was assigned to. That halves the cost of a
//! request compared with a work-stealing runtime. On a machine with so few cores that Raft shares a thread with the
//! API, there are no such threads, and connections stay on the thread that accepted them.

use anyhow::Context as _;
use quorate_base::env::{Stream, Threads};
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;

/// Cheap to clone. The threads exit when the last clone is dropped. The default value has no threads.
#[derive(Clone, Default)]
pub struct ServingThreads {
    threads: Arc<[ServingThread]>,
    _running: Option<watch::Sender<()>>,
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
    pub async fn start(count: usize, threads: &dyn Threads) -> anyhow::Result<Self> {
        let (running, _) = watch::channel(());
        let mut serving = Vec::with_capacity(count);
        for number in 0..count {
            let (begun, runtime) = oneshot::channel();
            let mut end = running.subscribe();
            let body = async move {
                // This fails only if `start` was cancelled.
                begun.send(Handle::current()).ok();
                while end.changed().await.is_ok() {}
            };
            threads
                .runtime(&format!("clients-{number}"), Box::pin(body))
                .context("cannot start a client thread")?;
            serving.push(ServingThread {
                runtime: runtime.await.context("a client thread has exited")?,
                connections: Arc::default(),
            });
        }
        Ok(Self {
            threads: serving.into(),
            _running: Some(running),
        })
    }

    /// Serves a connection on the thread with the fewest connections, or on the current thread if there are no others.
    pub(super) fn spawn<F>(
        &self,
        connections: &mut JoinSet<()>,
        stream: Stream,
        serve: impl FnOnce(Stream) -> F + Send + 'static,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        let open = |thread: &&ServingThread| thread.connections.load(Ordering::Relaxed);
        let Some(thread) = self.threads.iter().min_by_key(open) else {
            connections.spawn(serve(stream));
            return;
        };
        let arrive = match stream.detach() {
            Ok(arrive) => arrive,
            Err(error) => return lost(&error),
        };
        let open = Open::on(thread);
        let served = async move {
            match arrive() {
                Ok(stream) => serve(stream).await,
                Err(error) => lost(&error),
            }
            drop(open);
        };
        connections.spawn_on(served, &thread.runtime);
    }
}

fn lost(error: &io::Error) {
    tracing::warn!(%error, "cannot move client connection to another thread");
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::env::threads::RealThreads;
    use std::collections::BTreeMap;
    use std::thread;
    use tokio::sync::mpsc;

    #[tokio::test]
    async fn open_connections_are_balanced_across_threads() {
        let threads = ServingThreads::start(3, &RealThreads).await.unwrap();
        let mut connections = JoinSet::new();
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
        let mut connections = JoinSet::new();
        let (_client, server) = tokio::io::duplex(16);
        let (sender, receiver) = oneshot::channel();
        let stream = Stream::new(server, "test".to_owned());
        threads.spawn(&mut connections, stream, |_| async move {
            sender.send(thread::current().id()).ok();
        });
        assert_eq!(receiver.await.unwrap(), thread::current().id());
    }
}
