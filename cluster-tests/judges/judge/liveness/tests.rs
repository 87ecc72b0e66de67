use super::*;
use crate::judge::finding::Verdict;
use crate::record::call::{Answer, Call, Range, Txn};
use crate::record::operation::{Header, Operation, Outcome};
use crate::record::recording::About;
use crate::record::timeline::{LinkChange, Sample};
use crate::schedule::fault::{Corruption, Shape, Store, Who};
use quorate_fault_injection::links::link_state::{Cut, LinkState};

const SECOND: u64 = 1_000_000;

fn window(nemesis: &str, began: u64, ended: u64) -> Window {
    Window {
        step: 0,
        nemesis: nemesis.to_owned(),
        fault: Fault::Partition {
            shape: Shape::IsolateLeader,
            how: Cut::Drop,
        },
        text: "n1 is cut".to_owned(),
        began,
        ended,
        leader: Some(1),
        struck: vec![1],
        skipped: None,
    }
}

/// A recording with writes acknowledged at `answers_ms`, each 5 ms after it was sent.
fn recording(windows: Vec<Window>, answers_ms: &[u64]) -> Recording {
    let operations = answers_ms.iter().map(|at| Operation {
        client: "probe".to_owned(),
        workload: "probe".to_owned(),
        node: 1,
        invoked: at * 1000 - 5000,
        completed: at * 1000,
        token: None,
        call: Call::Txn(Txn::put("a", "b")),
        outcome: Outcome::Ok {
            header: Header::default(),
            answer: Answer::Compacted,
        },
    });
    Recording {
        about: About {
            election_timeout_ms: 300,
            stopped: 60 * SECOND,
            ..About::default()
        },
        operations: operations.collect(),
        windows,
        ..Recording::default()
    }
}

fn every(ms: u64, spans: &[(u64, u64)]) -> Vec<u64> {
    let spans = spans
        .iter()
        .flat_map(|(from, to)| (*from..*to).step_by(usize::try_from(ms).unwrap()));
    spans.collect()
}

#[test]
fn longest_silence_includes_the_gaps_at_both_ends() {
    let writes = [(10, 12), (20, 25), (90, 95)];
    assert_eq!(longest_silence(&writes, 0, 100), 70);
    assert_eq!(longest_silence(&writes, 15, 60), 35);
    assert_eq!(longest_silence(&[], 10, 60), 50);
    // A write that was sent before the period doesn't count, because the member had already received it.
    assert_eq!(longest_silence(&[(5, 30)], 10, 60), 50);
}

#[test]
fn flags_a_long_stall_but_accepts_a_pause_for_an_election() {
    let cut = || vec![window("isolate-leader", 2 * SECOND, 8 * SECOND)];
    let good = recording(cut(), &every(40, &[(1000, 2000), (2800, 12_000)]));
    let finding = during(&good);
    assert_eq!(finding.verdict, Verdict::Passed);
    assert!(finding.margin.unwrap().contains("2.6 election timeouts"));
    let bad = recording(cut(), &every(40, &[(1000, 2000), (8100, 12_000)]));
    let finding = during(&bad);
    assert_eq!(finding.verdict, Verdict::Failed);
    assert!(
        finding.violations[0].title.contains("6.00 s"),
        "{finding:?}"
    );
    // A stall in the middle of a fault counts as much as one at its start.
    let bad = recording(cut(), &every(40, &[(1000, 4000), (6900, 12_000)]));
    assert_eq!(during(&bad).verdict, Verdict::Failed);
}

#[test]
fn responses_that_need_no_commit_do_not_hide_a_stall() {
    let renewal = (Call::KeepAlive { id: 1 }, Answer::Lease { id: 1, ttl: 10 });
    let failed_comparison = (
        Call::Txn(Txn::put("a", "b")),
        Answer::Txn {
            succeeded: false,
            done: Vec::new(),
        },
    );
    for (call, answer) in [renewal, failed_comparison] {
        let windows = vec![window("isolate-leader", 2 * SECOND, 8 * SECOND)];
        let mut run = recording(windows, &every(40, &[(1000, 30_000)]));
        let stalled = run.operations.iter_mut();
        for operation in stalled.filter(|it| (2 * SECOND..20 * SECOND).contains(&it.invoked)) {
            operation.call = call.clone();
            operation.outcome = Outcome::Ok {
                header: Header::default(),
                answer: answer.clone(),
            };
        }
        assert_eq!(during(&run).verdict, Verdict::Failed, "{call:?}");
        assert_eq!(recovery(&run).verdict, Verdict::Failed, "{call:?}");
    }
}

#[test]
fn fault_that_is_shorter_than_the_allowed_stall_is_not_judged() {
    let windows = vec![window("isolate-leader", 2 * SECOND, 4 * SECOND)];
    let finding = during(&recording(windows, &every(40, &[(1000, 12_000)])));
    assert_eq!(finding.verdict, Verdict::NotApplicable);
    assert!(finding.summary.contains("1 more were not judged"));
}

