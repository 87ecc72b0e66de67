//! A copy's watch broke, and the copy continued without the changes that it had missed.
//!
//! * **Intent:** the copy keeps a view of the keys. It read them before it watched them, and it either watched them again or
//!   had been following them for a while. That rules out logs of events, and waits for a single change.
//! * **Damage:** a key had a value that the copy was never sent, and the copy never tried to read that key again.

use super::super::transcript::Subscription;
use super::super::truth::Event;
use super::history::{History, Read, covers};
use super::tenures::Tenure;
use super::words::{self, text};
use super::{Mistake, STALE_VIEW};
use lab_judges::report::figures::SECOND;
use lab_judges::report::proof::Step;
use lab_judges::report::text::counted;
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use std::collections::BTreeMap;

const FIX: [&str; 2] = [
    "When a watch ends, watch again from the revision after its last event.",
    "If that revision is compacted, read all the keys again, and watch from that read's revision plus one. client.mirror() in Rust does both.",
];
/// A copy that doesn't watch again gets this much time without faults to read the keys.
const GRACE: u64 = 5 * SECOND;

/// The time between a broken watch and its replacement.
struct Break<'a> {
    watch: &'a Subscription,
    ended: u64,
    /// The last revision that the watch has covered.
    position: i64,
    /// The next watch that worked, and its first revision.
    resumed: Option<(&'a Subscription, i64)>,
    /// When the copy was first told of a compaction, and its revision.
    compacted: Option<(u64, i64)>,
    /// When the process ended.
    until: u64,
}

pub(super) fn find<'a>(history: &History<'a>, tenures: &[Tenure<'_>]) -> Vec<Mistake> {
    let mut chains = BTreeMap::<_, Vec<&'a Subscription>>::new();
    for watch in &history.transcript.subscriptions {
        let (key, end) = (&watch.request.key, &watch.request.range_end);
        let chain = chains.entry((key, end, watch.origin.process));
        chain.or_default().push(watch);
    }
    let mut mistakes = BTreeMap::<_, Mistake>::new();
    for ((key, end, _), chain) in &chains {
        let breaks = (0..chain.len()).filter_map(|at| Break::after(history, &chain[at..]));
        for mistake in breaks.filter_map(|it| it.mistake(history, chain, tenures)) {
            let known = mistakes.get(&(key, end));
            if known.is_none_or(|it| !it.is_proven && mistake.is_proven) {
                mistakes.insert((key, end), mistake);
            }
        }
    }
    mistakes.into_values().collect()
}

fn first_revision(watch: &Subscription) -> Option<i64> {
    match watch.request.start_revision {
        1.. => Some(watch.request.start_revision),
        _ => Some(watch.responses.first()?.1.header?.revision + 1),
    }
}

fn compaction(watch: &Subscription) -> Option<(u64, i64)> {
    let mut responses = watch.responses.iter();
    let (at, response) = responses.find(|it| it.1.compact_revision > 0)?;
    Some((*at, response.compact_revision))
}

fn wants(watch: &Subscription, change: &Event) -> bool {
    let filter = match change.is_delete {
        true => FilterType::Nodelete,
        false => FilterType::Noput,
    };
    !watch.request.filters.contains(&filter.into())
}

