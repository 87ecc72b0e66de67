mod replicas;

use super::*;
use crate::frame::{Alarm, Controls, Evidence, MemberState};
use crate::frames::Frames;
use crate::recovery::Recovery;
use quorate_node::Observation;
use quorate_proto::peer::condition::Service;
use quorate_proto::peer::{
    Condition, ExpiringCertificate, InspectResponse, InspectedAlarm, LinkCondition,
    PortRevocations, Position, RevocationList, RevocationReport,
};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::time::Duration;

const NOW: u64 = 1_800_000_000_000;

fn members(count: u64) -> Vec<Member> {
    let member = |id| Member {
        id,
        name: format!("n{id}"),
        peer_urls: vec![format!("http://n{id}:2380")],
        client_urls: Vec::new(),
        ..Member::default()
    };
    (1..=count).map(member).collect()
}

/// A healthy cluster that n1 leads.
fn healthy(count: u64) -> Frame {
    let state = |id| MemberState {
        id,
        role: if id == 1 { "leader" } else { "follower" },
        same: 50_000,
        evidence: Evidence {
            votes: true,
            reported: NOW,
            condition: Some(Condition::default()),
            ..Evidence::default()
        },
        ..MemberState::default()
    };
    Frame {
        t: NOW,
        leader: 1,
        head: 50_000,
        revision: 70,
        of: (1..=count).map(state).collect(),
        ..Frame::default()
    }
}

impl Frame {
    fn member(&mut self, id: u64) -> &mut MemberState {
        self.of.iter_mut().find(|it| it.id == id).unwrap()
    }

    fn report(&mut self, id: u64) -> &mut Condition {
        self.member(id).evidence.condition.as_mut().unwrap()
    }

    fn fail(&mut self, from: u64, peer: u64, error: &str) -> &mut LinkCondition {
        let links = &mut self.report(from).links;
        links.push(LinkCondition {
            peer,
            failing_ms: Some(90_000),
            error: error.to_owned(),
            ..LinkCondition::default()
        });
        links.last_mut().unwrap()
    }

    fn silence(&mut self, id: u64) {
        let state = self.member(id);
        (state.role, state.silent) = ("silent", NOW - 90_000);
    }

    fn lose(&mut self, id: u64, error: &str) {
        self.silence(id);
        for from in 1..=self.of.len() as u64 {
            self.fail(from, id, error);
        }
    }

    fn diagnosed(&self) -> Verdict {
        diagnose(self, &members(self.of.len() as u64))
    }

    fn kinds(&self) -> Vec<String> {
        self.diagnosed()
            .findings
            .into_iter()
            .map(|it| it.kind)
            .collect()
    }
}

/// n3 was added, and is receiving its first snapshot.
fn with_newcomer() -> Frame {
    let mut frame = healthy(3);
    let new = frame.member(3);
    (new.same, new.evidence.votes, new.evidence.is_empty) = (0, false, true);
    frame.report(3).is_starved = true;
    frame
}

#[test]
fn copy_to_a_new_member_is_not_reported_as_a_stall() {
    let frame = with_newcomer();
    assert!(!frame.kinds().contains(&"no-entries".to_owned()));
    let mut findings = frame.diagnosed().findings.into_iter();
    let found = findings.find(|it| it.kind == "member-behind").unwrap();
    assert_eq!(found.headline, "n3 is still without a copy of the data.");
}

#[test]
fn new_member_is_no_witness_that_a_dead_leader_runs() {
    let mut frame = with_newcomer();
    frame.leader = 0;
    frame.silence(1);
    frame.fail(2, 1, "Connection refused");
    let kinds = frame.kinds();
    assert!(kinds.contains(&"no-quorum".to_owned()), "{kinds:?}");
    assert!(!kinds.contains(&"broken-link".to_owned()), "{kinds:?}");
}

