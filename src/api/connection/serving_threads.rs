//! The threads that serve clients: one for each processor that the rest leaves free.
//!
//! Every thread has a runtime of its own, and a connection stays on the thread that it was given to: a request costs
//! half of what it costs where threads share their tasks. On a machine with so few processors that consensus shares a
//! thread with the API there are none of these, and connections stay where they were accepted.

use crate::env::{Stream, Threads};
use anyhow::Context as _;
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;

/// Cheap to clone. The threads end with the last clone. The default is none.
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
    /// # Errors
    /// The system gives no thread.
    pub async fn start(count: usize, threads: &dyn Threads) -> anyhow::Result<Self> {
        let (running, _) = watch::channel(());
        let mut serving = Vec::with_capacity(count);
        for number in 0..count {
            let (begun, runtime) = oneshot::channel();
            let mut end = running.subscribe();
            let body = async move {
                // Whoever waits for it does so until it is here.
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

    /// Serves a connection on the thread that has the fewest, or here if there are none.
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
        let arrive = match stream.depart() {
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
    use crate::env::threads::RealThreads;
    use std::collections::BTreeMap;
    use std::thread;
    use tokio::sync::mpsc;

    #[tokio::test]
    async fn each_thread_gets_as_many_connections_and_one_that_ended_makes_room() {
        let threads = ServingThreads::start(3, &RealThreads).await.unwrap();
        let mut connections = JoinSet::new();
        let (tell, mut told) = mpsc::unbounded_channel();
        let (hold, held) = watch::channel(());
        let mut connect = || {
            let (client, server) = tokio::io::duplex(16);
            let (tell, mut held) = (tell.clone(), held.clone());
            let stream = Stream::new(server, "test".to_owned());
            threads.spawn(&mut connections, stream, move |stream| async move {
                let _both = (client, stream);
                tell.send(thread::current().name().map(str::to_owned)).ok();
                held.changed().await.ok();
            });
        };
        (0..6).for_each(|_| connect());
        let mut served = BTreeMap::new();
        for _ in 0..6 {
            *served.entry(told.recv().await.unwrap()).or_insert(0) += 1;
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
    async fn without_threads_a_connection_stays_where_it_is() {
        let threads = ServingThreads::default();
        let mut connections = JoinSet::new();
        let (_client, server) = tokio::io::duplex(16);
        let (tell, told) = oneshot::channel();
        let stream = Stream::new(server, "test".to_owned());
        threads.spawn(&mut connections, stream, |_| async move {
            tell.send(thread::current().id()).ok();
        });
        assert_eq!(told.await.unwrap(), thread::current().id());
    }
}
