//! `quorate archive list` and `verify`, and the part of `snapshot restore` that reads an archive.
#![allow(
    rustdoc::broken_intra_doc_links,
    reason = "some comments are help texts"
)]

use super::go;
use super::invocation::{in_session, runtime};
use super::options::{Global, Moment, parse, with_environment};
use super::outcome::{Done, Failure};
use super::print::counted;
use super::session::Session;
use super::signal::Signals;
use super::usage;
use super::verify;
use crate::archive::{Bucket, BucketError, CLOCK_SLACK_MS, Goal, Line};
use crate::config::{BucketUrl, Config};
use crate::env::Env;
use crate::start::from_archive::{self, Reached};
use crate::start::restore::{Made, make};
use crate::telemetry::time_text;
use crate::types::Revision;
use clap::{Args, Parser, Subcommand};
use std::ffi::OsString;
use std::process::ExitCode;

const ABOUT: &str = "Inspects and tests the archive that `serve --archive` writes";

#[derive(Parser)]
#[command(name = "quorate archive", about = ABOUT, arg_required_else_help = true)]
struct ArchiveOptions {
    #[command(flatten)]
    global: Global,
    #[command(subcommand)]
    command: ArchiveCommand,
}

#[derive(Subcommand)]
enum ArchiveCommand {
    /// Shows which moments can be restored
    List(Source),
    /// Restores the newest moment into a temporary directory, and checks it
    ///
    /// If you pass --endpoints, it also compares the result with the running cluster. The outcome is saved in the bucket, where members
    /// read it. Exits with 0 if the restore is proven, 1 if it cannot be tried now, and 2 if the archive is damaged.
    Verify(Source),
}

#[derive(Args)]
struct Source {
    /// The members' --archive, such as s3://BUCKET/PREFIX
    #[arg(env = "QUORATE_ARCHIVE")]
    url: BucketUrl,
    #[command(flatten)]
    access: Access,
}

#[derive(Args)]
pub(super) struct Access {
    /// Use only this line of the archive, as `archive list` names it
    #[arg(long)]
    line: Option<Line>,
    /// Get the bucket's credentials from the cloud's instance metadata service [env: QUORATE_ARCHIVE_MACHINE_ROLE]
    #[arg(long)]
    archive_machine_role: bool,
}

/// The flags of `snapshot restore` that apply only to an archive.
#[derive(Args)]
#[command(next_help_heading = "Restoring from an archive")]
pub(super) struct RestoreFlags {
    /// A revision, or a time such as 14:05:30 (local), 10m (ago) or 2006-01-02T15:04:05Z [default: the newest]
    #[arg(long, value_name = "REVISION|TIME")]
    at: Option<Moment>,
    /// Stop after this log entry; a restore prints it for the other members
    #[arg(long, value_name = "INDEX", conflicts_with = "at")]
    entry: Option<u64>,
    #[command(flatten)]
    access: Access,
}

/// For man pages and completions.
pub(super) fn described() -> clap::Command {
    ArchiveCommand::augment_subcommands(clap::Command::new("archive")).about(ABOUT)
}

/// `arguments` are the words after `archive`.
pub fn run(arguments: &[OsString], env: &Env) -> ExitCode {
    let mut words = with_environment(arguments, |name| std::env::var_os(name));
    words[0] = "quorate archive".into();
    let has_endpoints = words
        .iter()
        .any(|word| word.as_encoded_bytes().starts_with(b"--endpoints"));
    let ArchiveOptions { global, command } = match parse(words) {
        Ok(options) => options,
        Err(error) => return usage::report(&error),
    };
    let work = async |session: &Session| {
        let (ArchiveCommand::List(source) | ArchiveCommand::Verify(source)) = &command;
        let bucket = source.access.open(&source.url, env)?;
        let line = source.access.line;
        match command {
            ArchiveCommand::List(_) => list(&bucket, line).await.map_err(unreadable),
            ArchiveCommand::Verify(_) => {
                // Dropping the proof removes its temporary directory, which has the cluster's secrets.
                let mut signals = Signals::listen()?;
                tokio::select! {
                    done = Box::pin(verify::run(&bucket, line, has_endpoints.then_some(session), env)) => done,
                    () = signals.next() => Err(Failure::error("interrupted")),
                }
            }
        }
    };
    in_session(env, global, false, "", work)
}

fn unreadable(error: BucketError) -> Failure {
    Failure::error(from_archive::RestoreError::from(error).to_string())
}

impl Access {
    /// An empty variable is an unset one, as for `serve`.
    fn uses_machine_role(&self) -> bool {
        let variable = std::env::var("QUORATE_ARCHIVE_MACHINE_ROLE").unwrap_or_default();
        self.archive_machine_role || go::parse_bool(&variable) == Ok(true)
    }

    fn open(&self, url: &BucketUrl, env: &Env) -> Result<Bucket, Failure> {
        Bucket::open(url, self.uses_machine_role(), env)
            .map_err(|error| Failure::error(format!("{error:#}")))
    }
}

