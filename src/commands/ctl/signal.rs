//! Handles Ctrl-C and SIGTERM, for commands that must clean up before they exit.

use super::outcome::Failure;
use futures_util::FutureExt;
use quorate_base::env::process::ignores_signal;
use rustix::process::Signal as Number;
use std::future::poll_fn;
use std::io;
use std::task::Poll;
use tokio::signal::unix::{Signal, SignalKind, signal};

pub(super) struct Signals {
    interrupt: Signal,
    terminate: Signal,
    came: bool,
}

impl Signals {
    /// Installs the handlers. From then on, these signals no longer terminate the process.
    pub(super) fn listen() -> Result<Self, Failure> {
        let listen = |kind| signal(kind).map_err(|error| Failure::error(error.to_string()));
        Ok(Self {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
            came: false,
        })
    }

    /// Whether `next` has received a signal.
    pub(super) fn came(&self) -> bool {
        self.came
    }

    /// Waits for a signal. Cancel safe.
    pub(super) async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
        self.came = true;
    }
}

/// Catches SIGHUP, SIGINT and SIGTERM, and returns a future that completes when one of them arrives.
pub(super) fn fatal_signal() -> Result<impl Future<Output = ()>, Failure> {
    let caught = Caught::of(&[Number::HUP, Number::INT, Number::TERM]);
    let mut caught = caught.map_err(|error| Failure::error(error.to_string()))?;
    Ok(async move { _ = caught.next().await })
}

/// Signals that no longer terminate the process.
pub(super) struct Caught(Vec<(Number, Signal)>);

impl Caught {
    /// Signals that the process already ignores stay ignored, also for its children. `nohup` relies on that.
    pub(super) fn of(signals: &[Number]) -> io::Result<Self> {
        let wanted = signals.iter().filter(|it| !ignores_signal(it.as_raw()));
        let caught = wanted.map(|it| Ok((*it, signal(SignalKind::from_raw(it.as_raw()))?)));
        caught.collect::<io::Result<_>>().map(Self)
    }

    /// Waits for a signal. Cancel safe.
    pub(super) async fn next(&mut self) -> Number {
        poll_fn(|context| {
            let mut all = self.0.iter_mut();
            let arrived =
                all.find_map(|(number, it)| it.poll_recv(context).is_ready().then_some(*number));
            arrived.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// Whether this signal has arrived since it was last returned or taken.
    pub(super) fn take(&mut self, wanted: Number) -> bool {
        let found = self.0.iter_mut().find(|(number, _)| *number == wanted);
        found.is_some_and(|(_, it)| it.recv().now_or_never().is_some())
    }
}
