//! Models one key as a register: the state that each call requires, and the state that it leaves.
//!
//! A register holds a value or nothing. A step is a transaction on one key: its comparisons, the operations on both
//! branches, and their results. Revisions and versions are ignored, so this judge is independent of the oracle.
//! Comparing a revision with 0 is treated as a test for whether the key exists.

use super::search::State;
use crate::record::call::{Act, Answer, Call, Compare, Done, Found, Pair, Relation, Target};
use crate::record::operation::{Operation, Outcome};
use rustc_hash::FxHashMap;

/// The state of a key that doesn't exist.
pub const ABSENT: State = 0;

/// Interned values.
#[derive(Debug, Default)]
pub struct Values<'a> {
    /// Set if the store doesn't reliably report the value that a write replaced.
    pub ignores_previous: bool,
    numbers: FxHashMap<&'a str, State>,
    names: Vec<&'a str>,
}

impl<'a> Values<'a> {
    fn intern(&mut self, value: &'a str) -> State {
        let next = State::try_from(self.names.len() + 1).unwrap_or(State::MAX);
        let names = &mut self.names;
        *self.numbers.entry(value).or_insert_with(|| {
            names.push(value);
            next
        })
    }

    fn pair(&mut self, pair: Option<&'a Pair>) -> State {
        pair.map_or(ABSENT, |pair| self.intern(&pair.value))
    }

    pub fn name(&self, state: State) -> Option<&'a str> {
        let at = usize::try_from(state).ok()?.checked_sub(1)?;
        self.names.get(at).copied()
    }
}

/// One call, as an operation on the register.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Step {
    compares: Vec<Test>,
    /// Whether the comparisons held. `None` if there was no response.
    succeeded: Option<bool>,
    then: Vec<MicroOp>,
    otherwise: Vec<MicroOp>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Test {
    Value(Relation, State),
    IsThere(bool),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct MicroOp {
    /// The state before the operation, if the response reported it.
    saw: Option<State>,
    /// The state after the operation, if it writes.
    writes: Option<State>,
}

impl Step {
    /// The state after this step, or `None` if the step can't run in `state`.
    pub fn apply(&self, state: State, values: &Values<'_>) -> Option<State> {
        let holds = self.compares.iter().all(|test| test.holds(state, values));
        if self.succeeded.is_some_and(|told| told != holds) {
            return None;
        }
        let acts = if holds { &self.then } else { &self.otherwise };
        acts.iter().try_fold(state, |state, act| {
            let fits = act.saw.is_none_or(|saw| saw == state);
            fits.then(|| act.writes.unwrap_or(state))
        })
    }

    /// Whether the step overwrites the register without observing it, so that its result is the same in every state.
    pub fn hides(&self) -> bool {
        let first = self.then.first();
        let writes_unseen = first.is_some_and(|act| act.saw.is_none() && act.writes.is_some());
        self.compares.is_empty() && writes_unseen
    }

    /// The states that the step can write.
    pub fn written(&self) -> impl Iterator<Item = State> + '_ {
        let otherwise = self.succeeded != Some(true);
        let then = self.succeeded != Some(false);
        let acts = self.then.iter().filter(move |_| then);
        let acts = acts.chain(self.otherwise.iter().filter(move |_| otherwise));
        acts.filter_map(|act| act.writes)
    }

    /// The state that the step observed before it wrote, if the response reveals it.
    pub fn found(&self) -> Option<State> {
        let acts = match self.succeeded? {
            true => &self.then,
            false => &self.otherwise,
        };
        let first = acts.first().and_then(|act| act.saw);
        first.or_else(|| {
            let equal = self.compares.iter().find_map(|test| match test {
                Test::Value(Relation::Equal, value) => Some(*value),
                Test::IsThere(false) => Some(ABSENT),
                _ => None,
            });
            equal.filter(|_| self.succeeded == Some(true))
        })
    }

    /// Returns the same write without what its response revealed about the previous state. The result is less
    /// constrained, so a history that has no valid order with it has none with the original step either.
    #[must_use]
    pub fn without_observations(&self) -> Self {
        let last = self.written().last();
        match (self.succeeded, last) {
            (Some(_), Some(writes)) => Self {
                succeeded: Some(true),
                then: vec![MicroOp {
                    saw: None,
                    writes: Some(writes),
                }],
                ..Self::default()
            },
            _ => self.clone(),
        }
    }

    /// Whether the response depends on the state but doesn't reveal it.
    pub fn is_blind(&self) -> bool {
        self.succeeded.is_some() && !self.compares.is_empty() && self.found().is_none()
    }
}

impl Test {
    fn holds(self, state: State, values: &Values<'_>) -> bool {
        match self {
            Self::IsThere(wanted) => wanted == (state != ABSENT),
            Self::Value(relation, value) => {
                if state == ABSENT {
                    return false;
                }
                match relation {
                    Relation::Equal => state == value,
                    Relation::NotEqual => state != value,
                    Relation::Greater => values.name(state) > values.name(value),
                    Relation::Less => values.name(state) < values.name(value),
                }
            }
        }
    }
}

