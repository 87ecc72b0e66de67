//! Catches the signals that are meant for the command, and finds out who sent them.

use quorate_base::env::process::{ChildSocket, child_socket, ignores_signal, is_systemd};
use rustix::process::Signal;
use signal_hook::iterator::backend::SignalDelivery;
use signal_hook::iterator::exfiltrator::WithOrigin;
use signal_hook::low_level::siginfo::Cause;
use std::io;
use std::os::unix::net::UnixStream;
use std::os::unix::process::parent_id;
use tokio::io::AsyncReadExt;

const PASSED_ON: [Signal; 6] = [
    Signal::HUP,
    Signal::INT,
    Signal::QUIT,
    Signal::TERM,
    Signal::USR1,
    Signal::USR2,
];

pub(super) enum Sender {
    /// A key such as Ctrl-C, whose signal the kernel sends to a whole process group.
    Keyboard,
    Systemd,
    Parent,
    Other,
}

pub(super) struct Arrivals(SignalDelivery<ChildSocket, WithOrigin>);

impl Arrivals {
    /// Signals that the process already ignores stay ignored, also for the command. `nohup` relies on that.
    pub(super) fn start() -> io::Result<Self> {
        let (read, write) = UnixStream::pair()?;
        let numbers = PASSED_ON.into_iter().map(Signal::as_raw);
        let wanted = numbers.filter(|it| !ignores_signal(*it));
        SignalDelivery::with_pipe(child_socket(read)?, write, WithOrigin::default(), wanted)
            .map(Self)
    }

    /// Returns a signal that has already arrived.
    pub(super) fn take(&mut self) -> Option<(Signal, Sender)> {
        let origin = self.0.pending().next()?;
        let signal = Signal::from_named_raw(origin.signal)?;
        let is_key = origin.cause == Cause::Kernel && [Signal::INT, Signal::QUIT].contains(&signal);
        let sender = match origin.process.map(|it| it.pid.cast_unsigned()) {
            None if is_key => Sender::Keyboard,
            Some(id) if is_systemd(id) => Sender::Systemd,
            Some(id) if id == parent_id() => Sender::Parent,
            _ => Sender::Other,
        };
        Some((signal, sender))
    }

    /// Waits for a signal. Cancel safe.
    pub(super) async fn next(&mut self) -> (Signal, Sender) {
        loop {
            if let Some(arrival) = self.take() {
                return arrival;
            }
            // The handler writes a byte. The read can't fail, because this value owns both ends.
            self.0.get_read_mut().read_u8().await.ok();
        }
    }
}
