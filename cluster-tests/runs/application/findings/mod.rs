//! Finds a program's mistakes in its recorded calls and in the history of its keys.
//!
//! The traffic doesn't say what a program intends, and correct programs also write without comparing, repeat writes and
//! skip events. So each rule first needs evidence of the intent from the rest of the run, and then evidence of the damage.
//! A case that lacks some of that evidence is only a hint.
//!
//! | file | contents |
//! |---|---|
//! | `history` | who wrote each revision, and what each process had seen at any time |
//! | `tenures` | who held each lock, and when |
//! | `unfenced` `lost_update` `twice` `stale` | the rules |
//! | `words` | calls and values as text |

mod history;
mod lost_update;
mod stale;
mod tenures;
#[cfg(test)]
mod tests;
mod twice;
mod unfenced;
mod words;

use super::transcript::Transcript;
use super::truth::Event;
use history::History;
use lab_judges::report::proof::Step;
use serde::Serialize;
use std::collections::BTreeSet;

const UNFENCED_WRITE: &str = "unfenced-write";
const LOST_UPDATE: &str = "lost-update";
const APPLIED_TWICE: &str = "applied-twice";
const STALE_VIEW: &str = "stale-view";
pub(super) const NAMES: [&str; 4] = [UNFENCED_WRITE, LOST_UPDATE, APPLIED_TWICE, STALE_VIEW];
/// One bug can affect thousands of keys.
const EXAMPLES_MAX: usize = 3;

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Mistake {
    pub(super) name: &'static str,
    /// If not, a correct program could have made the same calls.
    pub(super) is_proven: bool,
    pub(super) sentence: String,
    pub(super) fix: [&'static str; 2],
    /// The calls that show it.
    pub(super) steps: Vec<Step>,
    /// The revisions of the writes that it explains.
    #[serde(skip)]
    revisions: Vec<i64>,
}

/// A period in which a copy held a lock.
#[derive(Clone, Debug)]
pub(super) struct Holding {
    pub(super) copy: usize,
    pub(super) lock: String,
    pub(super) from: u64,
    pub(super) to: Option<u64>,
}

#[derive(Debug)]
pub(super) struct Examination {
    /// The proven ones come first.
    pub(super) mistakes: Vec<Mistake>,
    pub(super) holdings: Vec<Holding>,
}

/// `events` are the changes of the program's keys, in revision order.
pub(super) fn examine(transcript: &Transcript, events: &[Event]) -> Examination {
    let history = History::new(transcript, events);
    let tenures = tenures::tenures(&history);
    let mut mistakes = unfenced::find(&history, &tenures);
    mistakes.extend(twice::find(&history));
    // A deposed holder's write loses an update too, but one write gets one name.
    let proven = mistakes.iter().filter(|it| it.is_proven);
    let explained = BTreeSet::from_iter(proven.flat_map(|it| it.revisions.iter().copied()));
    mistakes.extend(lost_update::find(&history, &explained));
    mistakes.extend(stale::find(&history, &tenures));
    for mistake in &mut mistakes {
        // Every rule depends on calls that the program did not make.
        mistake.is_proven &= !transcript.is_incomplete;
        mistake.steps.sort_by_key(|it| it.from);
    }
    mistakes.sort_by_key(|it| !it.is_proven);
    let mut kept: Vec<Mistake> = Vec::new();
    for mistake in mistakes {
        let alike = Vec::from_iter(kept.iter().filter(|it| it.name == mistake.name));
        let adds_nothing = |it: &&Mistake| it.is_proven != mistake.is_proven;
        if alike.len() < EXAMPLES_MAX && !alike.iter().any(adds_nothing) {
            kept.push(mistake);
        }
    }
    let holdings = tenures.iter().map(|it| Holding {
        copy: it.claim.origin.copy,
        lock: words::text(it.name),
        from: it.start.at,
        to: it.end.map(|end| end.at),
    });
    Examination {
        mistakes: kept,
        holdings: holdings.collect(),
    }
}
