//! `cluster-tests script FILE...`: runs scripts and compares their output with the recorded transcripts.

use super::STORIES;
use super::runner::ScriptRunner;
use anyhow::{Context as _, Result, bail, ensure};
use parking_lot::Mutex;
use similar::TextDiff;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;

/// The command-line arguments of `cluster-tests script`.
#[derive(Clone, Debug, clap::Args)]
pub struct Arguments {
    /// Script files, or the names of built-in stories, which `list` shows (default: all built-in stories).
    pub files: Vec<PathBuf>,
    /// Overwrite the recorded transcripts with the actual output. Review the resulting diff.
    #[arg(long, requires = "files")]
    pub update: bool,
    /// How many scripts run in parallel, each on its own cluster.
    #[arg(long, default_value_t = 2)]
    pub jobs: usize,
    /// The directory for the members' data and logs.
    #[arg(long, default_value = "target/partition/scripts")]
    pub dir: PathBuf,
}

/// The result of one script.
enum Outcome {
    AsRecorded,
    Recorded,
    Differs(String),
}

/// Runs all scripts. Returns true if each one matched its transcript or was recorded.
pub fn run(arguments: &Arguments, runtime: &Handle) -> Result<bool> {
    let mut waiting = Vec::new();
    let mut files = arguments.files.clone();
    if files.is_empty() {
        files.extend(STORIES.iter().map(|(name, _)| name.into()));
    }
    for file in files.iter().rev() {
        let name = name(file)?;
        ensure!(
            !waiting.iter().any(|(_, known)| *known == name),
            "{name} is named twice"
        );
        waiting.push((file.clone(), name));
    }
    let count = waiting.len();
    let waiting = Mutex::new(waiting);
    let failed = Mutex::new(Vec::new());
    let next = || {
        let mut waiting = waiting.lock();
        waiting.pop()
    };
    let began = Instant::now();
    std::thread::scope(|scope| {
        for _ in 0..arguments.jobs.clamp(1, count) {
            scope.spawn(|| {
                while let Some((file, name)) = next() {
                    let began = Instant::now();
                    let outcome = run_script(&file, &name, arguments, runtime);
                    if !report(&name, &outcome, began.elapsed()) {
                        let mut failed = failed.lock();
                        failed.push(name);
                    }
                }
            });
        }
    });
    let failed = failed.into_inner();
    let seconds = began.elapsed().as_secs_f64();
    let stories = if count == 1 { "story" } else { "stories" };
    if failed.is_empty() {
        let how = if arguments.update {
            "recorded"
        } else {
            "as written"
        };
        println!("{count} {stories} {how}, in {seconds:.1} s");
    } else {
        let (bad, names) = (failed.len(), failed.join(", "));
        println!("{bad} of {count} {stories} went otherwise, in {seconds:.1} s: {names}");
    }
    Ok(failed.is_empty())
}

fn name(file: &Path) -> Result<String> {
    let name = file.file_stem().and_then(|stem| stem.to_str());
    Ok(name
        .with_context(|| format!("{} has no name", file.display()))?
        .to_owned())
}

fn run_script(file: &Path, name: &str, arguments: &Arguments, runtime: &Handle) -> Result<Outcome> {
    let built_in = STORIES.iter().find(|(name, _)| file == Path::new(name));
    let written = match built_in {
        Some((_, text)) if !file.is_file() && !arguments.update => (*text).to_owned(),
        _ => std::fs::read_to_string(file).with_context(|| format!("read {}", file.display()))?,
    };
    let mut runner = ScriptRunner::new(runtime.clone(), arguments.dir.join(name));
    let seen = match goldenscript::generate(&mut runner, &written) {
        Ok(seen) => seen,
        Err(error) => {
            let before = runner.last_lines().join("\n");
            bail!("{}: {error}\nbefore:\n{before}", file.display())
        }
    };
    drop(runner);
    if seen == written {
        return Ok(Outcome::AsRecorded);
    }
    if arguments.update {
        std::fs::write(file, seen).with_context(|| format!("write {}", file.display()))?;
        return Ok(Outcome::Recorded);
    }
    Ok(Outcome::Differs(difference(file, &written, &seen)))
}

/// The lines of two transcripts that differ, in the form of `diff -u`.
fn difference(file: &Path, written: &str, seen: &str) -> String {
    let file = file.display().to_string();
    let lines = TextDiff::from_lines(written, seen);
    let mut unified = lines.unified_diff();
    unified.header(&file, "as seen").to_string()
}

/// Prints the outcome, and returns true if it is a success.
fn report(name: &str, outcome: &Result<Outcome>, took: Duration) -> bool {
    let seconds = took.as_secs_f64();
    match outcome {
        Ok(Outcome::AsRecorded) => println!("{name}: as written, {seconds:.1} s"),
        Ok(Outcome::Recorded) => println!("{name}: RECORDED, {seconds:.1} s"),
        Ok(Outcome::Differs(difference)) => {
            println!("{name}: OTHERWISE, {seconds:.1} s\n{difference}");
        }
        Err(error) => println!("{name}: BROKE OFF, {seconds:.1} s: {error:#}"),
    }
    matches!(outcome, Ok(Outcome::AsRecorded | Outcome::Recorded))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn diff_shows_only_nearby_lines() {
        let written = "put a 1\n---\n@2\n\nget a\n---\na=1 @2\n";
        let seen = written.replace("a=1", "a=0");
        let difference = difference(Path::new("x.script"), written, &seen);
        assert!(difference.starts_with("--- x.script\n+++ as seen\n@@"));
        assert!(difference.contains("-a=1 @2\n+a=0 @2\n"), "{difference}");
        assert!(!difference.contains("put a 1"), "{difference}");
    }

    /// Every script needs a title, because [`crate::list`] shows it.
    #[test]
    fn every_script_has_a_title_and_a_transcript() {
        let home = Path::new(env!("CARGO_MANIFEST_DIR"));
        for entry in std::fs::read_dir(home.join("../golden")).unwrap() {
            let file = entry.unwrap().path();
            let script = std::fs::read_to_string(&file).unwrap();
            let whole = script.starts_with("# ") && script.contains("\n---\n");
            assert!(whole, "{}", file.display());
        }
    }

    #[test]
    fn invalid_line_is_reported() {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let told = |script: &str| {
            let dir = tempfile::tempdir().unwrap();
            let mut runner = ScriptRunner::new(runtime.handle().clone(), dir.path().join("data"));
            goldenscript::generate(&mut runner, script)
                .unwrap_err()
                .to_string()
        };
        for (script, error) in [
            ("\nfly away\n---\n", "'fly' failed at line 2"),
            ("fly\n---\n", "there is no command \"fly\""),
            ("start members=3\n---\n", "start does not know members="),
            ("put a 1\n---\n", "put is asked of a member"),
            ("leader: put a\n---\n", "put: the value is missing"),
            ("cut leader\n---\n", "no cluster yet"),
            ("wait happiness\n---\n", "\"happiness\" is none of"),
        ] {
            let said = told(script);
            assert!(said.contains(error), "{said}");
        }
    }
}
