//! A write that needs a lock took effect after its copy had lost that lock.
//!
//! * **Intent:** only the lock's holders write the key, or create keys in the folder. That rules out heartbeats,
//!   registrations and the writes of other tasks.
//! * **Damage:** the write landed after the next holder had written there. A fence of any kind would have stopped it. In
//!   addition, the copy either kept writing for seconds, or replaced the next holder's value with one that mattered.

use super::super::truth::Event;
use super::history::{History, Write, folder};
use super::tenures::Tenure;
use super::words::{self, text};
use super::{Mistake, UNFENCED_WRITE};
use lab_judges::report::figures::SECOND;
use lab_judges::report::proof::Step;
use std::collections::{BTreeMap, BTreeSet};

const FIX: [&str; 2] = [
    "Write in a transaction that compares the create revision of your key in the lock: lock.transaction() in Rust, If(mutex.IsOwner()) in Go.",
    "Stop working when that comparison fails or the lease is lost. Checking the lease before a write is not enough.",
];
/// A program can take a moment to notice a lost lease, but not longer than this many seconds or half of the TTL.
const SECONDS_TO_NOTICE: usize = 3;
/// A write that was sent this long before the loss was not a reaction to it.
const IN_FLIGHT: u64 = SECOND / 2;

/// What a lock can protect.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Data<'a> {
    NewKeysIn(&'a [u8]),
    Key(&'a [u8]),
}

/// A change of that data.
#[derive(Clone, Copy)]
struct Use<'h, 'a> {
    write: &'h Write<'a>,
    change: &'a Event,
}

/// One lock's tenures, for each process.
type Lock<'h, 'a> = BTreeMap<usize, Vec<&'h Tenure<'a>>>;

/// The writes of one deposed holder to some data.
struct Case<'h, 'a> {
    data: Data<'a>,
    tenure: &'h Tenure<'a>,
    lost: &'a Event,
    late: Vec<Use<'h, 'a>>,
    /// The late writes that landed after a write of a later holder, each with the last such write.
    clashes: Vec<(Use<'h, 'a>, Use<'h, 'a>)>,
}

pub(super) fn find<'h, 'a>(history: &'h History<'a>, tenures: &'h [Tenure<'a>]) -> Vec<Mistake> {
    let mut locks = BTreeMap::<&[u8], Lock<'h, 'a>>::new();
    for tenure in tenures {
        let lock = locks.entry(tenure.name).or_default();
        lock.entry(tenure.process()).or_default().push(tenure);
    }
    locks.retain(|_, lock| lock.len() > 1);
    let mut uses = BTreeMap::<Data<'a>, Vec<Use<'h, 'a>>>::new();
    for write in history.writes.values() {
        // A key with a lease belongs to one session, so it is a contender or a registration.
        for change in write.changes.iter().filter(|it| it.lease == 0) {
            let new = change.is_creation().then(|| folder(&change.key));
            let all = new.map(Data::NewKeysIn).into_iter();
            for data in all.chain([Data::Key(&change.key)]) {
                uses.entry(data).or_default().push(Use { write, change });
            }
        }
    }
    uses.retain(|_, uses| uses.len() > 1);
    let mut mistakes = Vec::new();
    for (name, lock) in &locks {
        let others = uses.iter().filter(|(data, _)| **data != Data::Key(name));
        let all = others.flat_map(|(data, uses)| {
            let mut cases = cases(*data, uses, lock);
            let protects = |other: &Lock<'_, '_>| uses.iter().all(|it| holds(other, it.write));
            cases.retain(|_| !locks.values().any(protects));
            cases
        });
        let found = all.filter_map(|it| Some((it.mistake(history)?, it.data, it.late.len())));
        let best = found.max_by_key(|(mistake, data, count)| {
            (mistake.is_proven, matches!(data, Data::Key(_)), *count)
        });
        mistakes.extend(best.map(|it| it.0));
        let mut all = lock.values().flatten();
        mistakes.extend(all.find_map(|it| broken_lock(history, lock, it)));
    }
    mistakes
}

