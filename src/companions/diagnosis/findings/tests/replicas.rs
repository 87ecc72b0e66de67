//! The diagnosis of a cluster with replicas.

use super::{NOW, healthy, members};
use crate::events::EventDetector;
use crate::findings::assess;
use crate::frame::Frame;
use crate::verdict::Severity;
use quorate_node::{LostVote, Member, UpgradeStatus};

/// Three voters, and the replicas n4 and n5.
fn cluster() -> (Frame, Vec<Member>) {
    let (mut frame, mut members) = (healthy(5), members(5));
    for at in [3, 4] {
        demote(&mut frame, &mut members[at]);
    }
    frame.upgrade = Some(UpgradeStatus {
        level: 16,
        ..UpgradeStatus::default()
    });
    (frame, members)
}

fn demote(frame: &mut Frame, member: &mut Member) {
    (member.is_learner, member.is_replica) = (true, true);
    let state = frame.member(member.id);
    (state.evidence.votes, state.evidence.is_replica) = (false, true);
}

/// Only the leader reports that it can't call a replica.
fn lose_replica(frame: &mut Frame, id: u64) {
    frame.silence(id);
    frame.fail(1, id, "");
}

/// The failures that are tolerated at once and in turn, and the kinds of the findings.
fn assessed(frame: &mut Frame, members: &[Member]) -> (Option<usize>, usize, String) {
    assess(frame, members);
    let kinds = frame.verdict.findings.iter().map(|it| it.kind.as_str());
    (
        frame.margin.spare,
        frame.in_turn,
        Vec::from_iter(kinds).join(" "),
    )
}

#[test]
fn only_replicas_that_could_take_a_vote_add_to_the_tolerance() {
    type Change = fn(&mut Frame);
    let cases: [(Change, usize, usize, &str); 7] = [
        (|_| {}, 1, 3, ""),
        (|it| lose_replica(it, 5), 1, 2, "member-down"),
        (|it| it.member(5).same = 0, 1, 2, "member-behind"),
        (|it| it.fail(5, 2, "").is_heard = false, 1, 2, "broken-link"),
        (|it| it.fail(5, 4, "").is_heard = false, 1, 3, ""),
        (|it| it.fail(2, 3, "").is_heard = false, 0, 0, "broken-link"),
        (|it| it.lose(3, ""), 0, 2, "member-down"),
    ];
    for (change, at_once, in_turn, kinds) in cases {
        let (mut frame, members) = cluster();
        change(&mut frame);
        assert_eq!(
            assessed(&mut frame, &members),
            (Some(at_once), in_turn, kinds.to_owned())
        );
        let is_warning = frame
            .verdict
            .findings
            .iter()
            .all(|it| it.severity == Severity::Warning);
        assert_eq!(is_warning, at_once == 1, "{kinds}");
    }
    let (mut frame, members) = cluster();
    for id in 1..=5 {
        frame.report(id).settings = vec!["replace-after=0s".to_owned()];
    }
    assert_eq!(assessed(&mut frame, &members), (Some(1), 1, String::new()));
}

#[test]
fn replica_is_no_spare_while_no_vote_would_move_to_it() {
    let assessed_after = |failed: &[usize], minutes: u64, is_down: bool| {
        let (mut frame, mut members) = cluster();
        for &id in failed {
            members[id - 1].lost_vote = Some(LostVote {
                to: 2,
                at_ms: NOW - minutes * 60_000,
                is_automatic: true,
            });
        }
        if is_down {
            frame.lose(3, "");
        }
        assess(&mut frame, &members);
        let mut findings = frame.verdict.findings.iter();
        let is_barred = findings.any(|it| it.evidence.contains("No replica takes over"));
        (frame.in_turn, is_barred)
    };
    assert_eq!(assessed_after(&[4], 1, false), (3, false));
    assert_eq!(assessed_after(&[4, 5], 1, false), (2, false));
    assert_eq!(assessed_after(&[3, 4], 1, false), (2, false));
    assert_eq!(assessed_after(&[3, 4, 5], 1, false), (1, false));
    assert_eq!(assessed_after(&[3, 4, 5], 1, true), (0, true));
    assert_eq!(assessed_after(&[3, 4, 5], 60, true), (2, false));
}

