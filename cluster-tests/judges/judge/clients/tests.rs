use super::*;
use crate::judge::finding::Verdict;
use crate::record::recording::About;
use crate::record::timeline::{LifeChange, LinkChange, Sample};
use crate::schedule::fault::{Corruption, DiskFault, Fault, Scope, Shape, Store, Who};
use quorate_fault_injection::links::link_state::{Cut, LinkState};

const SECOND: u64 = 1_000_000;

/// Three members with n1 as the leader, and a fault from 10 to 50 s.
fn under(nemesis: &str, fault: Fault, struck: &[usize]) -> Recording {
    let window = Window {
        step: 0,
        nemesis: nemesis.to_owned(),
        fault,
        text: "the fault".to_owned(),
        began: 10 * SECOND,
        ended: 50 * SECOND,
        leader: Some(1),
        struck: struck.to_vec(),
        skipped: None,
    };
    Recording {
        about: About {
            election_timeout_ms: 300,
            stopped: 100 * SECOND,
            ..About::default()
        },
        windows: vec![window],
        ..Recording::default()
    }
}

fn set_life(recording: &mut Recording, node: usize, life: Life, from_s: u64, to_s: u64) {
    for (at, life) in [(from_s * SECOND, life), (to_s * SECOND, Life::Up)] {
        recording.lives.push(LifeChange { at, node, life });
    }
}

/// Adds a fault in which `node` is down from 25 to 35 s.
fn with_kill(mut recording: Recording, node: usize) -> Recording {
    recording.windows.push(Window {
        step: 1,
        fault: Fault::Kill {
            who: Who::Node(node),
        },
        began: 25 * SECOND,
        ended: 35 * SECOND,
        struck: vec![node],
        ..recording.windows[0].clone()
    });
    set_life(&mut recording, node, Life::Down, 25, 35);
    recording
}

fn closed_port() -> Recording {
    let (shape, how) = (Shape::LeaderPort, Cut::Closed);
    let mut recording = under("closed-port-leader", Fault::Partition { shape, how }, &[]);
    let closed = [2, 3].map(|from| (from, 1, LinkState::cut(how))).to_vec();
    for (at, ways) in [(10 * SECOND, closed), (50 * SECOND, Vec::new())] {
        recording.links.push(LinkChange { at, ways });
    }
    recording
}

fn disk(who: Who, trouble: DiskFault) -> Recording {
    let struck: &[usize] = if who == Who::All { &[1, 2, 3] } else { &[1] };
    under("slow-sync-all", Fault::Disk { who, trouble }, struck)
}

/// The finding if one request, which begins at `at_s` and takes half a second, fails on `node`.
fn finding(recording: &Recording, kind: Kind, node: usize, at_s: u64) -> Finding {
    finding_with(recording, kind, node, at_s, "timed out")
}

fn finding_with(recording: &Recording, kind: Kind, node: usize, at_s: u64, error: &str) -> Finding {
    let request = Request {
        kind,
        invoked: at_s * SECOND + 1,
        completed: at_s * SECOND + SECOND / 2,
        asked: vec![node],
        attempts: 1,
        dialed: Vec::new(),
        members: vec![1, 2, 3],
        error: Some(error.to_owned()),
    };
    judge(&Recording {
        requests: vec![request],
        ..recording.clone()
    })
}

fn rejects(recording: &Recording, kind: Kind, node: usize, at_s: u64) -> bool {
    finding(recording, kind, node, at_s).verdict == Verdict::Failed
}

#[test]
fn violation_message_describes_the_failed_request() {
    let finding = finding(&closed_port(), Kind::Put, 2, 15);
    assert_eq!(finding.title(), "A put failed at 15.50 s on n2: timed out");
    assert!(finding.explanation().contains("closed-port-leader"));
}

