//! Begins and ends the faults of a schedule when they are due.
//!
//! Every few milliseconds it computes what the active faults do to links and members ([`effect`]), and a
//! [`FaultApplier`] applies the difference. So overlapping faults add up, and everything is healed when the last one
//! ends, whatever happened in between.

mod doctor;
mod lulls;
mod recovery;
mod traps;

use super::api_faults::{ApiFault, ApiFaults};
use super::fault_applier::FaultApplier;
use super::fault_text::{describe, struck};
use super::operator::Operator;
use super::progress::Progress;
use super::roll_call;
use super::sampler::{Leadership, Sampler};
use super::target_cluster::TargetCluster;
use crate::cluster::local::CLUSTER_TIMEOUT;
use crate::cluster::members::ENDED_BY_ITSELF;
use crate::observe::STATUS_TIMEOUT;
use crate::tasks::panics;
use crate::workload::client::ClientContext;
use crate::workload::{observer, watcher};
use anyhow::{Context as _, Result};
use lab_judges::judge::liveness::RECOVERS_WITHIN;
use lab_judges::judge::voters::Voters;
use lab_judges::record::timeline::Window;
use lab_judges::schedule::effect::{World, effect};
use lab_judges::schedule::fault::{Change, Fault, Who};
use lab_judges::schedule::nemesis::AT_NEWCOMER;
use lab_judges::schedule::roles::Roles;
use lab_judges::schedule::{LastAct, Schedule, Step};
use lulls::Lulls;
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval};

const TICK: Duration = Duration::from_millis(20);
/// How long a fault waits for a leader to target.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);
/// A roll call keeps trying for this long beyond `RECOVERS_WITHIN` election timeouts. That is enough even if the judge
/// of roll calls allows extra time.
const ROLL_CALL_GRACE: Duration = Duration::from_secs(19);

/// A step in progress.
struct Active {
    step: Step,
    number: usize,
    roles: Roles,
    begun: Instant,
    /// The index into the recorder's windows.
    window: usize,
    api_fault: Option<ApiFault>,
    /// Whether a damage fault has already been applied.
    damaged: bool,
    /// The effects of earlier faults that stay in force during the last act.
    frozen: World,
}

impl Active {
    /// A membership change must finish before the step ends.
    fn may_end(&self) -> bool {
        self.api_fault.as_ref().is_none_or(ApiFault::may_end)
    }

    fn is_over(&self) -> bool {
        self.begun.elapsed() >= Duration::from_millis(self.step.for_ms) && self.may_end()
    }

    /// Whether the step's time is up but its API calls are still running.
    fn is_late(&self) -> bool {
        let over = self.begun.elapsed() >= Duration::from_millis(self.step.for_ms);
        over && self.api_fault.as_ref().is_some_and(ApiFault::is_awaited)
    }

    fn world(&self) -> Result<World> {
        let elapsed = u64::try_from(self.begun.elapsed().as_millis()).unwrap_or(u64::MAX);
        let own = effect(&self.step.fault, &self.roles, elapsed, self.step.for_ms)?;
        Ok(own.and(self.frozen.clone()))
    }
}

/// The schedule's clock, which can be paused.
struct Clock {
    last: Instant,
    elapsed: Duration,
}

impl Clock {
    fn start() -> Self {
        Self {
            last: Instant::now(),
            elapsed: Duration::ZERO,
        }
    }

    /// The schedule's elapsed time. If `held` is set, the time since the last call doesn't count.
    fn elapsed(&mut self, held: bool) -> Duration {
        let now = Instant::now();
        if !held {
            self.elapsed += now - self.last;
        }
        self.last = now;
        self.elapsed
    }

    /// Sets the clock back to `due`. A step that begins late must delay the later steps, or they would overlap it.
    fn stop_at(&mut self, due: Duration) {
        self.elapsed = self.elapsed.min(due);
    }
}