impl<'a> Break<'a> {
    /// The break after the first of one process's watches of one range, unless the process ended that watch by choice.
    fn after(history: &History<'a>, watches: &[&'a Subscription]) -> Option<Self> {
        let (&watch, later) = watches.split_first()?;
        let ended = watch.ended?;
        let process = history.transcript.processes.get(watch.origin.process)?;
        let until = process.ended.filter(|it| *it > ended)?;
        let works = |it: &&Subscription| !it.responses.is_empty() && compaction(it).is_none();
        let failed = later.iter().take_while(|it| !works(it)).count();
        let resumed = match later.get(failed).filter(|it| it.sent < until) {
            Some(next) => Some((*next, first_revision(next)?)),
            None => None,
        };
        let compacted = watches[..=failed].iter().find_map(|it| compaction(it));
        let is_forced = compacted.is_some() || watch.is_broken;
        let events = watch.responses.iter().flat_map(|it| &it.1.events);
        let delivered = events.flat_map(|it| &it.kv).map(|it| it.mod_revision);
        let position = delivered.fold(first_revision(watch)? - 1, i64::max);
        is_forced.then_some(Self {
            watch,
            ended,
            position,
            resumed,
            compacted,
            until,
        })
    }

    fn reads<'h>(
        &self,
        history: &'h History<'a>,
        key: &[u8],
    ) -> impl DoubleEndedIterator<Item = &'h Read<'a>> {
        history.reads.iter().filter(move |it| {
            it.call.origin.process == self.watch.origin.process
                && !it.request.count_only
                && it.call.sent < self.until
                && covers(&it.request.key, &it.request.range_end, key)
        })
    }

    /// The change of a key that was current when the copy continued, if the copy never learned of it.
    fn missed(&self, history: &History<'a>, changes: &[&'a Event]) -> Option<&'a Event> {
        let count = match self.resumed {
            Some((_, first)) => changes.partition_point(|it| it.revision < first),
            None => changes.partition_point(|it| it.at + GRACE <= self.until),
        };
        let change = *changes[..count].last()?;
        let is_replayed = self.resumed.zip(changes.get(count));
        let is_replayed = is_replayed.is_some_and(|((watch, _), next)| next.at <= watch.sent);
        let state = |it: Option<&'a Event>| it.filter(|it| !it.is_delete).map(|it| &it.value);
        let is_read = |it: &Read<'_>| {
            it.call.sent >= self.ended || it.revision.is_some_and(|it| it >= change.revision)
        };
        let process = self.watch.origin.process;
        let is_missed = change.revision > self.position
            && !is_replayed
            && wants(self.watch, change)
            && state(Some(change)) != state(history.as_of(&change.key, self.position))
            && history.witnesses(change).all(|it| it != process)
            && !self.reads(history, &change.key).any(is_read);
        is_missed.then_some(change)
    }

    /// Whether a copy that never watched again had time to do so.
    fn has_waited(&self, history: &History<'_>) -> bool {
        let (copy, from) = (
            self.watch.origin.copy,
            self.compacted.map_or(self.ended, |it| it.0),
        );
        let strikes = history.transcript.strikes.iter();
        let strikes = strikes.filter(|it| it.copy == copy && it.began < self.until);
        let struck = strikes.map(|it| it.ended.min(self.until).saturating_sub(it.began.max(from)));
        from + struck.sum::<u64>() + GRACE <= self.until
    }

    /// Whether the copy still wanted the keys. A deposed leader has a reason to stop watching, and so has a client that
    /// closes its connection.
    fn is_standing(&self, chain: &[&Subscription], tenures: &[Tenure<'_>]) -> bool {
        let responses = chain.iter().flat_map(|it| &it.responses);
        let was_leading = |it: &Tenure<'_>| {
            it.process() == self.watch.origin.process
                && chain.iter().all(|watch| it.claim.sent <= watch.sent)
                && it.end.is_some_and(|end| chain[0].sent < end.at)
        };
        let has_followed = responses.filter(|it| !it.1.events.is_empty()).count() > 1;
        let was_told = self.compacted.is_some();
        self.resumed.is_some() || (was_told && has_followed && !tenures.iter().any(was_leading))
    }

    fn mistake(
        &self,
        history: &History<'a>,
        chain: &[&Subscription],
        tenures: &[Tenure<'_>],
    ) -> Option<Mistake> {
        if self.resumed.is_none() && !self.has_waited(history) {
            return None;
        }
        let (start, end) = (&self.watch.request.key, &self.watch.request.range_end);
        let keys = history.keys.iter().filter(|it| covers(start, end, it.0));
        let missed = Vec::from_iter(keys.filter_map(|it| self.missed(history, it.1)));
        let change = *missed.iter().min_by_key(|it| it.revision)?;
        let mut reads = self.reads(history, &change.key);
        let listed = reads.rfind(|it| it.revision.is_some());
        let is_standing = self.is_standing(chain, tenures);
        // This is how a contender waits for its turn.
        if end.is_empty() && change.is_delete && !is_standing {
            return None;
        }
        let range = text(start) + if end.is_empty() { "" } else { "…" };
        let cause = match self.compacted {
            Some(_) => "a compaction",
            None => "a lost connection",
        };
        let reaction = match self.resumed {
            Some(_) => "watched again without reading the keys",
            None => "never read the keys again",
        };
        let mut steps = self.steps(history, change, &range);
        steps.extend(listed.map(|it| words::call(it.call, format!("reads {range}"))));
        Some(Mistake {
            name: STALE_VIEW,
            is_proven: listed.is_some() && is_standing,
            sentence: format!(
                "Copy {} had a stale view of {} after {cause} ended its watch of {range}, because it {reaction}.",
                self.watch.origin.copy,
                match missed.len() {
                    1 => text(&change.key),
                    count => counted(count as u64, "key", "keys"),
                }
            ),
            fix: FIX,
            steps,
            revisions: Vec::new(),
        })
    }

    fn steps(&self, history: &History<'_>, change: &Event, range: &str) -> Vec<Step> {
        let own = |at, said| words::moment(Some(self.watch.origin.copy), at, said);
        let remark = format!("Copy {} never gets this change.", self.watch.origin.copy);
        let changed = match history.author(change) {
            Some(write) => words::write(write, change, &remark),
            None => {
                let said = format!("{} (revision {}).", words::change(change), change.revision);
                words::moment(None, change.at, format!("{said} {remark}"))
            }
        };
        let said = format!(
            "watches {range} and gets its changes up to revision {}.",
            self.position
        );
        let watched = Step {
            to: self.ended,
            ..own(self.watch.sent, said)
        };
        let told = self.compacted.map(|(at, revision)| {
            own(
                at,
                format!("is told that the revisions before {revision} are compacted."),
            )
        });
        let continued = match self.resumed {
            Some((watch, first)) => own(
                watch.sent,
                format!("watches again from revision {first}, without reading the keys."),
            ),
            None => own(
                self.until,
                "ends without having read the keys again.".to_owned(),
            ),
        };
        let steps = [watched, changed].into_iter().chain(told);
        steps.chain([words::offending(continued)]).collect()
    }
}
