//! How a life begins: with an empty start, a manual restore or an automatic one.

use super::ledger::{Life, Moment, State, state_of};
use super::life::{Fate, TIMEOUT};
use super::rules::Answer;
use super::{Story, pick};
use anyhow::{Context as _, Result, ensure};
use lab_runs::cluster::members::{ClusterMembers, wait_serving};
use lab_runs::workload::wire::pair;
use rand::RngExt;
use rand::seq::IteratorRandom;
use std::ops::RangeInclusive;
use std::time::Duration;

/// Members that must wait are watched for this long. An automatic restore from a healthy bucket takes less.
const DOUBT: Duration = Duration::from_secs(8);
const AUTO_RESTORE: &str = "--archive-auto-restore";
const START_EMPTY: &str = "--archive-start-empty";

impl Story {
    pub(super) fn begin_life(&mut self, fate: Fate) -> Result<()> {
        let (number, began_ms) = (self.ledger.lives.len(), self.bucket.unix_ms());
        let is_automatic = self.random.random_ratio(1, 3);
        if is_automatic && self.answers.default.is_none() && self.ledger.head().is_some() {
            self.wait_in_doubt()?;
        }
        self.set_bucket(fate);
        let is_unused = !self.ledger.lives.iter().any(Life::is_visible);
        let (source, revisions) = match self.answers.default.clone() {
            Some(source) if is_automatic => {
                self.restore_automatically(number, &source)?;
                // The new revision must be above all that clients have seen, including those of lives that never
                // reached the bucket.
                let seen = self.ledger.lives.iter().map(|it| it.last().revision);
                let revisions = seen.fold(source.revision, i64::max) + 1..=i64::MAX;
                (Some(source), revisions)
            }
            _ => match self.draw_source() {
                Some(source) => {
                    let revision = self.restore_manually(number, &source)?;
                    (Some(source), revision..=revision)
                }
                None => {
                    self.tell(format!("life {number} starts empty"));
                    let automatic = (is_automatic && is_unused).then_some(AUTO_RESTORE);
                    self.replace_disks(automatic.into_iter().chain([START_EMPTY]))?;
                    self.start(1..=self.nodes)?;
                    (None, 1..=1)
                }
            },
        };
        let (revision, state) = self.read_state()?;
        let expected = source.as_ref().map(|it| it.state.clone());
        let expected = expected.unwrap_or_default();
        ensure!(
            state == expected && revisions.contains(&revision),
            "life {number} must start with {expected:?} at a revision in {revisions:?}, but it has {state:?} at {revision}"
        );
        let first = Moment {
            revision,
            state,
            sent_ms: began_ms,
            acknowledged_ms: self.bucket.unix_ms(),
        };
        self.ledger.lives.push(Life {
            number,
            parent: source.map(|it| (it.life, it.revision)),
            moments: vec![first],
            had_bad_bucket: fate.has_bad_bucket,
            ..Life::default()
        });
        Ok(())
    }

    /// What the operator restores. `None` if the members start empty instead.
    fn draw_source(&mut self) -> Option<Answer> {
        let has_data = |it: &&Answer| !self.ledger.is_blank(&self.ledger.lives[it.life]);
        let all = self.answers.all.iter().filter(has_data);
        let source = match self.random.random_range(0..4) {
            0 => None,
            // Prefer the last life's timeline, so that long lines of descent are common.
            1 | 2 => {
                let last = all.clone().map(|it| it.life).max();
                all.filter(|it| Some(it.life) == last)
                    .choose(&mut self.random)
            }
            _ => all.choose(&mut self.random),
        };
        source.cloned()
    }

    /// Returns the new cluster's revision.
    fn restore_manually(&mut self, number: usize, source: &Answer) -> Result<i64> {
        let bump = pick(&[0, 0, 1000], &mut self.random);
        self.tell(format!(
            "life {number} is restored from revision {} of life {}, with --bump-revision {bump}",
            source.revision, source.life
        ));
        self.replace_disks([])?;
        self.restore_all(source.line, |story, node| {
            story.world.restore_member(node, |config| {
                (story.restorer).create_data_dir(config, source.line, source.goal, bump)
            })
        })?;
        Ok(source.revision + bump)
    }

    fn restore_automatically(&mut self, number: usize, source: &Answer) -> Result<()> {
        self.tell(format!(
            "life {number} must restore itself from revision {} of life {}",
            source.revision, source.life
        ));
        self.replace_disks([AUTO_RESTORE])?;
        if self.nodes == 1 || self.random.random_bool(0.5) {
            return self.start(1..=self.nodes);
        }
        self.tell("n3 is late");
        self.start(1..=2)?;
        (self.check_waiting()).context("a silent voter may still have its data")?;
        self.start(3..=3)
    }

    /// Call this if a manual restore without options was refused. Checks that members with `--archive-auto-restore`
    /// then wait, instead of restoring or starting empty.
    fn wait_in_doubt(&mut self) -> Result<()> {
        self.tell("the members start with --archive-auto-restore, and must wait");
        self.bucket.heal_after(0);
        self.replace_disks([AUTO_RESTORE])?;
        self.start(1..=self.nodes)?;
        self.check_waiting()
    }

    fn check_waiting(&mut self) -> Result<()> {
        let mut cluster = self.world.cluster();
        let serves = async move { wait_serving(&mut cluster, &[1], DOUBT).await.is_ok() };
        let serves = self.world.run(serves)?;
        ensure!(!serves, "n1 serves clients instead of waiting");
        self.world.check_exits()
    }

    fn replace_disks(&mut self, flags: impl IntoIterator<Item = &'static str>) -> Result<()> {
        self.disks += 1;
        let flags = flags.into_iter().map(str::to_owned);
        let root = self.root.join(format!("disks-{}", self.disks));
        (self.world).replace_members(self.nodes, Vec::from_iter(flags), root)
    }

    pub(super) fn start(&mut self, mut nodes: RangeInclusive<usize>) -> Result<()> {
        nodes.try_for_each(|node| self.world.start(node))
    }

    /// Waits until all members serve, and returns the cluster's revision and state.
    pub(super) fn read_state(&mut self) -> Result<(i64, State)> {
        let (mut cluster, nodes) = (self.world.cluster(), Vec::from_iter(1..=self.nodes));
        let (revision, pairs) = self.world.run(async move {
            wait_serving(&mut cluster, &nodes, TIMEOUT).await?;
            cluster.client(1, TIMEOUT)?.dump(0).await
        })??;
        Ok((revision, state_of(pairs.into_iter().map(pair))))
    }
}