#[test]
fn overlapping_faults_are_reported_as_not_judged() {
    let mut windows = vec![window("isolate-leader", 2 * SECOND, 8 * SECOND); 2];
    windows[1].step = 1;
    let finding = during(&recording(windows, &every(40, &[(8100, 12_000)])));
    assert_eq!(finding.verdict, Verdict::NotApplicable);
    assert!(finding.summary.contains("2 because they met another fault"));
}

#[test]
fn fault_is_judged_until_a_member_that_it_spares_stops_for_a_repair() {
    let verdict = |damaged: usize, stops: u64| {
        let damage = Window {
            step: 1,
            fault: Fault::DamageRunning {
                what: Store::Log,
                how: Corruption::Flip,
            },
            struck: vec![damaged],
            ..window("damage-running", 0, SECOND)
        };
        let windows = vec![damage, window("isolate-leader", 2 * SECOND, 12 * SECOND)];
        let mut recording = recording(windows, &every(40, &[(1000, 6000), (9000, 13_000)]));
        recording.samples = Vec::from([(stops, 0_u32), (10, 1)].map(|(at, repairs)| Sample {
            at: at * SECOND,
            node: damaged,
            repairs: u64::from(repairs),
            boot: repairs,
            ..Sample::default()
        }));
        during(&recording).verdict
    };
    assert_eq!(verdict(2, 6), Verdict::Passed);
    assert_eq!(verdict(2, 9), Verdict::Failed);
    assert_eq!(verdict(1, 6), Verdict::Failed);
}

#[test]
fn fault_that_blocks_raft_is_not_judged() {
    let windows = vec![window("constrained", 2 * SECOND, 8 * SECOND)];
    let finding = during(&recording(windows, &every(40, &[(8100, 12_000)])));
    assert_eq!(finding.verdict, Verdict::NotApplicable);
}

#[test]
fn recovery_is_measured_from_the_end_of_the_fault() {
    let cut = || vec![window("constrained", 2 * SECOND, 8 * SECOND)];
    let good = recording(cut(), &every(40, &[(9000, 12_000)]));
    assert_eq!(recovery(&good).verdict, Verdict::Passed);
    let late = recording(cut(), &every(40, &[(10_500, 12_000)]));
    assert_eq!(recovery(&late).verdict, Verdict::Failed);
    let never = recording(cut(), &every(40, &[(1000, 7000)]));
    let finding = recovery(&never);
    assert_eq!(finding.verdict, Verdict::Failed);
    assert!(finding.violations[0].title.contains("never recovered"));
}

#[test]
fn interrupted_run_is_judged_only_if_the_recovery_had_its_time() {
    let verdict = |interrupted, last_read_ms| {
        let windows = vec![window("constrained", 2 * SECOND, 8 * SECOND)];
        let mut recording = recording(windows, &[1000, last_read_ms]);
        recording.operations[1].call = Call::Range(Range::one("a"));
        recording.about.interrupted = interrupted;
        recovery(&recording).verdict
    };
    assert_eq!(verdict(true, 7000), Verdict::NotApplicable);
    assert_eq!(verdict(true, 9000), Verdict::NotApplicable);
    assert_eq!(verdict(true, 11_000), Verdict::Failed);
    assert_eq!(verdict(false, 9000), Verdict::Failed);
}

#[test]
fn recovery_interrupted_by_another_fault_is_not_judged() {
    let faults = |again| {
        let mut next = window("constrained", again, again + 3 * SECOND);
        next.step = 1;
        vec![window("constrained", 2 * SECOND, 8 * SECOND), next]
    };
    // Recovery is allowed to take 2.4 s here. The second fault begins sooner than that, so only the recovery from the
    // second fault is judged.
    let served = every(40, &[(1000, 2000), (15_000, 20_000)]);
    let cut_short = recovery(&recording(faults(9 * SECOND), &served));
    assert_eq!(cut_short.verdict, Verdict::Failed);
    assert_eq!(cut_short.violations.len(), 1, "{cut_short:?}");
    let served = every(40, &[(1000, 2000), (12_100, 20_000)]);
    let cut_short = recovery(&recording(faults(9 * SECOND), &served));
    assert_eq!(cut_short.verdict, Verdict::Passed);
    assert_eq!(cut_short.evaluated, 1);
    let late = recovery(&recording(
        faults(11 * SECOND),
        &every(40, &[(14_100, 20_000)]),
    ));
    assert_eq!(late.verdict, Verdict::Failed);
}

