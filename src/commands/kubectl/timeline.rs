//! All sources in the order of their revisions, as one history with gaps.

use super::access::Access;
use super::clock::{self, Clock, When};
use super::file::SnapshotFile;
use super::history::History;
use super::live::Live;
use super::options::{Period, Sources};
use super::renewals::{Renewals, Sample};
use super::source::{Source, Store};
use super::text::{note, printable, shell_word};
use crate::kubernetes::{Location, Selection};
use quorate_base::types::Revision;
use quorate_ctl::options::moment::{Moment, Time};
use quorate_ctl::outcome::Failure;
use quorate_ctl::past::Times;
use quorate_ctl::session::Session;
use quorate_proto::quorate::TimesResponse;
use std::fmt::Display;

pub(super) struct Timeline<'s> {
    /// Never empty.
    sources: Vec<Source<'s>>,
    access: Access,
    pub(super) clock: Clock,
    /// The times that the live source has recorded, if it is Quorate.
    recorded: Option<TimesResponse>,
    pub(super) is_live: bool,
    /// The name under which the user invoked this program, for use in suggested commands.
    name: String,
    /// The flags that make another command read the same files.
    flags: String,
}

impl<'s> Timeline<'s> {
    pub(super) async fn open(
        session: &'s Session,
        options: &Sources,
        mut access: Access,
        name: String,
    ) -> Result<Self, Failure> {
        let (mut sources, mut flags) = (Vec::new(), String::new());
        for path in &options.files {
            let (file, revisions) = SnapshotFile::open(path, &mut access, &session.env)?;
            let file = Source::new(path.display().to_string(), revisions, Store::File(file));
            flags += &format!(" --file {}", shell_word(&file.name));
            sources.push(file);
        }
        sources.sort_by_key(|source| source.newest);
        let mut recorded = None;
        if options.is_live() {
            let (live, revisions) = Live::open(session, &mut access).await?;
            recorded = live.times().await?;
            let name = match access.distribution {
                Some(distribution) => format!("the etcd of {distribution}"),
                None => session.global.endpoints.join(","),
            };
            let live = Source::new(name, revisions, Store::Live(live));
            flags += if sources.is_empty() { "" } else { " --live" };
            sources.push(live);
        }
        for [earlier, later] in sources.array_windows() {
            if later.contradicts(earlier).await? {
                return Err(unrelated(earlier, later));
            }
        }
        let mut timeline = Self {
            sources,
            access,
            clock: Clock::default(),
            recorded,
            is_live: options.is_live(),
            name,
            flags,
        };
        timeline.clock = timeline.read_clock().await?;
        Ok(timeline)
    }

    /// Builds the mapping from revisions to times, and tells the user which period each source covers.
    async fn read_clock(&self) -> Result<Clock, Failure> {
        let (mut clock, mut reached) = (Clock::default(), 0);
        for source in &self.sources {
            let mut notes = self.notes(source).await?;
            notes.sort_unstable();
            // A lease that is no longer renewed keeps its old time. So among the leases in the source's oldest
            // revision, only the most recent time shows when the source begins.
            let begins = notes.partition_point(|it| it.0 <= source.oldest);
            let first = notes.drain(..begins).map(|it| it.1).max();
            notes.splice(..0, first.map(|time| (source.oldest, time)));
            notes.retain(|it| it.0 <= source.newest);
            let end = match &source.store {
                Store::Live(live) => Some(live.now()),
                Store::File(_) => notes.iter().map(|it| it.1).max(),
            };
            let times = notes.first().zip(end).map(|((_, first), end)| {
                let (first, end) = (clock::local(*first), clock::local(end));
                format!(", {} to {}", first.format("%F %T"), end.format("%F %T %:z"))
            });
            let (name, times) = (&source.name, times.unwrap_or_default());
            note(&format!(
                "Reading {name}: revisions {} to {}{times}",
                source.oldest, source.newest
            ));
            notes.extend(end.map(|end| (source.newest, end)));
            for (revision, time) in notes.into_iter().filter(|it| it.0 >= reached) {
                clock.add(revision, time);
            }
            reached = source.newest;
        }
        Ok(clock)
    }

