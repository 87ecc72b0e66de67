//! Polls every member's status, for the invariant checks, the report and the faults that target the leader.

use super::target_cluster::TargetCluster;
use crate::observe::{Observation, POLL_TIMEOUT};
use crate::tasks::panics;
use anyhow::Result;
use lab_judges::record::recorder::Recorder;
use lab_judges::record::timeline::Sample;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

const PERIOD: Duration = Duration::from_millis(100);
/// Older samples are ignored when determining the leader.
const FRESH_US: u64 = 600_000;

/// The leader according to the latest samples.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    pub leader: Option<usize>,
    pub term: u64,
}

/// How many times each member has been started.
#[derive(Clone, Debug, Default)]
pub struct Boots {
    counts: Arc<Mutex<BTreeMap<usize, u32>>>,
}

impl Boots {
    pub fn started(&self, node: usize) {
        let mut counts = self.counts.lock();
        *counts.entry(node).or_default() += 1;
    }

    fn of(&self, node: usize) -> u32 {
        let counts = self.counts.lock();
        counts.get(&node).copied().unwrap_or(0)
    }
}

#[derive(Debug)]
pub struct Sampler {
    tasks: JoinSet<()>,
    samples: Arc<LatestSamples>,
    target: Arc<TargetCluster>,
}

/// The newest sample of each member.
#[derive(Debug)]
struct LatestSamples {
    recorder: Recorder,
    boots: Boots,
    latest: Mutex<BTreeMap<usize, Sample>>,
    leadership: watch::Sender<Leadership>,
}

impl Sampler {
    pub async fn start(target: &Arc<TargetCluster>, recorder: &Recorder) -> Result<Self> {
        let samples = Arc::new(LatestSamples {
            recorder: recorder.clone(),
            boots: Boots::default(),
            latest: Mutex::default(),
            leadership: watch::Sender::default(),
        });
        let mut sampler = Self {
            tasks: JoinSet::new(),
            samples,
            target: Arc::clone(target),
        };
        for node in target.nodes().await {
            sampler.add(node).await?;
        }
        Ok(sampler)
    }

    /// Starts polling another member.
    pub async fn add(&mut self, node: usize) -> Result<()> {
        let mut observer = self.target.observer(node).await?.without_size();
        let (samples, target) = (Arc::clone(&self.samples), Arc::clone(&self.target));
        self.tasks.spawn(async move {
            let mut ticks = interval(PERIOD);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            let (mut before, mut connected_in) = (None, samples.boots.of(node));
            loop {
                ticks.tick().await;
                let boot = samples.boots.of(node);
                // Reconnect after a restart, because after a power cut TCP can keep the old connection silent for
                // seconds.
                if std::mem::replace(&mut connected_in, boot) != boot
                    && let Ok(fresh) = target.observer(node).await
                {
                    observer = fresh.without_size();
                }
                let at = samples.recorder.now();
                // Record no sample if the member is unresponsive, or is still replaying its log and so has no term to
                // report.
                if let Ok(seen) = observer.observe(false, POLL_TIMEOUT).await
                    && samples.boots.of(node) == boot
                    && seen.role != "starting"
                {
                    // A member that repairs itself restarts without the run's help, so count that as a start too.
                    if before.is_some_and(|(same, process)| same == boot && process != seen.process)
                    {
                        samples.boots.started(node);
                    }
                    let boot = samples.boots.of(node);
                    before = Some((boot, seen.process));
                    samples.note(sample(at, node, boot, &seen));
                } else {
                    samples.publish();
                }
            }
        });
        Ok(())
    }

    pub fn leader(&self) -> watch::Receiver<Leadership> {
        self.samples.leadership.subscribe()
    }

    pub fn boots(&self) -> Boots {
        self.samples.boots.clone()
    }

    pub async fn stop(mut self, errors: &mut Vec<String>) {
        errors.extend(panics(&mut self.tasks).map(|it| format!("the sampler failed: {it}")));
        self.tasks.shutdown().await;
    }
}

impl LatestSamples {
    fn note(&self, sample: Sample) {
        {
            let mut latest = self.latest.lock();
            latest.insert(sample.node, sample.clone());
        }
        self.recorder.notes().samples.push(sample);
        self.publish();
    }

    /// Publishes the leader with the highest term among the recent samples.
    fn publish(&self) {
        let now = self.recorder.now();
        let latest = self.latest.lock();
        let fresh = latest.values().filter(|s| s.at + FRESH_US > now);
        let term = fresh.clone().map(|s| s.term).max().unwrap_or(0);
        let leader = fresh
            .filter(|s| s.role == "leader" && s.leader == s.member)
            .max_by_key(|s| s.term);
        let leadership = Leadership {
            leader: leader.map(|s| s.node),
            term,
        };
        self.leadership.send_if_modified(|known| {
            let changed = *known != leadership;
            *known = leadership;
            changed
        });
    }
}

fn sample(at: u64, node: usize, boot: u32, seen: &Observation) -> Sample {
    let role = if seen.learner {
        "learner".to_owned()
    } else {
        seen.role.to_lowercase()
    };
    Sample {
        at,
        node,
        member: seen.member_id,
        role,
        term: seen.term,
        term_lags: seen.term_lags,
        leader: seen.leader,
        last_log: seen.last_log_index,
        snapshot: seen.snapshot_index,
        committed: seen.committed_index,
        applied: seen.applied_index,
        purged: seen.purged_index,
        revision: seen.revision,
        snapshots_installed: seen.snapshots_installed,
        repairs: seen.repairs,
        knows_damage: seen.knows_damage,
        knows_fork: seen.knows_fork,
        relays: seen.relays,
        is_cut_off: seen.is_cut_off,
        voters: seen.voters.clone(),
        votes: seen.votes,
        boot,
    }
}
