//! Runs the copies of the program, and freezes, kills and restarts them on request.

use super::child::{Child, Ending, Stop, Variables};
use super::keeper::signal_descendants;
use super::log::SharedLog;
use anyhow::{Context as _, Result};
use futures_util::future::try_join_all;
use lab_judges::record::recorder::Recorder;
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// Stands for a copy's number in the program's arguments.
pub(super) const PLACEHOLDER: &str = "{copy}";
/// The pause before a copy that has failed is restarted.
const RESTART_AFTER: Duration = Duration::from_secs(1);

pub(super) struct Copies<'a> {
    command: &'a [String],
    slots: Vec<Slot>,
    /// Whether a copy that exits with an error is restarted. Otherwise it ends the run.
    restarts: bool,
    stop: watch::Sender<Option<Stop>>,
    log: SharedLog,
    recorder: Recorder,
}

struct Slot {
    variables: Variables,
    state: watch::Sender<State>,
}

/// Faults can overlap, so they are counted.
#[derive(Default)]
struct State {
    keeper: Option<Pid>,
    freezes: usize,
    kills: usize,
}

/// Undoes a fault when it is dropped.
pub(super) struct Undo<F: FnMut()>(pub(super) F);

impl<F: FnMut()> Drop for Undo<F> {
    fn drop(&mut self) {
        (self.0)();
    }
}

impl<'a> Copies<'a> {
    /// `variables` has an entry for each copy.
    pub(super) fn new(
        command: &'a [String],
        variables: Vec<Variables>,
        restarts: bool,
        log: &SharedLog,
        recorder: &Recorder,
    ) -> Self {
        let slots = (1_usize..).zip(variables).map(|(copy, mut variables)| {
            variables.push(("QUORATE_COPY", copy.to_string()));
            let state = watch::Sender::new(State::default());
            Slot { variables, state }
        });
        Self {
            command,
            slots: slots.collect(),
            restarts,
            stop: watch::Sender::new(None),
            log: log.clone(),
            recorder: recorder.clone(),
        }
    }

    /// Runs the copies until all have exited, one has failed, or `stop` resolves. It drops `stop` before it stops the
    /// copies, so faults that `stop` injects are over by then.
    pub(super) async fn run(&self, stop: impl Future<Output = Stop>) -> Result<Ending> {
        let all = try_join_all((1..=self.slots.len()).map(|copy| self.supervise(copy)));
        let stopping = async {
            let mut failure = self.stop.subscribe();
            let why = tokio::select! {
                why = stop => why,
                _ = failure.changed() => Stop::TimeIsUp,
            };
            self.stop.send_replace(Some(why));
            std::future::pending().await
        };
        let endings = tokio::select! {
            endings = all => endings?,
            never = stopping => never,
        };
        Ending::of_all(&endings).context("there are no copies")
    }

    /// Runs one copy through all its lives.
    async fn supervise(&self, copy: usize) -> Result<Ending> {
        let mut state = self.slots[copy - 1].state.subscribe();
        loop {
            let (ending, was_killed) = self.live(copy).await?;
            let has_failed = !was_killed && ending.stop.is_none() && !ending.is_success();
            if has_failed && self.restarts {
                println!("{ending}, and is restarted.");
                drop(timeout(RESTART_AFTER, self.stopped()).await);
            } else if !was_killed {
                if has_failed {
                    if self.log.lock().has_struck(copy) {
                        println!(
                            "{ending}. If it is meant to exit after a fault and be restarted, add --allow exit."
                        );
                    }
                    // Only wake `run`. It ends the faults before it stops the other copies.
                    self.stop.send_modify(|_| {});
                }
                return Ok(ending);
            }
            tokio::select! {
                biased;
                stop = self.stopped() => {
                    // A copy that is down counts as stopped in time.
                    let status = Some(std::process::ExitStatus::default());
                    return Ok(Ending { at: self.recorder.now(), stop, status, ..ending });
                }
                _ = state.wait_for(|it| it.kills == 0) => {}
            }
        }
    }

    /// Runs one process of a copy. Also returns whether a fault killed it.
    async fn live(&self, copy: usize) -> Result<(Ending, bool)> {
        let (slot, number) = (&self.slots[copy - 1], copy.to_string());
        let words = self.command.iter();
        let words = Vec::from_iter(words.map(|it| it.replace(PLACEHOLDER, &number)));
        let process = self.log.lock().start_process(copy, self.recorder.now());
        let mut child = Child::start(&words, &slot.variables)?;
        slot.state.send_modify(|it| it.keeper = child.keeper());
        let mut state = slot.state.subscribe();
        let (stop, was_killed) = tokio::select! {
            biased;
            _ = child.wait() => (None, false),
            stop = self.stopped() => (stop, false),
            _ = state.wait_for(|it| it.kills > 0) => (None, true),
        };
        let at = self.recorder.now();
        self.log.lock().end_process(process, at);
        match was_killed {
            true => child.kill(),
            false => child.terminate(),
        }
        let status = child.wait().await?;
        slot.state.send_modify(|it| it.keeper = None);
        let copy = (self.slots.len() > 1).then_some(copy);
        let ending = Ending {
            at,
            stop,
            status,
            copy,
        };
        Ok((ending, was_killed))
    }

    async fn stopped(&self) -> Option<Stop> {
        *self.stop.subscribe().wait_for(Option::is_some).await.ok()?
    }

    /// The copies that have a process.
    pub(super) fn running(&self) -> Vec<usize> {
        let runs = |copy: &usize| self.slots[copy - 1].state.borrow().keeper.is_some();
        (1..=self.slots.len()).filter(runs).collect()
    }

    /// Stops every process of a copy, until the result is dropped.
    pub(super) fn freeze(&self, copy: usize) -> Undo<impl FnMut()> {
        let state = &self.slots[copy - 1].state;
        let signal = move |signal, awake_since| {
            self.log.lock().set_awake_since(copy, awake_since);
            if let Some(keeper) = state.borrow().keeper {
                signal_descendants(keeper, signal);
            }
        };
        state.send_modify(|it| it.freezes += 1);
        signal(Signal::SIGSTOP, u64::MAX);
        Undo(move || {
            state.send_modify(|it| it.freezes -= 1);
            if state.borrow().freezes == 0 {
                signal(Signal::SIGCONT, self.recorder.now());
            }
        })
    }

    /// Kills every process of a copy. The copy is restarted when the result is dropped.
    pub(super) fn kill(&self, copy: usize) -> Undo<impl FnMut()> {
        let state = &self.slots[copy - 1].state;
        state.send_modify(|it| it.kills += 1);
        Undo(move || state.send_modify(|it| it.kills -= 1))
    }
}
