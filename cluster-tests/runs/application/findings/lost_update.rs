//! A copy computed a key's value from an older one, and so erased another copy's update.
//!
//! * **Intent:** the key accumulates. Nearly every write has a number or a length that is a step beyond the value that its
//!   copy had last seen. That rules out keys for which the last writer wins, even if their writers read them first.
//! * **Damage:** a write replaced an update that its copy hadn't seen. If the steps vary in size, the value could be a
//!   clock, so the next write must also have continued from the lower value.

use super::super::truth::Event;
use super::history::{History, Sighting, Write};
use super::words::{self, text};
use super::{LOST_UPDATE, Mistake};
use quorate_proto::etcdserverpb::Compare;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget};
use std::collections::{BTreeMap, BTreeSet};

const FIX: [&str; 2] = [
    "Write in a transaction that compares the key's mod revision with the one that you read.",
    "If the comparison fails, read the key and compute the value again. client.update() in Rust and concurrency.NewSTM in Go do both.",
];
/// A pattern needs this many writes that follow another process's write.
const SAMPLES_MIN: usize = 6;
/// Larger numbers are probably times or IDs.
const NUMBER_MAX: i64 = 1_000_000_000;

/// What can grow in a value: its length, its number of words, the sum of its numbers, and each of its first numbers.
type Sizes = [Option<i64>; 7];

/// A put, and the state of its key that its process knew.
struct Update<'h, 'a> {
    write: &'h Write<'a>,
    change: &'a Event,
    sighting: Sighting<'a>,
    basis: &'a Event,
    from: Sizes,
    to: Sizes,
}

/// How a key accumulates.
#[derive(Clone, Copy)]
struct Pattern {
    /// The index in [`Sizes`].
    size: usize,
    /// 1 or -1.
    direction: i64,
    step: Option<i64>,
}

pub(super) fn find(history: &History<'_>, explained: &BTreeSet<i64>) -> Vec<Mistake> {
    let keys = history.keys.values().filter(|it| it.len() > SAMPLES_MIN);
    keys.filter_map(|changes| of_key(history, changes, explained))
        .collect()
}

fn of_key<'a>(
    history: &History<'a>,
    changes: &[&'a Event],
    explained: &BTreeSet<i64>,
) -> Option<Mistake> {
    let updates = Vec::from_iter(changes.iter().filter_map(|it| Update::of(history, it)));
    let is_foreign = |it: &&Update<'_, '_>| {
        let author = history.author(it.basis);
        author.is_none_or(|author| author.process() != it.write.process())
    };
    let samples = Vec::from_iter(updates.iter().filter(is_foreign));
    if samples.len() < SAMPLES_MIN {
        return None;
    }
    let patterns = (0..Sizes::default().len()).filter_map(|size| Pattern::of(&samples, size));
    let patterns = Vec::from_iter(patterns);
    let races = updates.iter().enumerate().filter_map(|(at, update)| {
        let erased = history.before(update.change)?;
        let victim = history.author(erased)?;
        let is_race = erased.revision > update.basis.revision
            && !erased.is_delete
            && victim.process() != update.write.process()
            && !update.write.compares_of(&erased.key).any(detects_changes)
            && !explained.contains(&update.write.revision)
            && !explained.contains(&erased.revision);
        is_race.then(|| (update, erased, victim, updates.get(at + 1)))
    });
    let (proven, doubtful): (Vec<_>, Vec<_>) = races.partition(|(update, erased, _, next)| {
        let mut patterns = patterns.iter();
        patterns.any(|it| it.shows_loss(update, erased, *next))
    });
    let is_proven = !proven.is_empty();
    let mut races = if is_proven { proven } else { doubtful };
    if !is_proven {
        let read_first = updates.iter().filter(|it| it.sighting.read.is_some());
        let is_habit = is_most(read_first.count(), updates.len());
        races.retain(|(update, erased, ..)| is_habit && update.change.value != erased.value);
    }
    let &(update, erased, victim, _) = races.first()?;
    let (copy, seen) = (update.write.copy(), words::pair(update.basis));
    let learned = match update.sighting.read {
        Some(read) => words::call(read, format!("reads {seen}.")),
        None => words::moment(
            Some(copy),
            update.sighting.at,
            format!("learns that {seen}."),
        ),
    };
    let remark = format!("It hasn't seen copy {}'s write.", victim.copy());
    let steps = vec![
        learned,
        words::write(victim, erased, ""),
        words::offending(words::write(update.write, update.change, &remark)),
    ];
    let sentence = format!(
        "Copy {copy} read {seen} and put {} without comparing the key, which overwrote copy {}'s {}. {}",
        text(&update.change.value),
        victim.copy(),
        text(&erased.value),
        match is_proven {
            true => format!("An update was lost {}.", words::times(races.len())),
            false => "If the new value depends on the old one, an update was lost.".to_owned(),
        }
    );
    Some(Mistake {
        name: LOST_UPDATE,
        is_proven,
        sentence,
        fix: FIX,
        steps,
        revisions: races.iter().map(|it| it.0.write.revision).collect(),
    })
}