async fn list(bucket: &Bucket, wanted: Option<Line>) -> Result<Done, BucketError> {
    let (mut text, mut previous) = (String::new(), None);
    for line in bucket
        .lines()
        .await?
        .into_iter()
        .filter(|it| wanted.is_none_or(|wanted| wanted == *it))
    {
        let survey = bucket.survey(line).await?;
        let size = go::size(survey.bytes.try_into().unwrap_or(i64::MAX));
        let (bases, objects) = (
            counted(survey.bases, "base"),
            counted(survey.objects, "object"),
        );
        text += &format!("line {line}: {bases}, {objects}, {size}\n");
        for stretch in &survey.stretches {
            if let Some(end) = previous
                .replace(stretch.to)
                .filter(|end| end.unix_ms < stretch.from.unix_ms)
            {
                text += &format!("  GAP         {end} to {}\n", stretch.from);
            }
            text += &format!("  restorable  {} to {}\n", stretch.from, stretch.to);
        }
        match (survey.stretches.last(), survey.end) {
            (None, _) => text += "  not restorable: it has no complete base\n",
            (Some(last), Some(end)) if end.index > last.to.index => {
                text += &format!("  GAP         {} to {end}\n", last.to);
            }
            _ => {}
        }
        text += &match bucket.proofs(line).await?.last() {
            Some((time, true)) => format!("  proven      {}\n", time_text(*time)),
            Some((time, false)) => format!("  PROOF FAILED {}\n", time_text(*time)),
            None => "  never proven: run `quorate archive verify`\n".to_owned(),
        };
    }
    Ok(match text.is_empty() {
        true => Done::failed(Failure::error(format!(
            "there is no archive at {}",
            bucket.url
        ))),
        false => Done::text(text),
    })
}

impl RestoreFlags {
    pub(super) fn is_any_set(&self) -> bool {
        self.at.is_some() || self.entry.is_some() || self.access.line.is_some()
    }

    /// Makes a founder's data directory, and says which moment it has.
    pub(super) fn restore(
        &self,
        url: &BucketUrl,
        config: &Config,
        bump: Revision,
        env: &Env,
    ) -> anyhow::Result<Made<String>> {
        let goal = match (self.at, self.entry) {
            (Some(Moment::Revision(revision)), _) => Goal::Revision(revision),
            (Some(Moment::Time(time)), _) => {
                let now = env.clock.unix_ms();
                let time = time.unix_ms(now);
                anyhow::ensure!(
                    time <= now + CLOCK_SLACK_MS,
                    "{} is in the future",
                    time_text(time)
                );
                Goal::Time(time)
            }
            (None, Some(index)) => Goal::Entry(index),
            (None, None) => Goal::Newest,
        };
        let runtime = runtime()?;
        let bucket = Bucket::open(url, self.access.uses_machine_role(), env)?;
        let line = runtime.block_on(from_archive::choose_line(&bucket, self.access.line, goal))?;
        let fill =
            |state: &_| Ok(runtime.block_on(from_archive::fill(&bucket, line, goal, state, env))?);
        let made = make(config, bump, env, fill)?;
        let mut text = report(goal, &made.what);
        if self.access.line.is_none() && goal == Goal::Newest {
            // The data directory is complete, so a failure here must not fail the restore.
            text += &runtime
                .block_on(richer_line(&bucket, &made.what))
                .unwrap_or_default();
        }
        Ok(made.map(|_| text))
    }
}

/// Members that lost their disks can restart empty, and then the newest line is empty too.
async fn richer_line(bucket: &Bucket, reached: &Reached) -> anyhow::Result<String> {
    let lines = bucket.lines().await?;
    let Some(&earlier) = lines.range(..reached.line).next_back() else {
        return Ok(String::new());
    };
    let span = bucket
        .span(earlier)
        .await?
        .filter(|span| span.to.revision > reached.point.revision);
    Ok(span.map_or_else(String::new, |span| {
        format!(
            "warning: the previous line got further, to {}. If the cluster has since restarted empty, restore with --line {earlier}\n",
            span.to
        )
    }))
}

fn report(goal: Goal, reached: &Reached) -> String {
    let Reached { line, point, .. } = reached;
    let mut text = match goal {
        Goal::Newest | Goal::Time(_) => format!("{goal} is revision {}", point.revision),
        Goal::Revision(_) | Goal::Entry(_) => format!("this is revision {}", point.revision),
    };
    text += &match goal {
        Goal::Newest | Goal::Time(_) => format!(", as of {}", time_text(point.unix_ms)),
        Goal::Revision(_) | Goal::Entry(_) => {
            format!(", as of {} or shortly after", time_text(point.unix_ms))
        }
    };
    if !reached.noted_by.is_empty() {
        text += &format!(" on {}'s clock", reached.noted_by.escape_debug());
    }
    match (reached.next, goal) {
        (Some(next), _) => {
            text += &format!(
                "; by {} the cluster was at revision {}",
                time_text(next.unix_ms),
                next.revision
            );
        }
        (None, Goal::Time(time)) if !reached.has_more && time > point.unix_ms => {
            text += "; the archive has nothing later";
        }
        _ => {}
    }
    text += &format!(
        "\nthe state matched the cluster's at {}\n",
        counted(reached.marks, "checkpoint")
    );
    for damage in &reached.damage {
        text += &format!("warning: skipped {damage}\n");
    }
    let exact = match reached.exact {
        Goal::Revision(revision) => format!("--at {revision}"),
        _ => format!("--entry {}", point.index),
    };
    text + &format!("restore the other members to the same state with: --line {line} {exact}\n")
}
