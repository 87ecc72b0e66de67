//! Checks that states restored from the archive match the history that clients and watchers recorded independently.

use super::restore::Restorer;
use super::{Ending, SimBucket, successor};
use crate::env::EPOCH_S;
use crate::world::World;
use crate::{logs, marks};
use anyhow::{Context as _, Result, anyhow, bail, ensure};
use lab_judges::judge::case::Case;
use lab_judges::judge::finding::{Finding, Violation};
use lab_judges::record::call::Pair;
use lab_judges::record::recording::Recording;
use lab_judges::record::timeline::Sample;
use lab_judges::workload::Workload;
use quorate_archive::coverage::Stretch;
use quorate_archive::{ArchiveLine, Goal, LogName, Point, names};
use quorate_directory::from_archive::first_hole;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeSet;

const PROMISE: &str = "Every moment restored from the archive is one that the cluster had.";
/// How many revisions are restored from each timeline.
const REVISIONS: usize = 2;
const TIMES: usize = 2;
const BEFORE_END_MS: u64 = 100;
/// The tolerance for comparing times, because the recording's clock and the members' clocks differ by a few ticks.
const TICKS_MS: u64 = 5;
/// A restore by time can be this much too old. Members record their current revision with the time once a second, and
/// this adds a margin.
const NOTE_MS: u64 = 1200;
/// A running member is sampled at least this often, so a longer gap means that it was paused.
const AWAKE_MS: usize = 250;
/// With a snapshot count below this, a run can have extra timelines, because the log can be purged before a new
/// timeline has been announced.
const ROOMY_SNAPSHOT_COUNT: u64 = 100;

struct Audit<'a> {
    case: Case<'a>,
    bucket: &'a SimBucket,
    restorer: &'a Restorer,
    lines: Vec<(ArchiveLine, Stretch)>,
    /// When the recording began.
    started_ms: u64,
    has_true_clocks: bool,
    moments: u64,
    pairs: u64,
    refusals: u64,
    /// The number of restores by time that could be checked for returning stale data.
    recent: u64,
}

/// Restores from the archive and checks the results. The original cluster must already have stopped.
pub(crate) fn judge(world: &mut World, recording: &Recording, ending: Ending) -> Result<Finding> {
    let bucket = world.bucket().context("the run has no archive")?.clone();
    let restorer = Restorer::new(bucket.objects.clone(), &world.setup().root)?;
    let mut audit = Audit {
        case: Case::new(recording),
        bucket: &bucket,
        restorer: &restorer,
        lines: Vec::new(),
        started_ms: EPOCH_S * 1000 + logs::run_began_us() / 1000,
        has_true_clocks: world.had_true_clocks(),
        moments: 0,
        pairs: 0,
        refusals: 0,
        recent: 0,
    };
    let mut violations = Vec::new();
    let mut note = |title: &str, outcome: Result<()>| {
        let why = outcome.err().map(|error| format!("{error:#}"));
        violations.extend(why.map(|why| Violation::new(title, why)));
    };
    note("The archive doesn't settle", ending.caught_up);
    note("The archive has a hole", audit.survey());
    note("The archive lacks the last writes", audit.has_the_end());
    let snapshot_count = world.setup().snapshot_count;
    note("The archive lost history", audit.history(snapshot_count));
    let mut random = StdRng::seed_from_u64(recording.about.seed);
    let mut by_revision = None;
    for (line, stretch) in audit.lines.clone() {
        for goal in audit.goals(stretch, &mut random) {
            let restored = audit.restore(line, stretch, goal);
            if restored.is_ok() && matches!(goal, Goal::Revision(_)) {
                by_revision = Some((line, goal));
            }
            let restored = restored.with_context(|| format!("{goal} of timeline {line}"));
            note("A restored moment is wrong", restored);
        }
    }
    let summary = audit.summary();
    // Skip this check if the run enabled auth. A restored cluster has the same users, but the clients that hold their
    // credentials are gone.
    if let Some(moment) = by_revision.filter(|_| !audit.case.ran(Workload::Users)) {
        let checked = successor::check(world, &bucket, &restorer, moment);
        note("A restored cluster's archive is wrong", checked);
    }
    Ok(Finding::of(
        "archive",
        PROMISE,
        audit.moments,
        summary,
        violations,
    ))
}