pub struct ScheduleRunner {
    /// Keeps running after the last fault.
    pub sampler: Sampler,
    target: Arc<TargetCluster>,
    context: ClientContext,
    leader: watch::Receiver<Leadership>,
    random: StdRng,
    active: Vec<Active>,
    applier: FaultApplier,
    api_faults: ApiFaults,
    operator: Operator,
    /// Members whose files were damaged, with the step and fault name. Any of them that exits is replaced.
    damaged: BTreeMap<usize, (usize, String)>,
    /// The damaged members that have read all their data without an error.
    verified: BTreeSet<usize>,
    /// The election timeout in which the liveness bounds are counted. If `None`, the runner doesn't wait for
    /// recoveries, and makes no roll calls.
    time_unit_ms: Option<u64>,
    /// The roll call in progress.
    roll_call: JoinSet<()>,
    /// Whether the last act has yet to ask `doctor`.
    trusts_doctor: bool,
    has_replicas: bool,
    has_called_stragglers: bool,
    lulls: Lulls,
    /// Notified when a trap springs.
    sprung: Arc<Notify>,
    errors: Vec<String>,
}

impl ScheduleRunner {
    /// `context` is used for the watchers of members that join.
    pub fn new(
        target: &Arc<TargetCluster>,
        context: &ClientContext,
        sampler: Sampler,
        seed: u64,
    ) -> Self {
        Self {
            target: Arc::clone(target),
            context: context.clone(),
            leader: sampler.leader(),
            applier: FaultApplier::new(target, &context.recorder, sampler.boots()),
            sampler,
            random: StdRng::seed_from_u64(seed ^ 0x00c0_ffee),
            active: Vec::new(),
            api_faults: ApiFaults::new(target, context),
            operator: Operator::new(&context.members),
            damaged: BTreeMap::new(),
            verified: BTreeSet::new(),
            time_unit_ms: None,
            roll_call: JoinSet::new(),
            trusts_doctor: false,
            has_replicas: false,
            has_called_stragglers: false,
            lulls: Lulls::default(),
            sprung: Arc::default(),
            errors: Vec::new(),
        }
    }

    pub fn set_time_unit(&mut self, ms: u64) {
        self.time_unit_ms = Some(ms);
    }

    /// Returns the errors that weren't part of the schedule.
    pub fn take_errors(&mut self) -> Vec<String> {
        std::mem::take(&mut self.errors)
    }

    /// Records an error once. A crash-looping member would otherwise report it many times a second.
    fn record_error(&mut self, error: String) {
        if !self.errors.contains(&error) {
            self.errors.push(error);
        }
    }

