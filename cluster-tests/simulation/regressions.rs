//! The saved runs that have found a bug. Runs whose bug is fixed must pass. The other runs are the list of open
//! failures.

use super::args::{Run, RunArgs};
use super::process::{RunOutput, Simulator};
use super::saved::{OpenFailure, SavedRun};
use super::summary::Summary;
use anyhow::{Context as _, Result, ensure};
use futures_util::{StreamExt as _, stream};
use std::path::{Path, PathBuf};

/// Relative to the repository's root.
pub const DIR: &str = "cluster-tests/regressions";

#[derive(Clone, Debug, Default)]
pub struct Regressions(Vec<(PathBuf, SavedRun)>);

impl OpenFailure {
    fn explains(&self, run: &Summary, failure: &str) -> bool {
        run.fault_texts.iter().any(|it| it.contains(&self.needs))
            && self.says.iter().any(|it| failure.contains(it))
    }
}

impl Regressions {
    /// Reads the saved runs in `dir`. A missing directory counts as empty.
    pub fn read(dir: &Path) -> Result<Self> {
        if !dir.exists() {
            return Ok(Self::default());
        }
        let mut runs = Vec::new();
        for entry in dir
            .read_dir()
            .with_context(|| format!("read {}", dir.display()))?
        {
            let file = entry?.path();
            let run = SavedRun::read(&file)?;
            runs.push((file, run));
        }
        runs.sort_by(|a, b| a.0.cmp(&b.0));
        Ok(Self(runs))
    }

    /// The name of an open failure that this run has hit. `None` unless open failures explain everything that went
    /// wrong in the run.
    pub fn known(&self, run: &Summary) -> Option<String> {
        let explaining = |failure: &String| {
            let explains = |open: &OpenFailure| open.explains(run, failure);
            let mut saved = self.0.iter();
            saved.find(|(_, it)| it.open.as_ref().is_some_and(explains))
        };
        let all: Vec<_> = run.failed.iter().map(explaining).collect::<Option<_>>()?;
        Some(all.first()?.0.file_stem()?.to_string_lossy().into_owned())
    }

    /// Replays every run. Returns whether each one passed, or failed only in the way that is on record.
    pub async fn replay(&self, simulator: &Simulator, jobs: usize) -> Result<bool> {
        ensure!(!self.0.is_empty(), "there are no saved runs in {DIR}");
        let runs = self.0.iter().map(|(file, saved)| async move {
            let args = RunArgs {
                schedule: Some(file.clone()),
                ..RunArgs::default()
            };
            let run = Run {
                seed: saved.schedule.seed,
                seconds: saved.schedule.ends_ms.div_ceil(1000),
                wishes: args.words(),
            };
            (
                file,
                saved,
                simulator.run(&run, &RunOutput::default()).await,
            )
        });
        let (mut runs, mut is_well) = (stream::iter(runs).buffered(jobs.max(1)), true);
        while let Some((file, saved, ended)) = runs.next().await {
            let ((summary, _), file) = (ended?, file.display());
            match &saved.open {
                None if summary.passed => println!("passed: {file}"),
                // A run repeats exactly only on the same build, so this pass can be luck.
                Some(_) if summary.passed => println!("open, but passed; is it fixed? {file}"),
                Some(_) if self.known(&summary).is_some() => {
                    println!("still open: {file}: {}", saved.about);
                }
                _ => {
                    is_well = false;
                    println!("FAILED: {file}\n  {}", summary.failed.join("\n  "));
                }
            }
        }
        Ok(is_well)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_saved_run_has_its_settings_and_says_what_it_found() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../..")
            .join(DIR);
        let Regressions(runs) = Regressions::read(&dir).unwrap();
        assert!(!runs.is_empty());
        for (file, run) in runs {
            assert!(run.settings.is_some() && !run.about.is_empty(), "{file:?}");
        }
    }

    #[test]
    fn open_failure_explains_a_run_only_with_its_fault_and_without_other_failures() {
        let open = OpenFailure {
            needs: "sector".to_owned(),
            says: vec!["has ended by itself".to_owned()],
        };
        let saved = SavedRun {
            open: Some(open),
            ..SavedRun::default()
        };
        let list = Regressions(vec![("sector.json".into(), saved)]);
        let explains = |fault: &str, failed: &[&str]| {
            let known = list.known(&Summary {
                fault_texts: [fault.to_owned()].into(),
                failed: failed.iter().map(|it| (*it).to_owned()).collect(),
                ..Summary::default()
            });
            known == Some("sector".to_owned())
        };
        let ended = "n1 has ended by itself";
        assert!(explains("a sector is bad", &[ended]));
        assert!(!explains("a member is killed", &[ended]));
        assert!(!explains("a sector is bad", &[ended, "durability: lost"]));
        assert!(!explains("a sector is bad", &[]));
    }
}
