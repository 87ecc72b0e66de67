use super::verdict::{Overall, overall};
use super::*;
use crate::judge::finding::{Finding, Violation};
use crate::judge::model_store::{ModelStore, found_in};
use crate::record::call::{Call, Txn};
use crate::record::recording::Recording;
use crate::record::timeline::{Sample, Window};
use crate::schedule::fault::Fault;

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
        program: None,
        more: serde_json::json!({}),
    }
}

#[test]
fn text_from_a_store_is_escaped() {
    let mut run = Recording::default();
    run.samples.push(Sample {
        role: HOSTILE.to_owned(),
        ..Sample::default()
    });
    run.windows.push(window(HOSTILE, 0, 1));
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
fn page_groups_findings_into_one_line_per_cause() {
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

fn window(nemesis: &str, began: u64, ended: u64) -> Window {
    Window {
        step: 0,
        nemesis: nemesis.to_owned(),
        fault: Fault::Swizzle,
        text: String::new(),
        began,
        ended,
        leader: None,
        struck: Vec::new(),
        skipped: None,
    }
}

/// The SVG path data of each `<path>` element with this class.
fn paths<'a>(html: &'a str, class: &str) -> Vec<&'a str> {
    let start = format!("<path class={class} d='");
    let paths = html.split(start.as_str()).skip(1);
    paths.map(|it| it.split_once('\'').unwrap().0).collect()
}

#[test]
fn latency_is_plotted_on_a_log_scale_with_failures_marked() {
    let mut store = ModelStore::new();
    let put = || Call::Txn(Txn::put("set/1", "a"));
    store.get("set.0", "set/1");
    store.get("set.0", "set/1");
    store.call("set.0", put());
    store.refused("set.0", put(), "no leader");
    store.unknown("set.0", put(), false);
    let mut run = store.recording;
    run.about.duration = 40_000_000;
    let latencies = [1_000, 10_000, 100_000, 1_000, 1_000_000];
    for ((second, operation), latency) in (0..).zip(&mut run.operations).zip(latencies) {
        operation.invoked = second * 1_000_000;
        operation.completed = operation.invoked + latency;
    }
    let html = timeline::timeline(&run, &[]);
    // A second is 10 columns, and a decade is 20 rows, counted down from 10 s.
    assert_eq!(paths(&html, "answered"), ["M0 80v0M10 60v0", "M20 40v0"]);
    assert_eq!(paths(&html, "rejected"), ["M30 80v0"]);
    assert_eq!(paths(&html, "unanswered"), ["M40 20v0"]);
    assert!(html.contains("class=end>1 ms<") && !html.contains(">0.1 ms<"));
}

#[test]
fn single_failure_stays_visible_in_the_compact_plot_of_a_long_run() {
    let mut store = ModelStore::new();
    store.put("set.0", "set/1", "a");
    store.unknown("set.0", Call::Txn(Txn::put("set/1", "b")), false);
    let mut run = store.recording;
    run.about.duration = 20_000_000_000;
    let put = run.operations[0].clone();
    for number in 0..200_000_u64 {
        let mut operation = put.clone();
        operation.invoked = number * 100_000;
        operation.completed = operation.invoked + (100 << (number % 16)) + number % 97;
        run.operations.push(operation);
    }
    for began in (0..10_000).map(|number| number * 2_000_000) {
        run.windows.push(window("bridge", began, began + 1_000_000));
    }
    let html = timeline::timeline(&run, &[]);
    let (picture, _) = html.split_once("</figure>").unwrap();
    assert!(picture.len() < 300_000, "{} bytes", picture.len());
    assert_eq!(paths(picture, "unanswered").len(), 1);
    assert_eq!(picture.matches(">bridge</text>").count(), 1);
}