/// Whether a comparison checks more than that its key exists.
fn detects_changes(compare: &Compare) -> bool {
    compare.target() != CompareTarget::Create && compare.result() != CompareResult::Greater
}

/// A few exceptions are allowed, because a process with several tasks can know more than the task that writes.
fn is_most(count: usize, all: usize) -> bool {
    count * 10 >= all * 9
}

fn sizes(value: &[u8]) -> Sizes {
    let text = String::from_utf8_lossy(value);
    // A date, an address or a name such as copy-1 is one word, so its digits are not a number.
    let words = text.split(|it: char| !it.is_alphanumeric() && !".:-_".contains(it));
    let words = words.map(|it| it.trim_matches([':', '.']));
    let words = Vec::from_iter(words.filter(|it| !it.is_empty()));
    let numbers = words.iter().filter_map(|it| it.parse::<i64>().ok());
    let numbers = Vec::from_iter(numbers.filter(|it| (-NUMBER_MAX..NUMBER_MAX).contains(it)));
    std::array::from_fn(|at| match at {
        0 => i64::try_from(value.len()).ok(),
        1 => i64::try_from(words.len()).ok(),
        2 => numbers.iter().copied().reduce(i64::saturating_add),
        _ => numbers.get(at - 3).copied(),
    })
}

impl<'h, 'a> Update<'h, 'a> {
    fn of(history: &'h History<'a>, change: &'a Event) -> Option<Self> {
        let write = history.author(change).filter(|_| !change.is_delete)?;
        let sighting = history.basis(write, &change.key)?;
        let basis = history.as_of(&change.key, sighting.revision)?;
        (!basis.is_delete).then(|| Self {
            write,
            change,
            sighting,
            basis,
            from: sizes(&basis.value),
            to: sizes(&change.value),
        })
    }

    fn step(&self, size: usize) -> Option<i64> {
        Some(self.to[size]? - self.from[size]?)
    }
}

impl Pattern {
    fn of(samples: &[&Update<'_, '_>], size: usize) -> Option<Self> {
        let usual = |class: fn(i64) -> i64| {
            let mut counts = BTreeMap::<i64, usize>::new();
            for step in samples.iter().filter_map(|it| it.step(size)) {
                *counts.entry(class(step)).or_default() += 1;
            }
            let mut counts = counts.into_iter();
            let found = counts.find(|(class, count)| *class != 0 && is_most(*count, samples.len()));
            found.map(|it| it.0)
        };
        Some(Self {
            size,
            direction: usual(i64::signum)?,
            step: usual(|step| step),
        })
    }

    fn shows_loss(
        self,
        update: &Update<'_, '_>,
        erased: &Event,
        next: Option<&Update<'_, '_>>,
    ) -> bool {
        let height = |sizes: &Sizes| sizes[self.size].map(|it| it * self.direction);
        let heights = [&update.from, &update.to, &sizes(&erased.value)].map(height);
        let [Some(from), Some(to), Some(lost)] = heights else {
            return false;
        };
        let stays_lower = next.is_some_and(|next| {
            next.basis.revision == update.change.revision
                && height(&next.to).is_some_and(|it| to < it && it < lost)
        });
        from < to && from < lost && (update.step(self.size) == self.step || stays_lower)
    }
}