#[test]
fn watch_may_end_only_if_an_election_needs_a_distant_voter() {
    let is_rejected = |kind, delay_ms, is_needed, leader| {
        let mut recording = under("bounce", Fault::Bounce { delay_ms }, &[]);
        let slow = LinkState {
            delay_ms,
            ..LinkState::default()
        };
        let ways = vec![(2, 3, slow.clone()), (3, 2, slow)];
        recording.links.push(LinkChange { at: 0, ways });
        if is_needed {
            set_life(&mut recording, 1, Life::Down, 17, 50);
        }
        recording.samples.push(Sample {
            at: 19 * SECOND,
            node: 3,
            leader,
            ..Sample::default()
        });
        rejects(&recording, kind, 2, 20)
    };
    assert!(!is_rejected(Kind::Watch, 280, true, 0));
    assert!(is_rejected(Kind::Watch, 250, true, 0));
    assert!(is_rejected(Kind::Watch, 280, false, 0));
    assert!(is_rejected(Kind::Watch, 280, true, 3));
    assert!(is_rejected(Kind::Lease, 280, true, 0));
}

#[test]
fn settling_time_exempts_requests_but_not_leases_or_watches() {
    let recording = closed_port();
    for kind in [Kind::Put, Kind::Get, Kind::Event] {
        let rejected = [5, 11, 12, 51, 52].map(|at| rejects(&recording, kind, 2, at));
        assert_eq!(rejected, [true, false, true, false, true]);
    }
    assert!(rejects(&recording, Kind::Lease, 2, 11));
    assert!(rejects(&recording, Kind::Watch, 2, 11));
}

#[test]
fn accepts_failures_while_there_is_no_connected_majority() {
    assert!(!rejects(&with_kill(closed_port(), 3), Kind::Lease, 2, 32));
    assert!(rejects(&with_kill(closed_port(), 3), Kind::Put, 2, 45));
    assert!(rejects(&with_kill(closed_port(), 1), Kind::Put, 2, 32));
}

#[test]
fn paused_member_exempts_requests_and_leases_but_not_watches() {
    let mut recording = under("freeze-follower", Fault::Pause { who: Who::Follower }, &[2]);
    set_life(&mut recording, 2, Life::Paused, 10, 50);
    assert!(!rejects(&recording, Kind::Put, 2, 20));
    assert!(!rejects(&recording, Kind::Lease, 2, 20));
    assert!(rejects(&recording, Kind::Put, 3, 20));
    assert!(rejects(&recording, Kind::Watch, 2, 49));
}

#[test]
fn a_machine_that_lost_power_is_unreachable_until_the_next_retransmission() {
    let mut recording = under(
        "freeze-follower",
        Fault::PowerCut { who: Who::Follower },
        &[2],
    );
    set_life(&mut recording, 2, Life::PowerCut, 10, 50);
    let rejected = [58, 61].map(|at| rejects(&recording, Kind::Put, 2, at));
    assert_eq!(rejected, [false, true]);
}

#[test]
fn client_may_lack_connections_only_if_a_power_cut_followed_its_dials() {
    let is_rejected = |dialed_s: &[(usize, u64)]| {
        let mut recording = under("power-cut", Fault::PowerCut { who: Who::All }, &[1, 2, 3]);
        for node in 1..=3 {
            set_life(&mut recording, node, Life::PowerCut, 49, 50);
        }
        recording.requests.push(Request {
            kind: Kind::Get,
            invoked: 63 * SECOND,
            completed: 68 * SECOND,
            asked: Vec::new(),
            attempts: 0,
            dialed: Vec::from_iter(dialed_s.iter().map(|(node, at)| (*node, at * SECOND))),
            members: vec![1, 2, 3],
            error: Some("no member is connected".to_owned()),
        });
        judge(&recording).verdict == Verdict::Failed
    };
    assert!(!is_rejected(&[(1, 48), (2, 48), (3, 48)]));
    assert!(is_rejected(&[(1, 48), (2, 48), (3, 60)]));
    assert!(is_rejected(&[(1, 48), (2, 48)]));
}

