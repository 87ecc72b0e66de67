//! Checks linearizability: each key behaves as if its operations ran one at a time, each at some moment between its
//! request and its response.
//!
//! This judge uses only requests, responses and timestamps, and ignores revisions. Keys are independent objects, so a
//! history is linearizable exactly if each key's history is (Herlihy and Wing's locality, or P-compositionality). Each
//! key is therefore searched separately.
//!
//! A write with an unknown outcome can take effect at any time after it was sent, or never. Such writes make the search
//! space grow exponentially. So such a write is dropped if no read saw its value, because any valid order is still
//! valid without it.
//!
//! Reads of several keys or of old revisions are left to the oracle. Dropping a read can't cause a false alarm. A key
//! isn't a register, and is skipped entirely, if it was ever written together with another key, with a lease, or under
//! a revision comparison.
//!
//! The search budget counts steps rather than time, so the verdict is reproducible. Exceeding it gives *unknown*, which
//! fails the run. A failing history is minimized before it is reported ([`shrink`]), so a stale read among ten thousand
//! operations is shown with two or three of them.
//!
//! | file | contents |
//! |---|---|
//! | [`register`] | the model: how a call reads and changes its key |
//! | [`search`] | the search for a valid order, after Wing, Gong and Lowe |
//! | [`shrink`] | minimizes a history that has no valid order |

pub mod register;
pub mod search;
pub mod shrink;

use super::case::Case;
use super::finding::{Finding, Violation};
use super::lock_queue::is_queued;
use crate::feature::Feature;
use crate::record::call::{Act, Call};
use crate::record::operation::{Operation, Outcome};
use register::{ABSENT, Step, Values};
use rustc_hash::FxHashSet;
use search::{Calls, Span, State};
use std::collections::BTreeMap;

pub const NAME: &str = "linearizable";
const PROMISE: &str =
    "Every read returns the latest value, as if there were a single copy of the data.";

/// The search budgets in steps: `KEY_BUDGET` for one key, and `BUDGET` for all keys together. Ten million steps take
/// about a second in a release build. A correct history needs a few steps per operation.
const KEY_BUDGET: u64 = 20_000_000;
const BUDGET: u64 = 100_000_000;

/// The maximum number of failing keys to report.
const SHOWN: usize = 5;

pub fn judge(case: &Case<'_>) -> Vec<Finding> {
    vec![find(case, KEY_BUDGET, BUDGET)]
}

fn find(case: &Case<'_>, key_budget: u64, mut budget: u64) -> Finding {
    let ignores_previous = case
        .recording
        .about
        .lacks
        .contains(&Feature::PreviousValues);
    let registers = registers(&case.recording.operations, ignores_previous);
    let evaluated = registers.values().map(|one| one.steps.len() as u64).sum();
    if evaluated == 0 {
        return Finding::not_applicable(NAME, PROMISE, "no key was used as a register");
    }
    let mut violations = Vec::new();
    let mut over = Vec::new();
    let mut most = 0.0_f64;
    for (key, register) in &registers {
        let allowed = key_budget.min(budget);
        let mut left = allowed;
        let outcome = register.search(&mut left);
        let used = allowed - left;
        budget -= used;
        most = most.max(used as f64 / register.steps.len().max(1) as f64);
        match outcome {
            search::Outcome::Legal => {}
            search::Outcome::OverBudget => over.push((*key).to_owned()),
            search::Outcome::Illegal { longest, stuck } => {
                if violations.len() < SHOWN {
                    violations.push(register.violation(case, key, &longest, stuck));
                }
            }
        }
    }
    let summary = format!("{evaluated} operations on {} keys", registers.len());
    if violations.is_empty() && !over.is_empty() {
        let why = format!(
            "the search gave up after {key_budget} steps on {}",
            over.join(", ")
        );
        return Finding::unknown(NAME, PROMISE, evaluated, why);
    }
    let margin = format!("at most {most:.1} search steps per operation");
    Finding::of(NAME, PROMISE, evaluated, summary, violations).with_margin(margin)
}

/// The history of one key.
#[derive(Debug, Default)]
pub struct Register<'a> {
    values: Values<'a>,
    steps: Vec<Step>,
    spans: Vec<Span>,
    /// Each step's operation number in the recording.
    numbers: Vec<usize>,
}

