//! The files of a report. The page has no script, so it can be attached, mailed and archived.

use super::groups::{heading, ranked};
use super::text::{counted, escaped, in_seconds, told};
use super::timeline::timeline;
use super::tree::{mark, paste};
use super::verdict::Overall;
use crate::judge::cause::Cause;
use crate::judge::finding::{DIFFERS, Finding, Verdict, Violation};
use crate::record::recording::Recording;
use anyhow::{Context as _, Result};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

pub const HTML_NAME: &str = "report.html";
pub const JSON_NAME: &str = "report.json";
/// The version of `report.json`. Adding a field doesn't require a new version.
const FORMAT_VERSION: u32 = 1;
const STYLE: &str = concat!(
    include_str!("../../../src/server/http/ui/assets/tokens.css"),
    include_str!("page.css")
);
/// The maximum number of operations shown for one violation.
const OPERATIONS_MAX: usize = 12;

#[derive(Debug)]
pub struct Report<'a> {
    pub overall: Overall,
    pub sentence: String,
    /// What was judged, and how to repeat it. Empty values are left out.
    pub facts: Vec<(&'static str, String)>,
    pub findings: &'a [Finding],
    /// The findings of the same judges for a reference store, for comparison.
    pub control: Option<&'a [Finding]>,
    /// The recording that the violations point into.
    pub run: Option<&'a Recording>,
    /// The HTML that shows what a tested program saw. It replaces the chart of the laboratory's own clients.
    pub program: Option<String>,
    /// More fields for `report.json`.
    pub more: Value,
}