#[test]
fn spikes_on_another_link_show_which_end_of_a_slow_link_is_at_fault() {
    let mut frame = healthy(3);
    let mut after = |from, peer, slow_ms, spikes| {
        frame.report(from).links.push(LinkCondition {
            peer,
            slow_ms,
            spikes,
            ..LinkCondition::default()
        });
        frame.diagnosed().headline
    };
    let one_link = "The link between n1 and n3 is slow.";
    assert_eq!(after(1, 2, 0, 1), healthy(3).diagnosed().headline);
    assert_eq!(after(1, 3, 400, 5), one_link);
    assert_eq!(after(2, 1, 0, 2), "n1's links to other members are slow.");
    assert_eq!(after(2, 3, 0, 2), one_link);
}

#[test]
fn short_failure_of_a_lossy_members_link_is_reported_as_part_of_the_loss() {
    for (peer, failing_ms, first) in [
        (3, 5_000, "slow-link"),
        (3, 30_000, "broken-link"),
        (1, 5_000, "broken-link"),
    ] {
        let mut frame = healthy(3);
        frame
            .report(3)
            .links
            .extend([1, 2].map(|peer| LinkCondition {
                peer,
                slow_ms: 400,
                ..LinkCondition::default()
            }));
        frame.fail(2, peer, "").failing_ms = Some(failing_ms);
        let found = &frame.diagnosed().findings[0];
        assert_eq!(
            (found.kind.as_str(), found.severity),
            (first, Severity::Degraded)
        );
        assert!(found.evidence.contains("n2 can't call"));
    }
}

#[test]
fn leaders_slow_links_are_listed_before_the_follower_that_they_hold_back() {
    let mut frame = healthy(3);
    let slow = |peer| LinkCondition {
        peer,
        slow_ms: 400,
        ..LinkCondition::default()
    };
    frame.report(1).links.extend([2, 3].map(slow));
    frame.report(3).set_service(Service::Relaying);
    assert_eq!(frame.kinds(), ["slow-link", "member-behind"]);
}

#[test]
fn redundancy_is_promised_only_if_every_voter_confirms_its_links() {
    assert_eq!(
        healthy(5).diagnosed().headline,
        "All 5 members are healthy. You can lose any 2."
    );
    let (mut unconfirmed, mut just_broken) = (healthy(3), healthy(3));
    unconfirmed.member(2).evidence.condition = None;
    just_broken.fail(2, 3, "").failing_ms = Some(0);
    assert_eq!(
        unconfirmed.diagnosed().headline,
        "All 3 members are healthy."
    );
    let mut overdue = healthy(3);
    overdue.member(3).evidence.reported = NOW - 3000;
    for frame in [just_broken, overdue] {
        assert_eq!(
            frame.diagnosed().headline,
            "n3 is not answering every call."
        );
    }
}

#[test]
fn promised_redundancy_holds_for_every_set_of_broken_links_among_five() {
    let pairs = Vec::from_iter((1..=5_u64).flat_map(|a| (a + 1..=5).map(move |b| (a, b))));
    let members = members(5);
    for mask in 0..1 << pairs.len() {
        let broken = Vec::from_iter(
            (0..pairs.len())
                .filter(|at| mask >> at & 1 == 1)
                .map(|at| pairs[at]),
        );
        let mut frame = healthy(5);
        for (a, b) in &broken {
            frame.fail(*a, *b, "refused");
        }
        assert_eq!(
            frame.diagnosed().headline.contains("lose any"),
            broken.is_empty()
        );
        let spare = Cluster {
            frame: &frame,
            members: &members,
        }
        .spare();
        for lost in (1..32_u32).filter(|lost| lost.count_ones() as usize <= spare) {
            let alive = || (1..=5_u64).filter(|id| lost >> (id - 1) & 1 == 0);
            let votes = |a: u64| {
                alive()
                    .filter(|b| !broken.contains(&(a.min(*b), a.max(*b))))
                    .count()
            };
            assert!(alive().any(|it| votes(it) >= 3), "{broken:?} {lost:b}");
        }
    }
}

