//! Passes signals on to the command, so that it receives each one once.
//!
//! A terminal, a shell's `kill %1` and systemd signal a whole group of processes, which includes the command. Many programs
//! skip their cleanup after a second signal. But a process can't tell whether a signal was sent to it alone. So an idle
//! helper in the same group acts as a witness: if it has received the signal, so has the command.

use super::helper::{self, Link};
use crate::exec::Ended;
use crate::signal::Caught;
use quorate_base::env::process::{relations, send_signal};
use rustix::process::Signal;
use serde_json::Value;
use std::convert::Infallible;
use std::io;
use std::time::Duration;
use tokio::process::Child;
use tokio::time::sleep;

pub(super) const WITNESS: &str = "lock-witness";
pub(super) const PASSED_ON: [Signal; 6] = [
    Signal::HUP,
    Signal::INT,
    Signal::QUIT,
    Signal::TERM,
    Signal::USR1,
    Signal::USR2,
];
const ASK_TO_STOP: [Signal; 4] = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM];
/// How long the witness waits for a signal. A service manager signals its processes one after another.
pub(super) const SPREAD: Duration = Duration::from_millis(50);

pub(super) struct Relay {
    caught: Caught,
    /// The witness exits when its link is dropped.
    witness: (Child, Link),
    was_told_to_stop: bool,
}

impl Relay {
    pub(super) async fn start() -> Result<Self, Ended> {
        let caught = Caught::of(&PASSED_ON).map_err(|error| Ended::error(error.to_string()))?;
        Ok(Self {
            caught,
            witness: helper::start(WITNESS, &[]).await?,
            was_told_to_stop: false,
        })
    }

    pub(super) fn was_told_to_stop(&mut self) -> bool {
        self.was_told_to_stop |= ASK_TO_STOP.iter().any(|it| self.caught.take(*it));
        self.was_told_to_stop
    }

    /// Call this just before the command starts. The command can't have received a signal that has already arrived.
    pub(super) fn check_not_canceled(&mut self) -> Result<(), Ended> {
        match self.was_told_to_stop() {
            true => Err(Ended::error("context canceled")),
            false => Ok(()),
        }
    }

    pub(super) async fn pass_on(&mut self, command: u32) -> Infallible {
        let (_, witness) = &mut self.witness;
        let group = |process| relations(process).map(|it| it.group);
        loop {
            let signal = self.caught.next().await;
            self.was_told_to_stop |= ASK_TO_STOP.contains(&signal);
            witness.outgoing.send(signal.as_raw()).await;
            let is_witnessed = witness.incoming.next().await == Some(Value::Bool(true));
            // Some commands, such as `timeout`, move to a group of their own.
            if !is_witnessed || group(command) != group(std::process::id()) {
                send_signal(command, signal);
            }
        }
    }
}

/// The witness's end. For each signal number that it is sent, it answers whether it has received that signal.
pub(super) async fn witness(mut link: Link) -> io::Result<()> {
    let mut caught = Caught::of(&PASSED_ON)?;
    link.outgoing.send(Value::Null).await;
    while let Some(number) = link.incoming.next().await {
        sleep(SPREAD).await;
        let signal = PASSED_ON.into_iter().find(|it| number == it.as_raw());
        link.outgoing
            .send(signal.is_some_and(|it| caught.take(it)))
            .await;
    }
    Ok(())
}