    /// Runs the whole schedule and leaves the cluster healed. Returns true if `progress` interrupted it. Watchers for
    /// new members are added to `watchers`.
    pub async fn run(
        &mut self,
        schedule: &Schedule,
        watchers: &mut JoinSet<()>,
        progress: &mut dyn Progress,
    ) -> bool {
        self.has_replicas = schedule.replicas.is_some();
        let mut clock = Clock::start();
        let mut steps = schedule.steps.iter().enumerate().peekable();
        let mut last_act = schedule.last_act.as_ref();
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut interrupted = false;
        let mut interruption = progress.interruption();
        let mut done_since = None;
        let (mut has_set_traps, mut owes_roll_call) = (false, false);
        loop {
            tokio::select! {
                _ = ticks.tick() => {}
                () = self.sprung.notified() => {}
                () = &mut interruption, if !interrupted => {
                    interrupted = true;
                    (last_act, owes_roll_call) = (None, false);
                    self.roll_call.abort_all();
                    progress.say("interrupted: healing, stopping, judging what there is");
                }
            }
            self.reap_roll_call();
            let is_waiting = self.holds_back(steps.peek().map(|it| it.1)).await;
            if !has_set_traps && self.has_recovered() {
                has_set_traps = true;
                self.prepare(schedule).await;
            }
            let is_late = self.is_held_up(steps.peek().map(|it| it.1));
            let elapsed = clock.elapsed(is_late || is_waiting || !self.roll_call.is_empty());
            let mut may_begin = !interrupted && !is_waiting;
            while let Some((number, step)) = steps.next_if(|(_, step)| {
                let is_blocked = step.awaits_recovery && !self.active.is_empty();
                may_begin && !is_blocked && Duration::from_millis(step.at_ms) <= elapsed
            }) {
                self.begin(number, step, LEADER_TIMEOUT).await;
                let next = steps.peek().map(|it| it.1);
                may_begin = !next.is_some_and(|it| it.awaits_recovery || self.must_wait(it));
                // Don't count the time that `begin` waited for a leader on the schedule's clock. Otherwise faults would
                // overlap, and killed members would get no time to restart between consecutive kills.
                clock.elapsed(true);
            }
            if let Some((_, waiting)) = steps.peek() {
                clock.stop_at(Duration::from_millis(waiting.at_ms));
            }
            let due = |act: &mut &LastAct| Duration::from_millis(act.at_ms) <= elapsed;
            if steps.peek().is_none()
                && self.active.iter().all(Active::may_end)
                && let Some(act) = last_act.take_if(due)
            {
                self.begin_last_act(schedule.steps.len(), act).await;
                (has_set_traps, owes_roll_call) = (true, true);
            }
            self.consult_doctor(schedule.steps.len(), interrupted).await;
            let is_free = self.roll_call.is_empty();
            self.end(|it| (it.is_over() && is_free) || (interrupted && it.may_end()))
                .await;
            if self.active.is_empty() && std::mem::take(&mut owes_roll_call) {
                self.call_roll(&self.target.nodes().await);
            }
            self.follow_traps(schedule.steps.len() + 1).await;
            self.observe_new_members(watchers).await;
            self.update_cluster().await;
            self.set_tempo(steps.peek().map(|it| it.1), elapsed);
            let done =
                self.active.is_empty() && !self.operator.is_busy() && self.roll_call.is_empty();
            let all = steps.peek().is_none() && last_act.is_none();
            let over = all && Duration::from_millis(schedule.ends_ms) <= elapsed;
            // Wait for recovery, because an edited schedule may leave no time after its last fault. A schedule with a
            // last act doesn't need this, because it ends with a roll call.
            let has_ended = over && (schedule.last_act.is_some() || self.has_recovered());
            if done && (interrupted || has_ended) {
                let since: Instant = *done_since.get_or_insert_with(Instant::now);
                match self.examine().await {
                    Ok(()) => return interrupted,
                    // The check can fail because a damaged member is starting again for a repair, so keep waiting.
                    Err(_) if since.elapsed() < CLUSTER_TIMEOUT => {}
                    Err(error) => {
                        self.record_error(format!("{error:#}"));
                        return interrupted;
                    }
                }
            }
        }
    }

    async fn update_cluster(&mut self) {
        self.enforce().await;
        if let Err(error) = self.operator.outcome().await {
            self.record_error(format!("{error:#}"));
        }
    }

    /// Starts or ends a lull. Lulls occur only during faults. `elapsed` is the time on the schedule's clock.
    fn set_tempo(&mut self, next: Option<&Step>, elapsed: Duration) {
        let left = |ms: u64, gone: Duration| Duration::from_millis(ms).saturating_sub(gone);
        let ends = self
            .active
            .iter()
            .map(|it| left(it.step.for_ms, it.begun.elapsed()));
        let until_next = next.map_or(Duration::MAX, |it| left(it.at_ms, elapsed));
        let quiet_for = ends.min().unwrap_or_default().min(until_next);
        let (recorder, leadership) = (&self.context.recorder, *self.leader.borrow());
        let is_lull = self
            .lulls
            .is_lull(&recorder.notes(), leadership, recorder.now(), quiet_for);
        self.context.tempo.set_lull(is_lull);
    }

    /// Whether the next step can't begin yet.
    async fn holds_back(&mut self, next: Option<&Step>) -> bool {
        let must_wait = next.is_some_and(|it| self.must_wait(it));
        if !must_wait && next.is_some_and(|it| it.awaits_recovery) {
            self.check_stragglers().await;
        }
        must_wait || !self.roll_call.is_empty()
    }

