use super::*;
use crate::cluster::controlled::{BoxFuture, ControlledCluster, LocalBoxFuture, Transition};
use crate::cluster::link_state::LinkStates;
use crate::cluster::members::ClusterMembers;
use crate::history::recorder::Recorder;
use crate::history::timeline::Life;
use crate::observe::Observer;
use crate::run::progress::Silent;
use crate::schedule::effect::Skew;
use crate::schedule::fault::{Harm, Shape, Store, Trouble, Who};
use crate::workload::client::Members;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use tokio::time::timeout;

/// Members that are nothing but what was said to them.
#[derive(Clone, Debug, Default)]
struct Dolls {
    said: Arc<Mutex<Vec<String>>>,
    running: Arc<Mutex<BTreeSet<usize>>>,
    /// Whoever was damaged does not run again.
    broken: Arc<Mutex<BTreeSet<usize>>>,
}

impl Dolls {
    fn three() -> Self {
        let dolls = Self::default();
        dolls.running.lock().extend(1..=3);
        dolls
    }

    fn say(&self, what: impl Into<String>) {
        self.said.lock().push(what.into());
    }

    fn said(&self) -> Vec<String> {
        std::mem::take(&mut *self.said.lock())
    }
}

impl ClusterMembers for Dolls {
    fn client_url(&self, node: usize) -> String {
        // Nobody listens there.
        format!("http://127.0.0.{node}:1")
    }

    fn observer(&self, node: usize) -> Result<Observer> {
        Observer::new(&self.client_url(node), None)
    }

    fn has_ended(&mut self, node: usize) -> Result<Option<String>> {
        let runs = self.running.lock().contains(&node);
        Ok((!runs).then(|| "it fell over".to_owned()))
    }
}

impl ControlledCluster for Dolls {
    fn program(&self) -> String {
        "dolls".to_owned()
    }

    fn nodes(&self) -> Vec<usize> {
        vec![1, 2, 3]
    }

    fn peer_url(&self, node: usize) -> String {
        self.client_url(node)
    }

    fn limits(&self) -> Vec<String> {
        Vec::new()
    }

    fn cannot(&self, fault: &Fault, _: &World) -> Option<String> {
        matches!(fault, Fault::Clock { .. }).then(|| "dolls have no clock".to_owned())
    }

    fn set_links<'a>(&'a mut self, _: &'a LinkStates) -> BoxFuture<'a, Result<()>> {
        Box::pin(async { Ok(()) })
    }

    fn set_disks(&mut self, disks: &BTreeMap<usize, Trouble>) -> Result<()> {
        self.say(format!("disks {disks:?}"));
        Ok(())
    }

    fn set_clocks(&mut self, _: &BTreeMap<usize, Skew>) -> Result<()> {
        Ok(())
    }

    fn change_lives<'a>(
        &'a mut self,
        transitions: &'a [Transition],
        _: &'a mut StdRng,
        done: &'a mut (dyn FnMut(Transition) + Send),
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            for transition in transitions {
                self.say(format!("n{} {:?}", transition.node, transition.is));
                if !transition.runs() || self.broken.lock().contains(&transition.node) {
                    self.running.lock().remove(&transition.node);
                } else {
                    self.running.lock().insert(transition.node);
                }
                done(*transition);
            }
            Ok(())
        })
    }

    fn damage<'a>(
        &'a mut self,
        node: usize,
        what: Store,
        how: Harm,
        _: &'a mut StdRng,
    ) -> BoxFuture<'a, Result<String>> {
        self.broken.lock().insert(node);
        Box::pin(async move { Ok(format!("{how} {what}")) })
    }

    fn enlist(&mut self) -> BoxFuture<'_, Result<usize>> {
        Box::pin(async { anyhow::bail!("three is all") })
    }

    fn introduce(&mut self, _: usize, _: &[String]) -> Result<()> {
        Ok(())
    }

    fn start(&mut self, _: usize) -> BoxFuture<'_, Result<()>> {
        Box::pin(async { Ok(()) })
    }

    fn kill(&mut self, node: usize) -> BoxFuture<'_, Result<()>> {
        self.say(format!("kill n{node}"));
        Box::pin(async { Ok(()) })
    }

    fn retire(&mut self, _: usize) -> BoxFuture<'_, Result<()>> {
        Box::pin(async { Ok(()) })
    }

    fn end(&mut self, _: Duration) -> LocalBoxFuture<'_, Vec<(usize, anyhow::Error)>> {
        Box::pin(async { Vec::new() })
    }
}

