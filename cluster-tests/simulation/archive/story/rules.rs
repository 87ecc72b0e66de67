//! Which answers to a restore are right, and when a refusal is wrong. The rules use only the ledger and the names in the
//! bucket.

use super::contents::Contents;
use super::ledger::{Ledger, Life, State};
use anyhow::{Context as _, Result, bail, ensure};
use quorate_archive::{ArchiveLine, Goal};

/// Members record the time of the current revision once a second, so a restore by time can be this much too old.
const NOTE_MS: u64 = 1200;

/// A restore that succeeded.
#[derive(Clone, Debug)]
pub(super) struct Answer {
    pub(super) line: ArchiveLine,
    pub(super) goal: Goal,
    /// The life that wrote the timeline.
    pub(super) life: usize,
    /// The revision that the restore names.
    pub(super) revision: i64,
    pub(super) state: State,
}

pub(super) struct Rules<'a> {
    pub(super) ledger: &'a Ledger,
    pub(super) contents: &'a Contents,
}

impl Rules<'_> {
    /// Checks that every backup is still there, unless it has expired and a later one descends from it.
    pub(super) fn check_nothing_is_lost(&self, keep_ms: u64, now_ms: u64) -> Result<()> {
        for life in &self.ledger.lives {
            let Some(had) = life.restorable else { continue };
            let has = life.backup(self.contents).map(|(_, _, end)| end.revision);
            let replaces = |later: &Life| {
                let descends = self.ledger.lineage(later).any(|it| it.0 == life.number);
                later.restorable.is_some() && (descends || self.ledger.is_blank(life))
            };
            let is_replaced = self.ledger.lives[life.number + 1..].iter().any(replaces);
            let written_ms = life.at(had).map_or(0, |it| it.sent_ms);
            let has_expired = written_ms + keep_ms < now_ms;
            ensure!(
                has >= Some(had) || is_replaced && has_expired,
                "the last backup of life {} was deleted: it reached revision {had}, and now it reaches {has:?}",
                life.number
            );
        }
        Ok(())
    }

    /// Checks that the restored state matches the ledger at the revision that the restore reports, and that this
    /// revision meets the goal within its timeline.
    pub(super) fn check_moment(&self, answer: &Answer) -> Result<()> {
        let (life, revision) = (&self.ledger.lives[answer.life], answer.revision);
        let moment = life.at(revision).context("it never had that revision")?;
        ensure!(
            answer.state == moment.state,
            "the ledger has {:?}, but the restored state is {:?}",
            moment.state,
            answer.state
        );
        let end = self.contents.get(&answer.line).and_then(|it| it.end);
        let end = end.map_or(0, |end| end.revision);
        match answer.goal {
            Goal::Newest => ensure!(revision >= end, "the timeline reaches revision {end}"),
            Goal::Revision(wanted) => ensure!(revision == wanted, "that is another revision"),
            Goal::Time(time) => {
                // `time` must come before the next write, unless the bucket was bad. A bad bucket can delay that
                // write's upload until after a restart, and the archive then has a later time for it.
                let next = life.at(revision + 1);
                let next = next.filter(|_| revision < end && !life.had_bad_bucket);
                let until = next.map_or(u64::MAX, |next| next.acknowledged_ms + NOTE_MS);
                let clock = &self.ledger.clock;
                ensure!(
                    clock.has_passed(time, &(moment.sent_ms..=until)),
                    "that wasn't the state at {time} ms: it was written at {} ms, and replaced at {:?}",
                    clock.reading(moment.sent_ms),
                    next.map(|next| clock.reading(next.acknowledged_ms))
                );
            }
            Goal::Entry(_) => {}
        }
        Ok(())
    }

    /// Checks the timeline that a restore chose by itself.
    pub(super) fn check_choice(&self, answer: &Answer) -> Result<()> {
        let Some(head) = self.ledger.head() else {
            return Ok(());
        };
        match answer.goal {
            Goal::Newest => self.check_newest(head, answer),
            Goal::Revision(_) => self.check_revision(head, answer),
            Goal::Time(time) => self.check_time(time, answer),
            Goal::Entry(_) => Ok(()),
        }
    }

    fn check_newest(&self, head: &Life, answer: &Answer) -> Result<()> {
        let number = head.number;
        if answer.life != number {
            // Another life's timeline is right too if it has the same data: the newest life (`head`) uploaded no
            // writes, and started with the state in which that timeline ends.
            let first = head.first();
            ensure!(
                head.uploaded == first.revision && first.state == answer.state,
                "the newest data is in life {number}"
            );
            return Ok(());
        }
        ensure!(
            Some(answer.revision) >= head.restorable,
            "life {number} has a newer timeline"
        );
        let has_rival = |life: &&Life| {
            let has_data = life.restorable.is_some() && !self.ledger.is_blank(life);
            has_data && life.backup(self.contents).is_some()
        };
        if head.parent.is_none()
            && let Some(rival) = self.ledger.lives[..number].iter().rfind(has_rival)
        {
            bail!(
                "life {number} started empty, so the data of life {} is as plausible",
                rival.number
            );
        }
        Ok(())
    }

    /// If several lives have different states at the revision, the answer must come from the newest life (`head`) or
    /// its ancestors.
    ///
    /// If `head` started empty, no answer is right, because no operator chose it over the other lives.
    fn check_revision(&self, head: &Life, answer: &Answer) -> Result<()> {
        let revision = answer.revision;
        let differs = |life: &&Life| {
            let backup = life.backup(self.contents);
            backup.is_some_and(|(_, from, to)| (from.revision..=to.revision).contains(&revision))
                && life.at(revision).is_some_and(|it| it.state != answer.state)
                && !self.ledger.is_blank(life)
        };
        let Some(rival) = self.ledger.lives.iter().find(differs) else {
            return Ok(());
        };
        let mut lineage = self.ledger.lineage(head);
        let is_in_history = lineage.any(|(life, last)| {
            let moment = self.ledger.lives[life].at(revision);
            revision <= last && moment.is_some_and(|it| it.state == answer.state)
        });
        ensure!(
            is_in_history && head.parent.is_some(),
            "life {} has another state at that revision",
            rival.number
        );
        Ok(())
    }

    fn check_time(&self, time: u64, answer: &Answer) -> Result<()> {
        let Some(life) = self.life_at(time) else {
            return Ok(());
        };
        // The answer must come from the life that was running at `time`. But a life that started empty supersedes no
        // earlier life, so it is required only while the bucket has its data for `time`.
        let has_time =
            (life.backup(self.contents)).is_some_and(|(_, from, _)| from.unix_ms <= time);
        let counts = !self.ledger.is_blank(life) && (life.parent.is_some() || has_time);
        ensure!(
            !counts || life.number == answer.life || life.first().state == answer.state,
            "life {} was running at that time",
            life.number
        );
        Ok(())
    }

    /// The life whose timeline was being written at `time`. `None` if a clock was ever wrong.
    fn life_at(&self, time: u64) -> Option<&Life> {
        if self.ledger.clock.has_stepped(&(0..=u64::MAX)) {
            return None;
        }
        self.ledger.lives.iter().find(|life| {
            let mut lines = life.timelines.iter();
            lines.any(|line| {
                self.contents.contains_key(line)
                    && (line.started_ms..=life.ended_ms).contains(&time)
            })
        })
    }

    /// Whether a restore that names the life's timeline must succeed.
    pub(super) fn must_work_by_name(&self, life: &Life, goal: Goal) -> bool {
        let Some((_, from, to)) = life.backup(self.contents) else {
            return false;
        };
        let lifetime = life.first().sent_ms..=life.ended_ms;
        match goal {
            Goal::Newest => true,
            Goal::Revision(revision) => (from.revision..=to.revision).contains(&revision),
            Goal::Time(time) => {
                (from.unix_ms..=to.unix_ms).contains(&time)
                    && !self.ledger.clock.has_stepped(&lifetime)
            }
            Goal::Entry(_) => false,
        }
    }

    /// Whether a restore to a goal in this life must succeed without the timeline's name.
    pub(super) fn must_work_unnamed(&self, life: &Life, goal: Goal) -> bool {
        let (ledger, head) = (self.ledger, self.ledger.head());
        let is_clear = match goal {
            Goal::Newest => head.is_some_and(|head| head.number == life.number),
            Goal::Revision(revision) => {
                let mut lineage = head.into_iter().flat_map(|head| ledger.lineage(head));
                let holders = ledger.lives.iter().filter(|it| it.at(revision).is_some());
                holders.count() == 1 && lineage.any(|it| it.0 == life.number && revision <= it.1)
            }
            Goal::Time(time) => {
                // Only times in the newest life (`head`) are unambiguous. If a life is restored from its parent's state
                // at 10:00, it supersedes what the parent wrote after 10:00.
                let is_head = head.is_some_and(|head| head.number == life.number);
                is_head
                    && self
                        .life_at(time)
                        .is_some_and(|it| it.number == life.number)
            }
            Goal::Entry(_) => false,
        };
        is_clear && ledger.is_unambiguous() && self.must_work_by_name(life, goal)
    }
}