    /// Whether the next step waits for a recovery or for a newcomer.
    fn must_wait(&self, next: &Step) -> bool {
        let is_changing = !self.active.iter().all(Active::may_end);
        (next.awaits_recovery && self.active.is_empty() && !self.has_recovered())
            || (next.nemesis == AT_NEWCOMER && is_changing && self.api_faults.newcomer().is_none())
    }

    /// Whether `next` must wait for a membership change that is running late, as an operator would. A step that targets
    /// the new member doesn't wait.
    fn is_held_up(&self, next: Option<&Step>) -> bool {
        self.active.iter().any(Active::is_late) && next.is_none_or(|it| it.nemesis != AT_NEWCOMER)
    }

    fn has_recovered(&self) -> bool {
        let (recorder, members) = (&self.context.recorder, self.context.members.all());
        let members: Vec<usize> = members.into_iter().map(|(node, _)| node).collect();
        self.time_unit_ms.is_none_or(|ms| {
            recovery::is_over(&recorder.notes(), &members, recorder.now(), ms * 1000)
        })
    }

    /// Starts a roll call if a member hasn't caught up in the time allowed, at most once per run. Otherwise the next
    /// election or restart would hide that the member was stuck.
    async fn check_stragglers(&mut self) {
        if self.has_called_stragglers || !self.active.is_empty() {
            return;
        }
        let nodes = self.target.nodes().await;
        if recovery::has_straggler(&self.context.recorder.notes(), &nodes) {
            self.has_called_stragglers = true;
            self.set_traps(&[]).await;
            self.call_roll(&nodes);
        }
    }

    fn reap_roll_call(&mut self) {
        let failures = panics(&mut self.roll_call).map(|it| format!("a roll call failed: {it}"));
        self.errors.extend(failures);
    }

    fn call_roll(&mut self, core: &[usize]) {
        if let Some(ms) = self.time_unit_ms {
            let patience = Duration::from_millis(RECOVERS_WITHIN * ms) + ROLL_CALL_GRACE;
            self.roll_call.spawn(roll_call::call(
                self.context.clone(),
                core.to_vec(),
                patience,
            ));
        }
    }

    /// Runs once, before the first fault.
    async fn prepare(&self, schedule: &Schedule) {
        self.set_traps(&schedule.traps).await;
        if schedule.faults().any(|it| *it == Fault::OldDisk)
            && let Some(mut cluster) = self.target.ours().await
        {
            cluster.keep_images();
        }
    }

    /// Asks `doctor` when the last act is about to end. `number` is the last act's step number.
    async fn consult_doctor(&mut self, number: usize, is_interrupted: bool) {
        let act = self.active.iter().find(|it| it.number == number);
        let Some(act) = act.filter(|it| it.is_over() && self.roll_call.is_empty()) else {
            return;
        };
        if std::mem::take(&mut self.trusts_doctor) && !is_interrupted {
            let core = act.roles.quorum().to_vec();
            let number = number + 1 + self.context.recorder.notes().windows.len();
            if let Err(error) = self.trust_doctor(core, number).await {
                self.record_error(format!("{error:#}"));
            }
        }
    }

    /// Makes damaged members read all their data, as an operator would. This exposes latent damage while there is
    /// still time to repair it.
    async fn examine(&mut self) -> Result<()> {
        let present = self.target.nodes().await;
        for &node in self.damaged.keys() {
            // Skip a member that a membership change has removed since it was damaged.
            if present.contains(&node) && !self.verified.contains(&node) {
                let mut observer = self.target.observer(node).await?;
                let look = observer.observe(true, STATUS_TIMEOUT).await;
                let hash = look.and_then(|it| it.fingerprint.context("it is still starting"));
                hash.with_context(|| format!("n{node} was damaged, and does not read all"))?;
                self.verified.insert(node);
            }
        }
        Ok(())
    }

    /// Starts a watcher and a sampler for each new member.
    async fn observe_new_members(&mut self, watchers: &mut JoinSet<()>) {
        while let Some(node) = self.api_faults.next_joined() {
            watchers.spawn(watcher::watch(self.context.clone(), observer(node)));
            if let Err(error) = self.sampler.add(node).await {
                self.record_error(format!("n{node}: {error:#}"));
            }
        }
    }