#[test]
fn slow_disks_exempt_requests_only_if_every_majority_is_too_slow() {
    let slow = |who, ms| disk(who, DiskFault::Slow { ms });
    assert!(rejects(&slow(Who::All, 200), Kind::Put, 2, 20));
    assert!(!rejects(&slow(Who::All, 1000), Kind::Put, 2, 30));
    assert!(rejects(&slow(Who::All, 1000), Kind::Lease, 2, 30));
    assert!(rejects(&slow(Who::Leader, 2000), Kind::Put, 1, 13));
    assert!(!rejects(
        &with_kill(slow(Who::Leader, 2000), 3),
        Kind::Put,
        2,
        33
    ));
}

#[test]
fn slow_disk_that_a_majority_needs_gets_a_few_syncs_for_a_snapshot() {
    let is_rejected = |at_s, purged| {
        let mut recording = with_kill(disk(Who::Leader, DiskFault::Slow { ms: 300 }), 3);
        // n3 still has the entries, but is killed.
        recording.samples.extend([1, 2, 3].map(|node| Sample {
            at: 25 * SECOND,
            node,
            last_log: 100 * node as u64,
            purged: if node == 2 { purged } else { 0 },
            ..Sample::default()
        }));
        rejects(&recording, Kind::Put, 2, at_s)
    };
    assert!(!is_rejected(33, 101));
    assert!(is_rejected(33, 100));
    assert!(is_rejected(34, 101));
}

#[test]
fn accepts_an_ended_watch_only_during_a_slow_failover() {
    let killed = |ms, node| with_kill(disk(Who::All, DiskFault::Slow { ms }), node);
    assert!(!rejects(&killed(1000, 1), Kind::Watch, 2, 28));
    assert!(rejects(&killed(1000, 3), Kind::Watch, 2, 28));
    assert!(rejects(&killed(100, 1), Kind::Watch, 2, 28));
}

#[test]
fn majority_that_is_short_of_space_may_only_reject_puts_with_nospace() {
    let recording = with_kill(disk(Who::Leader, DiskFault::NearlyFull { free_mib: 50 }), 2);
    let nospace = "ResourceExhausted: etcdserver: mvcc: database space exceeded";
    let rejected = [20, 33, 44]
        .map(|at| finding_with(&recording, Kind::Put, 3, at, nospace).verdict == Verdict::Failed);
    assert_eq!(rejected, [true, false, true]);
    for kind in [Kind::Put, Kind::Get, Kind::Lease] {
        assert!(rejects(&recording, kind, 3, 33), "{kind:?}");
    }
}

/// n1 is hit at 10 s, and is sampled every second. `change` edits the sample of that second.
fn damaged(fault: Fault, change: impl Fn(u64, &mut Sample)) -> Recording {
    let mut recording = under("damage", fault, &[1]);
    recording.windows[0].ended = 11 * SECOND;
    for second in 0..=100 {
        let mut sample = Sample {
            at: second * SECOND,
            node: 1,
            last_log: second,
            ..Sample::default()
        };
        change(second, &mut sample);
        recording.samples.push(sample);
    }
    recording
}

const FLIPPED_BIT: Fault = Fault::DamageRunning {
    what: Store::State,
    how: Corruption::Flip,
};

#[test]
fn damage_excuses_a_member_only_from_finding_it_until_its_repair() {
    let recording = damaged(FLIPPED_BIT, |second, sample| {
        sample.knows_damage = (60..70).contains(&second);
        sample.repairs = u64::from(second >= 70);
    });
    let rejected = [20, 59, 65, 80].map(|at| rejects(&recording, Kind::Get, 1, at));
    assert_eq!(rejected, [true, false, false, true]);
    assert!(rejects(&recording, Kind::Get, 2, 65));
}

#[test]
fn read_errors_excuse_a_member_afterward_only_if_it_took_them_for_damage() {
    let is_rejected = |trouble, found_at| {
        let recording = damaged(
            Fault::Disk {
                who: Who::One,
                trouble,
            },
            |second, sample| {
                sample.knows_damage = (found_at..30).contains(&second);
                sample.repairs = u64::from(second >= 30);
            },
        );
        rejects(&recording, Kind::Get, 1, 25)
    };
    assert!(!is_rejected(DiskFault::ReadError, 11));
    assert!(is_rejected(DiskFault::ReadError, 20));
    assert!(is_rejected(DiskFault::Full, 11));
}