impl Audit<'_> {
    fn goals(&self, Stretch { from, to }: Stretch, random: &mut StdRng) -> Vec<Goal> {
        let revisions = from.revision..=to.revision.max(from.revision);
        let times = from.unix_ms..=to.unix_ms.max(from.unix_ms);
        let mut goals = vec![Goal::Newest];
        goals
            .extend((0..REVISIONS).map(|_| Goal::Revision(random.random_range(revisions.clone()))));
        goals.extend((0..TIMES).map(|_| Goal::Time(random.random_range(times.clone()))));
        // Also restore times just before a fault ends, because the objects that two leaders wrote can overlap there.
        let ends = self
            .case
            .windows()
            .map(|it| self.unix_ms(it.ended) - BEFORE_END_MS);
        let ends = ends.filter(|time| times.contains(time));
        goals.extend(ends.sample(random, TIMES).into_iter().map(Goal::Time));
        goals
    }

    /// Finds the timelines that can be restored. Fails if one has a gap.
    fn survey(&mut self) -> Result<()> {
        let (restorer, mut hole) = (self.restorer, None);
        for line in restorer.wait(restorer.bucket.lines())? {
            let survey = restorer.wait(restorer.bucket.survey(line))?;
            let stretch = survey.stretches.first();
            self.lines.extend(stretch.map(|stretch| (line, *stretch)));
            hole = hole.or(first_hole(&survey).map(|hole| anyhow!("timeline {line}: {hole}")));
        }
        hole.map_or(Ok(()), Err)
    }

    fn has_the_end(&self) -> Result<()> {
        let last = self.case.log.last;
        let chosen = self.restorer.choose(None, Goal::Newest)?;
        let newest = self.lines.iter().find(|it| it.0 == chosen);
        let end = newest.context("no timeline has a base")?.1.to;
        ensure!(
            end.revision >= last,
            "it ends at {end}, but the cluster reached revision {last}"
        );
        Ok(())
    }

    /// The write time and the timeline of every base snapshot that was ever written.
    fn bases(&self) -> Vec<(u64, String)> {
        let mut written = self.bucket.written();
        let mut seen = BTreeSet::new();
        written
            .retain(|(_, path)| path.filename() == Some(names::BASE) && seen.insert(path.clone()));
        let line = |path: &str| path.split('/').next().unwrap_or_default().to_owned();
        Vec::from_iter(written.iter().map(|(at, path)| (*at, line(path.as_ref()))))
    }

    /// Checks that a new timeline was started only if a member could have lacked part of the log, and that retention
    /// kept everything that `--archive-keep` promises.
    fn history(&self, snapshot_count: u64) -> Result<()> {
        let bases = self.bases();
        let lines: BTreeSet<_> = bases.iter().map(|it| &it.1).collect();
        let samples = &self.case.recording.samples;
        ensure!(
            lines.len() <= 1
                || snapshot_count < ROOMY_SNAPSHOT_COUNT
                // Use the coverage mark, because a member's own count of installed snapshots is lost if it is killed
                // before the next sample.
                || marks::counts().contains_key("snapshot-installed")
                || samples.iter().any(|it| it.repairs > 0),
            "there are {} timelines, although every member had the whole log",
            lines.len()
        );
        if let ([(_, stretch)], Some((first, _)), 1) = (&self.lines[..], bases.first(), lines.len())
            && self.has_true_clocks
        {
            let keep_ms = self.bucket.settings.keep_s.map_or(u64::MAX, |s| s * 1000);
            let promised = self.bucket.unix_ms().saturating_sub(keep_ms).max(*first);
            ensure!(
                stretch.from.unix_ms <= promised,
                "retention left only the moments from {} on",
                stretch.from
            );
        }
        Ok(())
    }

    fn restore(&mut self, line: ArchiveLine, stretch: Stretch, goal: Goal) -> Result<()> {
        let last = self.case.log.last;
        let (reached, pairs, read_at) = match self.restorer.read(line, goal, last) {
            // A restore to a time within a timeline may fail only if a member's clock was wrong.
            Err(error) if !self.has_true_clocks && is_about_clocks(goal, &error) => {
                self.refusals += 1;
                return Ok(());
            }
            restored => restored?,
        };
        ensure!(reached.damage.is_empty(), "{:?}", reached.damage);
        let point = reached.point;
        match goal {
            Goal::Newest => ensure!(point.index == stretch.to.index, "it stops at {point}"),
            Goal::Revision(wanted) => ensure!(point.revision == wanted, "it stops at {point}"),
            Goal::Time(time) if self.has_true_clocks => {
                self.is_not_too_new(time, point)?;
                self.is_not_too_old(time, point)?;
                let has_time = |it: &&(ArchiveLine, Stretch)| {
                    (it.1.from.unix_ms..=it.1.to.unix_ms).contains(&time)
                };
                if self.lines.iter().filter(has_time).count() == 1 {
                    let chosen = self.restorer.choose(None, goal)?;
                    ensure!(chosen == line, "a restore chooses timeline {chosen}");
                }
            }
            Goal::Time(_) | Goal::Entry(_) => {}
        }
        self.moments += 1;
        self.compare(point.revision.min(last), &pairs, read_at > last)
    }

    /// Compares the restored pairs with the log at `revision`. If they were read at a revision after the recording's
    /// last (`are_later`), keys with a lease may be missing, because leases have expired since.
    fn compare(&mut self, revision: i64, pairs: &[Pair], are_later: bool) -> Result<()> {
        let log = &self.case.log;
        let known = (0..log.keys.len()).map(|key| log.keys.name(key));
        let keys: BTreeSet<&str> = known.chain(pairs.iter().map(|it| &*it.key)).collect();
        for key in keys {
            let at = pairs.binary_search_by(|pair| pair.key.as_str().cmp(key));
            match (log.at_name(key, revision), at.ok().map(|at| &pairs[at])) {
                (Err(_), _) | (Ok(None), None) => {}
                (Ok(Some(had)), None) if are_later && had.lease != 0 => {}
                (Ok(Some(had)), Some(restored)) if had.is(restored) => self.pairs += 1,
                (Ok(had), restored) => bail!(
                    "at revision {revision} the cluster had {had:?}, but the restored state has {restored:?}"
                ),
            }
        }
        Ok(())
    }

    fn unix_ms(&self, recorded_us: u64) -> u64 {
        self.started_ms + recorded_us / 1000
    }

    fn is_not_too_new(&self, time: u64, point: Point) -> Result<()> {
        for revision in self.case.log.between(0, point.revision) {
            let write = revision.operation.and_then(|it| self.case.operation(it));
            ensure!(
                write.is_none_or(|write| self.unix_ms(write.invoked) <= time + TICKS_MS),
                "it has revision {}, which a client requested only later",
                revision.revision
            );
        }
        Ok(())
    }

    /// Checks that the restored state includes the revision that the leader had about a second before `time`.
    ///
    /// The check is skipped unless one member led from before `time` until the bucket covered `time`. A new leader may
    /// have been down or partitioned at `time`, and then it doesn't know which revision was current.
    fn is_not_too_old(&mut self, time: u64, point: Point) -> Result<()> {
        let stored = self.bucket.written().into_iter().find(|(_, path)| {
            let name = path.filename().and_then(|it| LogName::parse(point, it));
            name.is_some_and(|name| name.end.unix_ms > time)
        });
        let samples = self.case.recording.samples.iter();
        let leaders = samples.filter(|it| it.role == "leader");
        let at = |sample: &Sample| self.unix_ms(sample.at);
        let before = leaders.clone().rfind(|it| at(it) + NOTE_MS <= time);
        let (Some((stored, _)), Some(before)) = (stored, before) else {
            return Ok(());
        };
        // A deposed leader whose disk hangs still reports its old role.
        let is_successor = |it: &Sample| it.term > before.term && at(it) <= stored;
        if leaders.clone().any(is_successor) {
            return Ok(());
        }
        let same = leaders.filter(|it| it.term == before.term);
        // Also skip the check if gaps in the leader's samples show that it was paused, because it then couldn't record
        // which revision was current.
        let mut periods = (at(before)..time).step_by(AWAKE_MS);
        let has_sample = |from: u64| {
            let period = from..from + AWAKE_MS as u64;
            same.clone().any(|it| period.contains(&at(it)))
        };
        if periods.all(has_sample) && same.clone().any(|it| at(it) > stored) {
            ensure!(
                point.revision >= before.revision,
                "it stops at {point}, but the leader had revision {} a second before",
                before.revision
            );
            self.recent += 1;
        }
        Ok(())
    }

    fn summary(&self) -> String {
        format!(
            "{} moments with {} pairs from {} timelines and {} bases; {} times were checked for their age, and {} refused \
             because of a wrong clock",
            self.moments,
            self.pairs,
            self.lines.len(),
            self.bases().len(),
            self.recent,
            self.refusals
        )
    }
}

/// Whether a wrong clock can explain this restore error. For example, if a clock was ahead when a timeline began, times
/// just after the clock's correction precede the timeline's first base snapshot.
fn is_about_clocks(goal: Goal, error: &anyhow::Error) -> bool {
    let error = error.to_string();
    let causes = ["a clock was set back", "doesn't have", "has no base before"];
    matches!(goal, Goal::Time(_)) && causes.iter().any(|cause| error.contains(cause))
}