#[test]
fn member_that_only_the_observer_cannot_reach_is_not_called_down() {
    let mut frame = healthy(3);
    frame.silence(1);
    frame.fail(2, 1, "timed out");
    let verdict = frame.diagnosed();
    assert_eq!(verdict.headline, "The link between n1 and n2 is broken.");
    assert_eq!(verdict.health, Health::AtRisk);
}

#[test]
fn member_without_a_recent_report_of_its_own_is_no_spare() {
    let out_of_reach: fn(&mut Frame, u64) = |frame, id| {
        frame.silence(id);
        frame.fail(2, id, "timed out");
    };
    let overdue = |frame: &mut Frame, id| frame.member(id).evidence.reported = NOW - 3000;
    for hide in [out_of_reach, overdue] {
        let mut frame = healthy(5);
        hide(&mut frame, 3);
        assert_eq!(
            frame.diagnosed().detail,
            "4 of 5 members are known to be healthy. You can lose 1 more."
        );
        hide(&mut frame, 4);
        assert_eq!(
            frame.diagnosed().detail,
            "3 of 5 members are known to be healthy. If one more fails, writes can stop."
        );
        assert_eq!(frame.diagnosed().unhealthy[&id_text(4)], "unknown");
    }
}

#[test]
fn closed_port_differs_from_a_dead_member() {
    let mut frame = healthy(3);
    frame.lose(3, "timed out");
    assert_eq!(frame.diagnosed().findings[0].commands, ["member remove 3"]);
    frame.report(1).links[0].is_heard = true;
    assert_eq!(
        frame.diagnosed().headline,
        "n3 is running, but other members can't reach its peer port."
    );
}

#[test]
fn forcing_a_new_cluster_is_never_suggested_for_a_certificate_problem() {
    for (error, kind, is_suggested) in [
        ("Connection refused", "no-quorum", true),
        (
            "remote error: tls: unknown certificate authority",
            "no-quorum",
            false,
        ),
        (
            "tls: x509: certificate has expired or is not yet valid",
            "certificate-expired",
            false,
        ),
    ] {
        let mut frame = healthy(3);
        frame.leaderless = NOW - 90_000;
        frame.lose(2, error);
        frame.lose(3, error);
        let verdict = frame.diagnosed();
        assert_eq!(
            (verdict.health, verdict.findings[0].kind.as_str()),
            (Health::Down, kind)
        );
        assert_eq!(
            format!("{verdict:?}").contains("--force-new-cluster"),
            is_suggested
        );
    }
}

#[test]
fn no_quorum_points_to_the_recovery_and_promises_reads_only_while_a_member_runs() {
    let mut frame = healthy(3);
    frame.leaderless = NOW - 1_000;
    frame.lose(2, "refused");
    frame.lose(3, "refused");
    let found = &frame.diagnosed().findings[0];
    assert!(found.evidence.contains("reads still work"), "{found:?}");
    assert!(
        found.steps.concat().contains("lost-majority.md"),
        "{found:?}"
    );
    frame.lose(1, "refused");
    let found = &frame.diagnosed().findings[0];
    assert_eq!(found.headline, "No quorum: no voting member is reachable.");
    assert!(!found.evidence.contains("reads"), "{found:?}");
}

#[test]
fn member_of_another_cluster_is_not_blamed_on_the_network() {
    for (lost, is_heard) in [(3..=3, true), (3..=3, false), (2..=3, true), (2..=3, false)] {
        let mut frame = healthy(3);
        frame.leaderless = NOW - 90_000;
        for id in lost {
            frame.lose(id, "cluster ID mismatch");
        }
        for link in &mut frame.report(1).links {
            link.is_heard = is_heard;
        }
        let found = &frame.diagnosed().findings[0];
        assert!(found.next.contains("different histories"), "{found:?}");
        assert!(!found.steps.concat().contains("--force-new-cluster"));
    }
}

