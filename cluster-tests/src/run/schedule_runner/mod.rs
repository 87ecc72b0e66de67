//! Begins and ends the faults of a schedule when they are due.
//!
//! Every few milliseconds it computes what the present faults do to links and members ([`effect`]), and a
//! [`FaultApplier`] changes what is different. So faults that overlap add up, and when the last one is over
//! everything is healed, whatever happened in between.

use super::api_faults::{ApiFault, ApiFaults};
use super::fault_applier::FaultApplier;
use super::fault_text::{describe, struck};
use super::operator::Operator;
use super::progress::Progress;
use super::sampler::{Leadership, Sampler};
use super::target_cluster::TargetCluster;
use crate::cluster::local::PATIENCE;
use crate::history::timeline::Window;
use crate::observe::PATIENCE as ANSWER_PATIENCE;
use crate::schedule::effect::{World, effect};
use crate::schedule::fault::{Change, Fault};
use crate::schedule::roles::Roles;
use crate::schedule::{LastAct, Schedule, Step};
use crate::workload::client::ClientContext;
use crate::workload::{observer, watcher};
use anyhow::{Context as _, Result};
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval};

pub const ENDED_BY_ITSELF: &str = "has ended by itself";
const TICK: Duration = Duration::from_millis(20);
/// A fault that is aimed at the leader waits so long for one.
const LEADER_PATIENCE: Duration = Duration::from_secs(3);

/// A step under way.
struct Active {
    step: Step,
    number: usize,
    roles: Roles,
    begun: Instant,
    /// Of the recorder's windows.
    window: usize,
    api_fault: Option<ApiFault>,
    /// Of a fault that damages: it has.
    damaged: bool,
}

impl Active {
    /// What was begun with the members is finished first.
    fn may_end(&self) -> bool {
        self.api_fault.as_ref().is_none_or(ApiFault::may_end)
    }

    fn is_over(&self) -> bool {
        self.begun.elapsed() >= Duration::from_millis(self.step.for_ms) && self.may_end()
    }

    /// Its time is over, but its calls are not.
    fn is_late(&self) -> bool {
        let over = self.begun.elapsed() >= Duration::from_millis(self.step.for_ms);
        over && self.api_fault.as_ref().is_some_and(ApiFault::is_awaited)
    }

    fn world(&self) -> Result<World> {
        let elapsed = u64::try_from(self.begun.elapsed().as_millis()).unwrap_or(u64::MAX);
        effect(&self.step.fault, &self.roles, elapsed, self.step.for_ms)
    }
}

/// The schedule's time, which can stand still.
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

    /// Time of the schedule so far, without what passes while it is held.
    fn elapsed(&mut self, held: bool) -> Duration {
        let now = Instant::now();
        if !held {
            self.elapsed += now - self.last;
        }
        self.last = now;
        self.elapsed
    }
}

pub struct ScheduleRunner {
    /// It goes on after the last fault.
    pub sampler: Sampler,
    target: Arc<TargetCluster>,
    context: ClientContext,
    leader: watch::Receiver<Leadership>,
    random: StdRng,
    active: Vec<Active>,
    applier: FaultApplier,
    api_faults: ApiFaults,
    operator: Operator,
    /// Members whose disk was damaged, by which step and nemesis: one that does not run on is replaced.
    damaged: BTreeMap<usize, (usize, String)>,
    /// Those of them that could read all that they hold.
    whole: BTreeSet<usize>,
    trouble: Vec<String>,
}

