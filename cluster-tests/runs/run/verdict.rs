//! Runs the judges, writes the report and prints the verdict.

use super::plan::Plan;
use anyhow::{Context as _, Result};
use lab_judges::judge::finding::Finding;
use lab_judges::judge::judge;
use lab_judges::record::recording::Recording;
use lab_judges::report::coverage::coverage;
use lab_judges::report::verdict::{Overall, overall, sentences};
use lab_judges::report::{self, Report, page, summary};
use std::path::{Path, PathBuf};

/// A judged run.
#[derive(Debug)]
pub struct Judged {
    pub findings: Vec<Finding>,
    pub report: PathBuf,
}

impl Judged {
    /// Whether the printed verdict is "Passed".
    pub fn passed(&self, recording: &Recording) -> bool {
        let about = &recording.about;
        let is_troubled = !about.trouble.is_empty() || about.interrupted;
        overall(&self.findings, is_troubled) == Overall::Passed
    }
}

/// Judges a recording and writes the report beside it.
pub fn conclude(recording: &Recording, dir: &Path, control: Option<&Path>) -> Result<Judged> {
    let findings = judge(recording);
    let text = serde_json::to_string_pretty(&findings).context("findings")?;
    std::fs::write(dir.join("findings.json"), text).context("write findings.json")?;
    let control = control.map(page::load).transpose()?;
    let (about, summary) = (&recording.about, summary(recording));
    let (overall, sentence) = sentences(about, &summary, &findings);
    let report = Report {
        overall,
        sentence,
        facts: vec![
            (
                "Program",
                format!("{}; {} members", about.server, about.nodes),
            ),
            ("Planted bug", about.canary.clone()),
            ("Trouble", about.trouble.join("\n")),
            (
                "Control",
                control.as_ref().map(|it| it.1.clone()).unwrap_or_default(),
            ),
            ("Repeat", about.command.clone()),
        ],
        findings: &findings,
        control: control.as_ref().map(|it| it.0.as_slice()),
        run: Some(recording),
        program: None,
        more: serde_json::json!({"about": about, "coverage": coverage(recording, &summary), "summary": summary}),
    };
    let report = report.write(dir)?;
    Ok(Judged { findings, report })
}

/// Prints a short verdict. The report has every judge's findings.
pub fn print(recording: &Recording, judged: &Judged) {
    for line in report::verdict_lines(recording, &judged.findings) {
        println!("{line}");
    }
    println!("again:   {}", recording.about.command);
    println!("report:  {}", judged.report.display());
}

/// Deletes the members' data and logs, which aren't needed after a run that passed.
pub fn erase_data(plan: &Plan) -> Result<()> {
    if plan.data.exists() {
        std::fs::remove_dir_all(&plan.data).context("erase the members' data")?;
    }
    Ok(())
}

/// Where a run's recording goes by default.
pub fn default_dir(plan: &Plan) -> PathBuf {
    let cluster = match &plan.cluster {
        super::plan::Kind::Endpoints(_) => "endpoints".to_owned(),
        kind => kind.to_string(),
    };
    PathBuf::from("target/partition").join(format!("{cluster}-{}", plan.seed))
}
