use super::*;
use crate::judge::model_store::ModelStore;
use crate::judge::voters::Quorums;
use crate::record::call::{Call, Range};
use crate::record::timeline::{Fact, LifeChange, LinkChange, Note, Sample};
use crate::schedule::Replicas;
use crate::schedule::fault::{Change, Shape};
use quorate_fault_injection::links::link_state::{Cut, LinkState};

const SECOND: u64 = 1_000_000;
const DESTROY: Fault = Fault::Destroy {
    machines: 1,
    cuts_power: false,
};

/// A minute in which n1 leads five members. Each membership is (its first second, the voters, the votes).
fn run(memberships: &[(u64, &[u64], usize)]) -> Recording {
    let mut recording = Recording::default();
    recording.schedule.nodes = 3;
    recording.schedule.replicas = Some(Replicas {
        count: 2,
        replace_after_ms: 3000,
    });
    recording.about.election_timeout_ms = 300;
    recording.about.stopped = 60 * SECOND;
    recording.about.carrier = "simulation".to_owned();
    for second in 0..=60 {
        let membership = memberships.iter().rfind(|it| it.0 <= second);
        let (_, voters, votes) = membership.copied().unwrap_or((0, &[1, 2, 3], 3));
        recording.samples.extend((1..=5).map(|node| Sample {
            at: second * SECOND,
            node,
            member: node as u64,
            role: if node == 1 { "leader" } else { "follower" }.to_owned(),
            voters: voters.to_vec(),
            votes,
            ..Sample::default()
        }));
    }
    recording
}

fn during(mut recording: Recording, fault: Fault, seconds: std::ops::Range<u64>) -> Recording {
    recording.windows.push(Window {
        step: recording.windows.len(),
        nemesis: String::new(),
        fault,
        text: String::new(),
        began: seconds.start * SECOND,
        ended: seconds.end * SECOND,
        leader: Some(1),
        struck: Vec::new(),
        skipped: None,
    });
    recording
}

/// The nodes die ten seconds into the run.
fn destroying(mut recording: Recording, nodes: &[usize]) -> Recording {
    recording.lives.extend(nodes.iter().map(|&node| LifeChange {
        at: 10 * SECOND,
        node,
        life: Life::Gone,
    }));
    during(recording, DESTROY, 10..50)
}

fn failed(recording: &Recording) -> String {
    let failed = judge(recording)
        .into_iter()
        .filter(|it| it.verdict.fails_run());
    Vec::from_iter(failed.map(|it| it.judge)).join(" ")
}

#[test]
fn only_an_operator_changes_the_number_of_votes() {
    let grown = || run(&[(5, &[1, 2, 3, 4], 4)]);
    assert_eq!(failed(&grown()), "votes-count");
    let change = Change::GrowAndShrink;
    assert_eq!(
        failed(&during(grown(), Fault::Members { change }, 4..6)),
        ""
    );
    let shrunk = destroying(run(&[(13, &[1, 2], 2)]), &[3]);
    assert_eq!(failed(&shrunk), "votes-count");
}

#[test]
fn dead_voters_vote_moves_neither_late_nor_early() {
    let moved_at = |second| destroying(run(&[(second, &[1, 2, 4], 3)]), &[3]);
    assert_eq!(failed(&moved_at(13)), "");
    assert_eq!(failed(&moved_at(11)), "votes-move");
    assert_eq!(failed(&moved_at(17)), "votes-move");
    assert_eq!(failed(&during(moved_at(17), Fault::Swizzle, 12..14)), "");
    assert_eq!(
        failed(&during(moved_at(30), Fault::Swizzle, 12..14)),
        "votes-move"
    );
    let half_done = destroying(run(&[(13, &[1, 2], 3)]), &[3]);
    assert_eq!(failed(&half_done), "votes-move");
}

#[test]
fn vote_can_stay_without_a_spare_or_a_majority() {
    assert_eq!(failed(&destroying(run(&[]), &[3, 4])), "votes-move");
    assert_eq!(failed(&destroying(run(&[]), &[3, 4, 5])), "");
    assert_eq!(failed(&destroying(run(&[]), &[2, 3])), "");
}

