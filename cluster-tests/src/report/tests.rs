use super::verdict::{Overall, overall};
use super::*;
use crate::history::recording::Recording;
use crate::history::timeline::Sample;
use crate::judge::finding::{Finding, Violation};

const HOSTILE: &str = "</p><script>alert('x')</script>\"\u{1b}";

fn failed(judge: &str, title: &str) -> Finding {
    let violation = Violation {
        at: Some(5),
        operations: vec![7],
        ..Violation::new(title, title)
    };
    Finding::failed(judge, title, 1, vec![violation])
}

fn report<'a>(findings: &'a [Finding], run: &'a Recording) -> Report<'a> {
    Report {
        overall: overall(findings, false),
        sentence: findings[0].title().to_owned(),
        facts: vec![("Program", findings[0].title().to_owned())],
        findings,
        control: Some(findings),
        run: Some(run),
        more: serde_json::json!({}),
    }
}

#[test]
fn what_a_store_says_stays_text() {
    let mut run = Recording::default();
    run.samples.push(Sample {
        role: HOSTILE.to_owned(),
        ..Sample::default()
    });
    let findings = [
        failed("durability", HOSTILE),
        Finding::not_applicable("set", HOSTILE, HOSTILE),
    ];
    let report = report(&findings, &run);
    for text in [report.html(), report.junit()] {
        assert!(
            text.contains("&lt;script&gt;")
                && !text.contains("<script")
                && !text.contains('\u{1b}')
        );
    }
    assert!(!tree::causes(&findings).contains('\u{1b}'));
}

#[test]
fn the_page_has_one_line_for_each_cause_and_the_gravest_is_open() {
    let findings = [
        failed("watch-unique", "Twice"),
        failed("watch-ordered", "Backward"),
        failed("durability", "Lost"),
    ];
    let run = Recording::default();
    let html = report(&findings, &run).html();
    assert!(
        html.contains("<details open><summary><b class=failed>✘ Durability:</b> Lost</summary>")
    );
    assert_eq!(html.matches("<summary><b class=failed>").count(), 2);
    assert!(html.contains("the control failed too"));
}

#[test]
fn a_report_can_be_read_back() {
    let findings = [
        failed("durability", "Lost"),
        Finding::not_applicable("lease-early", "", ""),
    ];
    let (dir, run) = (tempfile::tempdir().unwrap(), Recording::default());
    report(&findings, &run).write(dir.path()).unwrap();
    assert_eq!(
        page::load(dir.path()).unwrap(),
        (findings.to_vec(), "Lost".to_owned())
    );
    let json = std::fs::read(dir.path().join(page::JSON_NAME)).unwrap();
    let json: serde_json::Value = serde_json::from_slice(&json).unwrap();
    assert_eq!(
        (&json["verdict"], &json["not-asked"][0]),
        (&"failed".into(), &"lease-early".into())
    );
}

#[test]
fn only_a_complete_and_meaningful_run_passes() {
    let passed = Finding::passed("set", "", 1, "");
    for (other, is_troubled, expected) in [
        (passed.clone(), false, Overall::Passed),
        (passed.clone(), true, Overall::Troubled),
        (
            Finding::unknown("append", "", 1, ""),
            false,
            Overall::Undecided,
        ),
        (failed("coverage-load", ""), false, Overall::Vacuous),
        (failed("append", ""), true, Overall::Failed),
    ] {
        assert_eq!(overall(&[passed.clone(), other], is_troubled), expected);
    }
    assert_eq!(overall(&[], false), Overall::Vacuous);
}
