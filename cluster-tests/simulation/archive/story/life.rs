//! What happens to a running cluster, until all its disks are lost.

use super::contents;
use super::ledger::{Life, Moment};
use super::{DAY_MS, Story, pick};
use anyhow::{Context as _, Result, ensure};
use lab_judges::schedule::effect::Skew;
use lab_runs::cluster::members::ClusterMembers;
use quorate_proto::etcdserverpb::DeleteRangeRequest;
use rand::RngExt;
use std::time::Duration;

/// Long enough for the retries that a bad bucket causes.
pub(super) const TIMEOUT: Duration = Duration::from_secs(600);
/// A healthy bucket has every write that was acknowledged this long before a loss.
const UPLOAD_MS: u64 = 3000;
const KEYS: u32 = 6;
const HOUR_MS: i64 = 3600 * 1000;
const OFFSETS_MS: [i64; 6] = [0, -1500, HOUR_MS, -HOUR_MS, 1000 * HOUR_MS, -1000 * HOUR_MS];
/// The lengths of pauses. After 3 days a timeline counts as ended, and 40 days also exceed the default retention.
const PAUSES_MS: [u64; 4] = [100, 60_000, 3 * DAY_MS, 40 * DAY_MS];

/// The choices that last for a whole life.
#[derive(Clone, Copy, Debug)]
pub(super) struct Fate {
    pub(super) has_bad_bucket: bool,
    end: End,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    /// The members stop cleanly before their disks are lost.
    Stopped,
    Lost,
    /// The timeline has begun, but its first base never arrives.
    LostWithoutBase,
    /// The loss doesn't wait for the archive at all.
    LostAtOnce,
}

impl Story {
    pub(super) fn draw_fate(&mut self) -> Fate {
        // The first life leaves a backup, so that the later ones have something to restore or to destroy.
        let is_first = self.ledger.lives.is_empty();
        let end = match self.random.random_range(0..if is_first { 6 } else { 9 }) {
            0..3 => End::Stopped,
            3..6 => End::Lost,
            6..8 => End::LostWithoutBase,
            _ => End::LostAtOnce,
        };
        Fate {
            has_bad_bucket: self.has_bad_bucket && self.random.random_bool(0.5),
            end,
        }
    }

    pub(super) fn set_bucket(&mut self, fate: Fate) {
        self.bucket.heal_after(0);
        self.bucket.refuse_bases(fate.end == End::LostWithoutBase);
        if fate.has_bad_bucket {
            self.tell("the bucket fails at random during the next life");
            self.bucket.worsen();
        }
    }

    pub(super) fn live(&mut self, fate: Fate) -> Result<()> {
        // Some clusters get no writes, like a cluster that started empty without anyone noticing.
        let is_used = self.ledger.lives.len() == 1 || self.random.random_ratio(3, 4);
        let has_base = matches!(fate.end, End::Stopped | End::Lost);
        if is_used && self.random.random_bool(0.5) {
            self.write()?;
        }
        if fate.end != End::LostAtOnce {
            self.wait_for_archive(has_base)?;
        }
        for _ in 0..self.random.random_range(1..=3) {
            if has_base {
                self.maybe_step_clocks()?;
                match self.random.random_range(0..8) {
                    0 | 1 => self.park()?,
                    2 => self.idle(UPLOAD_MS)?,
                    _ => {}
                }
            }
            if is_used {
                self.write()?;
            }
        }
        self.world.check_exits()?;
        if fate.end == End::Stopped {
            self.stop()?;
        }
        self.lose(fate, has_base)
    }

    fn life(&mut self) -> Result<&mut Life> {
        self.ledger.lives.last_mut().context("no life has begun")
    }

    fn write(&mut self) -> Result<()> {
        let mut told = Vec::new();
        for _ in 0..self.random.random_range(2..=6) {
            let pause_ms = pick(&[0, 0, 20, 250], &mut self.random);
            self.idle(pause_ms)?;
            told.push(self.write_one()?);
        }
        self.tell(format!("writes: {}", told.join(", ")));
        Ok(())
    }