/// The single key that a call touches. `None` if it touches several keys or none, or can read an old state.
pub fn only_key(call: &Call) -> Option<&str> {
    match call {
        Call::Range(range) => {
            let now = range.end.is_none() && range.revision == 0 && !range.serializable;
            now.then_some(range.key.as_str())
        }
        Call::Txn(txn) => {
            let acts = txn.then.iter().chain(&txn.otherwise).map(|act| match act {
                Act::Put { key, .. } => Some(key.as_str()),
                Act::Get(range) | Act::Delete(range) => {
                    let now = range.end.is_none() && range.revision == 0;
                    now.then_some(range.key.as_str())
                }
            });
            let compares = txn
                .compares
                .iter()
                .map(|compare| Some(compare.key.as_str()));
            let mut keys = compares.chain(acts);
            let first = keys.next()??;
            keys.all(|key| key == Some(first)).then_some(first)
        }
        Call::Compact { .. }
        | Call::Grant { .. }
        | Call::Revoke { .. }
        | Call::KeepAlive { .. }
        | Call::Acquire { .. }
        | Call::Change(_)
        | Call::LogIn { .. } => None,
    }
}

/// Converts an operation on one key to a step. `None` if the register model doesn't cover it.
pub fn step<'a>(operation: &'a Operation, values: &mut Values<'a>) -> Option<Step> {
    match (&operation.call, &operation.outcome) {
        (Call::Range(_), Outcome::Ok { answer, .. }) => {
            let Answer::Range(found) = answer else {
                return None;
            };
            let saw = MicroOp {
                saw: Some(values.pair(found.kvs.first())),
                writes: None,
            };
            Some(Step {
                succeeded: Some(true),
                then: vec![saw],
                ..Step::default()
            })
        }
        (Call::Txn(txn), outcome) => {
            let told = match outcome {
                Outcome::Ok {
                    answer: Answer::Txn { succeeded, done },
                    ..
                } => Some((*succeeded, done.as_slice())),
                Outcome::Unknown(_) if txn.writes() => None,
                _ => return None,
            };
            let compares = txn.compares.iter().map(|one| test(one, values));
            let compares = compares.collect::<Option<Vec<Test>>>()?;
            let of = |branch: bool| {
                let done = told.filter(|(succeeded, _)| *succeeded == branch);
                done.map(|(_, done)| done)
            };
            Some(Step {
                compares,
                succeeded: told.map(|(succeeded, _)| succeeded),
                then: micro_ops(&txn.then, of(true), values),
                otherwise: micro_ops(&txn.otherwise, of(false), values),
            })
        }
        _ => None,
    }
}

fn test<'a>(compare: &'a Compare, values: &mut Values<'a>) -> Option<Test> {
    match &compare.target {
        Target::Value(value) => Some(Test::Value(compare.relation, values.intern(value))),
        Target::ModRevision(0) | Target::CreateRevision(0) | Target::Version(0) => {
            match compare.relation {
                Relation::Equal => Some(Test::IsThere(false)),
                Relation::NotEqual | Relation::Greater => Some(Test::IsThere(true)),
                Relation::Less => None,
            }
        }
        Target::ModRevision(_) | Target::CreateRevision(_) | Target::Version(_) => None,
    }
}

fn micro_ops<'a>(
    acts: &'a [Act],
    done: Option<&'a [Done]>,
    values: &mut Values<'a>,
) -> Vec<MicroOp> {
    let first = |found: &'a Found| found.kvs.first();
    let mut micro_ops = Vec::with_capacity(acts.len());
    for (at, act) in acts.iter().enumerate() {
        let saw = done
            .and_then(|done| done.get(at))
            .and_then(|done| match done {
                Done::Get(found) => Some(values.pair(first(found))),
                _ if values.ignores_previous => None,
                Done::Put { previous } => Some(values.pair(previous.as_ref())),
                Done::Deleted { previous } => Some(values.pair(previous.first())),
            });
        let writes = match act {
            Act::Put { value, .. } => Some(values.intern(value)),
            Act::Get(_) => None,
            Act::Delete(_) => Some(ABSENT),
        };
        micro_ops.push(MicroOp { saw, writes });
    }
    micro_ops
}

/// Builds the writes, reads and compare-and-sets of the published histories, for testing the checker.
#[cfg(test)]
pub mod plain {
    use super::{MicroOp, Relation, State, Step, Test, Values};

    pub fn value<'a>(values: &mut Values<'a>, name: &'a str) -> State {
        values.intern(name)
    }

    pub fn read(saw: State) -> Step {
        Step {
            succeeded: Some(true),
            then: vec![MicroOp {
                saw: Some(saw),
                writes: None,
            }],
            ..Step::default()
        }
    }

    pub fn write(writes: State) -> Step {
        Step {
            succeeded: Some(true),
            then: vec![MicroOp {
                saw: None,
                writes: Some(writes),
            }],
            ..Step::default()
        }
    }

    pub fn compare_and_set(from: State, to: State, succeeded: Option<bool>) -> Step {
        Step {
            compares: vec![Test::Value(Relation::Equal, from)],
            succeeded,
            then: write(to).then,
            otherwise: Vec::new(),
        }
    }
}