    /// Splits the nodes into voters and replicas.
    fn by_role(&self, nodes: &[usize]) -> (Vec<usize>, Vec<usize>) {
        let notes = self.context.recorder.notes();
        let voters = Voters::sampled(if self.has_replicas {
            &notes.samples
        } else {
            &[]
        });
        nodes.iter().partition(|it| voters.includes(**it, u64::MAX))
    }

    async fn begin(&mut self, number: usize, step: &Step, leader_timeout: Duration) {
        let known = self.leader.wait_for(|now| now.leader.is_some());
        // If no leader appears in time, the fault targets another member instead.
        let leader = tokio::time::timeout(leader_timeout, known).await;
        let leader = leader.ok().and_then(Result::ok).and_then(|now| now.leader);
        let nodes = self.target.nodes().await;
        let (voters, replicas) = self.by_role(&nodes);
        let newcomer = self.api_faults.newcomer();
        let target = newcomer
            .filter(|_| step.nemesis == AT_NEWCOMER)
            .or_else(|| {
                let followers =
                    Vec::from_iter(voters.iter().copied().filter(|it| Some(*it) != leader));
                let needed = recovery::needed_follower(&self.context.recorder.notes(), &followers);
                needed.filter(|_| step.fault.damages() == Some(Who::One))
            });
        let roles = match step.fault.targets_voters() && !voters.is_empty() {
            true => Roles::new(leader, &voters, &mut self.random)
                .with_replicas(&replicas, &mut self.random),
            false => Roles::new(leader, &nodes, &mut self.random),
        };
        // A damaged member may begin a repair at any time, so the majority must not depend on it.
        let roles = roles
            .excluding_from_quorum(|node| self.damaged.contains_key(&node))
            .aimed_at(target);
        let mut window = self.window(number, step, leader);
        match effect(&step.fault, &roles, 0, step.for_ms) {
            Ok(world) => {
                window.skipped = self.target.cannot(&step.fault, &world).await;
                window.struck = struck(&world, &roles);
                window.text = describe(&step.fault, &world, &roles);
            }
            Err(error) => window.skipped = Some(format!("{error:#}")),
        }
        if window.skipped.is_some() {
            self.context.recorder.notes().windows.push(window);
        } else {
            self.strike(number, step, roles, window);
        }
    }

    /// Creates a window that starts now and has no effects yet.
    fn window(&self, number: usize, step: &Step, leader: Option<usize>) -> Window {
        let now = self.context.recorder.now();
        Window {
            step: number,
            nemesis: step.nemesis.clone(),
            fault: step.fault.clone(),
            text: String::new(),
            began: now,
            ended: now,
            leader,
            struck: Vec::new(),
            skipped: None,
        }
    }

    fn strike(&mut self, number: usize, step: &Step, roles: Roles, window: Window) {
        let window = {
            let mut notes = self.context.recorder.notes();
            notes.windows.push(window);
            notes.windows.len() - 1
        };
        let api_fault = self.api_faults.begin(&step.fault, &roles);
        self.active.push(Active {
            step: step.clone(),
            number,
            roles,
            begun: Instant::now(),
            window,
            api_fault,
            damaged: false,
            frozen: World::default(),
        });
    }

    /// Heals a random majority, and starts a roll call of it. Faults outside that majority stay as they are.
    async fn begin_last_act(&mut self, number: usize, act: &LastAct) {
        self.trusts_doctor = act.trusts_doctor;
        self.set_traps(&[]).await;
        self.follow_traps(number + 1).await;
        // An error here was already recorded when the faults were applied.
        let before = self.world().unwrap_or_default();
        self.begin(number, &act.as_step(), Duration::ZERO).await;
        let mut own = None;
        if let Some(active) = self.active.iter_mut().find(|it| it.number == number) {
            active.frozen = before.outside(active.roles.quorum());
            let world = active.world().unwrap_or_default();
            own = Some((active.window, world, active.roles.clone()));
        }
        self.end(|active| active.number != number).await;
        let Some((window, world, roles)) = own else {
            return;
        };
        // Apply the last act's fault before the roll call starts. `end` has done so only if there was another fault to
        // end.
        self.enforce().await;
        let began = self.context.recorder.now();
        if let Some(window) = self.context.recorder.notes().windows.get_mut(window) {
            window.began = began;
            window.struck = struck(&world, &roles);
            window.text = describe(&act.fault, &world, &roles);
        }
        self.call_roll(roles.quorum());
    }