/// The history of each key that is a register. Steps are in invocation order.
fn registers(operations: &[Operation], ignores_previous: bool) -> BTreeMap<&str, Register<'_>> {
    let mut registers: BTreeMap<&str, Register<'_>> = BTreeMap::new();
    let mut non_registers = NonRegisterKeys::default();
    let mut by_time: Vec<(usize, &Operation)> = operations.iter().enumerate().collect();
    by_time.sort_by_key(|(_, operation)| operation.invoked);
    for (number, operation) in by_time {
        if matches!(operation.outcome, Outcome::Refused(_)) {
            continue;
        }
        let leases = non_registers.note_leases(&operation.call);
        let step = register::only_key(&operation.call)
            .filter(|_| !leases)
            .and_then(|key| {
                let register = registers.entry(key).or_default();
                register.values.ignores_previous = ignores_previous;
                let step = register::step(operation, &mut register.values)?;
                register.steps.push(step);
                register
                    .spans
                    .push((operation.invoked, operation.settled()));
                register.numbers.push(number);
                Some(())
            });
        if step.is_none() {
            non_registers.note(&operation.call);
        }
    }
    registers.retain(|key, register| {
        !non_registers.covers(key)
            && register
                .steps
                .iter()
                .any(|step| step.written().next().is_some())
    });
    for register in registers.values_mut() {
        register.drop_unobserved_writes();
    }
    registers
}

/// Keys that were written in ways that the register model doesn't cover.
#[derive(Default)]
struct NonRegisterKeys<'a> {
    keys: FxHashSet<&'a str>,
    ranges: Vec<&'a crate::record::call::Range>,
}

impl<'a> NonRegisterKeys<'a> {
    fn note_leases(&mut self, call: &'a Call) -> bool {
        let Call::Txn(txn) = call else { return false };
        let mut any = false;
        for act in txn.then.iter().chain(&txn.otherwise) {
            if let Act::Put { key, lease, .. } = act
                && *lease != 0
            {
                self.keys.insert(key);
                any = true;
            }
        }
        any
    }

    fn note(&mut self, call: &'a Call) {
        let Call::Txn(txn) = call else { return };
        for act in txn.then.iter().chain(&txn.otherwise) {
            match act {
                Act::Put { key, .. } => {
                    self.keys.insert(key);
                }
                Act::Delete(range) if !self.ranges.contains(&range) => self.ranges.push(range),
                Act::Delete(_) | Act::Get(_) => {}
            }
        }
    }

    fn covers(&self, key: &str) -> bool {
        // Lock and Campaign put these keys, with a lease.
        is_queued(key)
            || self.keys.contains(key)
            || self.ranges.iter().any(|range| range.contains(key))
    }
}