#[test]
fn fault_labels_fit_in_the_chart_without_overlapping() {
    let mut run = Recording::default();
    run.about.duration = 400;
    run.windows = vec![
        window("kill-leader", 0, 10),
        window("bridge", 20, 30),
        window("pause-leader", 380, 390),
    ];
    let html = timeline::timeline(&run, &[]);
    for label in [
        r#"x=0.00% y=11 class="fault">kill-leader<"#,
        r#"x=5.00% y=33 class="fault">bridge<"#,
        r#"x=97.50% y=11 class="fault end">pause-leader<"#,
    ] {
        assert!(html.contains(label), "{label} is not in {html}");
    }
}

#[test]
fn each_failed_api_check_has_its_own_line() {
    let findings = [failed("trap-7", "Seven"), failed("trap-19", "Nineteen")];
    let html = report(&findings, &Recording::default()).html();
    assert!(html.contains("Seven</summary>") && html.contains("Nineteen</summary>"));
}

#[test]
fn checks_section_claims_only_guarantees_that_were_tested() {
    let mut findings = ["stays-up", "liveness", "coverage-load"]
        .map(|judge| Finding::passed(judge, "", 1, ""))
        .to_vec();
    let html = report(&findings, &Recording::default()).html();
    let (_, checks) = html.split_once("<h2>Checks</h2>").unwrap();
    let (checks, _) = checks.split_once("<h2>").unwrap();
    assert_eq!(checks.matches("<summary>").count(), 1);
    assert!(checks.contains("Members keep running: 1 of 1 passed"));
    findings.push(Finding::passed("crash-compaction", "", 1, ""));
    assert!(tree::causes(&findings).contains("Recovery from crashes (2 checks)"));
}

#[test]
fn acknowledged_write_that_was_applied_twice_is_the_headline() {
    let mut store = ModelStore::new();
    let unseen = store.put("register.0", "register/a", "1");
    store.put("register.0", "register/a", "1");
    let mut run = store.end();
    run.operations.remove(unseen);
    let findings = crate::judge::judge(&run);
    assert!(findings[0].judge == "linearizable" && findings[0].is_broken_promise());
    let (_, sentence) = verdict::sentence(&summary(&run), &findings);
    assert!(
        sentence.starts_with("A write was applied twice."),
        "{sentence}"
    );
    let words = "acknowledged with revision 3, and also applied at revision 2";
    assert!(tree::causes(&findings).contains(words));
}

#[test]
fn stale_read_is_explained_without_a_workload_key_in_the_headline() {
    let mut store = ModelStore::new();
    store.put("probe.0", "probe/10", "old");
    store.put("probe.0", "probe/10", "new");
    let read = store.get("probe.1", "probe/10");
    let mut run = store.end();
    found_in(&mut run, read).kvs[0].value = "old".into();
    let findings = crate::judge::judge(&run);
    let words = "a write of new had been acknowledged 0.01 ms before the request was sent";
    assert!(tree::causes(&findings).contains(words));
    let (_, sentence) = verdict::sentence(&summary(&run), &findings);
    assert!(
        sentence.starts_with("A read of a key returned old"),
        "{sentence}"
    );
}

#[test]
fn safety_comes_first_and_load_is_blamed_only_for_an_outage_on_a_busy_machine() {
    use crate::record::recording::{About, MachineLoad};
    let said = |failing: &str, hundredths| {
        let mut findings = ["set", "liveness-during"]
            .map(|it| Finding::passed(it, "", 1, ""))
            .to_vec();
        findings.push(failed(failing, "Wrong"));
        let load = Some(MachineLoad {
            hundredths,
            processors: 2,
        });
        verdict::first_things(
            &findings,
            &About {
                load,
                ..About::default()
            },
        )
    };
    let available = "The cluster was available whenever the faults allowed it.";
    assert_eq!(
        said("coverage-load", 900),
        format!("Safety held. {available}")
    );
    assert_eq!(
        said("raft-one-leader", 900),
        format!("Safety was violated. {available}")
    );
    assert_eq!(
        said("liveness-members", 150),
        "Safety held. The cluster was not always available."
    );
    let busy = said("liveness-members", 920);
    assert!(
        busy.contains("load of 9.2 on 2 processors") && busy.contains("--patience"),
        "{busy}"
    );
}
