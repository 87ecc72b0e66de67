//! Catches the signals that are meant for the command.

use super::witness::{PASSED_ON, Witness};
use crate::exec::Ended;
use crate::signal::Caught;
use quorate_base::env::process::send_signal;
use rustix::process::Signal;
use std::convert::Infallible;

const ASK_TO_STOP: [Signal; 4] = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM];

pub(super) struct Relay {
    caught: Caught,
    was_told_to_stop: bool,
}

impl Relay {
    pub(super) fn start() -> Result<Self, Ended> {
        let caught = Caught::of(&PASSED_ON).map_err(|error| Ended::error(error.to_string()))?;
        Ok(Self {
            caught,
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

    /// `process` is the command, or else its guard, which has the witness.
    pub(super) async fn pass_on(
        &mut self,
        process: u32,
        mut witness: Option<Witness>,
    ) -> Infallible {
        loop {
            let signal = self.caught.next().await;
            self.was_told_to_stop |= ASK_TO_STOP.contains(&signal);
            if let Some(witness) = &mut witness
                && !witness.is_missed(signal, process, &mut self.caught).await
            {
                continue;
            }
            send_signal(process, signal);
        }
    }
}