impl Report<'_> {
    /// Writes the page, `report.json` and `junit.xml`, and returns the page's path.
    pub fn write(&self, dir: &Path) -> Result<PathBuf> {
        std::fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))?;
        let mut json = self.more.clone();
        json["format-version"] = json!(FORMAT_VERSION);
        json["verdict"] = json!(self.overall);
        json["sentence"] = json!(self.sentence);
        json["findings"] = json!(self.findings);
        json["not-asked"] = self.not_asked().map(|it| json!(it.judge)).collect();
        let files = [
            (JSON_NAME, format!("{json:#}\n")),
            ("junit.xml", self.junit()),
            (HTML_NAME, self.html()),
        ];
        for (name, text) in files {
            let path = dir.join(name);
            std::fs::write(&path, text).with_context(|| format!("write {}", path.display()))?;
        }
        Ok(dir.join(HTML_NAME))
    }

    fn not_asked(&self) -> impl Iterator<Item = &Finding> {
        let promises = self.findings.iter().filter(|it| Cause::of(it).is_promise());
        promises.filter(|it| it.verdict == Verdict::NotApplicable)
    }

    pub(super) fn html(&self) -> String {
        let (word, sentence) = (self.overall.word(), escaped(&self.sentence));
        let facts = self.facts.iter().filter(|(_, value)| !value.is_empty());
        let facts: String = facts
            .map(|(name, value)| format!("<dt>{name}<dd>{}", escaped(value)))
            .collect();
        let is_wrong = |it: &&Finding| it.verdict >= Verdict::Known;
        // Differences from etcd's API are unrelated to each other, so each gets its own line.
        let groups = ranked(self.findings.iter().filter(is_wrong));
        let lines = groups.iter().flat_map(|(cause, findings)| {
            let size = if *cause == Cause::Api {
                1
            } else {
                findings.len()
            };
            findings.chunks(size).map(|findings| (*cause, findings))
        });
        let mut lines: Vec<_> = lines.collect();
        lines.sort_by_key(|(_, findings)| findings.iter().all(|it| it.verdict == Verdict::Known));
        let mut causes: String = (0..)
            .zip(lines)
            .map(|(at, (cause, findings))| self.cause(cause, findings, at == 0))
            .collect();
        if self.overall == Overall::Failed && !causes.is_empty() {
            causes += "<p><small>If this is not your store, show this page to its makers before you publish it.</small></p>";
        }
        let section = |title: &str, body: String| match body.is_empty() {
            true => body,
            false => format!("<h2>{title}</h2>\n{body}\n"),
        };
        let ran = self.findings.iter();
        let (checks, others): (Vec<_>, Vec<_>) = ran
            .filter(|it| it.verdict != Verdict::NotApplicable)
            .partition(|it| Cause::of(it).is_promise());
        let sections = [
            section("What went wrong", causes),
            section(
                "What your program saw",
                self.program.clone().unwrap_or_default(),
            ),
            section(
                "The run with faults",
                self.run
                    .filter(|_| self.program.is_none())
                    .map(|run| timeline(run, self.findings))
                    .unwrap_or_default(),
            ),
            section("Checks", self.table(checks.into_iter())),
            section("Skipped checks", self.table(self.not_asked())),
            section("Beyond etcd's promises", self.table(others.into_iter())),
            section(
                "Summary to copy",
                format!("<pre>{}</pre>", escaped(&paste(self))),
            ),
        ];
        format!(
            "<!doctype html>\n<html lang=en>\n<meta charset=utf-8>\n<meta name=viewport content='width=device-width'>\n\
             <title>{word}: {sentence}</title>\n<style>{STYLE}</style>\n\
             <p><span class='word {}'>{word}</span></p>\n<h1>{sentence}</h1>\n<dl>{facts}</dl>\n{}</html>\n",
            word.to_lowercase(),
            sections.concat()
        )
    }

    /// Renders one cause as an expandable line.
    fn cause(&self, cause: Cause, findings: &[&Finding], is_open: bool) -> String {
        let worst = findings.iter().rev().max_by_key(|it| it.verdict);
        let Some(worst) = worst else {
            return String::new();
        };
        let source = cause.source().map_or_else(
            || "etcd does not promise this.".to_owned(),
            |url| format!("<a href='{url}'>etcd's promise</a>."),
        );
        let details = findings.iter().map(|finding| {
            let margin = finding
                .margin
                .as_ref()
                .map(|it| format!(", {it}"))
                .unwrap_or_default();
            let control = match self.of_control(finding) {
                Some(Verdict::Passed) => "; the control passed",
                Some(Verdict::Failed | Verdict::Known) => "; the control failed too",
                _ => "",
            };
            let shown = finding
                .violations
                .iter()
                .take(2)
                .map(|it| self.violation(it));
            let shown = shown.reduce(|all, it| all + &it);
            format!(
                "<p><b>{}</b> <small>{}{}{control}</small></p>{}",
                escaped(&finding.promise),
                escaped(&finding.judge),
                escaped(&margin),
                shown.unwrap_or_else(|| format!("<p>{}</p>", escaped(&finding.summary)))
            )
        });
        let more = match findings.len() as u64 - 1 {
            0 => String::new(),
            more => format!(
                " <small>and {}</small>",
                counted(more, "more check", "more checks")
            ),
        };
        format!(
            "<details{}><summary><b class={}>{} {}:</b> {}{more}</summary>{}<p><small>{source}</small></p></details>\n",
            if is_open { " open" } else { "" },
            class(worst.verdict),
            mark(worst.verdict),
            heading(cause, findings),
            escaped(worst.title().lines().next().unwrap_or_default()),
            details.collect::<String>()
        )
    }

    /// Renders a violation, with the smallest set of operations that contradict each other.
    fn violation(&self, violation: &Violation) -> String {
        let rows = violation
            .operations
            .iter()
            .take(OPERATIONS_MAX)
            .filter_map(|number| {
                let operation = self.run?.operations.get(*number)?;
                let cells = [
                    format!(
                        "{} to {}",
                        in_seconds(operation.invoked),
                        in_seconds(operation.completed)
                    ),
                    format!("{} at n{}", operation.client, operation.node),
                    super::text::shortened(&operation.call.to_string()),
                    told(operation),
                ];
                let class = if violation.offender == Some(*number) {
                    " class=offender"
                } else {
                    ""
                };
                Some(format!(
                    "<tr{class}>{}",
                    cells.map(|it| format!("<td>{}", escaped(&it))).concat()
                ))
            });
        let table = rows.reduce(|all, row| all + &row);
        let table = table.map(|rows| {
            format!(
                "<table class=requests><tr><th>time<th>client<th>request<th>response{rows}</table>"
            )
        });
        let text = [
            &violation.title,
            &violation.explanation,
            &violation.contradicts,
        ];
        let text: Vec<String> = text
            .into_iter()
            .filter(|it| !it.is_empty() && !it.starts_with(DIFFERS))
            .map(|it| escaped(it))
            .collect();
        format!("<p>{}</p>{}", text.join("\n"), table.unwrap_or_default())
    }

    fn of_control(&self, finding: &Finding) -> Option<Verdict> {
        Some(
            self.control?
                .iter()
                .find(|it| it.judge == finding.judge)?
                .verdict,
        )
    }

    /// Renders a collapsed table for each cause.
    fn table<'b>(&self, findings: impl Iterator<Item = &'b Finding>) -> String {
        let cell = |verdict| format!("<td class={}>{}", class(verdict), mark(verdict));
        let columns = if self.control.is_some() {
            "<tr><th>store<th>control<th><th>"
        } else {
            ""
        };
        let groups = ranked(findings).into_iter().map(|(cause, findings)| {
            let rows = findings.iter().map(|it| {
                let control = self
                    .control
                    .map(|_| cell(self.of_control(it).unwrap_or(Verdict::NotApplicable)));
                let lines = it.summary.lines().take(2).map(escaped);
                let summary = lines.collect::<Vec<_>>().join("<br>");
                format!(
                    "<tr>{}{}<td>{}<td><small>{summary}</small>\n",
                    cell(it.verdict),
                    control.unwrap_or_default(),
                    escaped(&it.promise)
                )
            });
            format!(
                "<details><summary>{}: {}</summary><table>{columns}{}</table></details>\n",
                heading(cause, &findings),
                tally(cause, &findings),
                rows.collect::<String>()
            )
        });
        groups.collect()
    }

    pub(super) fn junit(&self) -> String {
        let count = |verdict| {
            self.findings
                .iter()
                .filter(|it| it.verdict == verdict)
                .count()
        };
        let cases = self.findings.iter().map(|finding| {
            let (title, why) = (escaped(finding.title()), escaped(finding.explanation()));
            let outcome = match finding.verdict {
                Verdict::Passed => String::new(),
                Verdict::NotApplicable | Verdict::Known => {
                    format!("<skipped message=\"{title}\"/>")
                }
                Verdict::Unknown => format!("<error message=\"{title}\"/>"),
                Verdict::Failed => format!("<failure message=\"{title}\">{why}</failure>"),
            };
            let (class, name) = (escaped(&finding.judge), escaped(&finding.promise));
            format!("<testcase classname=\"{class}\" name=\"{name}\">{outcome}</testcase>\n")
        });
        // A tested program can fail while every judge passes.
        let has_failed = self.program.is_some() && self.overall == Overall::Failed;
        let program = has_failed.then(|| {
            let failure = format!("<failure message=\"{}\"/>", escaped(&self.sentence));
            format!(
                "<testcase classname=\"program\" name=\"The run passes\">{failure}</testcase>\n"
            )
        });
        format!(
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuite name=\"quorate-lab\" tests=\"{}\" failures=\"{}\" errors=\"{}\" skipped=\"{}\">\n{}</testsuite>\n",
            self.findings.len() + usize::from(has_failed),
            count(Verdict::Failed) + usize::from(has_failed),
            count(Verdict::Unknown),
            count(Verdict::NotApplicable) + count(Verdict::Known),
            cases.chain(program).collect::<String>()
        )
    }
}

