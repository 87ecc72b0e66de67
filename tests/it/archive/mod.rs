//! The archive, with real processes and a real S3 server. The simulation covers elections and lost responses.

mod after_restore;
mod auto_restore;
mod bases;
mod disaster;
mod empty_start;
mod encrypted_sample;
mod encryption;
mod outages;
mod owners;
mod restoring;
mod s3;
mod stop;

use crate::harness::eventually;
use crate::harness::process::{BINARY, Server, command, failure};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

const QUICK: &str = "--archive-interval=50ms";
const START_EMPTY: &str = "--archive-start-empty";
/// A short timeout, for verifying an archive when no leader is running.
const NO_LEADER: &str = "--command-timeout=1ms";
const BEHIND: &str = "quorate_archive_behind_seconds";

/// An archive in a directory. The S3 server keeps its objects as files too.
struct Archive {
    _dir: tempfile::TempDir,
    files: PathBuf,
    url: String,
    variables: Vec<(&'static str, String)>,
}

impl Archive {
    fn in_directory() -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self {
            files: dir.path().to_owned(),
            url: format!("file://{}", dir.path().display()),
            variables: Vec::new(),
            _dir: dir,
        }
    }

    fn program(&self) -> Command {
        let mut program = command(Path::new(BINARY));
        program.envs(self.variables.iter().cloned());
        program
    }

    fn member(&self) -> Command {
        let mut member = self.program();
        member.env("QUORATE_ARCHIVE", &self.url).arg("serve");
        member
    }

    fn run(&self, words: &[&str], flags: &[&str]) -> Output {
        let mut program = self.program();
        program
            .args(words)
            .arg(&self.url)
            .args(flags)
            .output()
            .unwrap()
    }

    fn list(&self) -> String {
        succeeded(self.run(&["archive", "list"], &[]))
    }

    fn verify(&self, flags: &[&str]) -> Output {
        self.run(&["archive", "verify"], flags)
    }

    /// Checks that the state restored from the archive matches the member's current state.
    fn assert_matches(&self, member: &Server) {
        let proof = succeeded(self.verify(&["--endpoints", &member.place.endpoint]));
        assert!(proof.ends_with("as in the cluster\n"), "{proof}");
    }

    /// Verifies an archive whose cluster has stopped, and returns the report of the test restore.
    fn verify_stopped(&self, flags: &[&str]) -> String {
        let output = self.verify(&[flags, &[NO_LEADER]].concat());
        let (sentence, code) = failure(&output);
        assert!(
            sentence.contains("no leader has confirmed") && code == 6,
            "{sentence}"
        );
        String::from_utf8(output.stdout).unwrap()
    }

    /// Restores a copy that keeps its revisions, so that the output shows which moment it has.
    fn try_restore(&self, flags: &[&str]) -> Output {
        self.try_restore_with(&[flags, &["--keep-revisions"]].concat())
    }

    /// Runs a restore into a temporary directory, and returns the command's output.
    fn try_restore_with(&self, flags: &[&str]) -> Output {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = format!("--data-dir={}", dir.path().display());
        self.run(&["snapshot", "restore"], &[flags, &[&data_dir]].concat())
    }

    /// The objects whose names match `is_wanted`, sorted by path.
    fn objects(&self, is_wanted: impl Fn(&str) -> bool) -> Vec<PathBuf> {
        let below = |dir: PathBuf| {
            let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
            entries.map(|entry| entry.path())
        };
        let files = below(self.files.clone()).flat_map(below).flat_map(below);
        let mut files: Vec<_> = files
            .filter(|it| is_wanted(it.file_name().unwrap().to_str().unwrap()))
            .collect();
        files.sort();
        files
    }

    fn logs(&self) -> Vec<PathBuf> {
        // An upload has a suffix such as `#1` until it is complete.
        self.objects(|name| name.starts_with("000") && !name.contains('#'))
    }
}

fn succeeded(output: Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// The part of `text` between `before` and `after`.
fn between<'t>(text: &'t str, before: &str, after: &str) -> &'t str {
    let found = text
        .split_once(before)
        .and_then(|it| it.1.split_once(after));
    found
        .unwrap_or_else(|| panic!("no {before:?} in {text:?}"))
        .0
}

fn metric(member: &Server, name: &str) -> Option<f64> {
    let page = member.page("/metrics");
    let mut samples = page.lines().filter_map(|line| line.split_once(' '));
    samples.find(|it| it.0 == name)?.1.parse().ok()
}

async fn wait_for_metric(member: &Server, name: &str, is_right: impl Fn(f64) -> bool) {
    eventually(name, async || {
        metric(member, name).filter(|it| is_right(*it))
    })
    .await;
}

/// Waits until the archive contains every write that the member has acknowledged.
async fn caught_up(member: &Server) {
    member.text(&["get", "any"]);
    wait_for_metric(member, BEHIND, |seconds| seconds == 0.0).await;
}

fn leads(member: &Server) -> bool {
    metric(member, "etcd_server_is_leader") == Some(1.0)
}
