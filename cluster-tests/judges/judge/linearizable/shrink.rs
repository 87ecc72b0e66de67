//! Minimizes a history that has no valid order.
//!
//! Operations are removed ([`crate::shrink`]) as long as the rest still has no valid order. That rule alone would
//! mislead, because any read looks wrong without the write of its value. So a write is removed only if no remaining
//! operation saw its value at a time when that value could have been the latest, in any order of the full history. With
//! this restriction, the reduced history would have a valid order if the full history had one. The reduced history
//! therefore proves that the full history has no valid order.
//!
//! The previous value in a write's response ties each write to the one before. That information is discarded first,
//! wherever the history still has no valid order without it.

use super::search::{Calls, Outcome, Span, State, search};
use super::{ABSENT, Register, Step};
use crate::shrink::Shrinking;

/// The maximum number of steps in one search. `TRIES` is the maximum number of searches.
const TRY_BUDGET: u64 = 200_000;
const TRIES: usize = 3000;

/// Returns the smallest non-linearizable set of steps that it can find, in invocation order. The set contains `stuck`.
pub fn shrink(register: &Register<'_>, stuck: usize) -> Vec<usize> {
    let end = register.spans.get(stuck).map_or(u64::MAX, |span| span.1);
    let mut kept: Vec<usize> = (0..register.steps.len())
        .filter(|step| register.spans.get(*step).is_some_and(|span| span.0 <= end))
        .collect();
    if !is_illegal(register, &register.steps, &kept) {
        kept = (0..register.steps.len()).collect();
    }
    let mut steps = register.steps.clone();
    let mut tries = 0;
    drop_observations(register, &mut steps, &kept, &mut tries);
    let half = kept.len().div_ceil(2);
    let mut shrinking = Shrinking::new(kept, half);
    while let Some(fewer) = shrinking.candidate().filter(|_| tries < TRIES) {
        tries += 1;
        let fails = shrinking
            .left_out()
            .all(|step| goes_unnoticed(register, &steps, *step, &fewer))
            && is_illegal(register, &steps, &fewer);
        if fails {
            shrinking.accept(fewer);
        } else {
            shrinking.reject();
        }
    }
    shrinking.into_items()
}

fn drop_observations(
    register: &Register<'_>,
    steps: &mut Vec<Step>,
    kept: &[usize],
    tries: &mut usize,
) {
    let mut size = kept.len();
    while size > 0 && *tries < TRIES / 3 {
        for part in kept.chunks(size) {
            *tries += 1;
            let mut fewer = steps.clone();
            for at in part {
                if let Some(step) = fewer.get_mut(*at) {
                    *step = step.without_observations();
                }
            }
            if fewer != *steps && is_illegal(register, &fewer, kept) {
                *steps = fewer;
            }
        }
        size /= 2;
    }
}

fn is_illegal(register: &Register<'_>, steps: &[Step], kept: &[usize]) -> bool {
    let spans: Vec<Span> = kept
        .iter()
        .filter_map(|step| register.spans.get(*step).copied())
        .collect();
    let apply = |call: usize, state: State| {
        let step = steps.get(*kept.get(call)?)?;
        step.apply(state, &register.values)
    };
    let calls = Calls {
        spans: &spans,
        twins: &[],
        hides: &[],
        initial: ABSENT,
        apply: &apply,
    };
    let mut budget = TRY_BUDGET;
    matches!(search(calls, &mut budget), Outcome::Illegal { .. })
}

/// Whether no operation in `rest` can have seen what `step` wrote.
fn goes_unnoticed(register: &Register<'_>, steps: &[Step], step: usize, rest: &[usize]) -> bool {
    let (Some(one), Some(span)) = (steps.get(step), register.spans.get(step)) else {
        return true;
    };
    one.written().all(|value| {
        // Keep at least one write of each value that is read. The proof doesn't need it, but the report shows it with
        // the read.
        let mut others = rest.iter().filter_map(|other| steps.get(*other));
        let origin = value == ABSENT || others.any(|other| other.written().any(|one| one == value));
        rest.iter().all(|other| {
            let seen = steps
                .get(*other)
                .is_some_and(|other| other.is_blind() || other.found() == Some(value));
            let when = register.spans.get(*other).copied().unwrap_or_default();
            !seen
                || origin && (when.1 < span.0 || is_overwritten(register, steps, rest, *span, when))
        })
    })
}

/// Whether some write in `rest` starts after `write` ends and ends before `read` starts.
fn is_overwritten(
    register: &Register<'_>,
    steps: &[Step],
    rest: &[usize],
    write: Span,
    read: Span,
) -> bool {
    rest.iter().any(|other| {
        let span = register.spans.get(*other).copied().unwrap_or_default();
        let writes = steps.get(*other).is_some_and(always_writes);
        writes && write.1 < span.0 && span.1 < read.0
    })
}

fn always_writes(step: &Step) -> bool {
    step.written().next().is_some()
}
