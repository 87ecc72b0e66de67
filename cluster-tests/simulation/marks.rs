//! Counts the coverage marks that members reach, and springs the [traps](Trap) at them.
//!
//! The state is global, because the product reports a mark without any context. A process runs only one simulation, and only
//! one member at a time.

use super::logs;
use lab_judges::schedule::traps::Trap;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Notify;

/// Takes away the running member's disk and network.
pub(super) type Kill = Box<dyn FnOnce() + Send>;

struct State {
    counts: BTreeMap<&'static str, u64>,
    is_counting: bool,
    traps: Vec<Trap>,
    kill: Option<Kill>,
    sprung: Option<Trap>,
    /// The traps that will spring after more disk steps: (node, trap, steps left).
    fuses: Vec<(usize, Trap, u32)>,
    /// The traps that have sprung without killing their member.
    others: Vec<(usize, Trap)>,
    /// Wakes the schedule's runner, which starts the fault.
    signal: Option<Arc<Notify>>,
}

static STATE: Mutex<State> = Mutex::new(State {
    counts: BTreeMap::new(),
    is_counting: true,
    traps: Vec::new(),
    kill: None,
    sprung: None,
    fuses: Vec::new(),
    others: Vec::new(),
    signal: None,
});

/// The observer for `quorate_base::mark`.
pub fn reached(mark: &'static str) {
    let mut state = STATE.lock();
    // A dead member runs until its tick ends, but nothing that it does counts.
    if state.sprung.is_some() || !state.is_counting {
        return;
    }
    *state.counts.entry(mark).or_default() += 1;
    let at = state.traps.iter().position(|trap| trap.mark == mark);
    let Some(at) = at.filter(|_| state.kill.is_some()) else {
        return;
    };
    if state.traps[at].spares > 0 {
        state.traps[at].spares -= 1;
        return;
    }
    let (node, trap) = (logs::turn().1, state.traps.remove(at));
    match trap.disk_steps {
        0 => spring(state, node, trap),
        steps => state.fuses.push((node, trap, steps)),
    }
}

/// Call this before the running member writes, syncs, or changes a name.
pub(super) fn disk_step() {
    let mut state = STATE.lock();
    if state.fuses.is_empty() || state.kill.is_none() {
        return;
    }
    let node = logs::turn().1;
    let Some(at) = state.fuses.iter().position(|it| it.0 == node) else {
        return;
    };
    if let Some(left) = state.fuses[at].2.checked_sub(1) {
        state.fuses[at].2 = left;
    } else {
        let (_, trap, _) = state.fuses.remove(at);
        spring(state, node, trap);
    }
}

fn spring(mut state: MutexGuard<'_, State>, node: usize, trap: Trap) {
    state.signal.iter().for_each(|it| it.notify_one());
    if !trap.kills_member() {
        state.others.push((node, trap));
    } else if let Some(kill) = state.kill.take() {
        state.sprung = Some(trap);
        drop(state);
        kill();
    }
}

/// The traps that have sprung since the last call, except those that kill their member.
pub(super) fn take_others() -> Vec<(usize, Trap)> {
    std::mem::take(&mut STATE.lock().others)
}

/// How often each mark has been reached.
pub fn counts() -> BTreeMap<String, u64> {
    let state = STATE.lock();
    let counts = state.counts.iter();
    counts
        .map(|(mark, count)| ((*mark).to_owned(), *count))
        .collect()
}

/// Call this before the shutdown that ends every run. The marks that the shutdown reaches say nothing about the run's
/// faults.
pub(super) fn stop_counting() {
    STATE.lock().is_counting = false;
}

pub(super) fn set_traps(traps: &[Trap], signal: Arc<Notify>) {
    let mut state = STATE.lock();
    (state.traps, state.fuses, state.signal) = (traps.to_vec(), Vec::new(), Some(signal));
}

pub(super) fn has_trap(mark: &str) -> bool {
    STATE.lock().traps.iter().any(|trap| trap.mark == mark)
}

/// Runs a member's `tick`. `kill` builds a function that kills the member. If the tick springs a trap that kills, that
/// function is called at once, and the trap is returned.
pub(super) fn with_traps<T>(
    kill: impl FnOnce() -> Kill,
    tick: impl FnOnce() -> T,
) -> (T, Option<Trap>) {
    let is_unarmed = |state: &State| state.traps.is_empty() && state.fuses.is_empty();
    if is_unarmed(&STATE.lock()) {
        return (tick(), None);
    }
    STATE.lock().kill = Some(kill());
    let outcome = tick();
    let mut state = STATE.lock();
    state.kill = None;
    (outcome, state.sprung.take())
}
