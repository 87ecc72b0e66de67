//! SIGTERM and SIGINT stop the member. SIGHUP reopens its log files. Signals that etcd ignores are ignored.
//!
//! Signals are handled on their own thread. The member's threads can hang in the kernel on a failed disk, which is
//! exactly when an operator needs to stop it.

use anyhow::Context;
use quorate_base::env::tasks::spawn;
use quorate_base::env::threads::exit_after;
use quorate_base::env::{Supervisor, Threads, log_file};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{oneshot, watch};

/// The maximum time from a signal to the process's exit.
const STOP_LIMIT: Duration = Duration::from_secs(25);

/// Linux's real-time signals, without the ones that the C library keeps for itself.
const REAL_TIME: std::ops::RangeInclusive<i32> = 34..=64;

/// Catches the signals that kill a process by default but that Go programs such as etcd survive. Call it first, because
/// tools such as logrotate can send a signal while the member is still starting. The real SIGHUP handler is installed
/// in [`listen`].
pub fn survive_signals() {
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
    // If this fails, creating the member's own runtime will fail too, and that error is reported.
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build()
    else {
        return;
    };
    let _entered = runtime.enter();
    for number in named.map(Kind::as_raw).into_iter().chain(REAL_TIME) {
        // The handler stays installed after the listener and the runtime are dropped. We install a handler instead of
        // ignoring the signal, because child processes would inherit an ignored signal.
        signal(SignalKind::from_raw(number)).ok();
    }
}

/// Dropping this stops the signal thread.
pub(super) struct Listening {
    _until: oneshot::Sender<()>,
}

/// Sets `stop` on the first SIGTERM or SIGINT. The handlers are installed by the time this returns.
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
        // This task ends when this thread's runtime is dropped.
        spawn(reopen_logs(hang_up));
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
            // Ignore errors, because the service manager most likely sent the signal itself.
            supervisor.notify("STOPPING=1\nSTATUS=stopping").ok();
        }
        stop.send_replace(true);
        // Keep the `stop` sender alive until the end, because receivers treat a dropped sender as a stop too.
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

/// Makes the process exit after `STOP_LIMIT` at the latest. A member that hangs during shutdown would neither serve nor
/// be restarted.
pub(super) fn limit_stop(threads: &dyn Threads) {
    let limited = threads.spawn("stop-limit", Box::new(|| exit_after(STOP_LIMIT)));
    if let Err(error) = limited {
        tracing::warn!(%error, "cannot enforce the shutdown timeout");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::env::Worker;
    use quorate_base::env::network::BoxFuture;
    use quorate_base::env::threads::{Job, Joiner, RealThreads};
    use std::sync::mpsc;

    /// Real threads, except that `spawn` skips its job, which would exit the test process.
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
    fn signal_is_handled_while_the_member_thread_hangs() {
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
        // The member's runtime isn't driven from here on, as if its thread were hung.
        let limit = spawns.recv_timeout(Duration::from_secs(30)).unwrap();
        assert_eq!(limit, "stop-limit");
        let stopped = || *stopping.borrow();
        while !stopped() {
            std::thread::yield_now();
        }
    }
}