    async fn notes(&self, source: &Source<'_>) -> Result<Vec<Sample>, Failure> {
        if let (Store::Live(_), Some(TimesResponse { notes, .. })) = (&source.store, &self.recorded)
        {
            return Ok(notes.iter().map(|it| (it.revision, it.unix_ms)).collect());
        }
        let leases = Selection::folder("leases").within("kube-system");
        let mut versions = source.state(&leases, source.oldest).await?;
        versions.extend(
            source
                .changes(&leases, source.oldest, source.newest)
                .await?,
        );
        let decoder = History::new(&self.access);
        let (mut renewals, mut unreadable) = (Renewals::default(), None);
        for (location, version) in &versions {
            match decoder.decode(location, version) {
                Some(Ok(lease)) => renewals.add(location, version.revision, &lease),
                Some(Err(why)) => unreadable = Some(why),
                None => {}
            }
        }
        let (samples, outvoted) = renewals.trusted(source.oldest);
        for lease in outvoted {
            note(&format!(
                "! Ignoring a clock that disagrees with others, in lease/{lease} -n kube-system."
            ));
        }
        if let Some(why) = unreadable.filter(|_| samples.is_empty()) {
            note(&format!(
                "! Times are unknown, because the leases that give them are {why}."
            ));
        }
        Ok(samples)
    }

    /// Records that the command's result is incomplete without this object. `why` completes "it is …".
    pub(super) fn mark_incomplete(&self, location: &Location, why: &impl Display) {
        History::new(&self.access).mark_incomplete(location, why);
    }

    /// Fails if the command needed an object that it couldn't read.
    pub(super) fn check_complete(&self) -> Result<(), Failure> {
        match self.unread_text() {
            Some(text) => Err(Failure::error(format!("the result is incomplete. {text}"))),
            None => Ok(()),
        }
    }

    /// Adds to a command's failure what couldn't be read, because that can be the cause.
    pub(super) fn explain(&self, mut failure: Failure) -> Failure {
        let advice = self.access.prefix_advice.as_deref().map(printable);
        if failure.code == 1 && !failure.text.is_empty() {
            for text in advice.into_iter().chain(self.unread_text()) {
                failure.text += &format!("\n{text}");
            }
        }
        failure
    }

    fn unread_text(&self) -> Option<String> {
        let mut lines = Some(self.access.unread.lines()).filter(|it| !it.is_empty())?;
        let keys = self.access.keys_failure.as_deref().map(printable);
        lines.extend(keys.map(|why| format!("the node's keys are missing: {why}")));
        Some(format!("Could not read:\n  {}", lines.join("\n  ")))
    }

    pub(super) fn oldest(&self) -> Revision {
        self.sources[0].oldest
    }

    pub(super) fn newest(&self) -> Revision {
        self.sources[self.sources.len() - 1].newest
    }

    /// The newest revision at or before `revision` that any source contains.
    pub(super) fn available(&self, revision: Revision) -> Option<Revision> {
        let begun = self.sources.iter().filter(|it| it.oldest <= revision);
        let found = begun.map(|source| source.newest.min(revision)).max();
        found.filter(|found| *found >= self.oldest())
    }

    /// Whether the state just before this revision is known.
    pub(super) fn is_continuous(&self, revision: Revision) -> bool {
        let has_both = |source: &Source<'_>| source.oldest < revision && revision <= source.newest;
        self.sources.iter().any(has_both)
    }

    /// Formats a revision for display: `14:05:58 (revision 4711)`.
    pub(super) fn moment_text(&self, revision: Revision) -> String {
        match self.clock.time_of(revision) {
            When::Unknown => format!("revision {revision}"),
            when => format!("{} (revision {revision})", self.clock.text(when)),
        }
    }

    pub(super) fn span_text(&self, from: Revision, to: Revision) -> String {
        format!(
            "from {} to {}",
            self.moment_text(from),
            self.moment_text(to)
        )
    }

    /// Formats another `kubectl past` command on the same sources, to suggest to the user.
    pub(super) fn command(&self, words: &str) -> String {
        format!("{} {words}{}", self.name, self.flags)
    }

    /// The revision that was current at `unix_ms`. Fails if only the live member covers that time, and it was down or
    /// lagging then.
    fn revision_at(&self, unix_ms: u64) -> Result<Option<Revision>, Failure> {
        let revision = self.clock.revision_at(unix_ms);
        let last_file = self.sources.iter().rev().nth(1);
        if let Some(recorded) = &self.recorded
            && revision > last_file.map(|file| file.newest)
        {
            Times::known(recorded.clone()).check_covers(unix_ms)?;
        }
        Ok(revision)
    }