async fn runner(dolls: &Dolls) -> ScheduleRunner {
    let target = Arc::new(TargetCluster::of(Box::new(dolls.clone())));
    let recorder = Recorder::default();
    let context = ClientContext {
        lacks: Vec::new(),
        members: Members::new(target.client_urls().await),
        recorder: recorder.clone(),
        stop: watch::channel(false).1,
        seed: 1,
        rights: Arc::default(),
    };
    let sampler = Sampler::start(&target, &recorder).await.unwrap();
    ScheduleRunner::new(&target, &context, sampler, 1)
}

fn step(for_ms: u64, nemesis: &str, fault: Fault) -> Step {
    Step {
        at_ms: 0,
        for_ms,
        nemesis: nemesis.to_owned(),
        fault,
    }
}

#[tokio::test]
async fn who_ends_by_its_disk_comes_back_when_the_disk_is_well() {
    let dolls = Dolls::three();
    let mut runner = runner(&dolls).await;
    let fault = Fault::Disk {
        who: Who::Node(2),
        trouble: Trouble::SyncError,
    };
    let step = step(60_000, "disk-sync-error", fault);
    runner.begin(0, &step, Duration::ZERO).await;
    runner.apply_faults().await.unwrap();
    dolls.running.lock().remove(&2);
    for _ in 0..3 {
        runner.apply_faults().await.unwrap();
    }
    assert_eq!(dolls.said(), ["disks {2: SyncError}"]);
    runner.end(|_| true).await;
    assert_eq!(dolls.said(), ["disks {}", "n2 Up"]);
    assert!(runner.take_trouble().is_empty());
    let notes = runner.context.recorder.notes();
    let lives: Vec<Life> = notes.lives.iter().map(|change| change.life).collect();
    assert_eq!(lives, [Life::Down, Life::Up]);
    assert_eq!(notes.windows.first().unwrap().struck, [2]);
}

/// Seed 4 of 64f7692 in the simulation.
#[tokio::test(start_paused = true)]
async fn who_stands_still_while_its_disk_ends_it_ends_later() {
    let dolls = Dolls::three();
    let mut runner = runner(&dolls).await;
    let fault = Fault::Disk {
        who: Who::Node(2),
        trouble: Trouble::WriteError,
    };
    let failed = step(700, "disk-write-error", fault);
    let who = Who::Node(2);
    let paused = step(14_000, "pause-follower", Fault::Pause { who });
    for step in [&failed, &paused] {
        runner.begin(0, step, Duration::ZERO).await;
        for _ in 0..step.for_ms / 100 {
            runner.apply_faults().await.unwrap();
            tokio::time::advance(Duration::from_millis(100)).await;
        }
        runner.end(|_| true).await;
    }
    dolls.running.lock().remove(&2);
    runner.apply_faults().await.unwrap();
    assert!(runner.take_trouble().is_empty());
    dolls.running.lock().remove(&3);
    runner.apply_faults().await.unwrap();
    assert_eq!(runner.take_trouble().len(), 1);
}

#[tokio::test]
async fn who_ends_for_no_reason_is_trouble_and_is_started_again() {
    let dolls = Dolls::three();
    let mut runner = runner(&dolls).await;
    dolls.running.lock().remove(&3);
    runner.apply_faults().await.unwrap();
    runner.apply_faults().await.unwrap();
    assert_eq!(dolls.said(), ["n3 Up"]);
    let trouble = runner.take_trouble();
    assert_eq!(trouble, ["n3 has ended by itself; it fell over"]);
}

#[tokio::test]
async fn who_does_not_run_on_with_its_damage_is_replaced() {
    let dolls = Dolls::three();
    let mut runner = runner(&dolls).await;
    let fault = Fault::Damage {
        who: Who::Node(1),
        what: Store::Log,
        how: Harm::Truncate,
    };
    let step = step(60_000, "damage-log", fault);
    runner.begin(7, &step, Duration::ZERO).await;
    runner.apply_faults().await.unwrap();
    runner.apply_faults().await.unwrap();
    assert_eq!(dolls.said(), ["n1 Down"]);
    runner.end(|_| true).await;
    // It was started, has ended, and stays down from here on.
    for _ in 0..3 {
        runner.apply_faults().await.unwrap();
    }
    assert_eq!(dolls.said(), ["n1 Up"]);
    tokio::task::yield_now().await;
    assert_eq!(dolls.said(), ["kill n1"]);
    let notes = runner.context.recorder.notes();
    let windows: Vec<(usize, &str)> = notes
        .windows
        .iter()
        .map(|window| (window.step, window.text.as_str()))
        .collect();
    let damaged =
        "n1 is killed, and the end is cut off its log: n1; n1: the end is cut off its log";
    let replaced = "n1 does not run on with its damage and is replaced; it fell over";
    assert_eq!(windows, [(7, damaged), (7, replaced)]);
    assert!(runner.trouble.is_empty());
}

