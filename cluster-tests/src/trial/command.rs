//! The command line of a trial, the order of its parts, and its exit status.

use super::verdict::{Identity, Judgment};
use super::{Subject, crashes, faults, features};
use anyhow::{Context as _, Result, ensure};
use lab_comparisons::differential::any_store;
use lab_comparisons::{erase, sha256, traps};
use lab_judges::feature::Feature;
use lab_judges::judge::finding::Finding;
use lab_judges::record::recording::Recording;
use lab_judges::report::tree;
use lab_judges::report::verdict::Overall;
use lab_judges::report::verdict::first_things;
use lab_runs::cluster::store::{PLACEHOLDERS, Store, shell_line};
use std::path::{Path, PathBuf};

/// A marker file that shows that we created the directory. It is required because parts of the directory get deleted.
const MARK: &str = ".quorate-lab";

/// The exit status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    Kept = 0,
    Broken = 1,
    Usage = 2,
    Inconclusive = 3,
    NotStarted = 4,
}

impl Exit {
    /// The status for the error of any command except `judge`.
    pub fn of(error: &anyhow::Error) -> Self {
        match error.is::<lab_runs::partition::Inconclusive>() {
            true => Self::Inconclusive,
            false => Self::Broken,
        }
    }
}

/// The command-line arguments of `quorate-lab judge`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = after_help())]
pub struct Arguments {
    /// How many members [default: 3 if the command has {cluster} or no placeholders, otherwise 1]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=9))]
    members: Option<u8>,
    /// Features that must exist, such as leases,users (see `quorate-lab list`)
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        hide_possible_values = true,
        value_name = "FEATURES"
    )]
    require: Vec<Feature>,
    /// Run only these parts (features, traps, comparison, crashes, faults) or single checks, such as trap-15 or
    /// crash-compaction
    #[arg(long, value_delimiter = ',', value_name = "PARTS")]
    only: Vec<String>,
    /// The command that starts a real etcd, such as `etcd`. It gets the same tests, and its responses to random
    /// requests are compared with the store's
    #[arg(long, value_name = "COMMAND")]
    control: Option<String>,
    /// Where the report goes [default: judged-SEED]
    #[arg(long, value_name = "DIR")]
    report: Option<PathBuf>,
    /// The random seed, to repeat an earlier run's faults and requests [default: random]
    #[arg(long)]
    seed: Option<u64>,
    /// How many clusters run at a time
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u8).range(1..))]
    jobs: u8,
    #[command(flatten)]
    crashes: crashes::Arguments,
    #[command(flatten)]
    faults: faults::Arguments,
    /// The command that starts one member, with placeholders
    #[arg(last = true, required = true)]
    command: Vec<String>,
}

fn after_help() -> String {
    let placeholders = PLACEHOLDERS
        .iter()
        .map(|(name, help, _)| format!("  {name:<17} {help}\n"));
    format!(
        "Placeholders:\n{}  A command without placeholders gets etcd's flags for all of these.

Examples:
  quorate-lab judge -- ./my-store --data {{data}} --listen {{client}}
  quorate-lab judge -- env STORE_FILE={{data}}/db STORE_PORT={{port}} ./my-store
  quorate-lab judge --control etcd --require leases,users -- quorate serve

Exit status:
  0  every check that ran has passed          3  nothing was broken, but the trial is not conclusive
  1  a promise was broken                     4  the store did not start
  2  wrong usage",
        placeholders.collect::<String>()
    )
}

/// This program's command line, with the seed.
pub(super) fn again(seed: u64) -> String {
    let mut words: Vec<String> = std::env::args().skip(1).collect();
    let mut own = words.iter().take_while(|word| *word != "--");
    if !own.any(|word| word.starts_with("--seed")) {
        let at = words.len().min(1);
        words.insert(at, format!("--seed={seed}"));
    }
    format!("quorate-lab {}", shell_line(&words))
}

/// An error, with the exit status that it causes.
pub type Failure = (Exit, anyhow::Error);

impl Arguments {
    fn wants(&self, part: &str, check: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|it| it == part || it == check)
    }

    fn subject(&self, command: Vec<String>, dir: PathBuf, seed: u64) -> Result<Subject> {
        let store = Store::command(command)?;
        let members = self
            .members
            .map_or(if store.has_peers() { 3 } else { 1 }, usize::from);
        ensure!(
            members == 1 || store.has_peers(),
            "several members need {{cluster}} in the command, or {{peer}} and {{id}}"
        );
        self.faults.schedule(members, seed)?;
        Ok(Subject {
            jobs: if store.ignores_host() {
                1
            } else {
                self.jobs.into()
            },
            store,
            members,
            lacks: Vec::new(),
            dir,
            seed,
        })
    }

    /// The store under test, and the etcd that serves as its control, if any.
    fn subjects(&self, dir: &Path, seed: u64) -> Result<(Subject, Option<Subject>)> {
        let parts = ["features", "traps", "comparison", "crashes", "faults"];
        for name in self.only.iter().map(String::as_str) {
            let is_known =
                parts.contains(&name) || crashes::names().contains(&name) || traps::is_name(name);
            ensure!(
                is_known,
                "--only: {name} is not a part or a check; use {}, trap-N, {}",
                parts.join(", "),
                crashes::names().join(", ")
            );
        }
        let is_empty = dir
            .read_dir()
            .map_or(true, |mut files| files.next().is_none());
        ensure!(
            is_empty || dir.join(MARK).exists(),
            "{} is not empty, and not an earlier report",
            dir.display()
        );
        let subject = self.subject(self.command.clone(), dir.join("members"), seed)?;
        let control = self.control.as_ref().map(|command| {
            let words = command.split_whitespace().map(str::to_owned).collect();
            let control = self.subject(words, dir.join("control/members"), seed)?;
            control.store.binary()?;
            let members = subject.members;
            anyhow::Ok(Subject { members, ..control })
        });
        let control = control.transpose().context("--control")?;
        let marked = std::fs::create_dir_all(dir).and_then(|()| std::fs::write(dir.join(MARK), ""));
        marked.with_context(|| format!("cannot write to {}", dir.display()))?;
        Ok((subject, control))
    }
}