#[test]
fn member_counts_toward_a_majority_until_it_finds_its_damage() {
    let killed = |found_at| {
        let found = |second, sample: &mut Sample| sample.knows_damage = second >= found_at;
        with_kill(damaged(FLIPPED_BIT, found), 2)
    };
    assert!(rejects(&killed(60), Kind::Put, 3, 32));
    assert!(!rejects(&killed(20), Kind::Put, 3, 32));
}

/// n1 has known of its damage since 20 s, and its log begins after entry 50. n2 is down from 25 to 60 s.
fn needed_for_quorum(fault: Fault, donor_applied: u64) -> Recording {
    let mut recording = with_kill(
        damaged(fault, |second, sample| {
            (sample.knows_damage, sample.purged) = (second >= 20, 50);
        }),
        2,
    );
    (recording.windows[1].ended, recording.lives[1].at) = (60 * SECOND, 60 * SECOND);
    recording.samples.push(Sample {
        at: 24 * SECOND,
        node: 3,
        applied: donor_applied,
        ..Sample::default()
    });
    recording
}

#[test]
fn repair_that_the_quorum_needs_must_end_soon_if_a_donor_is_in_reach() {
    let recording = needed_for_quorum(FLIPPED_BIT, 50);
    let rejected = [31, 33].map(|at| rejects(&recording, Kind::Put, 3, at));
    assert_eq!(rejected, [false, true]);
}

#[test]
fn repair_may_wait_without_a_proven_donor() {
    let damaged_log = Fault::DamageRunning {
        what: Store::Log,
        how: Corruption::Flip,
    };
    let mut slow_link = needed_for_quorum(FLIPPED_BIT, 50);
    let thin = LinkState {
        rate: Some(1000),
        ..LinkState::default()
    };
    slow_link.links.push(LinkChange {
        at: 10 * SECOND,
        ways: vec![(3, 1, thin)],
    });
    let lagging_donor = needed_for_quorum(FLIPPED_BIT, 49);
    for recording in [needed_for_quorum(damaged_log, 50), lagging_donor, slow_link] {
        assert!(!rejects(&recording, Kind::Put, 3, 50));
    }
}

#[test]
fn old_disk_excuses_a_member_only_until_it_has_its_entries_back() {
    let recording = damaged(Fault::OldDisk, |second, sample| {
        sample.last_log *= u64::from(!(11..20).contains(&second));
    });
    let rejected = [18, 25].map(|at| rejects(&recording, Kind::Get, 1, at));
    assert_eq!(rejected, [false, true]);
}

#[test]
fn large_value_exempts_requests_only_while_it_blocks_a_needed_link() {
    let thin = |scope, rate| {
        let quality = LinkState {
            rate: Some(rate),
            ..LinkState::default()
        };
        let bytes = 1_000_000;
        under(
            "thin-link-all",
            Fault::LargeValues {
                scope,
                quality,
                bytes,
            },
            &[],
        )
    };
    assert!(!rejects(&thin(Scope::All, 250_000), Kind::Put, 2, 20));
    assert!(rejects(&thin(Scope::All, 250_000), Kind::Put, 2, 30));
    assert!(rejects(&thin(Scope::All, 2_500_000), Kind::Put, 2, 20));
    assert!(rejects(&thin(Scope::Follower, 250_000), Kind::Put, 2, 20));
}