    /// Puts a key, or deletes a key and all that sort after it. Returns a description.
    fn write_one(&mut self) -> Result<String> {
        let key = format!("k{}", self.random.random_range(0..KEYS));
        let node = self.random.random_range(1..=self.nodes);
        let life = self.life()?;
        let (mut state, revision) = (life.last().state.clone(), life.last().revision + 1);
        let value = format!("life {} revision {revision}", life.number);
        let deletes = state.contains_key(&key) && self.random.random_ratio(1, 4);
        let told = match deletes {
            true => {
                state.retain(|other, _| *other < key);
                format!("delete from {key} at {revision}")
            }
            false => {
                state.insert(key.clone(), (value.clone(), revision));
                format!("put {key} at {revision}")
            }
        };
        let (cluster, sent_ms) = (self.world.cluster(), self.bucket.unix_ms());
        let acknowledged = self.world.run(async move {
            let mut client = cluster.client(node, TIMEOUT)?;
            if !deletes {
                return Ok(client.put(key, value).await?);
            }
            let request = DeleteRangeRequest {
                key: key.into(),
                range_end: "\0".into(),
                ..Default::default()
            };
            let header = client.kv.delete_range(request).await?.into_inner().header;
            header.map(|it| it.revision).context("no header")
        })?;
        let acknowledged = acknowledged.with_context(|| format!("cannot {told}"))?;
        ensure!(
            acknowledged == revision,
            "{told} got revision {acknowledged}"
        );
        let acknowledged_ms = self.bucket.unix_ms();
        self.life()?.moments.push(Moment {
            revision,
            state,
            sent_ms,
            acknowledged_ms,
        });
        Ok(told)
    }

    fn idle(&mut self, ms: u64) -> Result<()> {
        (0..ms).try_for_each(|_| self.world.tick().map(drop))
    }

    fn wait_until(&mut self, what: &str, is_done: impl Fn(&Self) -> bool) -> Result<()> {
        let deadline = Duration::from_micros(self.world.now()) + TIMEOUT;
        while !is_done(self) {
            self.world.check_exits()?;
            ensure!(
                Duration::from_micros(self.world.now()) < deadline,
                "waited {TIMEOUT:?} for {what}"
            );
            self.idle(20)?;
        }
        Ok(())
    }

    /// Waits until this life has a timeline in the bucket.
    fn wait_for_archive(&mut self, with_base: bool) -> Result<()> {
        let what = match with_base {
            true => "the first base",
            false => "a timeline whose base never arrives",
        };
        self.wait_until(what, |story| {
            contents::ever(&story.bucket).iter().any(|(line, stored)| {
                story.ledger.owner(*line).is_none() && (stored.first_base.is_some() || !with_base)
            })
        })?;
        self.tell(format!("the bucket has {what}"));
        Ok(())
    }

    fn stop(&mut self) -> Result<()> {
        self.tell("all members stop cleanly");
        self.world.stop_all();
        self.wait_until("the members to stop", |it| !it.world.has_running_members())?;
        self.world.check_exits()
    }

    /// Stops the cluster for a while. If the pause is long, the restarted cluster uploads a base and deletes expired
    /// objects.
    fn park(&mut self) -> Result<()> {
        self.stop()?;
        self.pause()?;
        self.tell("the members start again");
        self.start(1..=self.nodes)?;
        let (revision, state) = self.read_state()?;
        let last = self.life()?.last();
        ensure!(
            (revision, &state) == (last.revision, &last.state),
            "the cluster restarted with {state:?} at revision {revision}"
        );
        let ms = pick(&[0, 1500, UPLOAD_MS], &mut self.random);
        self.idle(ms)
    }

    fn lose(&mut self, fate: Fate, has_base: bool) -> Result<()> {
        self.world.kill_all()?;
        self.keep_last_disk()?;
        let now_ms = self.bucket.unix_ms();
        self.ledger.end_life(&contents::ever(&self.bucket), now_ms);
        let life = self.life()?;
        let due = (life.moments.iter())
            .rfind(|it| fate.end == End::Stopped || it.acknowledged_ms + UPLOAD_MS <= now_ms);
        let due = due.map(|it| it.revision);
        life.promised = due.filter(|_| has_base && !fate.has_bad_bucket);
        let lines = Vec::from_iter(life.timelines.iter().map(ToString::to_string));
        let told = format!(
            "life {} loses all disks at revision {}; its timelines [{}] reach revision {}, {} a base",
            life.number,
            life.last().revision,
            lines.join(", "),
            life.uploaded,
            life.restorable.map_or("without", |_| "with")
        );
        self.tell(told);
        Ok(())
    }

    pub(super) fn pause(&mut self) -> Result<()> {
        let ms = pick(&PAUSES_MS, &mut self.random);
        match ms / DAY_MS {
            0 => self.tell(format!("{ms} ms pass")),
            days => self.tell(format!("{days} days pass")),
        }
        self.world.skip(ms)
    }

    pub(super) fn maybe_step_clocks(&mut self) -> Result<()> {
        if !self.has_clock_steps || self.random.random_bool(0.6) {
            return Ok(());
        }
        // Give the clocks' jump a millisecond of its own, so that the ledger knows what came before and after it.
        self.idle(1)?;
        let offset_ms = pick(&OFFSETS_MS, &mut self.random);
        self.tell(format!("the members' clocks are now off by {offset_ms} ms"));
        self.ledger.clock.step(self.bucket.unix_ms(), offset_ms);
        let skew = Skew {
            offset_ms,
            rate_per_mille: 0,
        };
        let clocks = (1..=self.nodes).map(|node| (node, skew));
        self.world.set_clocks(clocks.collect());
        self.idle(1)
    }
}
