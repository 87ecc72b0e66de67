//! Restores from the archive after each life, with and without the name of a timeline.

use super::contents::{self, Contents};
use super::ledger::state_of;
use super::rules::{Answer, Rules};
use super::{DAY_MS, Story};
use anyhow::{Context as _, Result, ensure};
use quorate_archive::{ArchiveLine, Goal};
use rand::RngExt;
use rand::seq::IteratorRandom;

/// The default of `--archive-keep`.
const KEEP_MS: u64 = 30 * DAY_MS;

/// The restores that succeeded. The next life can start from any of them.
#[derive(Debug, Default)]
pub(super) struct Answers {
    /// The result of a restore with no options.
    pub(super) default: Option<Answer>,
    pub(super) all: Vec<Answer>,
}

impl Story {
    pub(super) fn check_restores(&mut self) -> Result<()> {
        let contents = contents::current(&self.bucket)?;
        let keep_ms = self.bucket.settings.keep_s.map_or(KEEP_MS, |s| s * 1000);
        (self.rules(&contents)).check_nothing_is_lost(keep_ms, self.bucket.unix_ms())?;
        self.answers = Answers::default();
        let last = self.ledger.lives.len() - 1;
        self.answers.default = self.ask(&contents, last, Goal::Newest)?;
        self.check_promise(last)?;
        let earlier = &self.ledger.lives[..last];
        let earlier = earlier.iter().filter(|it| it.backup(&contents).is_some());
        let earlier = earlier.map(|it| it.number).choose(&mut self.random);
        if let Some(life) = earlier {
            self.ask(&contents, life, Goal::Newest)?;
        }
        for life in earlier.into_iter().chain([last]) {
            let moments = &self.ledger.lives[life].moments;
            let mut moment = || &moments[self.random.random_range(0..moments.len())];
            let (revision, true_ms) = (moment().revision, moment().acknowledged_ms);
            let true_ms = true_ms + self.random.random_range(0..300);
            let time = self.ledger.clock.reading(true_ms);
            self.ask(&contents, life, Goal::Revision(revision))?;
            self.ask(&contents, life, Goal::Time(time))?;
        }
        Ok(())
    }

    fn rules<'a>(&'a self, contents: &'a Contents) -> Rules<'a> {
        Rules {
            ledger: &self.ledger,
            contents,
        }
    }

    /// Checks that the life's newest moment, which was just restored, has all the writes that it must have.
    fn check_promise(&self, life: usize) -> Result<()> {
        let restored = self.answers.all.iter().filter(|it| it.life == life);
        let restored = restored.map(|it| it.revision).max();
        let promised = self.ledger.lives[life].promised;
        ensure!(
            restored >= promised,
            "the bucket was healthy, so life {life} must be restorable up to revision {}, but it reaches {restored:?}",
            promised.unwrap_or_default()
        );
        Ok(())
    }

    /// Restores `goal` twice, first with the name of the life's timeline and then without. Returns the second result.
    fn ask(&mut self, contents: &Contents, life: usize, goal: Goal) -> Result<Option<Answer>> {
        let of = &self.ledger.lives[life];
        let backup = of.backup(contents).map(|(line, ..)| line);
        let line = backup.or(of.timelines.last().copied());
        let rules = self.rules(contents);
        let (by_name, unnamed) = (
            rules.must_work_by_name(of, goal),
            rules.must_work_unnamed(of, goal),
        );
        if line.is_some() {
            self.restore(contents, line, goal, by_name)?;
        }
        self.restore(contents, None, goal, unnamed)
    }

    /// Returns `None` if the restore is refused, and is allowed to be.
    fn restore(
        &mut self,
        contents: &Contents,
        named: Option<ArchiveLine>,
        goal: Goal,
        must_work: bool,
    ) -> Result<Option<Answer>> {
        let what = match named {
            Some(line) => format!("a restore of {goal} with --line {line}"),
            None => format!("a restore of {goal} without --line"),
        };
        let answer = match self.answer(named, goal) {
            Ok(answer) => answer,
            Err(error) if must_work => return Err(error.context(format!("{what} must succeed"))),
            Err(error) => {
                self.tell(format!("  {what} is refused: {error:#}"));
                return Ok(None);
            }
        };
        let (life, revision) = (answer.life, answer.revision);
        let what = format!("{what} gives revision {revision} of life {life}");
        let rules = self.rules(contents);
        let checked = rules.check_moment(&answer).and_then(|()| match named {
            None => rules.check_choice(&answer),
            Some(line) if line == answer.line => Ok(()),
            Some(_) => Err(anyhow::anyhow!("that is timeline {}", answer.line)),
        });
        checked.with_context(|| format!("{what}, which is wrong"))?;
        self.tell(format!("  {what}"));
        self.answers.all.push(answer.clone());
        Ok(Some(answer))
    }

    /// Reuses an earlier answer from the same timeline, because opening a state takes most of a story's CPU time.
    fn answer(&self, named: Option<ArchiveLine>, goal: Goal) -> Result<Answer> {
        let line = self.restorer.choose(named, goal)?;
        let mut known = self.answers.all.iter();
        if let Some(known) = known.find(|it| (it.line, it.goal) == (line, goal)) {
            return Ok(known.clone());
        }
        let (reached, pairs, _) = self.restorer.read(line, goal, i64::MAX)?;
        let life = self.ledger.owner(reached.line);
        Ok(Answer {
            line: reached.line,
            goal,
            life: life.context("no cluster wrote that timeline")?.number,
            revision: reached.point.revision,
            state: state_of(pairs),
        })
    }
}