#[test]
fn flags_leader_changes_caused_by_a_flapping_follower() {
    let led = |terms: &[u64]| {
        let windows = vec![window("flapping", 2 * SECOND, 8 * SECOND)];
        let mut recording = recording(windows, &[]);
        recording.samples = terms
            .iter()
            .map(|term| Sample {
                at: 3 * SECOND,
                role: "leader".to_owned(),
                term: *term,
                ..Sample::default()
            })
            .collect();
        elections(&recording).verdict
    };
    assert_eq!(led(&[4]), Verdict::Passed);
    assert_eq!(led(&[4, 5, 6, 7, 8]), Verdict::Failed);
}

#[test]
fn healed_majority_must_make_progress_in_the_final_phase() {
    let act = || vec![window(nemesis::LAST_ACT, 10 * SECOND, 20 * SECOND)];
    let judged = |answers: &[(u64, u64)]| during(&recording(act(), &every(100, answers))).verdict;
    // The bound includes the time for members to restart.
    assert_eq!(judged(&[(1000, 10_000), (14_000, 30_000)]), Verdict::Passed);
    assert_eq!(judged(&[(1000, 10_000), (20_000, 30_000)]), Verdict::Failed);
}

#[test]
fn a_leader_whose_disk_hangs_must_hand_over() {
    let hung = Window {
        fault: Fault::Disk {
            who: Who::Leader,
            trouble: DiskFault::Hang,
        },
        ..window("disk-hang", 10 * SECOND, 20 * SECOND)
    };
    let leads = |node: usize, at: u64| Sample {
        at,
        node,
        role: "leader".to_owned(),
        ..Sample::default()
    };
    let told = |samples: Vec<Sample>| {
        let recording = Recording {
            samples,
            ..recording(vec![hung.clone()], &[])
        };
        deposed(&recording).verdict
    };
    let before = leads(1, 9 * SECOND);
    assert_eq!(
        told(vec![before.clone(), leads(2, 11 * SECOND)]),
        Verdict::Passed
    );
    assert_eq!(
        told(vec![before.clone(), leads(2, 13 * SECOND)]),
        Verdict::Failed
    );
    assert_eq!(
        told(vec![before.clone(), leads(1, 11 * SECOND)]),
        Verdict::Failed
    );
    assert_eq!(
        told(vec![before.clone(), leads(2, 21 * SECOND)]),
        Verdict::Failed
    );

    let after_slow_link = |healed: u64, replaced: u64| {
        let mut recording = recording(vec![hung.clone()], &[]);
        recording.samples = vec![before.clone(), leads(2, replaced * SECOND)];
        let slow = LinkState {
            delay_ms: 300,
            ..LinkState::default()
        };
        for (at, ways) in [(0, vec![(1, 2, slow)]), (healed * SECOND, Vec::new())] {
            recording.links.push(LinkChange { at, ways });
        }
        deposed(&recording).verdict
    };
    assert_eq!(after_slow_link(10, 14), Verdict::Passed);
    assert_eq!(after_slow_link(10, 15), Verdict::Failed);
    assert_eq!(after_slow_link(8, 14), Verdict::Failed);
}

#[test]
fn slow_disks_add_the_time_of_five_syncs_to_the_stall_limit() {
    let verdict = |ms, resumes_ms| {
        let trouble = DiskFault::Slow { ms };
        let slow = Window {
            fault: Fault::Disk {
                who: Who::All,
                trouble,
            },
            ..window("slow-sync-all", 2 * SECOND, 30 * SECOND)
        };
        let kill = Window {
            step: 1,
            fault: Fault::Kill { who: Who::Leader },
            ..window("slow-sync-all", 15 * SECOND, 25 * SECOND)
        };
        during(&recording(
            vec![slow, kill],
            &every(100, &[(resumes_ms, 15_000)]),
        ))
        .verdict
    };
    assert_eq!(verdict(200, 5300), Verdict::Passed);
    assert_eq!(verdict(200, 5500), Verdict::Failed);
    assert_eq!(verdict(1000, 14_000), Verdict::NotApplicable);
}

#[test]
fn failover_may_take_longer_just_after_slow_links_have_healed() {
    let verdict = |delay_ms, healed_ms: u64| {
        let pause = window("pause-leader", 3 * SECOND, 20 * SECOND);
        let writes = every(100, &[(100, 3001), (7000, 30_000)]);
        let mut recording = recording(vec![pause], &writes);
        let slow = LinkState {
            delay_ms,
            ..LinkState::default()
        };
        for (at, ways) in [(0, vec![(1, 2, slow)]), (healed_ms * 1000, Vec::new())] {
            recording.links.push(LinkChange { at, ways });
        }
        during(&recording).verdict
    };
    assert_eq!(verdict(300, 2800), Verdict::Passed);
    assert_eq!(verdict(300, 1500), Verdict::Failed);
    assert_eq!(verdict(100, 2800), Verdict::Failed);
}