    /// Resolves a moment to a revision. Returns `None` if the moment is before the start of the history.
    fn find(&self, moment: Moment) -> Result<Option<Revision>, Failure> {
        let revision = match (moment, self.clock.end()) {
            (Moment::Revision(revision), _) if revision > self.newest() => {
                let newest = self.newest();
                let hint = match (revision / 100, revision % 100) {
                    (hour @ 1..24, minute @ 0..60) => {
                        format!(". For a time of day, write {hour}:{minute:02}")
                    }
                    _ => String::new(),
                };
                return Err(Failure::error(format!(
                    "revision {revision} is after the newest one, {newest}{hint}"
                )));
            }
            (Moment::Revision(revision), _) => Some(revision),
            (Moment::Time(Time::Ago(0)), None) => Some(self.newest()),
            (Moment::Time(time), Some(end)) => self.revision_at(time.unix_ms(end))?,
            (Moment::Time(_), None) => {
                return Err(Failure::error(format!(
                    "cannot tell the time, because there are no leases under {}leases/kube-system/. Specify a revision, \
                     or check --etcd-prefix",
                    self.access.prefix
                )));
            }
        };
        Ok(revision.and_then(|revision| self.available(revision)))
    }

    /// Whether only snapshots are read, and they end before this moment.
    fn ends_before(&self, moment: Moment) -> bool {
        match (moment, self.clock.end()) {
            (Moment::Time(time), Some(end)) if !self.is_live => {
                time.unix_ms(end) > end || self.clock.means_next(time)
            }
            _ => false,
        }
    }

    fn too_late(&self) -> Failure {
        let newest = self.moment_text(self.newest());
        Failure::error(format!(
            "the history ends earlier, at {newest}. For later times, add --live or pass a newer snapshot"
        ))
    }

    /// Returns the newest revision, in place of a later one that the user asked for.
    fn end_instead(&self) -> Revision {
        let newest = self.moment_text(self.newest());
        note(&format!(
            "! The history ends earlier, at {newest}. Nothing is known after that."
        ));
        self.newest()
    }

    pub(super) fn resolve(&self, moment: Moment) -> Result<Revision, Failure> {
        if self.ends_before(moment) {
            // A time after the end of the history normally resolves to that end. But fail for a time without a date,
            // because its day is only a guess, and the user may have meant an earlier one.
            return match moment {
                Moment::Time(time) if self.clock.means_next(time) => Err(self.too_late()),
                _ => Ok(self.end_instead()),
            };
        }
        self.find(moment)?.ok_or_else(|| {
            let oldest = self.moment_text(self.oldest());
            Failure::error(format!(
                "the history starts later, at {oldest}. For earlier times, pass a snapshot with --file"
            ))
        })
    }

    /// The two revisions of `--from` and `--to`.
    pub(super) fn period(&self, period: &Period) -> Result<(Revision, Revision), Failure> {
        let to = match period.to {
            Some(to) if self.ends_before(to) => self.end_instead(),
            Some(to) => self.resolve(to)?,
            None => self.newest(),
        };
        let from = match (period.from, &self.sources[..]) {
            (Some(from), _) if self.ends_before(from) => return Err(self.too_late()),
            (Some(from), _) => self.find(from)?.unwrap_or_else(|| {
                let oldest = self.moment_text(self.oldest());
                note(&format!("Nothing is known before {oldest}."));
                self.oldest()
            }),
            (None, [first, _, ..]) if first.newest < to => first.newest,
            (None, _) => self.oldest(),
        };
        match from <= to {
            true => Ok((from, to)),
            false => Err(Failure::bad_arguments("--from is later than --to")),
        }
    }

    /// The selected objects from one available revision to another.
    pub(super) async fn history(
        &self,
        selection: &Selection,
        from: Revision,
        to: Revision,
    ) -> Result<History<'_>, Failure> {
        let mut history = History::new(&self.access);
        let mut previous: Option<(&Source<'_>, Revision)> = None;
        for source in &self.sources {
            let start = source.oldest.max(previous.map_or(from, |it| it.1));
            let end = source.newest.min(to);
            if start > end {
                continue;
            }
            let mut state = source.state(selection, start).await?;
            if let Some((earlier, reached)) = previous {
                state = history.changes_to(state, reached + 1, start);
                if reached == start && !state.is_empty() {
                    return Err(unrelated(earlier, source));
                }
            }
            history.extend(state);
            history.extend(source.changes(selection, start, end).await?);
            previous = Some((source, end));
        }
        Ok(history)
    }

    pub(super) async fn history_since(
        &self,
        selection: &Selection,
        from: Revision,
    ) -> Result<History<'_>, Failure> {
        self.history(selection, from, self.newest()).await
    }
}

fn unrelated(earlier: &Source<'_>, later: &Source<'_>) -> Failure {
    Failure::error(format!(
        "{} does not continue {}: they are from different clusters, or the cluster was restored in between. Use only one of them",
        later.name, earlier.name
    ))
}
