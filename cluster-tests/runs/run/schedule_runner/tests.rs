use super::*;
use crate::cluster::controlled::{BoxFuture, ControlledCluster, LocalBoxFuture, Transition};
use crate::cluster::link_state::LinkStates;
use crate::cluster::members::ClusterMembers;
use crate::observe::Observer;
use crate::run::progress::Silent;
use crate::workload::client::Members;
use crate::workload::tempo::Tempo;
use lab_judges::record::recorder::Recorder;
use lab_judges::record::timeline::Life;
use lab_judges::schedule::effect::Skew;
use lab_judges::schedule::fault::{Corruption, DiskFault, Shape, Store, Who};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use tokio::time::timeout;

/// A mock cluster that records the commands it gets.
#[derive(Clone, Debug, Default)]
struct MockCluster {
    commands: Arc<Mutex<Vec<String>>>,
    running: Arc<Mutex<BTreeSet<usize>>>,
    /// Damaged members, which exit whenever they are started.
    broken: Arc<Mutex<BTreeSet<usize>>>,
}

impl MockCluster {
    fn three() -> Self {
        let mock = Self::default();
        mock.running.lock().extend(1..=3);
        mock
    }

    fn record(&self, what: impl Into<String>) {
        self.commands.lock().push(what.into());
    }

    fn commands(&self) -> Vec<String> {
        std::mem::take(&mut *self.commands.lock())
    }
}

impl ClusterMembers for MockCluster {
    fn client_url(&self, node: usize) -> String {
        // Nothing listens on this port.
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

impl ControlledCluster for MockCluster {
    fn program(&self) -> String {
        "mock".to_owned()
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
        matches!(fault, Fault::Clock { .. }).then(|| "the mock has no clock".to_owned())
    }

    fn set_links<'a>(&'a mut self, _: &'a LinkStates) -> BoxFuture<'a, Result<()>> {
        Box::pin(async { Ok(()) })
    }

    fn set_disks(&mut self, disks: &BTreeMap<usize, DiskFault>) -> Result<()> {
        self.record(format!("disks {disks:?}"));
        Ok(())
    }

    fn set_clocks(&mut self, _: &BTreeMap<usize, Skew>) -> Result<()> {
        Ok(())
    }

    fn apply_transitions<'a>(
        &'a mut self,
        transitions: &'a [Transition],
        _: &'a mut StdRng,
        done: &'a mut (dyn FnMut(Transition) + Send),
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            for transition in transitions {
                self.record(format!("n{} {:?}", transition.node, transition.is));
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
        how: Corruption,
        _: &'a mut StdRng,
    ) -> BoxFuture<'a, Result<String>> {
        self.broken.lock().insert(node);
        Box::pin(async move { Ok(format!("{how} {what}")) })
    }

    fn prepare_member(&mut self) -> BoxFuture<'_, Result<usize>> {
        Box::pin(async { anyhow::bail!("the mock has only three members") })
    }

    fn set_initial_cluster(&mut self, _: usize, _: &[String]) -> Result<()> {
        Ok(())
    }

    fn start(&mut self, _: usize) -> BoxFuture<'_, Result<()>> {
        Box::pin(async { Ok(()) })
    }

    fn kill(&mut self, node: usize) -> BoxFuture<'_, Result<()>> {
        self.record(format!("kill n{node}"));
        Box::pin(async { Ok(()) })
    }

    fn retire(&mut self, _: usize) -> BoxFuture<'_, Result<()>> {
        Box::pin(async { Ok(()) })
    }

    fn end(&mut self, _: Duration) -> LocalBoxFuture<'_, Vec<(usize, anyhow::Error)>> {
        Box::pin(async { Vec::new() })
    }
}

async fn runner(mock: &MockCluster) -> ScheduleRunner {
    let target = Arc::new(TargetCluster::of(Box::new(mock.clone())));
    let recorder = Recorder::default();
    let context = ClientContext {
        lacks: Vec::new(),
        members: Members::new(target.client_urls().await),
        recorder: recorder.clone(),
        stop: watch::channel(false).1,
        seed: 1,
        auth_lock: Arc::default(),
        tempo: Tempo::default(),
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
        awaits_recovery: false,
    }
}

#[tokio::test]
async fn member_stopped_by_a_disk_fault_restarts_when_the_fault_ends() {
    let mock = MockCluster::three();
    let mut runner = runner(&mock).await;
    let fault = Fault::Disk {
        who: Who::Node(2),
        trouble: DiskFault::SyncError,
    };
    let step = step(60_000, "disk-sync-error", fault);
    runner.begin(0, &step, Duration::ZERO).await;
    runner.apply_faults().await.unwrap();
    mock.running.lock().remove(&2);
    for _ in 0..3 {
        runner.apply_faults().await.unwrap();
    }
    assert_eq!(mock.commands(), ["disks {2: SyncError}"]);
    runner.end(|_| true).await;
    assert_eq!(mock.commands(), ["disks {}", "n2 Up"]);
    assert!(runner.take_errors().is_empty());
    let notes = runner.context.recorder.notes();
    let lives: Vec<Life> = notes.lives.iter().map(|change| change.life).collect();
    assert_eq!(lives, [Life::Down, Life::Up]);
    assert_eq!(notes.windows.first().unwrap().struck, [2]);
}

