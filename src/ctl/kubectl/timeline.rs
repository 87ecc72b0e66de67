//! All sources in the order of their revisions, as one history with gaps.

use super::access::Access;
use super::clock::{self, Clock, When};
use super::file::SnapshotFile;
use super::history::History;
use super::live::Live;
use super::options::{Period, Sources};
use super::source::{Source, Store};
use super::text::{note, shell_word};
use crate::ctl::options::Moment;
use crate::ctl::outcome::Failure;
use crate::ctl::session::Session;
use crate::kubernetes::{Selection, object};
use crate::types::Revision;

pub(super) struct Timeline<'s> {
    /// Never empty.
    sources: Vec<Source<'s>>,
    access: Access,
    pub(super) clock: Clock,
    pub(super) is_live: bool,
    /// How a suggested command begins.
    name: String,
    /// The flags that make another command read the same files.
    flags: String,
}

impl<'s> Timeline<'s> {
    pub(super) async fn open(
        session: &'s Session,
        options: &Sources,
        access: Access,
        name: String,
    ) -> Result<Self, Failure> {
        let (mut sources, mut flags) = (Vec::new(), String::new());
        for path in &options.files {
            let (file, revisions) = SnapshotFile::open(path, &access.prefix, &session.env)?;
            let file = Source::new(path.display().to_string(), revisions, Store::File(file));
            flags += &format!(" --file {}", shell_word(&file.name));
            sources.push(file);
        }
        sources.sort_by_key(|source| source.newest);
        if options.is_live() {
            let (live, revisions) = Live::open(session, &access.prefix).await?;
            let name = match access.distribution {
                Some(distribution) => format!("the etcd of {distribution}"),
                None => session.global.endpoints.join(","),
            };
            let live = Source::new(name, revisions, Store::Live(live));
            if let Some(file) = sources.last().filter(|file| file.newest > live.newest) {
                return Err(unrelated(file, &live));
            }
            flags += if sources.is_empty() { "" } else { " --live" };
            sources.push(live);
        }
        let mut timeline = Self {
            sources,
            access,
            clock: Clock::default(),
            is_live: options.is_live(),
            name,
            flags,
        };
        timeline.clock = timeline.read_clock().await?;
        Ok(timeline)
    }

    /// Also tells the user which times each source covers.
    async fn read_clock(&self) -> Result<Clock, Failure> {
        let (mut clock, mut reached) = (Clock::default(), 0);
        for source in &self.sources {
            let mut notes = self.notes(source).await?;
            notes.sort_unstable();
            // An abandoned lease keeps its old time, so only the latest one tells when the source begins.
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

    async fn notes(&self, source: &Source<'_>) -> Result<Vec<(Revision, u64)>, Failure> {
        if let Store::Live(live) = &source.store
            && let Some(notes) = live.notes().await?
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
        let notes = versions.iter().filter_map(|(location, version)| {
            let lease = decoder.decode(location, version)?.ok()?;
            Some((
                version.revision,
                object::unix_ms(lease.text("/spec/renewTime"))?,
            ))
        });
        Ok(notes.collect())
    }

    pub(super) fn oldest(&self) -> Revision {
        self.sources[0].oldest
    }

    pub(super) fn newest(&self) -> Revision {
        self.sources[self.sources.len() - 1].newest
    }

    /// The newest revision that a source has, and that is no later than this one.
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

    /// A revision for people: `14:05:58 (revision 4711)`.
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

    /// Another command of ours on the same files, to suggest to the user.
    pub(super) fn command(&self, words: &str) -> String {
        format!("{} {words}{}", self.name, self.flags)
    }

    /// `None` if the moment is before the history.
    fn find(&self, moment: Moment) -> Result<Option<Revision>, Failure> {
        let revision = match (moment, self.clock.end()) {
            (Moment::Revision(revision), _) if revision > self.newest() => {
                let newest = self.newest();
                return Err(Failure::error(format!(
                    "revision {revision} is after the newest one, {newest}"
                )));
            }
            (Moment::Revision(revision), _) => Some(revision),
            (Moment::Time(time), Some(end)) => self.clock.revision_at(time.unix_ms(end)),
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

    pub(super) fn resolve(&self, moment: Moment) -> Result<Revision, Failure> {
        self.find(moment)?.ok_or_else(|| {
            let oldest = self.moment_text(self.oldest());
            Failure::error(format!(
                "the history starts later, at {oldest}. For earlier times, pass a snapshot with --file"
            ))
        })
    }

    /// The two revisions of `--from` and `--to`.
    pub(super) fn period(&self, period: &Period) -> Result<(Revision, Revision), Failure> {
        let to = period.to.map_or(Ok(self.newest()), |to| self.resolve(to))?;
        let from = match (period.from, &self.sources[..]) {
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
        "{} does not continue {}: they are from different clusters, or the cluster was restored in between",
        later.name, earlier.name
    ))
}
