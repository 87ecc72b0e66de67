//! SIGTERM and SIGINT stop the member. SIGHUP reopens its log files. Signals that etcd ignores are ignored.
//!
//! They have a thread of their own. Those of the member may hang in the kernel, on a disk that is gone, and that is when
//! somebody wants to stop it.

use crate::env::threads::exit_after;
use crate::env::{Supervisor, Threads, log_file};
use anyhow::Context;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{oneshot, watch};

/// From a signal to the end of the process, at most.
const STOP_LIMIT: Duration = Duration::from_secs(25);

/// Linux's real-time signals, without the ones that the C library keeps for itself.
const REAL_TIME: std::ops::RangeInclusive<i32> = 34..=64;

/// Catches the signals that kill a process by default, but not a Go program. Call it first, because tools such as logrotate
/// don't wait for a member to start. SIGHUP gets its meaning in [`listen`].
pub(crate) fn survive_signals() {
    use rustix::process::Signal as Kind;
    let named = [
        Kind::HUP,
        Kind::USR1,
        Kind::USR2,
        Kind::ALARM,
        Kind::VTALARM,
        Kind::PROF,
        Kind::IO,
        Kind::POWER,
        Kind::XCPU,
        Kind::XFSZ,
    ];
    // If this fails, so does the member's own runtime, which reports it.
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build()
    else {
        return;
    };
    let _entered = runtime.enter();
    for number in named.map(Kind::as_raw).into_iter().chain(REAL_TIME) {
        // The handler outlives the listener and the runtime. Unlike an ignored signal, child processes don't inherit it.
        signal(SignalKind::from_raw(number)).ok();
    }
}

/// Its thread ends when it is dropped.
pub(super) struct Listening {
    _until: oneshot::Sender<()>,
}

/// Turns the first signal into a stop. They are listened for when this returns.
///
/// # Errors
/// There is no thread for it, or the kernel refuses.
pub(super) async fn listen(
    stop: watch::Sender<bool>,
    threads: Arc<dyn Threads>,
    supervisor: Option<Arc<Supervisor>>,
) -> anyhow::Result<Listening> {
    let (listens, listening) = oneshot::channel();
    let (until, mut over) = oneshot::channel::<()>();
    let waits = threads.clone();
    let life = async move {
        let (terminate, interrupt, hang_up) = match register() {
            Ok(signals) => signals,
            Err(error) => return listens.send(Err(error)).unwrap_or_default(),
        };
        // Ends with this thread's runtime.
        tokio::spawn(reopen_logs(hang_up));
        if listens.send(Ok(())).is_err() {
            return;
        }
        let name = tokio::select! {
            name = first(terminate, interrupt) => name,
            _ = &mut over => return,
        };
        limit_stop(waits.as_ref());
        tracing::info!("{name} received");
        if let Some(supervisor) = supervisor {
            // It has asked for this, most likely.
            supervisor.tell("STOPPING=1\nSTATUS=stopping").ok();
        }
        stop.send_replace(true);
        // Keeps the sender, and with it the meaning of "not stopped", until the end.
        over.await.ok();
    };
    threads
        .runtime("signals", Box::pin(life))
        .context("cannot start the signal thread")?;
    let listening = listening.await.context("the signal thread has exited")?;
    listening.context("cannot listen for signals")?;
    Ok(Listening { _until: until })
}

fn register() -> io::Result<(Signal, Signal, Signal)> {
    Ok((
        signal(SignalKind::terminate())?,
        signal(SignalKind::interrupt())?,
        signal(SignalKind::hangup())?,
    ))
}

async fn reopen_logs(mut hang_up: Signal) {
    while hang_up.recv().await.is_some() {
        log_file::reopen_all();
        tracing::info!("SIGHUP received; reopening log files");
    }
}

async fn first(mut terminate: Signal, mut interrupt: Signal) -> &'static str {
    tokio::select! {
        _ = terminate.recv() => "SIGTERM",
        _ = interrupt.recv() => "SIGINT",
    }
}

/// From now on the process has so much time left. A member that hangs would be neither alive nor
/// started anew.
pub(super) fn limit_stop(threads: &dyn Threads) {
    let limited = threads.spawn("stop-limit", Box::new(|| exit_after(STOP_LIMIT)));
    if let Err(error) = limited {
        tracing::warn!(%error, "cannot enforce the shutdown timeout");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::Worker;
    use crate::env::network::BoxFuture;
    use crate::env::threads::{Job, Joiner, RealThreads};
    use std::sync::mpsc;

    /// Real ones, but for the one that would end the process of the tests.
    struct Harmless(mpsc::Sender<String>);

    impl Threads for Harmless {
        fn worker(&self, name: &str) -> io::Result<Worker> {
            RealThreads.worker(name)
        }

        fn spawn(&self, name: &str, _: Job) -> io::Result<Joiner> {
            self.0.send(name.to_owned()).unwrap();
            RealThreads.spawn(name, Box::new(|| {}))
        }

        fn runtime(&self, name: &str, future: BoxFuture<'static, ()>) -> io::Result<()> {
            RealThreads.runtime(name, future)
        }
    }

    #[test]
    fn a_signal_is_heard_while_the_members_thread_hangs() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        let (spawned, spawns) = mpsc::channel();
        let (stop, stopping) = watch::channel(false);
        let _listening = runtime
            .block_on(listen(stop, Arc::new(Harmless(spawned)), None))
            .unwrap();
        assert!(!*stopping.borrow());
        let me = rustix::process::getpid();
        rustix::process::kill_process(me, rustix::process::Signal::TERM).unwrap();
        // From here on this thread does not turn the member's runtime.
        let limit = spawns.recv_timeout(Duration::from_secs(30)).unwrap();
        assert_eq!(limit, "stop-limit");
        let stopped = || *stopping.borrow();
        while !stopped() {
            std::thread::yield_now();
        }
    }
}
