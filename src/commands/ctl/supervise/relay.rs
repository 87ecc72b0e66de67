//! Passes every signal on to the command, unless it is certain that the command has already received it.
//!
//! Many programs skip their cleanup after a second signal. But the kernel only reports who sent a signal, and not who else
//! received it. That is enough for two senders: a terminal signals a whole process group, and systemd signals either a
//! service's main process or its whole cgroup. Any other sender could have left the command out.

use super::arrivals::{Arrivals, Sender};
use crate::exec::Ended;
use quorate_base::env::process::{relations, send_signal, shares_cgroup};
use rustix::process::Signal;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const ASK_TO_STOP: [Signal; 4] = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM];
/// systemd signals the main process first, and then the others.
const SPREAD: Duration = Duration::from_millis(50);
/// If `lock`'s copy of a signal reaches the guard later than this after systemd's, it counts as another signal.
const DELAY_MAX: Duration = Duration::from_secs(1);

/// `lock`'s end.
pub(crate) struct Relay {
    arrivals: Arrivals,
    /// The signals that have arrived outside [`Self::pass_on`].
    held: Vec<Signal>,
    was_told_to_stop: bool,
}

impl Relay {
    /// Call this before waiting for the lock, so that no signal falls between the wait and the command.
    pub(crate) fn start() -> io::Result<Self> {
        Ok(Self {
            arrivals: Arrivals::start()?,
            held: Vec::new(),
            was_told_to_stop: false,
        })
    }

    fn hold_arrivals(&mut self) {
        while let Some((signal, _)) = self.arrivals.take() {
            self.was_told_to_stop |= ASK_TO_STOP.contains(&signal);
            self.held.push(signal);
        }
    }

    pub(super) fn was_told_to_stop(&mut self) -> bool {
        self.hold_arrivals();
        self.was_told_to_stop
    }

    /// Call this just before the command starts.
    pub(super) fn check_not_canceled(&mut self) -> Result<(), Ended> {
        match self.was_told_to_stop() {
            true => Err(Ended::error("context canceled")),
            false => Ok(()),
        }
    }

    pub(super) async fn pass_on(&mut self, command: u32, guard: Option<u32>) -> Infallible {
        // These can be older than the command, so their sender doesn't matter.
        self.hold_arrivals();
        for signal in self.held.drain(..) {
            send_signal(command, signal);
        }
        loop {
            let (signal, sender) = self.arrivals.next().await;
            self.was_told_to_stop |= ASK_TO_STOP.contains(&signal);
            match (sender, guard) {
                (Sender::Keyboard, _) if shares_group(command) => {}
                (Sender::Systemd, Some(guard)) => {
                    sleep(SPREAD).await;
                    send_signal(guard, signal);
                }
                _ => send_signal(command, signal),
            }
        }
    }
}

/// Some commands, such as `timeout`, move to a process group of their own.
fn shares_group(command: u32) -> bool {
    let both = relations(command).zip(relations(std::process::id()));
    both.is_some_and(|(its, own)| its.group == own.group)
}

/// The guard's end. Passes on the signals that systemd has sent only to `lock`. The guard is never a main process, so a signal
/// that it gets from systemd has gone to the whole cgroup.
pub(super) async fn pass_on_for_systemd(
    mut arrivals: Arrivals,
    command: u32,
    is_running: &Cell<bool>,
) -> Infallible {
    let mut sent_to_all = BTreeMap::new();
    loop {
        match arrivals.next().await {
            (signal, Sender::Systemd) => {
                sent_to_all.insert(signal.as_raw(), Instant::now());
            }
            (signal, Sender::Parent) => {
                let sent = sent_to_all.remove(&signal.as_raw());
                let has_it =
                    sent.is_some_and(|at| at.elapsed() < DELAY_MAX) && shares_cgroup(command);
                if !has_it && is_running.get() {
                    send_signal(command, signal);
                }
            }
            // Otherwise a signal to all of this program's processes would be passed on twice.
            (_, Sender::Keyboard | Sender::Other) => {}
        }
    }
}