#[test]
fn spare_is_missing_while_every_replica_is_barred_from_replacing_a_voter() {
    let kinds = |failed: &[usize], minutes: u64, is_n5_down: bool| {
        let (mut frame, mut members) = cluster();
        for &id in failed {
            members[id - 1].lost_vote = Some(LostVote {
                to: 2,
                at_ms: NOW - minutes * 60_000,
                is_automatic: true,
            });
        }
        if is_n5_down {
            lose_replica(&mut frame, 5);
        }
        assessed(&mut frame, &members).2
    };
    assert_eq!(kinds(&[3, 4, 5], 1, false), "no-spare");
    assert_eq!(kinds(&[3, 4], 1, true), "member-down no-spare");
    assert_eq!(kinds(&[3, 4], 1, false), "");
    assert_eq!(kinds(&[4, 5], 1, false), "");
    assert_eq!(kinds(&[3, 4, 5], 60, false), "");
}

#[test]
fn replicas_make_no_quorum() {
    let (mut frame, members) = cluster();
    frame.leader = 0;
    // The replicas reach every voter, but the voters don't reach each other.
    for (from, to) in [(1, 2), (1, 3), (2, 3)] {
        frame.fail(from, to, "");
    }
    let (at_once, in_turn, kinds) = assessed(&mut frame, &members);
    assert_eq!((at_once, in_turn), (None, 0));
    assert!(kinds.starts_with("no-quorum"), "{kinds}");
}

#[test]
fn replica_is_not_blamed_for_reports_that_no_leader_passes_on() {
    let (mut frame, members) = cluster();
    frame.leader = 0;
    frame.silence(4);
    assert_eq!(assessed(&mut frame, &members).2, "no-leader");
}

#[test]
fn replica_that_has_just_died_has_no_broken_link() {
    let (mut frame, members) = cluster();
    lose_replica(&mut frame, 4);
    frame.member(4).silent = NOW - 1000;
    let kinds = assessed(&mut frame, &members).2;
    assert!(!kinds.contains("broken-link"), "{kinds}");
}

#[test]
fn replica_that_has_never_answered_is_not_healthy() {
    for silent_ms in [0, 5000] {
        let (mut frame, mut members) = cluster();
        members[4].name.clear();
        frame.silence(5);
        frame.member(5).silent = NOW - silent_ms;
        assert_eq!(assessed(&mut frame, &members).2, "member-down");
        let headline = &frame.verdict.headline;
        assert!(headline.ends_with("added, but never joined."), "{headline}");
    }
}

#[test]
fn dead_voter_is_swapped_before_it_is_removed() {
    let (mut frame, mut members) = cluster();
    lose_replica(&mut frame, 5);
    frame.lose(3, "");
    assess(&mut frame, &members);
    assert_eq!(
        frame.verdict.detail,
        "Once a replica has taken over, you can lose one more."
    );
    assert_eq!(
        frame.verdict.findings[0].commands,
        ["member swap 3 4", "member remove 5"]
    );
    let mut detector = EventDetector::default();
    detector.read(&frame, &members);

    demote(&mut frame, &mut members[2]);
    members[2].lost_vote = Some(LostVote {
        to: 4,
        at_ms: NOW,
        is_automatic: true,
    });
    (members[3].is_learner, members[3].is_replica) = (false, false);
    let heir = &mut frame.member(4).evidence;
    (heir.votes, heir.is_replica) = (true, false);
    assert_eq!(
        assessed(&mut frame, &members),
        (Some(1), 1, "member-down no-spare".to_owned())
    );
    let down = &frame.verdict.findings[0];
    assert_eq!(
        down.evidence,
        "n3's vote has moved to n4. n5 is a replica, and has no vote."
    );
    assert_eq!(down.commands, ["member remove 3", "member remove 5"]);
    let events = detector.read(&frame, &members).into_iter();
    assert_eq!(
        Vec::from_iter(events.map(|it| it.text)),
        ["n3's vote moved to n4"]
    );
}
