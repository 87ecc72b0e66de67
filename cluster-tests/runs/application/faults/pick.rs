//! Picks the next fault from what the program does. The same seed and the same habits give the same faults.

use super::super::transcript::StrikeKind;
use super::habits::Target;
use std::hash::{DefaultHasher, Hash, Hasher as _};

/// A fault, and the shape of the write or watch that it is aimed at.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Aim {
    pub(super) kind: StrikeKind,
    pub(super) shape: String,
}

/// The turn in which a kind is first due, and the number of turns until it is due again.
///
/// The aimed faults come first, because they find the most. Those that take little time come more often, so that they
/// reach every kind of write.
fn rhythm(kind: StrikeKind) -> (usize, usize) {
    match kind {
        StrikeKind::LoseResponse => (0, 2),
        StrikeKind::DelayWrite => (0, 3),
        StrikeKind::FreezeHolder | StrikeKind::CompactWatch => (0, 6),
        StrikeKind::FreezeCopy | StrikeKind::KillCopy | StrikeKind::IsolateCopy => (5, 12),
    }
}

/// A random number that depends only on its arguments.
pub(super) fn draw(seed: u64, what: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    (seed, what).hash(&mut hasher);
    hasher.finish()
}

/// Picks among the kinds that have a target. `done` has the faults so far.
pub(super) fn pick(seed: u64, choices: &[(StrikeKind, Vec<Target>)], done: &[Aim]) -> Option<Aim> {
    let possible = choices.iter().filter(|it| !it.1.is_empty());
    let (kind, targets) = possible.min_by_key(|(kind, _)| {
        let (first, period) = rhythm(*kind);
        let turn = first + period * done.iter().filter(|it| it.kind == *kind).count();
        (turn, draw(seed, (turn, kind.name())))
    })?;
    Some(aim(seed, *kind, targets, done))
}

/// Aims at the most promising target. Each hit makes a target less promising, so that the others get their turn.
pub(super) fn aim(seed: u64, kind: StrikeKind, targets: &[Target], done: &[Aim]) -> Aim {
    let best = targets.iter().min_by_key(|target| {
        let is_same = |it: &&Aim| it.kind == kind && it.shape == target.shape;
        let hits = done.iter().filter(is_same).count();
        (target.rank + 2 * hits, draw(seed, &target.shape))
    });
    let shape = best.map(|it| it.shape.clone()).unwrap_or_default();
    Aim { kind, shape }
}
