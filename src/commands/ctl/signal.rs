//! Handles signals, for commands that must clean up before they exit.

use super::outcome::Failure;
use quorate_base::env::process::{ignores_signal, send_signal};
use rustix::process::Signal as Number;
use std::future::poll_fn;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::{self, Command};
use std::task::Poll;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The first argument that makes this program [raise a signal](raise).
pub const RAISE: &str = "raise-signal";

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
}

/// Ends this process as a caught signal would have, so that its parent sees the signal.
///
/// Only unsafe code can remove a handler, but an exec removes them all. So this program replaces itself with [`raise`].
pub(super) fn end_by(signal: Number) -> ! {
    let mut program = Command::new("/proc/self/exe");
    let number = signal.as_raw().to_string();
    drop(program.arg0("helper").args([RAISE, &number]).exec());
    raise(signal.as_raw())
}

/// Sends this process a signal. The first process of a container survives that, and exits with the code that a shell
/// would report.
pub fn raise(number: i32) -> ! {
    if let Some(signal) = Number::from_named_raw(number) {
        send_signal(process::id(), signal);
    }
    process::exit(number.saturating_add(128))
}