#[test]
fn lease_may_be_lost_only_while_a_first_commit_waits_for_a_thin_link() {
    let is_rejected = |kind, rate, is_needed, (elected, commits): (u64, u64)| {
        let quality = LinkState {
            rate: Some(rate),
            ..LinkState::default()
        };
        let ways = vec![(2, 3, quality.clone()), (3, 2, quality.clone())];
        let fault = Fault::LargeValues {
            scope: Scope::Follower,
            quality,
            bytes: 1_000_000,
        };
        let mut recording = under("thin-link-follower", fault, &[3]);
        let at = 10 * SECOND;
        recording.links.push(LinkChange { at, ways });
        if is_needed {
            set_life(&mut recording, 1, Life::Down, 9, 50);
        }
        let sample = |second: u64| Sample {
            at: second * SECOND,
            node: 2,
            role: "leader".to_owned(),
            term: 2,
            committed: second.max(commits),
            ..Sample::default()
        };
        recording.samples.extend((elected..50).map(sample));
        rejects(&recording, kind, 2, 18)
    };
    assert!(!is_rejected(Kind::Lease, 200_000, true, (14, 20)));
    assert!(is_rejected(Kind::Watch, 200_000, true, (14, 20)));
    assert!(is_rejected(Kind::Lease, 200_000, false, (14, 20)));
    assert!(is_rejected(Kind::Lease, 2_000_000, true, (14, 20)));
    assert!(is_rejected(Kind::Lease, 200_000, true, (17, 19)));
    assert!(is_rejected(Kind::Lease, 200_000, true, (5, 20)));
}

#[test]
fn watch_may_end_only_on_a_member_that_reaches_no_majority() {
    let cut = |others: &[usize]| {
        let mut recording = under("isolate-follower", Fault::Swizzle, &[2]);
        let ways = others.iter().map(|to| (2, *to, LinkState::cut(Cut::Drop)));
        recording.links.push(LinkChange {
            at: 10 * SECOND,
            ways: ways.collect(),
        });
        recording
    };
    assert!(!rejects(&cut(&[1, 3]), Kind::Watch, 2, 20));
    assert!(rejects(&cut(&[1, 3]), Kind::Watch, 3, 20));
    assert!(rejects(&cut(&[1]), Kind::Watch, 2, 20));
}

#[test]
fn link_that_refuses_new_connections_breaks_when_an_end_restarts() {
    let mut recording = under("expired-cert-all", Fault::Swizzle, &[]);
    let ways = [(1, 2), (1, 3), (2, 3)].map(|(a, b)| (a, b, LinkState::cut(Cut::NewRefused)));
    recording.links.push(LinkChange {
        at: 10 * SECOND,
        ways: ways.to_vec(),
    });
    set_life(&mut recording, 1, Life::Down, 12, 13);
    assert!(rejects(&recording, Kind::Put, 3, 40));
    set_life(&mut recording, 2, Life::Down, 14, 15);
    assert!(!rejects(&recording, Kind::Put, 3, 40));
}

#[test]
fn link_that_refuses_new_connections_is_broken_only_just_after_a_cut() {
    let all = |how| {
        [(1, 2), (1, 3), (2, 3)]
            .map(|(a, b)| (a, b, LinkState::cut(how)))
            .to_vec()
    };
    for (healed, must_serve) in [(8_900_000, true), (9_400_000, false)] {
        let mut recording = under("expired-cert-all", Fault::Swizzle, &[]);
        for (at, ways) in [
            (SECOND, all(Cut::Drop)),
            (healed, Vec::new()),
            (10 * SECOND, all(Cut::NewRefused)),
        ] {
            recording.links.push(LinkChange { at, ways });
        }
        assert_eq!(rejects(&recording, Kind::Put, 3, 40), must_serve);
    }
}

#[test]
fn kill_at_a_mark_counts_from_just_before_it_was_recorded() {
    let is_rejected = |nemesis, began| {
        let mut recording = under(nemesis, Fault::Kill { who: Who::Node(1) }, &[1]);
        recording.windows[0].began = began;
        rejects(&recording, Kind::Put, 2, 9)
    };
    assert!(!is_rejected(crate::schedule::nemesis::AT_MARKS, 9_520_000));
    assert!(is_rejected(crate::schedule::nemesis::AT_MARKS, 9_540_000));
    assert!(is_rejected("kill-leader", 9_520_000));
}

#[test]
fn check_applies_to_every_fault_that_has_recorded_requests() {
    let recording = under(crate::schedule::nemesis::COMBINED, Fault::Swizzle, &[]);
    assert!(rejects(&recording, Kind::Lease, 2, 20));
    assert_eq!(judge(&recording).verdict, Verdict::NotApplicable);
}