#[test]
fn certificate_that_is_not_valid_yet_is_not_called_expired() {
    let mut frame = healthy(3);
    let why = quorate_base::tls::NOT_VALID_YET;
    frame.lose(
        3,
        &format!("tls: x509: certificate has expired or is not yet valid: {why}"),
    );
    assert_eq!(
        frame.diagnosed().headline,
        "A certificate for the peer port isn't valid yet on n3."
    );
}

/// Gives a member's client port a list with these entries, one for each letter.
fn revoke<'f>(frame: &'f mut Frame, id: u64, entries: &str) -> &'f mut PortRevocations {
    let list = (!entries.is_empty()).then(|| RevocationList {
        authority: "ca".to_owned(),
        entries: entries.len() as u64,
        digest: entries.to_owned(),
    });
    let ports = vec![PortRevocations {
        port: "client".to_owned(),
        lists: Vec::from_iter(list),
        ..PortRevocations::default()
    }];
    &mut frame
        .report(id)
        .revocations
        .insert(RevocationReport { ports })
        .ports[0]
}

#[test]
fn members_that_lack_a_revocation_are_named() {
    for (lists, behind) in [
        (["ab", "ab", "ab"], ""),
        (["ab", "ab", ""], "n3"),
        (["a", "ab", "a"], "n1n3"),
        (["ab", "ac", "ab"], "n1n2n3"),
    ] {
        let mut frame = healthy(3);
        for (id, entries) in (1..).zip(lists) {
            revoke(&mut frame, id, entries);
        }
        let found = frame.diagnosed().findings.pop().unwrap_or_default();
        assert_eq!(found.members.concat(), behind, "{lists:?}");
    }
}

#[test]
fn older_release_is_named_as_unchecked_and_does_not_block_its_upgrade() {
    let mut frame = healthy(3);
    revoke(&mut frame, 1, "a");
    revoke(&mut frame, 2, "a");
    let verdict = frame.diagnosed();
    assert_eq!(verdict.health, Health::Healthy);
    assert!(verdict.detail.contains("lists of n3 weren't checked"));
}

#[test]
fn list_of_unknown_origin_is_critical_but_is_not_taken_for_an_outage() {
    let mut frame = healthy(3);
    revoke(&mut frame, 1, "").unknown_issuers = vec!["CN=other".to_owned()];
    let verdict = frame.diagnosed();
    assert_eq!(
        (verdict.health, verdict.findings[0].severity),
        (Health::AtRisk, Severity::Critical)
    );
    frame.leaderless = NOW - 90_000;
    frame.lose(2, "refused");
    frame.lose(3, "refused");
    assert_eq!(frame.diagnosed().health, Health::Down);
}

#[test]
fn added_member_that_has_not_started_does_not_cost_the_quorum() {
    let mut frame = healthy(2);
    frame.lose(2, "refused");
    frame.member(2).evidence.votes = false;
    assert_eq!(frame.diagnosed().status, "Needs attention");
}

#[test]
fn member_that_damage_has_stopped_is_neither_behind_nor_stalled() {
    for (count, status) in [(1, "Writes are blocked"), (3, "At risk")] {
        for (service, stalled) in [(Service::Starting, 0), (Service::CutOff, NOW - 9_000)] {
            let mut frame = healthy(count);
            frame.member(count).evidence.repairs.state_damage = "7.sst is damaged".to_owned();
            frame.member(count).stalled = stalled;
            frame.report(count).service = service.into();
            assert_eq!(frame.kinds(), ["state-damaged"]);
            assert_eq!(frame.diagnosed().status, status);
        }
    }
}

#[test]
fn damaged_member_that_still_serves_is_not_listed_as_healthy() {
    let mut frame = healthy(3);
    frame.member(1).evidence.repairs.state_damage = "7.sst is damaged".to_owned();
    frame.member(2).evidence.repairs.repairing = "the log is damaged".to_owned();
    let states = Vec::from_iter(frame.diagnosed().unhealthy);
    assert_eq!(states, [1, 2].map(|id| (id_text(id), "damaged".to_owned())));
}

