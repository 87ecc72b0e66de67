//! Counts the coverage marks that members reach, and springs the [traps](Trap) at them.
//!
//! The state is global, because the product reports a mark without any context. A process runs only one simulation, and only
//! one member at a time.

use crate::schedule::marks::Trap;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// Ends the running member's disk and network.
pub(super) type Kill = Box<dyn FnOnce() + Send>;

struct State {
    counts: BTreeMap<&'static str, u64>,
    is_counting: bool,
    traps: Vec<Trap>,
    kill: Option<Kill>,
    sprung: Option<Trap>,
}

static STATE: Mutex<State> = Mutex::new(State {
    counts: BTreeMap::new(),
    is_counting: true,
    traps: Vec::new(),
    kill: None,
    sprung: None,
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
    } else if let Some(kill) = state.kill.take() {
        state.sprung = Some(state.traps.remove(at));
        drop(state);
        kill();
    }
}

/// How often each mark has been reached.
pub fn counts() -> BTreeMap<String, u64> {
    let state = STATE.lock();
    let counts = state.counts.iter();
    counts
        .map(|(mark, count)| ((*mark).to_owned(), *count))
        .collect()
}

/// Every run ends with a shutdown, so the marks that it reaches say nothing about the run's faults.
pub(super) fn stop_counting() {
    STATE.lock().is_counting = false;
}

pub(super) fn set_traps(traps: &[Trap]) {
    STATE.lock().traps = traps.to_vec();
}

pub(super) fn has_trap(mark: &str) -> bool {
    STATE.lock().traps.iter().any(|trap| trap.mark == mark)
}

/// Runs a member's `tick`. If it springs a trap, the function from `kill` is called at once, and the trap is returned.
pub(super) fn with_traps<T>(
    kill: impl FnOnce() -> Kill,
    tick: impl FnOnce() -> T,
) -> (T, Option<Trap>) {
    if STATE.lock().traps.is_empty() {
        return (tick(), None);
    }
    STATE.lock().kill = Some(kill());
    let outcome = tick();
    let mut state = STATE.lock();
    state.kill = None;
    (outcome, state.sprung.take())
}
