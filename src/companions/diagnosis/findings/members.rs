//! Findings about the quorum, and about members that are down, paused or behind.

use super::cluster::{Cluster, REPORT_AGE_MS_MAX, Trouble, condition, failure, link, runs};
use super::damage::is_repairing;
use super::spares;
use crate::frame::MemberState;
use crate::histories::is_other_history;
use crate::text::{agreeing, duration_text};
use crate::verdict::{Finding, Kind, Severity};

/// After this long, a member may need replacing.
const LONG_DOWN_MS: u64 = 60_000;
const ELECTION_MS_MAX: u64 = 5_000;
/// The shortest pause that is reported: a tenth of the 30 seconds that a member's report covers.
const PAUSED_MS_MIN: u64 = 3_000;

pub(super) fn leaderless(cluster: Cluster<'_>) -> Option<Finding> {
    if cluster.leader().is_some() {
        return None;
    }
    let frame = cluster.frame;
    let waited = if frame.leaderless == 0 {
        0
    } else {
        cluster.since(frame.leaderless)
    };
    if frame.of.is_empty() {
        return Some(Finding {
            headline: "This member is joining, and doesn't know the others yet.".to_owned(),
            evidence: "It has not yet applied any data from a leader. Copying a large state can take minutes.".to_owned(),
            next: "Run `quorate doctor` on another member.".to_owned(),
            ..cluster.finding(Kind::MemberBehind, Severity::Degraded, &[])
        });
    }
    let most = cluster.most_votes();
    let rejections = errors(cluster, &cluster.having(|it| it.evidence.votes));
    Some(if most < cluster.majority() {
        no_quorum(cluster, most, waited)
    } else if waited < ELECTION_MS_MAX || frame.is_recovering {
        Finding {
            headline: "The members are electing a new leader.".to_owned(),
            evidence: "Writes pause until there is one, usually for less than a second.".to_owned(),
            next: "Wait a few seconds.".to_owned(),
            ..cluster.finding(Kind::NoLeader, Severity::Degraded, &[])
        }
    } else if is_other_history(&rejections) {
        Finding {
            headline: format!(
                "This member has had no leader for {}.",
                duration_text(waited)
            ),
            evidence: rejections,
            next: cluster.advice_on_histories().to_owned(),
            ..cluster.finding(Kind::NoLeader, Severity::Critical, &[])
        }
    } else {
        Finding {
            headline: format!("There has been no leader for {}.", duration_text(waited)),
            evidence: "A majority is up, but no member has won an election.".to_owned(),
            next: "Check the members' disks and the network between them.".to_owned(),
            ..cluster.finding(Kind::NoLeader, Severity::Critical, &[])
        }
    })
}

