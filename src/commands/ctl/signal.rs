//! Handles Ctrl-C and SIGTERM, for commands that must clean up before they exit.

use super::outcome::Failure;
use quorate_base::env::process::ignores_signal;
use std::future::poll_fn;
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

/// Catches SIGHUP, SIGINT and SIGTERM, and returns a future that completes when one of them arrives. Signals that the
/// process already ignores stay ignored.
pub(super) fn fatal_signal() -> Result<impl Future<Output = ()>, Failure> {
    let kinds = [
        SignalKind::hangup(),
        SignalKind::interrupt(),
        SignalKind::terminate(),
    ];
    let fatal = kinds
        .into_iter()
        .filter(|it| !ignores_signal(it.as_raw_value()));
    let caught: Result<Vec<Signal>, _> = fatal.map(signal).collect();
    let mut caught = caught.map_err(|error| Failure::error(error.to_string()))?;
    Ok(poll_fn(move |context| {
        match caught.iter_mut().any(|it| it.poll_recv(context).is_ready()) {
            true => Poll::Ready(()),
            false => Poll::Pending,
        }
    }))
}
