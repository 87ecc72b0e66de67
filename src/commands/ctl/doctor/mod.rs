//! `quorate doctor`: shows the diagnosis that the members make.
//!
//! [`sources`] asks them, [`text`] formats the result for people, and [`bundle`] saves a bug report.
//! [`agreement`] compares their answers, and [`saturation`] and [`largest`] name the busiest clients and the largest prefix.
//! [`revocations`] compares their lists with the administrator's, and [`at_stake`] names the deletions that a compaction would make permanent.

mod agreement;
mod at_stake;
mod bundle;
mod largest;
mod revocations;
mod saturation;
mod sources;
mod text;

use crate::options::Doctor;
use crate::outcome::{Done, Failure};
use crate::print::Format;
use crate::session::Session;
use quorate_base::shell::{Target, word};
use quorate_base::tls::NOT_VALID_YET;
use quorate_client::{ClientError, NOT_SERVING, Reason};
use quorate_diagnosis::offline;
use quorate_diagnosis::report::Report;
use quorate_diagnosis::verdict::{Finding, Health, Kind, Severity, Verdict};
use serde_json::json;
use sources::Source;
use std::cmp::Reverse;
use std::path::Path;
use tonic::Code;

/// Exit code 1 is left for failures of the command itself.
const AT_RISK: u8 = 2;
const DOWN: u8 = 3;
const EXPIRED: &str = "x509: certificate has expired";
const READ_REASON: &str = "Each waiting member gives its reason above. Follow its instructions, or start the members that it needs.";

pub(super) async fn run(
    session: &Session,
    options: &Doctor,
    has_endpoints_flag: bool,
) -> Result<Done, Failure> {
    check_flags(session, options, has_endpoints_flag)?;
    // In `quorate shell`, always diagnose the shell's own endpoints.
    let is_in_shell = session.doctor.get().is_some();
    let has_endpoints = is_in_shell
        || !session.global.has_default_endpoint()
        || has_endpoints_flag
        || std::env::var_os("ETCDCTL_ENDPOINTS").is_some_and(|it| !it.is_empty());
    let mut sources = match &options.data_dir {
        Some(dir) => match sources::consult_dir(session, dir).await? {
            Ok(sources) => sources,
            Err(why) => return Ok(examine_dir(session, dir, &why)),
        },
        None => sources::consult(session, has_endpoints).await?,
    };
    sources::settle(session, &mut sources).await?;
    let conflict = agreement::finding(&sources::views(&sources));
    // Members that disagree prove a split only if the user named their endpoints. Members that were found on this
    // machine can belong to unrelated clusters, even if they share an address.
    let are_named = has_endpoints
        && reports(&sources).all(|(it, _)| session.global.endpoints.contains(&it.endpoint));
    if !are_named
        && conflict
            .as_ref()
            .is_some_and(|it| it.kind == agreement::SPLIT)
    {
        return Err(several_clusters(&sources));
    }
    let best = best_informed(&sources);
    let mut report = match best {
        Some((_, report)) => report.clone(),
        None => unanswered(&sources)?,
    };
    let saturation = saturation::notes(&sources).await;
    session.dial_log.forget_outcomes();
    let mut notes = match best {
        Some(_) => Vec::from_iter(sources.iter().filter_map(|it| disagreement(it, &report))),
        None => Vec::new(),
    };
    let shared_notes = notes
        .iter()
        .cloned()
        .chain(saturation::with_aliases(&saturation));
    let shared_notes = Vec::from_iter(shared_notes);
    notes.extend(saturation::with_names(&saturation));
    if best.is_some() {
        let failing = failing_endpoints(&sources).filter(|_| has_endpoints);
        let (outdated, unchecked) = revocations::check(session, reports(&sources).map(|it| it.1));
        notes.extend(unchecked);
        for finding in conflict.into_iter().chain(failing).chain(outdated) {
            add_finding(&mut report.verdict, finding);
        }
    }
    let as_json = |report: &Report, notes: &[String]| {
        let mut document = json!(report);
        document["endpoint"] = json!(best.map(|(source, _)| &source.endpoint));
        document["notes"] = json!(notes);
        document
    };
    // A bug report has no keys and no user names.
    let shared = as_json(&report, &shared_notes);
    if let Some((source, _)) = best {
        notes.extend(largest::describe(source, &mut report).await);
        at_stake::describe(&session.global, &source.client, &mut report).await;
    }
    let mut done = Done::text(match session.format {
        Format::Json => format!("{}\n", as_json(&report, &notes)),
        _ => {
            let endpoint = best.map_or("", |(source, _)| &source.endpoint);
            // Some of the suggested commands take only one endpoint.
            let target = session.global.target(&[endpoint.to_owned()]);
            text::render(&report, endpoint, &notes, &target)
        }
    });
    done.failure = failure_for(report.verdict.health);
    if let Some(path) = &options.bundle {
        let saved = bundle::save(session, &sources, &shared, path).await;
        let saved = saved.unwrap_or_else(Done::failed);
        (done.stderr, done.failure) = (saved.stderr, saved.failure.or(done.failure));
    }
    Ok(done)
}