fn no_quorum(cluster: Cluster<'_>, reachable: usize, waited: u64) -> Finding {
    let down = cluster.having(|it| it.evidence.votes && !cluster.is_up(it));
    let needed = cluster.majority();
    let missing = needed.saturating_sub(cluster.votes(|it| cluster.is_up(it)));
    let are_stopped = down.iter().all(|it| has_stopped(cluster, it));
    let (cause, next) = match missing {
        0 => (
            "Links between the members are broken.".to_owned(),
            "Restore the network between the members.".to_owned(),
        ),
        _ => (
            format!(
                "{} {}. {}",
                match are_stopped {
                    true => cluster.subject(&down, "was", "were"),
                    false => cluster.subject(&down, "isn't", "aren't"),
                },
                if are_stopped {
                    "stopped cleanly"
                } else {
                    "responding"
                },
                errors(cluster, &down)
            ),
            format!(
                "Bring back at least {missing} {}. If {} running, this side is cut off, so check from there.",
                agreeing(missing, "member", "members"),
                cluster.subject(&down, "is", "are")
            ),
        ),
    };
    let mut conditions = cluster.frame.of.iter().filter_map(condition);
    let has_no_reads =
        !cluster.frame.of.iter().any(runs) || conditions.any(|it| it.history_conflict.is_some());
    let mut finding = Finding {
        headline: match reachable {
            0 => "No quorum: no voting member is reachable.".to_owned(),
            _ => format!(
                "No quorum: only {} reachable, and {needed} {} needed.",
                cluster.share(reachable),
                agreeing(needed, "is", "are")
            ),
        },
        evidence: match has_no_reads {
            true => cause.trim_end().to_owned(),
            false => format!(
                "{} Serializable (possibly stale) reads still work.",
                cause.trim_end()
            ),
        },
        next,
        ..cluster.finding(Kind::NoQuorum, Severity::Critical, &down)
    };
    let advice = rejection_advice(
        cluster,
        &errors(cluster, &cluster.having(|it| it.evidence.votes)),
    );
    // Members that reject a call are alive. Forcing a new cluster beside them would split the cluster.
    let may_be_lost = missing > 0 && advice.is_none() && !cluster.is_dev();
    if may_be_lost && waited >= LONG_DOWN_MS {
        let steps = [
            "Follow these steps only if a majority is gone for good. First, save a snapshot from a surviving member.",
            "Stop the survivors. Start the one with the highest revision, using --force-new-cluster for that start \
             only. The Helm chart has its own steps for this.",
            "Acknowledged writes that only the lost members had are then gone. Never start another member with its old data.",
            "Add new members with empty data directories.",
        ];
        finding.steps = steps.map(str::to_owned).into();
        finding.commands = vec!["snapshot save --consistency s survivor.db".to_owned()];
    }
    if may_be_lost {
        finding.steps.push(LOST_MAJORITY.to_owned());
    }
    if let Some(advice) = advice {
        advice.clone_into(&mut finding.next);
    }
    finding
}

const LOST_MAJORITY: &str = "If a majority is gone for good, see \"Recover from a lost majority\" in the manual (docs/lost-majority.md).";
const REVOKED: &str = "Install the member's new keys. If it was revoked for good, run `quorate member remove`, and stop it.";
const CHECK_TLS: &str = "Check the members' peer certificates, their CA, and their clocks.";