#[test]
fn slow_disk_ranks_above_a_lag_only_on_the_same_member() {
    let mut frame = healthy(5);
    frame.member(3).same = 7;
    frame.member(2).slow = true;
    let verdict = frame.diagnosed();
    assert_eq!(verdict.headline, "n3 is far behind and not catching up.");
    assert_eq!(
        verdict.detail,
        "4 of 5 members are healthy. You can lose 1 more."
    );
    frame.member(3).slow = true;
    assert_eq!(frame.kinds(), ["slow-disk", "member-behind"]);
}

#[test]
fn slow_leader_is_judged_by_the_measured_latency() {
    let mut frame = healthy(3);
    (frame.member(1).slow, frame.p50) = (true, Some(40.0));
    assert!(
        frame.diagnosed().findings[0]
            .evidence
            .ends_with("ms. Writes now take 40 ms (median).")
    );
}

#[test]
fn alarm_of_an_unfinished_adopt_is_never_to_be_disarmed() {
    let mut frame = healthy(3);
    frame.alarms.push(Alarm {
        id: quorate_store::state_machine::command::FILLED.member,
        alarm: "CORRUPT".to_owned(),
    });
    assert_eq!(frame.kinds(), ["unfilled"]);
    assert!(frame.diagnosed().findings[0].commands.is_empty());
}

#[test]
fn compaction_is_suggested_only_if_it_frees_space() {
    for (size, history, has_alarm, expected) in [
        (75, 70, false, ""),
        (85, 70, false, "quota-history: compaction 70"),
        (85, 5, false, ""),
        (92, 5, false, "quota-low: "),
        (99, 70, true, "quota-exceeded: compaction 70, alarm disarm"),
        (20, 0, true, "stale-alarm: alarm disarm"),
    ] {
        let alarm = has_alarm.then(|| Alarm {
            id: 1,
            alarm: "NOSPACE".to_owned(),
        });
        let frame = Frame {
            size: size << 20,
            history: Some(history << 20),
            quota: 100 << 20,
            alarms: Vec::from_iter(alarm),
            ..healthy(3)
        };
        let found = frame.diagnosed().findings.into_iter().inspect(|it| {
            let advises = it.next.to_lowercase().contains("compact");
            assert_eq!(advises, it.next.contains("deletions permanent"), "{it:?}");
        });
        assert_eq!(
            String::from_iter(found.map(|it| format!("{}: {}", it.kind, it.commands.join(", ")))),
            expected
        );
    }
}