/// Formats a count such as "7 of 9 passed". As in the headline, a check that only produced a remark counts as passed.
fn tally(cause: Cause, findings: &[&Finding]) -> String {
    let count = |verdict| findings.iter().filter(|it| it.verdict == verdict).count();
    let (all, passed) = (findings.len(), count(Verdict::Passed));
    match count(Verdict::Known) {
        _ if count(Verdict::NotApplicable) == all => format!("{all} skipped"),
        remarks @ 1.. if cause.is_promise() => {
            format!(
                "{} of {all} passed, {remarks} with a remark",
                passed + remarks
            )
        }
        _ => format!("{passed} of {all} passed"),
    }
}

fn class(verdict: Verdict) -> String {
    format!("{verdict:?}").to_lowercase()
}

/// Loads the findings and the one-sentence verdict of the report in `dir`.
pub fn load(dir: &Path) -> Result<(Vec<Finding>, String)> {
    #[derive(serde::Deserialize)]
    struct Saved {
        findings: Vec<Finding>,
        sentence: String,
    }
    let path = dir.join(JSON_NAME);
    let read = || anyhow::Ok(serde_json::from_slice::<Saved>(&std::fs::read(&path)?)?);
    let saved = read().with_context(|| format!("read {}", path.display()))?;
    Ok((saved.findings, saved.sentence))
}