/// What to do if these errors show that the other end is running.
fn rejection_advice(cluster: Cluster<'_>, errors: &str) -> Option<&'static str> {
    match is_other_history(errors) {
        true => Some(cluster.advice_on_histories()),
        false if errors.contains("revoked") => Some(REVOKED),
        false => errors.contains("tls: ").then_some(CHECK_TLS),
    }
}

/// One sentence for each member, with the error that calls to it get.
fn errors(cluster: Cluster<'_>, down: &[&MemberState]) -> String {
    let sentences = down.iter().filter_map(|to| {
        let mut failures = cluster.frame.of.iter().filter_map(|from| failure(from, to));
        let error = &failures
            .find(|it| !it.error.is_empty() && !cluster.is_dev())?
            .error;
        Some(format!("Calls to {} fail: {error}.", cluster.name(to.id)))
    });
    Vec::from_iter(sentences).join(" ")
}

/// Whether a member that is down announced that it was stopping. Always false in `quorate dev`, which has its own words
/// for the faults that it injects.
pub(super) fn has_stopped(cluster: Cluster<'_>, state: &MemberState) -> bool {
    let mut links = cluster.frame.of.iter().filter_map(|from| link(from, state));
    state.role == "silent" && !cluster.is_dev() && links.any(|it| it.has_stopped)
}

pub(super) fn stopped(cluster: Cluster<'_>) -> Option<Finding> {
    let mut stopped = cluster.with_trouble(Trouble::Down);
    stopped.retain(|it| has_stopped(cluster, it));
    stopped.first()?;
    let mut evidence = spares::votes_of(cluster, &stopped);
    let mut when = "";
    if stopped.iter().any(|it| !it.evidence.is_replica) {
        evidence.push(
            "Nothing has failed, but a stopped member doesn't count toward the quorum.".to_owned(),
        );
        when = " before you stop another member";
    }
    Some(Finding {
        headline: format!(
            "{} stopped cleanly.",
            cluster.subject(&stopped, "was", "were")
        ),
        evidence: evidence.join(" "),
        next: format!(
            "Start {} again{when}. If a member won't start, run `quorate doctor --data-dir DIR` on its machine.",
            cluster.names(&stopped)
        ),
        ..cluster.fault(Kind::MemberStopped, &stopped)
    })
}

pub(super) fn down(cluster: Cluster<'_>) -> Option<Finding> {
    let mut down = cluster.with_trouble(Trouble::Down);
    down.retain(|it| !is_repairing(it) && !has_stopped(cluster, it));
    let absence = |it: &&MemberState| {
        let reported = cluster
            .frame
            .of
            .iter()
            .filter_map(|from| failure(from, it)?.failing_ms);
        let observed = (it.silent != 0).then(|| cluster.since(it.silent));
        reported.chain(observed).max().unwrap_or(0)
    };
    let absent = down.iter().map(absence).min()?;
    let evidence = errors(cluster, &down);
    let is_new = |state: &&MemberState| {
        cluster
            .members
            .iter()
            .any(|it| it.id == state.id && it.name.is_empty())
    };
    let (are, urls) = (
        cluster.subject(&down, "is", "are"),
        cluster.peer_urls(&down),
    );
    let check = format!("Check that {are} running and reachable at {urls}.");
    let mut finding = Finding {
        headline: match absent {
            _ if down.iter().all(|it| it.role == "starting") => format!("{are} starting."),
            _ if down.iter().all(is_new) => format!(
                "{} added, but never joined.",
                cluster.subject(&down, "was", "were")
            ),
            0..1000 => format!("{are} unreachable."),
            _ => format!(
                "{} been unreachable for {}.",
                cluster.subject(&down, "has", "have"),
                duration_text(absent)
            ),
        },
        next: match rejection_advice(cluster, &evidence) {
            Some(advice) => advice.to_owned(),
            None if cluster.is_dev() => check,
            None => format!(
                "{check} If a member won't start, run `quorate doctor --data-dir DIR` on its machine."
            ),
        },
        evidence: {
            let mut sentences = vec![evidence];
            sentences.extend(spares::votes_of(cluster, &down));
            sentences.extend(spares::takeover(cluster, &down));
            sentences.join(" ").trim_start().to_owned()
        },
        ..cluster.fault(Kind::MemberDown, &down)
    };
    if absent >= LONG_DOWN_MS && cluster.leader().is_some() && !cluster.is_dev() {
        (finding.steps, finding.commands) = spares::replacement(cluster, &down);
        let wait = "A member catches up on its own when it comes back.";
        finding.steps.insert(0, wait.to_owned());
    }
    Some(finding)
}

/// Covers the first seconds of a fault, before its cause is clear, so that the cluster isn't called healthy then.
pub(super) fn unconfirmed(cluster: Cluster<'_>) -> Option<Finding> {
    let doubtful = cluster.having(|it| {
        let has_just_failed = |from| failure(from, it).is_some() && !cluster.cannot_call(from, it);
        let is_overdue = cluster.since(it.evidence.reported) >= REPORT_AGE_MS_MAX;
        let is_doubted = !runs(it) || is_overdue || cluster.frame.of.iter().any(has_just_failed);
        let is_explained = cluster.trouble(it).is_some()
            || cluster
                .frame
                .of
                .iter()
                .any(|from| cluster.cannot_call(from, it));
        // A missing leader has its own finding.
        let waits_for_leader = cluster.is_out_of_sight(it) && cluster.leader().is_none();
        is_doubted && !is_explained && !waits_for_leader
    });
    doubtful.first()?;
    Some(Finding {
        headline: format!(
            "{} not answering every call.",
            cluster.subject(&doubtful, "is", "are")
        ),
        evidence: "That is normal just after a restart. It can also be the start of an outage."
            .to_owned(),
        next: "Check again in a few seconds, and don't restart a member until then.".to_owned(),
        ..cluster.finding(Kind::Unconfirmed, Severity::Warning, &doubtful)
    })
}

/// How long the member's process has recently been paused, if that is long enough to report.
pub(super) fn paused_ms(state: &MemberState) -> Option<u64> {
    Some(condition(state)?.paused_ms).filter(|ms| *ms >= PAUSED_MS_MIN)
}

pub(super) fn paused(cluster: Cluster<'_>) -> Option<Finding> {
    let paused = cluster.having(|it| paused_ms(it).is_some());
    let longest = paused.iter().filter_map(|it| paused_ms(it)).max()?;
    Some(Finding {
        headline: format!(
            "{} paused or short of CPU time.",
            cluster.subject(&paused, "was", "were")
        ),
        evidence: format!(
            "The recent pauses lasted {} in total.",
            duration_text(longest)
        ),
        next: format!(
            "Check the CPU limit, the load and swapping on {}.",
            cluster.names(&paused)
        ),
        ..cluster.fault(Kind::MemberPaused, &paused)
    })
}

pub(super) fn stalled(cluster: Cluster<'_>) -> Option<Finding> {
    let stalled = cluster.with_trouble(Trouble::Stalled);
    let lasted = duration_text(cluster.since(stalled.iter().map(|it| it.stalled).max()?));
    let (have, names) = (
        cluster.subject(&stalled, "has", "have"),
        cluster.names(&stalled),
    );
    Some(Finding {
        headline: format!("{have} been stalled for {lasted}."),
        evidence: format!("{have} kept responding, but without applying new entries."),
        next: format!(
            "Check the logs on {names} for a snapshot transfer, a very large request or a problem with the disk."
        ),
        ..cluster.fault(Kind::MemberStalled, &stalled)
    })
}

pub(super) fn behind(cluster: Cluster<'_>) -> Option<Finding> {
    let far = cluster.with_trouble(Trouble::FarBehind);
    let behind = [&far[..], &cluster.with_trouble(Trouble::Behind)].concat();
    let entries = cluster
        .frame
        .head
        .saturating_sub(behind.iter().map(|it| it.same).min()?);
    let (are, names) = (
        cluster.subject(&behind, "is", "are"),
        cluster.names(&behind),
    );
    if behind.iter().all(|it| it.evidence.is_empty) {
        return Some(Finding {
            headline: format!("{are} still without a copy of the data."),
            evidence: "A new member can't vote or serve until its copy is complete.".to_owned(),
            next: format!(
                "Wait for {names} before you restart another member. If the copy doesn't advance, look for \
                 \"cannot send snapshot\" in the leader's log."
            ),
            ..cluster.fault(Kind::MemberBehind, &behind)
        });
    }
    if let Some(leader) = behind.iter().find(|it| it.id == cluster.frame.leader) {
        return Some(Finding {
            headline: format!(
                "{} is the leader, but isn't serving clients yet.",
                cluster.name(leader.id)
            ),
            evidence: "That is normal just after an outage.".to_owned(),
            next: format!("Wait for {names} before you restart another member."),
            ..cluster.fault(Kind::MemberBehind, &behind)
        });
    }
    let gains = far.iter().all(|it| it.evidence.gains);
    let far_are = cluster.subject(&far, "is", "are");
    let missing = format!("Up to {entries} log entries are missing.");
    let (headline, evidence) = match gains {
        _ if far.is_empty() => (
            format!("{are} catching up with the leader."),
            format!("{are} relaying or rejecting requests for now."),
        ),
        true => (format!("{far_are} far behind, but catching up."), missing),
        false => (
            format!("{far_are} far behind and not catching up."),
            missing,
        ),
    };
    Some(Finding {
        headline,
        evidence,
        next: match gains {
            true => format!("Wait for {names} before you restart another member."),
            false => format!("Check the disk and network on {names}."),
        },
        ..cluster.fault(Kind::MemberBehind, &behind)
    })
}