impl ScheduleRunner {
    /// `context`: of the watchers of members that join.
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
            api_faults: ApiFaults::new(target, &context.members),
            operator: Operator::new(&context.members),
            damaged: BTreeMap::new(),
            whole: BTreeSet::new(),
            trouble: Vec::new(),
        }
    }

    /// What went wrong beside what was meant to.
    pub fn take_trouble(&mut self) -> Vec<String> {
        std::mem::take(&mut self.trouble)
    }

    /// A member that ends whenever it is started does so many times a second.
    fn complain(&mut self, trouble: String) {
        if !self.trouble.contains(&trouble) {
            self.trouble.push(trouble);
        }
    }

    /// Goes through the schedule to its end, and leaves the cluster healed. True if `progress`
    /// interrupted it. Watchers of members that join go to `watchers`.
    pub async fn run(
        &mut self,
        schedule: &Schedule,
        watchers: &mut JoinSet<()>,
        progress: &mut dyn Progress,
    ) -> bool {
        let mut clock = Clock::start();
        let mut steps = schedule.steps.iter().enumerate().peekable();
        let mut last_act = schedule.last_act.as_ref();
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut interrupted = false;
        let mut interruption = progress.interruption();
        let mut done_since = None;
        loop {
            tokio::select! {
                _ = ticks.tick() => {}
                () = &mut interruption, if !interrupted => {
                    interrupted = true;
                    last_act = None;
                    progress.say("interrupted: healing, stopping, judging what there is");
                }
            }
            // A change of members wants its time, as an operator would leave it: the clock stands still.
            let elapsed = clock.elapsed(self.active.iter().any(Active::is_late));
            while let Some((number, step)) = steps
                .next_if(|(_, step)| !interrupted && Duration::from_millis(step.at_ms) <= elapsed)
            {
                self.begin(number, step, LEADER_PATIENCE).await;
                // Nor does the wait for a leader count: two faults would run into one another, and in a
                // schedule of kills no member would come back between two.
                clock.elapsed(true);
            }
            let due = |act: &mut &LastAct| Duration::from_millis(act.at_ms) <= elapsed;
            if steps.peek().is_none()
                && self.active.iter().all(Active::may_end)
                && let Some(act) = last_act.take_if(due)
            {
                self.begin_last_act(schedule.steps.len(), act).await;
            }
            self.end(|active| active.is_over() || (interrupted && active.may_end()))
                .await;
            self.welcome(watchers).await;
            if let Err(error) = self.apply_faults().await {
                self.complain(format!("{error:#}"));
            }
            if let Err(error) = self.operator.outcome().await {
                self.complain(format!("{error:#}"));
            }
            let done = self.active.is_empty() && !self.operator.is_busy();
            let over = Duration::from_millis(schedule.ends_ms) <= elapsed;
            let all = steps.peek().is_none() && last_act.is_none();
            if done && (interrupted || (over && all)) {
                let since: Instant = *done_since.get_or_insert_with(Instant::now);
                match self.examine().await {
                    Ok(()) => return interrupted,
                    // It is about to end, and is replaced then.
                    Err(_) if since.elapsed() < PATIENCE => {}
                    Err(error) => {
                        self.complain(format!("{error:#}"));
                        return interrupted;
                    }
                }
            }
        }
    }

    /// Makes damaged members read all that they hold, as an operator would: damage that was not noticed yet is
    /// noticed while a member that stops because of it can still be replaced.
    async fn examine(&mut self) -> Result<()> {
        let present = self.target.nodes().await;
        for &node in self.damaged.keys() {
            // It may have left since, by a change of members.
            if present.contains(&node) && !self.whole.contains(&node) {
                let mut observer = self.target.observer(node).await?;
                let look = observer.look(true, ANSWER_PATIENCE).await;
                look.with_context(|| format!("n{node} was damaged, and does not read all"))?;
                self.whole.insert(node);
            }
        }
        Ok(())
    }

    /// Members that joined are watched and asked like the others.
    async fn welcome(&mut self, watchers: &mut JoinSet<()>) {
        while let Some(node) = self.api_faults.next_joined() {
            watchers.spawn(watcher::watch(self.context.clone(), observer(node)));
            if let Err(error) = self.sampler.add(node).await {
                self.complain(format!("n{node}: {error:#}"));
            }
        }
    }

    async fn begin(&mut self, number: usize, step: &Step, leader_patience: Duration) {
        let known = self.leader.wait_for(|now| now.leader.is_some());
        // Without a leader another member has its role.
        let leader = tokio::time::timeout(leader_patience, known).await;
        let leader = leader.ok().and_then(Result::ok).and_then(|now| now.leader);
        let nodes = self.target.nodes().await;
        // A damaged member may stop at any time: no majority is to depend on it.
        let roles = Roles::new(leader, &nodes, &mut self.random)
            .sparing(|node| self.damaged.contains_key(&node));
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

    /// Now, without anything that it does.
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
        });
    }

    /// Everything that is under way ends, and in the same moment all but a majority are kept away.
    async fn begin_last_act(&mut self, number: usize, act: &LastAct) {
        self.begin(number, &act.as_step(), Duration::ZERO).await;
        self.end(|active| active.number != number).await;
        let last = self.active.last().map(|active| active.window);
        let began = self.context.recorder.now();
        let mut notes = self.context.recorder.notes();
        if let Some(window) = last.and_then(|at| notes.windows.get_mut(at)) {
            window.began = began;
        }
    }

    /// Ends those; healed first, noted then: a window ends when its fault does.
    async fn end(&mut self, whether: impl Fn(&Active) -> bool) {
        let over: Vec<Active> = self
            .active
            .extract_if(.., |active| whether(active))
            .collect();
        if over.is_empty() {
            return;
        }
        if let Err(error) = self.apply_faults().await {
            self.complain(format!("{error:#}"));
        }
        for mut active in over {
            if let Some(api_fault) = active.api_fault.take()
                && let Err(error) = api_fault.end().await
            {
                let (number, name) = (active.number, &active.step.nemesis);
                self.complain(format!("step {number}, {name}: {error:#}"));
            }
            let now = self.context.recorder.now();
            let mut notes = self.context.recorder.notes();
            if let Some(window) = notes.windows.get_mut(active.window) {
                window.ended = now;
            }
        }
    }

    /// Changes links and members to what the present faults make of them.
    async fn apply_faults(&mut self) -> Result<()> {
        let mut world = World::default();
        for active in &self.active {
            world = world.and(active.world()?);
        }
        let made = self
            .applier
            .apply(&world, &self.api_faults, &mut self.random)
            .await;
        for (node, why) in self.applier.take_ended() {
            match self.damaged.remove(&node) {
                Some((number, nemesis)) => self.replace(node, number, nemesis, &why),
                None => self.complain(format!("n{node} {ENDED_BY_ITSELF}; {why}")),
            }
        }
        made?;
        self.operator.mind(&world.disks);
        self.damage().await
    }

    /// Of faults that damage: their members are down by now.
    async fn damage(&mut self) -> Result<()> {
        for active in self.active.iter_mut().filter(|active| !active.damaged) {
            let Fault::Damage { who, what, how } = active.step.fault else {
                continue;
            };
            active.damaged = true;
            for node in active.roles.who(who) {
                let by = (active.number, active.step.nemesis.clone());
                self.damaged.insert(node, by);
                let words = self
                    .applier
                    .damage(node, what, how, &mut self.random)
                    .await?;
                let mut notes = self.context.recorder.notes();
                if let Some(window) = notes.windows.get_mut(active.window) {
                    write!(window.text, "; n{node}: {words}").unwrap_or_default();
                }
            }
        }
        Ok(())
    }

    /// A member does not run on with what its disk holds now: another one takes its place.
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
        };
        let leader = self.leader.borrow().leader;
        let mut window = self.window(number, &step, leader);
        window.text = format!("n{node} does not run on with its damage and is replaced; {why}");
        window.struck = vec![node];
        // The one who is lost plays every part.
        self.strike(number, &step, Roles::in_order(vec![node]), window);
    }
}

#[cfg(test)]
mod tests;