#[tokio::test]
async fn the_last_act_ends_what_is_under_way_and_then_all_is_healed() {
    let dolls = Dolls::three();
    let mut runner = runner(&dolls).await;
    let clock = Fault::Clock {
        who: Who::One,
        offset_ms: 9,
        rate_per_mille: 0,
    };
    let schedule = Schedule {
        steps: vec![
            step(60_000, "kill-all", Fault::Kill { who: Who::All }),
            step(60_000, "clock-jump", clock),
        ],
        last_act: Some(LastAct {
            at_ms: 100,
            for_ms: 200,
            fault: Fault::Pause { who: Who::Rest },
        }),
        ends_ms: 400,
        ..Schedule::default()
    };
    let mut watchers = JoinSet::new();
    let mut silent = Silent;
    let conducted = runner.run(&schedule, &mut watchers, &mut silent);
    let interrupted = timeout(Duration::from_secs(30), conducted).await.unwrap();
    assert!(!interrupted && runner.take_trouble().is_empty());
    let said = dolls.said();
    assert_eq!(said.iter().filter(|it| it.ends_with("Down")).count(), 3);
    // Two come back at once, the third stands still first.
    assert_eq!(said.iter().filter(|it| it.ends_with("Paused")).count(), 1);
    assert_eq!(said.iter().filter(|it| it.ends_with("Up")).count(), 3);
    let notes = runner.context.recorder.notes();
    let [killed, skipped, last] = notes.windows.as_slice() else {
        panic!("three windows: {:?}", notes.windows);
    };
    assert_eq!(skipped.skipped.as_deref(), Some("dolls have no clock"));
    assert_eq!(last.nemesis, "last-act");
    assert!(killed.ended <= last.began && last.ended - last.began >= 150_000);
}

#[tokio::test(start_paused = true)]
async fn a_wait_for_a_leader_does_not_eat_the_pause_between_two_faults() {
    let dolls = Dolls::three();
    // Nobody ever leads: each fault waits as long as it may.
    let mut runner = runner(&dolls).await;
    let kill = |at_ms, node| Step {
        at_ms,
        ..step(
            500,
            "kill-one",
            Fault::Kill {
                who: Who::Node(node),
            },
        )
    };
    let schedule = Schedule {
        steps: vec![kill(0, 1), kill(700, 2)],
        ends_ms: 1300,
        ..Schedule::default()
    };
    let mut watchers = JoinSet::new();
    runner.run(&schedule, &mut watchers, &mut Silent).await;
    assert_eq!(dolls.said(), ["n1 Down", "n1 Up", "n2 Down", "n2 Up"]);
    let notes = runner.context.recorder.notes();
    let [first, second] = notes.windows.as_slice() else {
        panic!("two windows: {:?}", notes.windows);
    };
    assert!(first.ended < second.began, "{first:?} {second:?}");
}

#[tokio::test]
async fn who_was_damaged_and_left_since_reads_nothing_in_the_end() {
    let dolls = Dolls::three();
    let mut runner = runner(&dolls).await;
    runner.damaged.insert(4, (0, "damage-log".to_owned()));
    runner.examine().await.unwrap();
    // One that is still there would have to: nobody answers for it here.
    runner.damaged.insert(3, (0, "damage-log".to_owned()));
    let error = runner.examine().await.unwrap_err();
    assert!(error.to_string().contains("n3 was damaged"), "{error:#}");
}

#[tokio::test]
async fn a_shape_of_the_rest_says_whom_it_hits() {
    let dolls = Dolls::three();
    let mut runner = runner(&dolls).await;
    let fault = Fault::Partition {
        shape: Shape::Rest,
        how: crate::cluster::link_state::Cut::Drop,
    };
    let step = step(100, "last-act", fault);
    runner.begin(0, &step, Duration::ZERO).await;
    let notes = runner.context.recorder.notes();
    assert_eq!(notes.windows.first().unwrap().struck.len(), 1);
}