fn check_flags(
    session: &Session,
    options: &Doctor,
    has_endpoints_flag: bool,
) -> Result<(), Failure> {
    if matches!(session.format, Format::Fields | Format::Protobuf) {
        return Err(Failure::bad_feature(
            "doctor prints only -w simple, table or json",
        ));
    }
    if options.data_dir.is_some() && has_endpoints_flag {
        return Err(Failure::bad_arguments(
            "use either --data-dir or --endpoints",
        ));
    }
    Ok(())
}

fn failure_for(health: Health) -> Option<Failure> {
    match health {
        Health::Healthy => None,
        Health::AtRisk => Some(Failure::new("", AT_RISK)),
        Health::Down => Some(Failure::new("", DOWN)),
    }
}

/// Explains why the member in `dir` doesn't answer. The exit code is 1, because one silent member says nothing about
/// the health of its cluster.
fn examine_dir(session: &Session, dir: &Path, why: &str) -> Done {
    session.dial_log.forget_outcomes();
    let report = unavailable(offline::examine(dir, &session.env.disk));
    let mut document = json!(report);
    document["endpoint"] = json!(null);
    document["notes"] = json!([]);
    let mut done = Done::text(match session.format {
        Format::Json => format!("{document}\n"),
        _ => text::render(&report, "", &[], &Target::admin_socket(dir)),
    });
    done.failure = Some(Failure::error(format!(
        "cannot reach a member in {}: {why}",
        dir.display()
    )));
    done
}

fn reports(sources: &[Source]) -> impl Iterator<Item = (&Source, &Report)> {
    sources
        .iter()
        .filter_map(|it| Some((it, it.report.as_ref().ok()?)))
}

fn several_clusters(sources: &[Source]) -> Failure {
    let choices = reports(sources).map(|(source, report)| {
        let flag = match source.data_dir() {
            Some(dir) => format!("--data-dir {}", word(dir)),
            None => format!("--endpoints {}", word(&source.endpoint)),
        };
        text::printable(&format!(
            "  {flag}    # {} of cluster {}",
            report.seen_by, report.cluster_id
        ))
    });
    let choices = Vec::from_iter(choices).join("\n");
    Failure::error(format!(
        "found members of more than one cluster, so choose one:\n{choices}"
    ))
}

/// The report of the member that hears from the most others. In a partition, that one is on the majority's side.
fn best_informed(sources: &[Source]) -> Option<(&Source, &Report)> {
    reports(sources).min_by_key(|(_, report)| {
        let heard = report.members.iter().filter(|it| it.revision.is_some());
        // Break ties by the number of findings, because a member that has just started hasn't yet seen the problems
        // that take time to measure.
        Reverse((heard.count(), report.verdict.findings.len()))
    })
}

/// A finding for the endpoints that this command couldn't use. The members can't report that themselves, because they
/// see only each other's peer ports.
fn failing_endpoints(sources: &[Source]) -> Option<Finding> {
    let (mut endpoints, mut evidence) = (Vec::new(), Vec::new());
    for source in sources.iter().filter(|it| it.view.is_none()) {
        let Err(error) = &source.report else { continue };
        endpoints.push(source.endpoint.as_str());
        evidence.push(format!("{}: {}.", source.endpoint, reason(error)));
    }
    (!endpoints.is_empty()).then(|| Finding {
        kind: "endpoint-failing".to_owned(),
        severity: Severity::Warning,
        headline: format!("There is no diagnosis from {}.", endpoints.join(", ")),
        evidence: evidence.join(" "),
        next: endpoint_advice(&evidence),
        ..Finding::default()
    })
}

/// The advice for failing endpoints. If a member reported why it is waiting, it was reached, so its address and the TLS
/// flags need no checking.
fn endpoint_advice(errors: &[String]) -> String {
    let waiting = errors.iter().filter(|it| it.contains(NOT_SERVING)).count();
    let check = "the address and this command's TLS flags, and that clients can reach a running member there.";
    match waiting {
        0 if errors
            .iter()
            .all(|it| Reason::parse(it) == Reason::WrongPassword) =>
        {
            "Check the user's name and password.".to_owned()
        }
        0 => format!("Check {check}"),
        _ if waiting == errors.len() => READ_REASON.to_owned(),
        _ => format!("{READ_REASON} For the other endpoints, check {check}"),
    }
}