#[test]
fn rolling_restart_allows_no_swap_and_a_flapping_link_two() {
    let swaps: [(u64, &[u64], usize); 3] = [
        (10, &[1, 2, 4], 3),
        (20, &[1, 2, 5], 3),
        (30, &[1, 2, 3], 3),
    ];
    assert_eq!(failed(&run(&swaps[..1])), "votes-stay");
    let restarts = during(run(&swaps[..1]), Fault::RollingRestart, 5..15);
    assert_eq!(failed(&restarts), "votes-stay");
    let flapping = || Fault::Flapping {
        shape: Shape::IsolateFollower,
        cut_ms: 6000,
        open_ms: 1000,
    };
    assert_eq!(failed(&during(run(&swaps[..2]), flapping(), 5..40)), "");
    assert_eq!(
        failed(&during(run(&swaps), flapping(), 5..40)),
        "votes-stay"
    );
}

#[test]
fn entry_changes_one_voter_at_a_time() {
    let failed = |memberships: &[&[u64]]| {
        let mut recording = run(&[]);
        for (index, voters) in (1..).zip(memberships) {
            recording.notes.extend(voters.iter().map(|&member| Note {
                at: 0,
                node: 1,
                fact: Fact::Voter { index, member },
            }));
        }
        failed(&recording)
    };
    assert_eq!(failed(&[&[1, 2, 3], &[1, 2], &[1, 2, 4]]), "");
    assert_eq!(failed(&[&[1, 2, 3], &[1, 2, 4]]), "votes-entries");
}

#[test]
fn swap_needs_a_recent_answer_of_the_other_voter() {
    let failed = |paused_for| {
        let mut recording = destroying(run(&[(13, &[1, 2, 4], 3)]), &[3]);
        recording.notes.push(Note {
            at: 13 * SECOND,
            node: 1,
            fact: Fact::Demoting { member: 3 },
        });
        let lives = [
            (13 * SECOND - paused_for, Life::Paused),
            (14 * SECOND, Life::Up),
        ];
        recording
            .lives
            .extend(lives.map(|(at, life)| LifeChange { at, node: 2, life }));
        failed(&recording)
    };
    assert_eq!(failed(10_000), "");
    assert_eq!(failed(50_000), "votes-entries");
}

#[test]
fn replicas_cannot_confirm_a_read() {
    let failed = |side: [usize; 3]| {
        let mut store = ModelStore::new();
        store.put("a", "key", "value");
        let mut read = store.recording.operations.remove(0);
        (read.node, read.call) = (4, Call::Range(Range::one("key")));
        (read.invoked, read.completed) = (6 * SECOND, 7 * SECOND);
        let mut ways = Vec::new();
        for other in (1..=5).filter(|it| !side.contains(it)) {
            let both = side.iter().flat_map(|&it| [(it, other), (other, it)]);
            ways.extend(both.map(|(from, to)| (from, to, LinkState::cut(Cut::Drop))));
        }
        let mut recording = run(&[]);
        recording.operations.push(read);
        let changes = [(5 * SECOND, ways), (9 * SECOND, Vec::new())];
        recording.links = changes.map(|(at, ways)| LinkChange { at, ways }).into();
        failed(&recording)
    };
    assert_eq!(failed([1, 2, 4]), "");
    assert_eq!(failed([1, 4, 5]), "votes-reads");
}

#[test]
fn newest_log_in_a_set_decides_who_votes() {
    let mut recording = run(&[]);
    let leader = recording
        .samples
        .iter_mut()
        .rfind(|it| it.node == 1)
        .unwrap();
    (leader.last_log, leader.voters) = (1, vec![1, 2]);
    let quorums = Quorums::at(&recording, &[], 60 * SECOND);
    assert!(quorums.is_among(&[1, 2]) && quorums.is_among(&[2, 3]));
    assert!(!quorums.is_among(&[1, 3]) && !quorums.is_among(&[1, 4, 5]));
}
