//! Findings about a member's process: its connections, its open files, its restarts and its audit log.

use super::cluster::{Cluster, condition};
use crate::frame::MemberState;
use crate::runs::RESTARTS_WINDOW_MS;
use crate::text::{duration_text, listed};
use crate::verdict::{Finding, Kind, Severity};
use quorate_proto::peer::{ConnectionUsage, Restarts};

fn usage(state: &MemberState) -> Option<&ConnectionUsage> {
    condition(state)?.connections.as_ref()
}

fn usage_text(name: &str, usage: &ConnectionUsage) -> String {
    let mut sentences = vec![format!(
        "{name} has {} client connections, and its limit is {}.",
        usage.open, usage.limit
    )];
    if usage.files_max > 0 {
        sentences.push(format!(
            "It uses {} of {} open files.",
            usage.files, usage.files_max
        ));
    }
    sentences.join(" ")
}

fn holders_text(name: &str, usage: &ConnectionUsage) -> Option<String> {
    usage.holders.first()?;
    let holders = usage
        .holders
        .iter()
        .map(|it| format!("{} holds {}", it.host, it.connections));
    Some(format!(
        "Of the connections to {name}, {}.",
        listed(&Vec::from_iter(holders))
    ))
}

pub(super) fn connection_limit(cluster: Cluster<'_>) -> Option<Finding> {
    let short = cluster.having(|it| usage(it).is_some());
    short.first()?;
    let full = cluster.having(|it| {
        usage(it).is_some_and(|it| it.open >= it.limit || it.files >= it.files_max.max(1))
    });
    let (severity, headline) = match full.is_empty() {
        true => (
            Severity::Warning,
            format!(
                "{} running out of connections or open files.",
                cluster.subject(&short, "is", "are")
            ),
        ),
        false => (
            Severity::Degraded,
            format!(
                "{} run out of connections, and can't serve new clients.",
                cluster.subject(&full, "has", "have")
            ),
        ),
    };
    let evidence = short
        .iter()
        .filter_map(|it| Some(usage_text(&cluster.name(it.id), usage(it)?)));
    let holders = short
        .iter()
        .filter_map(|it| holders_text(&cluster.name(it.id), usage(it)?));
    let next = "Check the clients for a connection leak. The log names them, and so does `quorate doctor` for the root role. \
                If there is no leak, raise the limit on open files (LimitNOFILE=).";
    Some(Finding {
        headline,
        private_evidence: Vec::from_iter(holders).join(" "),
        evidence: Vec::from_iter(evidence).join(" "),
        next: next.to_owned(),
        ..cluster.finding(Kind::ConnectionLimit, severity, &short)
    })
}

fn restarts(state: &MemberState) -> Option<&Restarts> {
    condition(state)?.restarts.as_ref()
}

pub(super) fn restarting(cluster: Cluster<'_>) -> Option<Finding> {
    let unstable = cluster.having(|it| restarts(it).is_some());
    unstable.first()?;
    let window = duration_text(RESTARTS_WINDOW_MS);
    let evidence = unstable.iter().filter_map(|it| {
        let (name, counts) = (cluster.name(it.id), restarts(it)?);
        let cause = match counts.unclean {
            0 => "A signal stopped it each time".to_owned(),
            count => format!("{count} of those followed a kill, a crash or a fatal error"),
        };
        Some(format!(
            "{name} restarted {} times in the last {window}. {cause}.",
            counts.total
        ))
    });
    let next = "Read the log from before the last restart. Check for out-of-memory kills and failing liveness probes.";
    Some(Finding {
        headline: format!(
            "{} restarting.",
            cluster.subject(&unstable, "keeps", "keep")
        ),
        evidence: Vec::from_iter(evidence).join(" "),
        next: next.to_owned(),
        ..cluster.finding(Kind::MemberRestarting, Severity::Warning, &unstable)
    })
}

pub(super) fn lost_audit_lines(cluster: Cluster<'_>) -> Option<Finding> {
    let lost = |state: &MemberState| condition(state).map_or(0, |it| it.audit_lines_lost);
    let losing = cluster.having(|it| lost(it) > 0);
    losing.first()?;
    let evidence = losing.iter().map(|it| {
        let (name, count) = (cluster.name(it.id), lost(it));
        format!("{name} has lost {count} since it started.")
    });
    Some(Finding {
        headline: format!(
            "{} recently lost lines of the audit log.",
            cluster.subject(&losing, "has", "have")
        ),
        evidence: Vec::from_iter(evidence).join(" "),
        next: "Make room on the device of --audit-log, or check that its reader keeps up."
            .to_owned(),
        ..cluster.finding(Kind::AuditLinesLost, Severity::Warning, &losing)
    })
}