#[tokio::test(start_paused = true)]
async fn late_exit_of_a_paused_member_is_attributed_to_its_disk_fault() {
    let mock = MockCluster::three();
    let mut runner = runner(&mock).await;
    let fault = Fault::Disk {
        who: Who::Node(2),
        trouble: DiskFault::WriteError,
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
    mock.running.lock().remove(&2);
    runner.apply_faults().await.unwrap();
    assert!(runner.take_errors().is_empty());
    mock.running.lock().remove(&3);
    runner.apply_faults().await.unwrap();
    assert_eq!(runner.take_errors().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn schedule_that_ends_with_its_fault_leaves_time_to_recover() {
    let mut runner = runner(&MockCluster::three()).await;
    runner.set_time_unit(300);
    let schedule = Schedule {
        nodes: 3,
        steps: vec![step(1000, "kill-one", Fault::Kill { who: Who::Node(2) })],
        ends_ms: 1000,
        ..Schedule::default()
    };
    runner
        .run(&schedule, &mut JoinSet::new(), &mut Silent)
        .await;
    let recorder = &runner.context.recorder;
    let fault = recorder.notes().windows[0].clone();
    assert!(recorder.now() >= fault.ended + lab_judges::judge::liveness::bound(&fault, 300_000));
}

#[tokio::test]
async fn member_that_exits_unexpectedly_is_reported_and_restarted() {
    let mock = MockCluster::three();
    let mut runner = runner(&mock).await;
    mock.running.lock().remove(&3);
    runner.apply_faults().await.unwrap();
    runner.apply_faults().await.unwrap();
    assert_eq!(mock.commands(), ["n3 Up"]);
    let errors = runner.take_errors();
    assert_eq!(errors, ["n3 has ended by itself; it fell over"]);
}

#[tokio::test]
async fn damaged_member_that_exits_fails_the_run_and_is_replaced() {
    let mock = MockCluster::three();
    let mut runner = runner(&mock).await;
    let fault = Fault::Damage {
        who: Who::Node(1),
        what: Store::Log,
        how: Corruption::Truncate,
    };
    let step = step(60_000, "damage-log", fault);
    runner.begin(7, &step, Duration::ZERO).await;
    runner.apply_faults().await.unwrap();
    runner.apply_faults().await.unwrap();
    assert_eq!(mock.commands(), ["n1 Down"]);
    runner.end(|_| true).await;
    // The member was restarted, exited, and now stays down.
    for _ in 0..3 {
        runner.apply_faults().await.unwrap();
    }
    assert_eq!(mock.commands(), ["n1 Up"]);
    tokio::task::yield_now().await;
    assert_eq!(mock.commands(), ["kill n1"]);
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
    assert_eq!(runner.errors.len(), 1);
}

#[tokio::test]
async fn last_act_heals_only_a_majority_until_it_ends() {
    let mock = MockCluster::three();
    let mut runner = runner(&mock).await;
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
            trusts_doctor: false,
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
    assert!(!interrupted && runner.take_errors().is_empty());
    let commands = mock.commands();
    assert_eq!(commands.iter().filter(|it| it.ends_with("Down")).count(), 3);
    // The third member is never paused. It stays down, and a kill takes precedence over the last act's pause.
    assert!(!commands.iter().any(|it| it.ends_with("Paused")));
    let lives = runner.context.recorder.notes().lives.clone();
    let [.., second, third] = lives.as_slice() else {
        panic!("{lives:?}");
    };
    assert!(third.at - second.at >= 150_000, "{lives:?}");
    assert_eq!(commands.iter().filter(|it| it.ends_with("Up")).count(), 3);
    let notes = runner.context.recorder.notes();
    let [killed, skipped, last] = notes.windows.as_slice() else {
        panic!("expected three windows: {:?}", notes.windows);
    };
    assert_eq!(skipped.skipped.as_deref(), Some("the mock has no clock"));
    assert_eq!(last.nemesis, "last-act");
    assert!(killed.ended <= last.began && last.ended - last.began >= 150_000);
}

#[tokio::test(start_paused = true)]
async fn waiting_for_a_leader_keeps_the_gap_between_faults() {
    let mock = MockCluster::three();
    // There is never a leader, so each fault waits for the full timeout.
    let mut runner = runner(&mock).await;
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
    assert_eq!(mock.commands(), ["n1 Down", "n1 Up", "n2 Down", "n2 Up"]);
    let notes = runner.context.recorder.notes();
    let [first, second] = notes.windows.as_slice() else {
        panic!("expected two windows: {:?}", notes.windows);
    };
    assert!(first.ended < second.began, "{first:?} {second:?}");
}

#[tokio::test]
async fn removed_damaged_member_is_not_examined() {
    let mock = MockCluster::three();
    let mut runner = runner(&mock).await;
    runner.damaged.insert(4, (0, "damage-log".to_owned()));
    runner.examine().await.unwrap();
    // A damaged member that is still present is examined, and the mock doesn't respond.
    runner.damaged.insert(3, (0, "damage-log".to_owned()));
    let error = runner.examine().await.unwrap_err();
    assert!(error.to_string().contains("n3 was damaged"), "{error:#}");
}

#[tokio::test]
async fn partition_that_spares_a_majority_records_the_isolated_member() {
    let mock = MockCluster::three();
    let mut runner = runner(&mock).await;
    let fault = Fault::Partition {
        shape: Shape::Rest,
        how: crate::cluster::link_state::Cut::Drop,
    };
    let step = step(100, "last-act", fault);
    runner.begin(0, &step, Duration::ZERO).await;
    let notes = runner.context.recorder.notes();
    assert_eq!(notes.windows.first().unwrap().struck.len(), 1);
}