/// Adds one of this command's own findings. It goes after the members' findings, because those usually explain it. Only
/// a split goes before them.
fn add_finding(verdict: &mut Verdict, finding: Finding) {
    let (health, status) = match verdict.health {
        _ if finding.kind == agreement::SPLIT => (Health::Down, "Split"),
        Health::Healthy => (Health::AtRisk, "Needs attention"),
        Health::AtRisk | Health::Down => return verdict.findings.push(finding),
    };
    (verdict.health, verdict.status) = (health, status.to_owned());
    verdict.headline.clone_from(&finding.headline);
    verdict.detail.clear();
    verdict.findings.insert(0, finding);
}

fn disagreement(source: &Source, best: &Report) -> Option<String> {
    match &source.report {
        Ok(own) if own.verdict.health == best.verdict.health => None,
        Ok(own) => Some(format!(
            "{} is running, and sees it differently. {}",
            own.seen_by, own.verdict.headline
        )),
        Err(error) => Some(format!("{}: {}.", source.endpoint, reason(error))),
    }
}

fn reason(error: &ClientError) -> String {
    match error {
        ClientError::Status(status) if status.code() == Code::Unimplemented => {
            "this server doesn't support doctor. It may be etcd, or a peer port".to_owned()
        }
        ClientError::TimedOut => "no response".to_owned(),
        _ => error.to_string(),
    }
}

/// Builds a report when no member has returned one. Fails instead if a member rejected the call, because the cluster
/// may then be healthy.
fn unanswered(sources: &[Source]) -> Result<Report, Failure> {
    let mut evidence = Vec::new();
    for source in sources {
        let Err(error) = &source.report else { continue };
        let line = format!("{}: {}", source.endpoint, reason(error));
        // A failed handshake usually means that this command has the wrong TLS flags.
        let is_tls = line.contains("tls: ") || line.ends_with("transport error");
        if is_tls && !line.contains(EXPIRED) {
            return Err(Failure::error(
                "transport error. Check the files in --cacert, --cert and --key",
            ));
        }
        if !error.is_passing() {
            return Err(Failure::error(text::printable(&line)));
        }
        evidence.push(line + ".");
    }
    let evidence = evidence.join(" ");
    let (kind, headline, next) = match evidence.contains(NOT_SERVING) {
        true if evidence.contains("waiting for a quorum") => (
            Kind::NoQuorum.name(),
            "No quorum: the members that respond can't reach a majority.",
            "Run `quorate doctor` as root on a member's machine, where the admin socket needs no quorum or login.",
        ),
        true => (
            "starting",
            "The members that respond are still starting.",
            READ_REASON,
        ),
        false if evidence.contains(NOT_VALID_YET) => (
            Kind::CertificateExpired.name(),
            "A certificate for the client port isn't valid yet.",
            "Check this machine's clock, and the start date of the certificate in the members' --cert-file.",
        ),
        false if evidence.contains(EXPIRED) => (
            Kind::CertificateExpired.name(),
            "A certificate for the client port has expired.",
            "Renew the certificate in the members' --cert-file. They reload it without a restart.",
        ),
        false => (
            "no-response",
            "No member is responding at these addresses.",
            "Name all members in --endpoints, because others may still serve. If a member won't start, run `quorate doctor --data-dir DIR` on its machine.",
        ),
    };
    let finding = Finding::critical(kind, headline, evidence, next);
    Ok(unavailable(vec![finding]))
}

fn unavailable(findings: Vec<Finding>) -> Report {
    let verdict = Verdict {
        health: Health::Down,
        status: "Unavailable".to_owned(),
        headline: findings
            .first()
            .map(|it| it.headline.clone())
            .unwrap_or_default(),
        findings,
        ..Verdict::default()
    };
    Report {
        verdict,
        ..Report::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tls_flags_are_not_blamed_for_a_waiting_member() {
        let errors = [
            format!("{NOT_SERVING}: this member's data was superseded"),
            "connection refused".to_owned(),
        ];
        let advises = |errors: &[String]| {
            let text = endpoint_advice(errors);
            (text.contains(READ_REASON), text.contains("TLS"))
        };
        assert_eq!(advises(&errors[..1]), (true, false));
        assert_eq!(advises(&errors[1..]), (false, true));
        assert_eq!(advises(&errors), (true, true));
    }
}