/// The writer's last tenure that began before the write.
fn last_tenure<'h, 'a>(lock: &Lock<'h, 'a>, write: &Write<'_>) -> Option<&'h Tenure<'a>> {
    let own = lock.get(&write.process())?;
    let count = own.partition_point(|it| it.start.revision <= write.revision);
    own[..count].last().copied()
}

fn holds(lock: &Lock<'_, '_>, write: &Write<'_>) -> bool {
    last_tenure(lock, write).is_some_and(|it| it.covers(write.revision))
}

/// The tenure that the writer relied on when it sent a write, and the change that ended that tenure.
fn lost_tenure<'h, 'a>(
    lock: &Lock<'h, 'a>,
    write: &Write<'_>,
) -> Option<(&'h Tenure<'a>, &'a Event)> {
    let own = lock.get(&write.process())?.iter().rev().copied();
    let mut earlier = own.filter(|it| it.start.revision <= write.revision);
    let tenure = earlier.find(|it| it.claim.sent <= write.call.sent)?;
    let is_relied_on = tenure.was_relied_on(write.call.sent);
    Some((tenure, tenure.end.filter(|_| is_relied_on)?))
}

/// Returns nothing unless `uses` show that the lock protects the data.
fn cases<'h, 'a>(data: Data<'a>, uses: &[Use<'h, 'a>], lock: &Lock<'h, 'a>) -> Vec<Case<'h, 'a>> {
    let mut cases = BTreeMap::new();
    let mut last_held: Option<Use<'h, 'a>> = None;
    let mut sent_by_holders = 0;
    for &it in uses {
        if holds(lock, it.write) {
            last_held = Some(it);
            sent_by_holders += 1;
            continue;
        }
        let Some((tenure, lost)) = lost_tenure(lock, it.write) else {
            match last_held {
                // Any copy can set the initial value.
                None => continue,
                Some(_) => return Vec::new(),
            }
        };
        if it.write.compares_of(&tenure.created.key).next().is_some() {
            continue;
        }
        sent_by_holders += usize::from(it.write.call.sent < lost.at);
        let case = cases.entry(lost.revision).or_insert_with(|| Case {
            data,
            tenure,
            lost,
            late: Vec::new(),
            clashes: Vec::new(),
        });
        case.late.push(it);
        let rival = last_held.filter(|held| {
            held.write.revision > lost.revision && held.write.copy() != it.write.copy()
        });
        case.clashes.extend(rival.map(|rival| (it, rival)));
    }
    let cases = cases.into_values();
    cases.filter(|_| sent_by_holders > 1).collect()
}