/// Judges the store, prints the findings as they come, and writes the report.
pub async fn run(arguments: &Arguments) -> Result<Exit, Failure> {
    let seed = arguments
        .seed
        .unwrap_or_else(|| rand::random_range(0..1_000_000));
    let dir = arguments
        .report
        .clone()
        .unwrap_or_else(|| format!("judged-{seed}").into());
    let (subject, control) = arguments
        .subjects(&dir, seed)
        .map_err(|error| (Exit::Usage, error))?;
    let reference = control.as_ref().map(|it| it.store.clone());
    let judgment = Box::pin(judge(subject, arguments, reference.as_ref(), &dir)).await?;
    let mut of_control = None;
    if let Some(control) = control {
        println!("\nThe control:");
        let judged = Box::pin(judge(
            control,
            arguments,
            reference.as_ref(),
            &dir.join("control"),
        ))
        .await;
        // The store's verdict is valid even if the control fails.
        of_control = judged
            .inspect_err(|(_, error)| println!("no control: {error:#}"))
            .ok();
    }
    conclude(&judgment, of_control.as_ref(), &again(seed), &dir)
        .map_err(|error| (Exit::Inconclusive, error))
}

async fn judge(
    mut subject: Subject,
    arguments: &Arguments,
    reference: Option<&Store>,
    report: &Path,
) -> Result<Judgment, Failure> {
    let not_started =
        |error: anyhow::Error| (Exit::NotStarted, error.context("the store did not start"));
    let inconclusive = |error| (Exit::Inconclusive, error);
    let binary = subject.store.binary().map_err(not_started)?;
    println!(
        "Starting {}, and waiting up to 60 s for it to answer a read",
        subject.store
    );
    let answers = Box::pin(features::ask(&mut subject, &arguments.require))
        .await
        .map_err(not_started)?;
    let store = &subject.store;
    let mut judgment = Judgment {
        identity: Identity {
            name: store.name(),
            version: answers.version,
            sha256: sha256(&binary).unwrap_or_default(),
            command: store.to_string(),
            added_flags: store.has_etcds_flags(),
            members: subject.members,
        },
        findings: answers.findings,
        run: None,
    };
    print!("\nFeatures\n{}", tree::features(&judgment.findings));
    let mut heading = "";
    let mut show = |part, finding: Finding| {
        if std::mem::replace(&mut heading, part) != part {
            println!("\n{part}");
        }
        print!("{}", tree::check(&finding));
        judgment.findings.push(finding);
    };
    let wanted = |name: &str| arguments.wants("traps", name);
    Box::pin(traps::findings(&subject, wanted, |it| {
        show("Traps of the API", it);
    }))
    .await;
    if arguments.wants("comparison", "") {
        Box::pin(any_store::findings(&subject, reference, |it| {
            show("Comparison with etcd", it);
        }))
        .await;
    }
    let wanted = |name: &str| arguments.wants("crashes", name);
    let crashed = |it| show("Crashes at each system call", it);
    Box::pin(crashes::findings(
        &subject,
        &arguments.crashes,
        wanted,
        crashed,
    ))
    .await;
    if arguments.wants("faults", "") {
        println!("\nFaults under load");
        let ran = Box::pin(faults::run(&subject, &arguments.faults, report)).await;
        let (findings, run) = ran.map_err(inconclusive)?;
        print!("{}", tree::causes(&findings));
        judgment.findings.extend(findings);
        judgment.run = run;
    }
    if judgment.overall() == Overall::Passed {
        erase(&subject.dir).map_err(inconclusive)?;
    }
    Ok(judgment)
}

fn conclude(
    judgment: &Judgment,
    control: Option<&Judgment>,
    again: &str,
    dir: &Path,
) -> Result<Exit> {
    let page = judgment.report(control, again.to_owned()).write(dir)?;
    let about = judgment
        .run
        .as_ref()
        .map(|it| it.about.clone())
        .unwrap_or_default();
    println!("\n{}", first_things(&judgment.findings, &about));
    println!("{}", judgment.sentence());
    if let Some(control) = control {
        println!("control: {}", control.sentence());
    }
    println!("again:   {again}\nreport:  {}", page.display());
    Ok(match judgment.overall() {
        Overall::Passed => Exit::Kept,
        Overall::Failed => {
            println!("If this is not your store, show the report to its makers first.");
            Exit::Broken
        }
        Overall::Undecided | Overall::Vacuous | Overall::Troubled => Exit::Inconclusive,
    })
}

/// Judges the recording of a run with faults again.
pub fn check(dir: &Path) -> Result<Exit, Failure> {
    let hint = || {
        format!(
            "{} is not a recording; those are a report's faults-SEED directories",
            dir.display()
        )
    };
    let recording = Recording::load(dir)
        .with_context(hint)
        .map_err(|error| (Exit::Usage, error))?;
    let about = recording.about.clone();
    let judgment = Judgment {
        identity: Identity {
            name: about.server,
            members: about.nodes,
            ..Identity::default()
        },
        findings: faults::findings(&recording),
        run: Some(recording),
    };
    print!("{}", tree::causes(&judgment.findings));
    conclude(&judgment, None, &about.command, dir).map_err(|error| (Exit::Inconclusive, error))
}
