//! A copy repeated a write whose outcome it didn't know, and both attempts took effect.
//!
//! * **Intent:** each entry is meant to exist once. An entry is the value of a new key in a folder, or the text that is
//!   appended to a key. The copy's other entries in that place are all different.
//! * **Damage:** one entry was added twice, and the first attempt had no response. Putting the same key again adds nothing.
//!
//! A plain counter has no entries. The repetition of an increment looks exactly like the next increment, so it is only a hint.

use super::super::truth::Event;
use super::history::{History, Write, folder};
use super::words::{self, text};
use super::{APPLIED_TWICE, Mistake};
use lab_judges::report::proof::Step;
use std::collections::BTreeMap;

const FIX: [&str; 2] = [
    "A write that ends with a timeout or a lost connection may have been applied. Don't compute it again from new data.",
    "Give each operation an ID, and write in a transaction that creates a key for that ID only if it is missing. Then a retry is safe.",
];
/// It takes this many entries to show that they are unique.
const SAMPLES_MIN: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Place<'a> {
    Folder(&'a [u8]),
    Key(&'a [u8]),
}

type Attempt<'h, 'a> = (&'h Write<'a>, &'a Event);
/// The attempts to add each entry, by process and entry.
type Entries<'h, 'a> = BTreeMap<(usize, &'a [u8]), Vec<Attempt<'h, 'a>>>;

pub(super) fn find<'h, 'a>(history: &'h History<'a>) -> Vec<Mistake> {
    let mut writes = Vec::from_iter(history.writes.values());
    writes.sort_by_key(|it| it.call.sent);
    let mut places = BTreeMap::<Place<'a>, Entries<'h, 'a>>::new();
    let mut counters = BTreeMap::<(usize, &[u8]), Vec<Attempt<'h, 'a>>>::new();
    for write in writes {
        // A key with a lease goes away with its session, so a second one does no lasting harm.
        for change in write.changes.iter().filter(|it| it.lease == 0) {
            if let Some((place, entry)) = entry(history, change) {
                let entries = places.entry(place).or_default();
                let attempts = entries.entry((write.process(), entry)).or_default();
                attempts.push((write, change));
            }
        }
        if let [change] = write.changes {
            let attempts = counters.entry((write.process(), &change.key[..]));
            attempts.or_default().push((write, change));
        }
    }
    let places = places.iter();
    let duplicates = places.filter_map(|(place, entries)| duplicate(history, *place, entries));
    let increments = counters.values().find_map(|it| increment(history, it));
    duplicates.chain(increments).collect()
}

fn entry<'a>(history: &History<'a>, change: &'a Event) -> Option<(Place<'a>, &'a [u8])> {
    let new = &change.value[..];
    if change.is_creation() {
        return (!new.is_empty()).then(|| (Place::Folder(folder(&change.key)), new));
    }
    let old = &history.before(change)?.value[..];
    let added = new.len().checked_sub(old.len()).filter(|it| *it > 0)?;
    let shared = old.iter().zip(new).take_while(|(a, b)| a == b).count();
    let is_insertion = old[shared..] == new[shared + added..];
    is_insertion.then(|| (Place::Key(&change.key), &new[shared..shared + added]))
}

fn duplicate(
    history: &History<'_>,
    place: Place<'_>,
    entries: &Entries<'_, '_>,
) -> Option<Mistake> {
    let mut retries = Vec::new();
    for ((_, entry), attempts) in entries {
        for &[first, second] in attempts.array_windows() {
            let (from, to) = (first.0.call.sent, second.0.call.sent);
            match first.0.call.seen {
                None if first.0.revision != second.0.revision => {
                    retries.push((*entry, first, second));
                }
                // A frozen copy can time out before it looks at the response.
                Some(_) if from < to && history.was_struck(first.0.copy(), from, to) => {}
                _ => return None,
            }
        }
    }
    if entries.len() < SAMPLES_MIN {
        return None;
    }
    retries.retain(|(_, first, second)| !is_undone(history, entries, *first, *second));
    // If the same key is created again after another copy has consumed it, the consumer may recognize it.
    let is_twice = |first: Attempt<'_, '_>, second: Attempt<'_, '_>| {
        matches!(place, Place::Key(_)) || first.1.key != second.1.key
    };
    retries.sort_by_key(|it| (!is_twice(it.1, it.2), it.1.0.revision));
    let &(entry, first, second) = retries.first()?;
    let (copy, key) = (first.0.copy(), text(&first.1.key));
    let entry = text(entry);
    let what = match place {
        Place::Key(_) => format!("appended {} to {key} twice", entry.trim_matches([',', ' '])),
        Place::Folder(_) if is_twice(first, second) => {
            format!(
                "stored {entry} twice, as {key} and as {}",
                text(&second.1.key)
            )
        }
        Place::Folder(_) => format!("created {key} again after another copy had deleted it"),
    };
    Some(Mistake {
        name: APPLIED_TWICE,
        is_proven: is_twice(first, second),
        sentence: format!(
            "Copy {copy} {what}, because it repeated a write whose outcome was unknown."
        ),
        fix: FIX,
        steps: steps(first, second),
        revisions: Vec::new(),
    })
}

/// Whether the process has itself removed one of the two entries.
fn is_undone(
    history: &History<'_>,
    entries: &Entries<'_, '_>,
    first: Attempt<'_, '_>,
    second: Attempt<'_, '_>,
) -> bool {
    let process = first.0.process();
    let removal = |added: &Event| {
        let mut later = history.after(added).iter();
        let removal = later.find(|it| it.is_delete || it.value.len() < added.value.len())?;
        history.author(removal).filter(|it| it.process() == process)
    };
    // A process that removes other entries too is a consumer, so it has probably processed both.
    let mut singles = entries.values().filter(|it| it.len() == 1);
    match singles.any(|it| removal(it[0].1).is_some()) {
        true => removal(first.1).is_some_and(|it| it.revision <= second.0.revision),
        false => removal(first.1).or(removal(second.1)).is_some(),
    }
}

/// An increment with an unknown outcome, and another one sooner than usual. `attempts` are one process's writes of one key.
fn increment(history: &History<'_>, attempts: &[Attempt<'_, '_>]) -> Option<Mistake> {
    let number = |it: &Event| str::from_utf8(&it.value).ok()?.parse::<i64>().ok();
    let step = |it: &Event| number(it)?.checked_sub(number(history.before(it)?)?);
    let pairs = || attempts.array_windows().map(|&[first, next]| (first, next));
    let mut pauses = Vec::from_iter(pairs().map(|(a, b)| b.0.call.sent - a.0.call.sent));
    pauses.sort_unstable();
    let usual = *pauses.get(pauses.len() / 2)?;
    let (first, second) = pairs().find(|(first, next)| {
        let failed = first.0.call.failed.as_ref().map(|it| it.0);
        let has_read = history.basis(next.0, &next.1.key);
        failed.is_some_and(|it| next.0.call.sent.saturating_sub(it) < usual / 2)
            && has_read.is_some_and(|it| it.revision >= first.0.revision)
            && step(first.1).is_some_and(|it| it != 0 && Some(it) == step(next.1))
    })?;
    (attempts.len() >= SAMPLES_MIN).then(|| Mistake {
        name: APPLIED_TWICE,
        is_proven: false,
        sentence: format!(
            "Copy {} changed the counter {} again right after an unknown outcome. If that was a retry, it counted twice. \
             Use --check to find out.",
            first.0.copy(),
            text(&first.1.key)
        ),
        fix: FIX,
        steps: steps(first, second),
        revisions: Vec::new(),
    })
}

fn steps(first: Attempt<'_, '_>, second: Attempt<'_, '_>) -> Vec<Step> {
    let failure = first.0.call.failed.iter().map(|(at, error)| {
        let said = format!("gets no response: {}.", text(error.kind.as_bytes()));
        words::moment(Some(first.0.copy()), *at, said)
    });
    let attempts = [
        words::write(first.0, first.1, "It takes effect."),
        words::offending(words::write(second.0, second.1, "It takes effect too.")),
    ];
    attempts.into_iter().chain(failure).collect()
}