impl Register<'_> {
    fn search(&self, budget: &mut u64) -> search::Outcome {
        let apply = |call: usize, state: State| self.steps.get(call)?.apply(state, &self.values);
        let hides: Vec<bool> = self.steps.iter().map(Step::hides).collect();
        let calls = Calls {
            spans: &self.spans,
            twins: &self.twins(),
            hides: &hides,
            initial: ABSENT,
            apply: &apply,
        };
        search::search(calls, budget)
    }

    /// For each step with an unknown outcome, the previous identical step with an unknown outcome.
    fn twins(&self) -> Vec<Option<usize>> {
        let mut last: Vec<usize> = Vec::new();
        let mut twins = vec![None; self.steps.len()];
        let unanswered = self.steps.iter().zip(&self.spans).zip(&mut twins);
        for (number, ((step, (_, settled)), twin)) in unanswered.enumerate() {
            if *settled != u64::MAX {
                continue;
            }
            let same = last
                .iter_mut()
                .find(|other| self.steps.get(**other) == Some(step));
            match same {
                Some(other) => *twin = Some(std::mem::replace(other, number)),
                None => last.push(number),
            }
        }
        twins
    }

    /// Drops writes with an unknown outcome whose values appear in no response. This is safe only if every response
    /// that depends on the state also reveals it. Otherwise one of those writes could be the reason why a comparison
    /// failed.
    fn drop_unobserved_writes(&mut self) {
        if self.steps.iter().any(Step::is_blind) {
            return;
        }
        let seen: FxHashSet<State> = self.steps.iter().filter_map(Step::found).collect();
        let keep: Vec<bool> = self
            .steps
            .iter()
            .zip(&self.spans)
            .map(|(step, (_, settled))| {
                *settled != u64::MAX || step.written().any(|value| seen.contains(&value))
            })
            .collect();
        self.retain(&keep);
    }

    fn retain(&mut self, keep: &[bool]) {
        fn sift<T>(list: &mut Vec<T>, keep: &[bool]) {
            let mut keep = keep.iter();
            list.retain(|_| keep.next().copied().unwrap_or(true));
        }
        sift(&mut self.steps, keep);
        sift(&mut self.spans, keep);
        sift(&mut self.numbers, keep);
    }

    fn number(&self, step: usize) -> usize {
        self.numbers.get(step).copied().unwrap_or_default()
    }

    /// Finds an acknowledged write that proves that `step` saw a stale value. That write began after all earlier writes
    /// of the stale value had ended, and ended before `step` began.
    fn overwritten_by(&self, step: usize) -> Option<usize> {
        let found = self.steps.get(step)?.found()?;
        let (sent, answered) = *self.spans.get(step)?;
        let steps = || self.steps.iter().zip(&self.spans).enumerate();
        let sources = steps().filter(|(_, (other, span))| {
            span.0 <= answered && other.written().any(|it| it == found)
        });
        let written = sources.map(|(_, (_, span))| span.1).max();
        let written = written.or((found == ABSENT).then_some(0))?;
        let mut between = steps().filter(|(_, (_, span))| written < span.0 && span.1 < sent);
        let write = between.find(|(_, (other, _))| other.written().next().is_some());
        write.map(|(number, _)| number)
    }

    fn violation(&self, case: &Case<'_>, key: &str, longest: &[usize], stuck: usize) -> Violation {
        let few = shrink::shrink(self, stuck);
        let mut state = ABSENT;
        for call in longest {
            state = self
                .steps
                .get(*call)
                .and_then(|step| step.apply(state, &self.values))
                .unwrap_or(state);
        }
        let number = self.number(stuck);
        let offender = case.operation(number);
        let value = self.values.name(state).unwrap_or("nothing");
        let told = self.steps.get(stuck).and_then(Step::found);
        let told = told.map(|told| self.values.name(told).unwrap_or("nothing"));
        let who = offender.map_or("", |operation| operation.client.as_str());
        let node = offender.map_or(0, |operation| operation.node);
        let explanation = match (told, self.overwritten_by(stuck)) {
            (Some(told), Some(write)) => {
                let newer = self.steps[write].written().last();
                let newer = newer.and_then(|it| self.values.name(it));
                let write_text =
                    newer.map_or("a deletion".to_owned(), |it| format!("a write of {it}"));
                let gap_ms = (self.spans[stuck].0 - self.spans[write].1) as f64 / 1000.0;
                format!(
                    "{who} got {told} for {key} from n{node}, which was out of date: {write_text} had been \
                     acknowledged {gap_ms:.2} ms before the request was sent"
                )
            }
            (Some(told), None) => format!(
                "{who} got {told} for {key} from n{node}, which contradicts the other responses for that key, \
                 in whatever order the concurrent requests ran"
            ),
            (None, _) => format!(
                "n{node}'s response to {who} contradicts the other responses for {key}, in whatever order \
                 the concurrent requests ran"
            ),
        };
        let title = match (offender.map(|operation| operation.call.writes()), told) {
            (Some(false), Some(told)) => {
                format!("A read of {key} returned {told}, which cannot be the latest value")
            }
            _ => format!("No ordering of operations explains a response for {key}"),
        };
        Violation {
            title,
            explanation,
            contradicts: format!("{key} = {value} after the longest valid ordering"),
            operations: case.in_order(few.into_iter().map(|step| self.number(step)).collect()),
            offender: Some(number),
            watch: None,
            key: Some(key.to_owned()),
            at: offender.map(|operation| operation.completed),
        }
    }
}

#[cfg(test)]
#[path = "tests.rs"]
mod tests;

#[cfg(test)]
#[path = "golden.rs"]
mod golden;
