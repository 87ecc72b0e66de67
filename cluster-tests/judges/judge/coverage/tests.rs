use super::*;
use crate::judge::finding::Verdict;
use crate::record::call::{Answer, Call, Txn};
use crate::record::operation::{Header, Operation, Outcome};
use crate::record::recording::About;
use crate::record::timeline::Sample;
use crate::schedule::fault::{Fault, Shape};
use crate::schedule::{Schedule, Step};
use quorate_fault_injection::links::link_state::Cut;

const SECOND: u64 = 1_000_000;

fn fault() -> Fault {
    Fault::Partition {
        shape: Shape::IsolateLeader,
        how: Cut::Drop,
    }
}

fn write(workload: &str, node: usize, at: u64) -> Operation {
    Operation {
        client: workload.to_owned(),
        workload: workload.to_owned(),
        node,
        invoked: at,
        completed: at + 3000,
        token: None,
        call: Call::Txn(Txn::put("a", "b")),
        outcome: Outcome::Ok {
            header: Header::default(),
            answer: Answer::Compacted,
        },
    }
}

/// A 10 s run of three members, with a write every 20 ms. The leader is isolated from 3 to 8 s and gets replaced.
fn good() -> Recording {
    let writes = (0..500_u64).map(|n| {
        let workload = if n % 2 == 0 { "register" } else { PROBE };
        write(workload, 1 + usize::try_from(n % 3).unwrap(), n * 20_000)
    });
    let leader = |at, node, term| Sample {
        at,
        node,
        role: "leader".to_owned(),
        term,
        ..Sample::default()
    };
    Recording {
        about: About {
            nodes: 3,
            workloads: vec!["register".to_owned()],
            election_timeout_ms: 300,
            stopped: 10 * SECOND,
            ..About::default()
        },
        schedule: Schedule {
            steps: vec![Step {
                at_ms: 3000,
                for_ms: 5000,
                nemesis: "isolate-leader".to_owned(),
                fault: fault(),
                awaits_recovery: false,
            }],
            ..Schedule::default()
        },
        operations: writes.collect(),
        windows: vec![Window {
            step: 0,
            nemesis: "isolate-leader".to_owned(),
            fault: fault(),
            text: String::new(),
            began: 3 * SECOND,
            ended: 8 * SECOND,
            leader: Some(1),
            struck: vec![1],
            skipped: None,
        }],
        samples: vec![leader(SECOND, 1, 1), leader(5 * SECOND, 2, 2)],
        ..Recording::default()
    }
}

#[test]
fn accepts_a_run_with_faults_and_load() {
    let run = good();
    assert_eq!(faults(&run).verdict, Verdict::Passed, "{:?}", faults(&run));
    assert_eq!(load(&run).verdict, Verdict::Passed, "{:?}", load(&run));
}

#[test]
fn leader_may_stay_only_if_another_member_is_struck_too() {
    for (struck, verdict) in [(2, Verdict::Passed), (1, Verdict::Failed)] {
        let mut run = good();
        run.samples.truncate(1);
        run.windows.push(Window {
            struck: vec![struck],
            ..run.windows[0].clone()
        });
        assert_eq!(faults(&run).verdict, verdict);
    }
}

#[test]
fn flags_a_run_with_missing_or_ineffective_faults() {
    let mut run = good();
    run.windows.clear();
    assert_eq!(faults(&run).verdict, Verdict::Failed);
    let mut run = good();
    run.samples.truncate(1);
    assert_eq!(faults(&run).verdict, Verdict::Failed);
    let mut run = good();
    run.windows[0].skipped = Some("cannot".to_owned());
    assert_eq!(faults(&run).verdict, Verdict::Failed);
    let mut run = good();
    run.windows[0].leader = None;
    assert_eq!(faults(&run).verdict, Verdict::Failed);
}

#[test]
fn flags_a_run_with_too_little_load() {
    let mut run = good();
    run.operations
        .retain(|operation| operation.invoked > 2 * SECOND);
    assert_eq!(load(&run).verdict, Verdict::Failed);
    let mut run = good();
    run.operations
        .retain(|operation| operation.workload == PROBE);
    assert_eq!(load(&run).verdict, Verdict::Failed);
    let mut run = good();
    run.operations.retain(|operation| operation.node != 3);
    assert_eq!(load(&run).verdict, Verdict::Failed);
}

#[test]
fn flags_a_workload_whose_judge_checked_nothing() {
    let recording = Recording {
        about: About {
            workloads: vec!["bank".to_owned(), "set".to_owned()],
            ..About::default()
        },
        ..Recording::default()
    };
    let bank = Finding::passed("revisions", "", 3, "");
    let set = |evaluated| Finding::passed("set", "", evaluated, "");
    let found = judges(&recording, &[bank.clone(), set(1)]);
    assert_eq!(found.verdict, Verdict::Passed);
    let found = judges(&recording, &[bank, set(0)]);
    assert_eq!(found.verdict, Verdict::Failed);
    assert_eq!(found.violations.len(), 1);
}
