//! Describes one seed's plan and result for the terminal.

use super::summary::Summary;
use super::world::Setup;
use lab_judges::judge::finding::Finding;
use lab_judges::record::recording::Recording;
use lab_judges::report;
use lab_judges::schedule::seconds;
use lab_runs::run::plan::Plan;
use std::path::Path;

/// Describes the setup and the schedule.
pub fn plan(plan: &Plan, setup: &Setup) -> Vec<String> {
    let workloads: Vec<&str> = plan.workloads.iter().map(|one| one.name()).collect();
    let mut lines = vec![
        format!(
            "seed {}: {} members, {} operations a second of {}",
            plan.seed,
            plan.nodes,
            plan.rate,
            workloads.join(", ")
        ),
        format!(
            "a way takes {}, a disk {} and up to {} more; snapshots every {} entries",
            range(setup.latency_us),
            milliseconds(setup.disk_us.0),
            milliseconds(setup.disk_us.1),
            setup.snapshot_count
        ),
    ];
    lines.push(format!(
        "an election timeout of {} ms, values of up to {} more bytes, {} hard links; {}",
        setup.election_ms,
        setup.padding_bytes_max,
        if setup.lacks_hard_links { "no" } else { "with" },
        setup.flags.join(" ")
    ));
    lines.extend(setup.archive.map(|archive| archive.describe()));
    lines.extend(plan.schedule.to_string().lines().map(str::to_owned));
    lines
}

/// Describes the result: the verdict, the coverage, the trace and the CPU cost.
pub fn outcome(
    recording: &Recording,
    findings: &[Finding],
    summary: &Summary,
    report: Option<&Path>,
) -> Vec<String> {
    let mut lines = report::verdict_lines(recording, findings);
    lines.extend(report::coverage_lines(recording));
    // The report is built from the recording alone, so it lacks the archive judge's finding. Add that here.
    for archive in findings.iter().filter(|it| it.judge == "archive") {
        lines.push(format!("  archive: {}", archive.summary));
        let violations = archive.violations.iter();
        lines.extend(violations.map(|it| format!("    {}: {}", it.title, it.explanation)));
    }
    lines.push(format!(
        "  trace {} of {} events; {} s in {} s of a processor: {:.1} cluster-seconds a CPU-second",
        summary.trace,
        summary.events,
        seconds(summary.simulated_ms),
        seconds(summary.cpu_ms),
        summary.speed()
    ));
    lines.push(format!("again:   {}", recording.about.command));
    if let Some(report) = report {
        lines.push(format!("report:  {}", report.display()));
    }
    lines
}

fn range((least, most): (u64, u64)) -> String {
    format!("{} to {}", milliseconds(least), milliseconds(most))
}

/// Formats microseconds as "0.25 ms".
fn milliseconds(us: u64) -> String {
    format!("{}.{:02} ms", us / 1000, us % 1000 / 10)
}
