//! Tests of the development scripts. A retired flag must name its replacement, and
//! `scripts/test` must fail if a part fails, or if a part is skipped in CI.

use std::path::Path;
use std::process::Command;

/// The script exits before it would build anything.
#[test]
fn partition_says_what_replaces_its_retired_flag() {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/partition");
    let output = Command::new(script)
        .args(["--help", "--packets"])
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(text.contains("through TCP proxies"), "{text}");
}

#[test]
fn partition_finds_files_in_its_callers_directory_and_builds_no_server_to_read_them() {
    let dir = tempfile::tempdir().unwrap();
    let here = dir.path().canonicalize().unwrap();
    for name in ["my run", "slow", "a.script", "b.script"] {
        std::fs::write(here.join(name), "").unwrap();
    }
    for (arguments, expected) in [
        (&["check", "my run"][..], "check @/my run --strict"),
        (&["export", "target/other"], "export target/other"),
        (&["list"], "list"),
        (
            &["--program=echo", "--nemesis", "slow", "--schedule=slow"],
            "run --nemesis slow --schedule=@/slow",
        ),
        (
            &["--program=echo", "script", "a.script", "b.script"],
            "script @/a.script @/b.script",
        ),
    ] {
        let output = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/partition"))
            .args(arguments)
            .current_dir(&here)
            .env("LAB_BIN", "echo")
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&output.stdout).replace(here.to_str().unwrap(), "@");
        assert_eq!(text.trim_end(), expected, "{output:?}");
    }
}

/// Runs the runner of `scripts/test` on fake parts: ones that pass, fail once, are skipped, or fail during setup.
struct Suite(tempfile::TempDir);

impl Suite {
    const SCRIPT: &str = r#"
        set -euo pipefail
        source "$1/scripts/lib/env.sh"
        ROOT="$2" LONG=
        source "$1/scripts/lib/runner.sh"
        cd "$ROOT"
        git init --quiet
        echo target > .gitignore
        part build first alone builds
        part_build() { [ ! -e broken ]; }
        part good first shared passes
        part_good() { echo ran >> target/runs; }
        part flaky first shared "fails once"
        part_flaky() { mkdir target/once || return 0; false; true; }
        part missing ci alone skips
        part_missing() { skip "no tool"; }
        part unprepared ci shared "cannot be prepared"
        prepare_unprepared() { false; true; }
        part_unprepared() { true; }
        part idle ci spare "waits for the next part, and fails on request"
        part_idle() { wait_for "the next part" test -e target/next; chrt --pid "$BASHPID" > target/idle; [ ! -e fail ]; }
        part next ci alone "runs beside the spare part"
        part_next() { chrt --pid "$BASHPID" > target/next; }
        run_suite "$3" "${@:4}"
    "#;

    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    /// Whether the run succeeded, and the counts that it printed last.
    fn run(&self, ci: &str, resume: &str, parts: &[&str]) -> (bool, String) {
        let output = Command::new("bash")
            .args(["-c", Self::SCRIPT, "test", env!("CARGO_MANIFEST_DIR")])
            .arg(self.0.path())
            .arg(resume)
            .args(parts)
            .env("CI", ci)
            // Git sets these variables when it runs a commit hook, and they would point at the real repository.
            .env_remove("GIT_DIR")
            .env_remove("GIT_INDEX_FILE")
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        let counts = text.lines().last().and_then(|it| it.split_once(", in "));
        let (counts, _) = counts.unwrap_or_else(|| panic!("{output:?}"));
        (output.status.success(), counts.to_owned())
    }

    fn runs_of_the_good_part(&self) -> usize {
        let runs = std::fs::read_to_string(self.0.path().join("target/runs"));
        runs.unwrap_or_default().lines().count()
    }
}

#[test]
fn suite_fails_if_a_part_fails_once_or_is_skipped_in_ci() {
    let one_failed = (false, "1 passed, 1 failed, 0 skipped".to_owned());
    assert_eq!(Suite::new().run("", "", &["flaky"]), one_failed);
    assert_eq!(Suite::new().run("", "", &["unprepared"]), one_failed);
    assert_eq!(Suite::new().run("1", "", &["missing"]), one_failed);
    let one_skipped = (true, "1 passed, 0 failed, 1 skipped".to_owned());
    assert_eq!(Suite::new().run("", "", &["missing"]), one_skipped);

    let suite = Suite::new();
    std::fs::write(suite.0.path().join("broken"), "").unwrap();
    let both_failed = (false, "0 passed, 2 failed, 0 skipped".to_owned());
    assert_eq!(suite.run("", "", &["good"]), both_failed);
    assert_eq!(suite.runs_of_the_good_part(), 0);
}

#[test]
fn spare_part_runs_beside_later_ones_at_idle_priority_and_counts() {
    let (suite, parts) = (Suite::new(), ["idle", "next"]);
    let all_passed = (true, "3 passed, 0 failed, 0 skipped".to_owned());
    assert_eq!(suite.run("", "", &parts), all_passed);
    let is_idle = |part| {
        let policy = std::fs::read_to_string(suite.0.path().join("target").join(part));
        policy.unwrap().contains("SCHED_IDLE")
    };
    assert_eq!(parts.map(is_idle), [true, false]);

    std::fs::write(suite.0.path().join("fail"), "").unwrap();
    let one_failed = (false, "2 passed, 1 failed, 0 skipped".to_owned());
    assert_eq!(suite.run("", "", &parts), one_failed);
}

#[test]
fn resume_skips_only_the_parts_that_passed_on_the_same_sources() {
    let (suite, parts) = (Suite::new(), ["good", "flaky"]);
    let all_passed = (true, "3 passed, 0 failed, 0 skipped".to_owned());
    assert!(!suite.run("", "", &parts).0);
    assert_eq!(suite.run("", "resume", &parts), all_passed);
    assert_eq!(suite.runs_of_the_good_part(), 1);

    std::fs::write(suite.0.path().join("source"), "edited").unwrap();
    assert_eq!(suite.run("", "resume", &parts), all_passed);
    assert_eq!(suite.runs_of_the_good_part(), 2);
    assert_eq!(suite.run("", "", &parts), all_passed);
    assert_eq!(suite.runs_of_the_good_part(), 3);
}