#[test]
fn the_clock_that_differs_from_the_others_is_named_whoever_looks() {
    let found = |offsets: [i64; 3]| {
        let mut frame = healthy(3);
        for (state, offset) in frame.of.iter_mut().zip(offsets) {
            state.evidence.clock_offset_ms = Some(offset);
        }
        let found = frame.diagnosed().findings.into_iter();
        String::from_iter(found.map(|it| format!("{:?} {}", it.members, it.headline)))
    };
    assert_eq!(found([0, 900, -900]), "");
    assert!(found([0, 0, -5000]).starts_with(r#"["n3"] The clock on n3 is 5"#));
    let own = found([0, -900_000, -900_000]);
    assert!(
        own.starts_with(r#"["n1"] The clock on n1 is 15 minutes ahead of"#),
        "{own}"
    );
}

#[test]
fn manual_has_an_entry_for_every_kind() {
    let manual = include_str!("../../../../docs/troubleshooting.md");
    for kind in KINDS {
        assert!(manual.contains(&format!("\n| `{kind}` |")), "{kind}");
    }
}

#[test]
fn any_reports_give_findings_with_a_headline_and_a_next_step() {
    let mut random = StdRng::seed_from_u64(66);
    let mut any = || [0, 1, 2, 3, 9000, NOW, u64::MAX][random.random_range(0..7)];
    let mut frames = Frames::default();
    for tick in 0..5000 {
        frames.set_members(members(tick / 1000));
        let seen = Vec::from_iter((1..=4).map(|member| {
            let link = LinkCondition {
                peer: any(),
                failing_ms: any().checked_sub(1),
                slow_ms: any(),
                spikes: any(),
                is_heard: any() == 0,
                has_stopped: any() == 0,
                reversed_ms: any().checked_sub(1),
                error: String::new(),
            };
            let certificate = ExpiringCertificate {
                expires_ms: any(),
                ..ExpiringCertificate::default()
            };
            let condition = Condition {
                links: vec![link],
                certificates: vec![certificate],
                paused_ms: any(),
                is_starved: any() == 0,
                ..Condition::default()
            };
            let end = Position {
                term: any(),
                index: any(),
            };
            let response = InspectResponse {
                incarnation: any().min(1),
                role: "follower".to_owned(),
                leader: any(),
                last_log: Some(end),
                term_ends: vec![end],
                learners: vec![any()],
                reads: any(),
                turned_away: any(),
                watchers: any(),
                log_latencies: vec![any(); 120],
                log_pending_ms: any(),
                bytes_in_use: any(),
                history_bytes: any(),
                quota_bytes: any(),
                free_bytes: any(),
                disk_full: any() == 0,
                alarms: vec![InspectedAlarm {
                    member: any(),
                    kind: "NOSPACE".to_owned(),
                }],
                condition: Some(condition),
                ..InspectResponse::default()
            };
            Observation {
                clock_offset_ms: Some(any().cast_signed()),
                member,
                round_trip: any().checked_sub(1).map(Duration::from_millis),
                response: Some(response),
            }
        }));
        for finding in frames.next(NOW + 1000 * tick, &seen).diagnosed().findings {
            assert!(
                finding.headline.ends_with('.') && finding.next.ends_with('.'),
                "{finding:?}"
            );
        }
    }
}

#[test]
fn a_finding_does_not_hide_a_local_client_url() {
    let (mut frame, mut members) = (healthy(3), members(3));
    members[0].client_urls = vec!["http://localhost:2379".to_owned()];
    frame.member(2).slow = true;
    let detail = diagnose(&frame, &members).detail;
    assert!(detail.contains("--advertise-client-urls"), "{detail}");
}

/// The assessed frame of `quorate dev`, with the members in these groups cut off from each other.
fn split(sides: &[&[u64]]) -> Frame {
    let all = sides.concat();
    let mut frame = healthy(all.len() as u64);
    let apart = |a, b| !sides.iter().any(|it| it.contains(a) && it.contains(b));
    let pairs = all.iter().flat_map(|a| all.iter().map(move |b| (a, b)));
    let cuts = pairs.filter(|(a, b)| apart(a, b));
    frame.cuts = Some(
        cuts.map(|(a, b)| format!("{}>{}", id_text(*a), id_text(*b)))
            .collect(),
    );
    assess(&mut frame, &members(all.len() as u64));
    frame
}

#[test]
fn members_without_a_quorum_are_cut_off_and_have_nothing_to_spare() {
    for frame in [split(&[&[1], &[2], &[3]]), split(&[&[1, 2], &[3, 4], &[5]])] {
        assert_eq!(
            (frame.serves, frame.margin.healthy, frame.margin.spare),
            (false, 0, None)
        );
        assert!(frame.verdict.unhealthy.values().all(|it| it == "cut off"));
        let next = &frame.verdict.findings[0].next;
        assert_eq!(next, "Click Heal everything to restore the network.");
    }
}

/// The next steps in `quorate dev` for the same symptoms: while n3 is cut off, just after it is healed, and a minute later.
fn next_steps_around_healing(symptoms: impl Fn(&mut Frame)) -> [String; 3] {
    let mut recovery = Recovery::default();
    let cut_off = split(&[&[1, 2], &[3]]).cuts.unwrap();
    [(0, cut_off), (1000, Vec::new()), (61_000, Vec::new())].map(|(ms, cuts)| {
        let mut frame = healthy(3);
        (frame.t, frame.cuts) = (NOW + ms, Some(cuts));
        for state in &mut frame.of {
            state.controls = Some(Controls { cut: false });
        }
        symptoms(&mut frame);
        recovery.prepare(&mut frame);
        let findings = frame.diagnosed().findings;
        findings[0].next.clone()
    })
}

#[test]
fn dev_blames_a_machine_only_after_the_cluster_has_had_time_to_recover() {
    let [_, healed, later] = next_steps_around_healing(|frame| {
        (frame.leader, frame.leaderless) = (0, NOW - 60_000);
    });
    assert_eq!(healed, "Wait a few seconds.");
    assert!(later.starts_with("Check the members' disks"), "{later}");

    let wait = "Wait for n3 before you restart another member.";
    let [_, healed, later] = next_steps_around_healing(|frame| frame.member(3).same = 0);
    assert_eq!(healed, wait);
    assert_eq!(later, "Check the disk and network on n3.");

    let [_, healed, later] = next_steps_around_healing(|frame| {
        frame.member(3).stalled = NOW - 60_000;
        frame.report(3).set_service(Service::CutOff);
    });
    assert_eq!(healed, wait);
    assert!(later.starts_with("Check the logs on n3"), "{later}");
}

#[test]
fn dev_advises_healing_a_damaged_member_that_is_cut_off() {
    let steps = next_steps_around_healing(|frame| {
        let state = frame.member(3);
        state.role = "starting";
        state.evidence.repairs.repairing = "its log is damaged".to_owned();
        state.evidence.repairs.obstacle = "no peer answers".to_owned();
    });
    let expected = [
        "Click Heal everything to restore the network.",
        "Wait a few seconds.",
        "Remove that obstacle, or replace the member.",
    ];
    assert_eq!(steps, expected);
}

#[test]
fn dev_stops_advising_to_wait_for_a_member_that_stays_silent() {
    let [_, healed, later] = next_steps_around_healing(|frame| frame.silence(3));
    assert_eq!(healed, "Wait a few seconds.");
    assert_eq!(
        later,
        "If n3 doesn't come back, click Kill and then Restart."
    );
}

#[test]
fn split_is_named_by_its_sides() {
    let frame = split(&[&[1, 2, 3], &[4, 5]]);
    let found = &frame.verdict.findings[0];
    assert_eq!(
        found.headline,
        "The network is split: n1, n2 and n3 can't reach n4 and n5."
    );
    assert!(
        found
            .evidence
            .ends_with("Calls also fail in 8 more directions.")
    );
    assert_eq!((frame.margin.healthy, frame.margin.spare), (3, Some(0)));
    let without = Vec::from_iter(frame.of.iter().map(|it| it.without.spare));
    assert_eq!(without, [None, None, None, Some(0), Some(0)]);
}

#[test]
fn leader_that_does_not_serve_yet_is_not_catching_up_with_itself() {
    let mut frame = healthy(3);
    for id in 1..=3 {
        frame.report(id).set_service(Service::CutOff);
    }
    let verdict = frame.diagnosed();
    assert_eq!(
        verdict.headline,
        "n1 is the leader, but isn't serving clients yet."
    );
    assert_eq!(verdict.detail, "");
}

#[test]
fn archive_with_a_gap_or_a_silent_bucket_is_not_healthy() {
    // Whether it needs a base, and in seconds: its lag, its interval and how long it has been unreachable.
    for (needs_base, behind, interval, unreachable, kinds) in [
        (false, 11, 1, 5, ""),
        (true, 0, 1, 0, "archive-behind"),
        (false, 61, 1, 61, "archive-behind"),
        (false, 310, 300, 0, ""),
        (false, 0, 1, 61, "archive-unreachable"),
    ] {
        let mut frame = healthy(3);
        frame.archive = Some(crate::archive::ArchiveState {
            needs_base,
            behind: behind * 1000,
            interval: interval * 1000,
            unreachable: unreachable * 1000,
            ..Default::default()
        });
        assert_eq!(frame.kinds().join(" "), kinds);
    }
}