    /// Ends the matching steps. Heals before recording the end time, so that a window covers its whole fault.
    async fn end(&mut self, whether: impl Fn(&Active) -> bool) {
        let over: Vec<Active> = self
            .active
            .extract_if(.., |active| whether(active))
            .collect();
        if over.is_empty() {
            return;
        }
        self.enforce().await;
        for mut active in over {
            if let Some(api_fault) = active.api_fault.take()
                && let Err(error) = api_fault.end().await
            {
                let (number, name) = (active.number, &active.step.nemesis);
                self.record_error(format!("step {number}, {name}: {error:#}"));
            }
            let now = self.context.recorder.now();
            let mut notes = self.context.recorder.notes();
            if let Some(window) = notes.windows.get_mut(active.window) {
                window.ended = now;
            }
        }
    }

    /// The combined effect of the active faults.
    fn world(&self) -> Result<World> {
        let mut active = self.active.iter();
        active.try_fold(World::default(), |world, it| Ok(world.and(it.world()?)))
    }

    /// Applies the active faults, and records a failure as the run's trouble.
    async fn enforce(&mut self) {
        if let Err(error) = self.apply_faults().await {
            self.record_error(format!("{error:#}"));
        }
    }

    async fn apply_faults(&mut self) -> Result<()> {
        let world = self.world()?;
        let made = self
            .applier
            .apply(&world, &self.api_faults, &mut self.random)
            .await;
        for (node, why) in self.applier.take_ended() {
            self.record_error(format!("n{node} {ENDED_BY_ITSELF}; {why}"));
            if let Some((number, nemesis)) = self.damaged.remove(&node) {
                self.replace(node, number, nemesis, &why);
            }
        }
        made?;
        let has_diverged = self.active.iter().any(|it| it.step.fault == Fault::Diverge);
        self.operator.update(&world.disks, has_diverged);
        self.damage().await
    }

    /// Applies pending damage faults. Members that must be down for that are down by now.
    async fn damage(&mut self) -> Result<()> {
        for active in self.active.iter_mut().filter(|active| !active.damaged) {
            let Some(who) = active.step.fault.damages() else {
                continue;
            };
            active.damaged = true;
            for node in active.roles.who(who) {
                let by = (active.number, active.step.nemesis.clone());
                self.damaged.insert(node, by);
                let words = self
                    .applier
                    .damage(node, &active.step.fault, &mut self.random)
                    .await?;
                let mut notes = self.context.recorder.notes();
                if let Some(window) = notes.windows.get_mut(active.window) {
                    if !window.struck.contains(&node) {
                        window.struck.push(node);
                    }
                    write!(window.text, "; n{node}: {words}").unwrap_or_default();
                }
            }
        }
        Ok(())
    }

    /// Replaces a member that exited instead of repairing its files, so that the rest of the run can be judged.
    fn replace(&mut self, node: usize, number: usize, nemesis: String, why: &str) {
        self.applier.give_up(node);
        self.api_faults.give_up(node);
        let step = Step {
            at_ms: 0,
            for_ms: 0,
            nemesis,
            fault: Fault::Members {
                change: Change::Replace,
            },
            awaits_recovery: false,
        };
        let leader = self.leader.borrow().leader;
        let mut window = self.window(number, &step, leader);
        window.text = format!("n{node} does not run on with its damage and is replaced; {why}");
        window.struck = vec![node];
        // Give the lost member every role, so that the replacement targets it.
        self.strike(number, &step, Roles::in_order(vec![node]), window);
    }
}

#[cfg(test)]
mod tests;