impl<'a> Case<'_, 'a> {
    /// Counts the seconds with a write, because the time between two writes can be spent frozen.
    fn is_persistent(&self) -> bool {
        let sent = self.clashes.iter().map(|it| it.0.write.call.sent);
        let seconds = BTreeSet::from_iter(sent.map(|it| it / SECOND));
        let half_ttl = usize::try_from(self.tenure.ttl / 2 + 1).unwrap_or(0);
        seconds.len() > SECONDS_TO_NOTICE.max(half_ttl)
    }

    /// Whether a write that was prepared under the lock replaced a later holder's value, and was then read or kept.
    fn has_overwritten(&self, history: &History<'a>, late: Use<'_, 'a>, rival: &Event) -> bool {
        let Use { write, change } = late;
        let basis = history.basis(write, &change.key);
        let is_prepared = write.call.sent + IN_FLIGHT < self.lost.at
            || basis.is_some_and(|it| it.read.is_some() && it.at < self.lost.at);
        let is_replaced = history
            .before(change)
            .is_some_and(|it| it.revision == rival.revision && it.value != change.value);
        let has_mattered = history.after(change).is_empty()
            || history.witnesses(change).any(|it| it != write.process());
        write.compares.is_empty() && is_prepared && is_replaced && has_mattered
    }

    fn mistake(&self, history: &History<'a>) -> Option<Mistake> {
        let clashes = || self.clashes.iter().copied();
        let harmful = clashes().find(|it| self.has_overwritten(history, it.0, it.1.change));
        let proven = harmful.or_else(|| clashes().find(|_| self.is_persistent()));
        // A write that compares its own data can be correct without the lock.
        let (late, rival) =
            proven.or_else(|| clashes().find(|it| it.0.write.compares.is_empty()))?;
        let lock = named(self.tenure);
        let (what, count) = (self.data, words::times(self.late.len()));
        let what = match what {
            Data::Key(key) => format!("wrote {}", text(key)),
            Data::NewKeysIn(b"") => "created a key".to_owned(),
            Data::NewKeysIn(folder) => format!("created a key in {}", text(folder)),
        };
        let remark = format!("It has won {lock}.");
        let mut steps = loss(self.tenure, self.lost);
        steps.push(words::write(rival.write, rival.change, &remark));
        let remark = format!("It takes effect after copy {}'s write.", rival.write.copy());
        let first = words::write(late.write, late.change, &remark);
        steps.push(words::offending(first));
        let last = self.late.last();
        if let Some(last) = last.filter(|it| it.write.revision > late.write.revision) {
            let remark = format!("This is the last of {} such writes.", self.late.len());
            let last = words::write(last.write, last.change, &remark);
            steps.push(words::offending(last));
        }
        Some(Mistake {
            name: UNFENCED_WRITE,
            is_proven: proven.is_some(),
            sentence: format!(
                "Copy {} {what} {count} after it had lost {lock}, without comparing its key.",
                late.write.copy()
            ),
            fix: FIX,
            steps,
            revisions: self.late.iter().map(|it| it.write.revision).collect(),
        })
    }
}

fn named(tenure: &Tenure<'_>) -> String {
    let kind = if tenure.is_election {
        "election"
    } else {
        "lock"
    };
    format!("the {kind} {}", text(tenure.name))
}

fn gain(tenure: &Tenure<'_>) -> Step {
    let (lock, revision) = (named(tenure), tenure.start.revision);
    let said = format!("wins {lock} (revision {revision}).");
    words::moment(Some(tenure.claim.origin.copy), tenure.start.at, said)
}

fn loss(tenure: &Tenure<'_>, lost: &Event) -> Vec<Step> {
    let (copy, key) = (tenure.claim.origin.copy, text(&lost.key));
    let said = format!(
        "takes the key {key} from copy {copy} (revision {}).",
        lost.revision
    );
    vec![gain(tenure), words::moment(None, lost.at, said)]
}

/// A former holder released a one-key lock without a comparison, and so deleted the key of `victim`.
fn broken_lock(history: &History<'_>, lock: &Lock<'_, '_>, victim: &Tenure<'_>) -> Option<Mistake> {
    let deletion = victim
        .end
        .filter(|it| it.is_delete && it.key == victim.name)?;
    let write = history
        .author(deletion)
        .filter(|it| it.compares.is_empty())?;
    let tenure = last_tenure(lock, write).filter(|it| it.process() != victim.process())?;
    let lost = tenure.end?;
    let is_retry = history
        .author(lost)
        .is_some_and(|it| it.process() == write.process() && it.call.seen.is_none());
    if tenure.released != Some(write.call.sent) && !is_retry {
        return None;
    }
    let mut steps = loss(tenure, lost);
    steps.push(gain(victim));
    steps.push(words::offending(words::write(write, deletion, "")));
    Some(Mistake {
        name: UNFENCED_WRITE,
        is_proven: true,
        sentence: format!(
            "Copy {} released {} when copy {} already held it, without comparing its key.",
            write.copy(),
            named(tenure),
            victim.claim.origin.copy
        ),
        fix: FIX,
        steps,
        revisions: vec![write.revision],
    })
}
