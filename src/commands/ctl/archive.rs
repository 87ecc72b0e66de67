//! The options of `quorate archive`, and the part of `snapshot restore` that reads an archive.
#![allow(
    rustdoc::broken_intra_doc_links,
    reason = "some comments are help texts"
)]

use super::archive_base;
use super::archive_list::{self, Row};
use super::archive_progress::Meter;
use super::invocation::{in_session, runtime};
use super::options::{Access, Global, KeyFile, Moment, parse, with_environment};
use super::outcome::{Done, Failure};
use super::print::counted;
use super::restore_revision::{Asked, Chosen};
use super::session::Session;
use super::signal::Signals;
use super::usage;
use super::verify;
use clap::{Args, Parser, Subcommand};
use quorate_archive::descent::{self, Timeline};
use quorate_archive::notices::Notice;
use quorate_archive::{ArchiveLine, Bucket, Goal, choice};
use quorate_base::config::{BucketUrl, Config, check_peer_urls};
use quorate_base::env::{Env, private};
use quorate_base::telemetry::time_text;
use quorate_base::tls::KeptRevocations;
use quorate_base::types::Revision;
use quorate_directory::from_archive::{self, Reached, RestoreError};
use quorate_directory::restore::{Made, make_with_bump};
use serde_json::json;
use std::ffi::OsString;
use std::path::Path;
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
    /// If you pass --endpoints, it compares the result with the running cluster. Otherwise the leader must confirm through the bucket
    /// that the archive has its newest writes. The outcome is saved in the bucket, where members read it. Exits with 0 if the restore
    /// is proven, 1 if it cannot be tried now, 2 if the archive is damaged, and 6 if the restore works but the proof is incomplete.
    Verify {
        #[command(flatten)]
        source: Source,
        #[command(flatten)]
        key: KeyFile,
    },
    /// Asks the leader to upload a new base, and waits for it
    ///
    /// The request goes through the bucket, so this needs no access to the cluster. It fails if no base has arrived after ten minutes,
    /// or after --command-timeout.
    Base(Source),
    /// Lets an automatic restore continue without a replica whose machine is gone for good
    ///
    /// The waiting members print this command. It holds only for this restore. If the replica is in fact running with other
    /// members that the archive doesn't know, their cluster keeps serving beside the restored one.
    Forget {
        #[command(flatten)]
        source: Source,
        /// The replica's peer URL
        #[arg(long, value_name = "URL")]
        peer_url: String,
    },
}

#[derive(Args)]
struct Source {
    /// The members' --archive, such as s3://BUCKET/PREFIX
    #[arg(env = "QUORATE_ARCHIVE")]
    url: BucketUrl,
    #[command(flatten)]
    access: Access,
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
    #[command(flatten)]
    key: KeyFile,
}

/// The clap definition of `archive`, for man pages and shell completions.
pub(super) fn described() -> clap::Command {
    ArchiveCommand::augment_subcommands(clap::Command::new("archive")).about(ABOUT)
}

/// `arguments` are the words after `archive`.
pub fn run(arguments: &[OsString], env: &Env) -> ExitCode {
    private::restrict_umask();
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
        let unusable = |error: anyhow::Error| Failure::error(format!("{error:#}"));
        let (ArchiveCommand::List(source)
        | ArchiveCommand::Verify { source, .. }
        | ArchiveCommand::Forget { source, .. }
        | ArchiveCommand::Base(source)) = &command;
        let bucket = source.access.open(&source.url, env).map_err(unusable)?;
        let line = source.access.line;
        match &command {
            ArchiveCommand::List(_) => {
                list(&bucket, line, session.global.write_out == "json").await
            }
            ArchiveCommand::Verify { key, .. } => {
                key.give_to(&bucket, env).map_err(unusable)?;
                let bucket = bucket.patient();
                // Catch signals, so that an interrupted verification is dropped normally. That removes its temporary
                // directory, which contains the cluster's secrets.
                let mut signals = Signals::listen()?;
                tokio::select! {
                    done = Box::pin(verify::run(&bucket, line, session, has_endpoints, env)) => done,
                    () = signals.next() => Err(Failure::error("interrupted")),
                }
            }
            ArchiveCommand::Base(_) => {
                let limit = session.global.command_timeout;
                let text = archive_base::run(&bucket.patient(), line, limit, env).await;
                text.map(Done::text).map_err(|error| failure(&error))
            }
            ArchiveCommand::Forget { peer_url, .. } => {
                let text = Box::pin(forget(&bucket, line, peer_url)).await;
                text.map(Done::text).map_err(unusable)
            }
        }
    };
    in_session(env, global, false, "", work)
}

fn failure(error: &RestoreError) -> Failure {
    Failure::error(error.to_string())
}

async fn forget(
    bucket: &Bucket,
    wanted: Option<ArchiveLine>,
    peer_url: &str,
) -> anyhow::Result<String> {
    let urls = check_peer_urls(&[peer_url.to_owned()]).unwrap_or_default();
    let [peer_url] = &urls[..] else {
        anyhow::bail!("invalid peer URL {peer_url:?}: use the one in the waiting members' log");
    };
    let line = from_archive::choose_line(bucket, wanted, Goal::Newest).await?;
    let Some(span) = bucket.span(line).await? else {
        anyhow::bail!("timeline {line} has no base");
    };
    let (timeline, end) = (&line.to_string(), span.to.index);
    bucket
        .set_notice(
            Notice::Gone {
                peer_url,
                timeline,
                end,
            },
            true,
        )
        .await?;
    Ok(format!(
        "A restore of timeline {line} at entry {end} won't wait for a replica at {peer_url}. The members' logs show what happens next.\n"
    ))
}

async fn list(
    bucket: &Bucket,
    wanted: Option<ArchiveLine>,
    is_json: bool,
) -> Result<Done, Failure> {
    let rows = archive_list::read(bucket, wanted).await;
    let rows = rows.map_err(|error| failure(&error.into()))?;
    if rows.is_empty() {
        return Err(Failure::error(format!(
            "there is no archive at {}",
            bucket.url
        )));
    }
    Ok(Done::text(match is_json {
        true => {
            let lines = Vec::from_iter(rows.iter().map(Row::json));
            format!("{}\n", json!({"lines": lines}))
        }
        false => String::from_iter(rows.iter().map(Row::text)),
    }))
}

impl RestoreFlags {
    pub(super) fn is_any_set(&self) -> bool {
        self.at.is_some() || self.entry.is_some() || self.access.line.is_some()
    }

    /// Chooses the revision at which a cluster starts after a restore from a snapshot file. `url` is that cluster's
    /// archive.
    pub(super) fn revision_for_file(
        &self,
        url: &BucketUrl,
        config: &Config,
        asked: Asked,
        restored: Revision,
        env: &Env,
    ) -> anyhow::Result<Chosen> {
        let runtime = runtime()?;
        let bucket = self.access.open(url, env)?;
        runtime.block_on(asked.choose(&bucket, config, restored, env.clock.as_ref()))
    }

    /// The revocations in the archive at `url`, which can be newer than a snapshot's.
    pub(super) fn revocations(
        &self,
        url: &BucketUrl,
        env: &Env,
    ) -> anyhow::Result<KeptRevocations> {
        let runtime = runtime()?;
        let bucket = self.access.open(url, env)?;
        Ok(runtime.block_on(bucket.revocations())?)
    }

    /// Creates an initial member's data directory, and reports which moment was restored. It also returns warnings.
    pub(super) fn restore(
        &self,
        url: &BucketUrl,
        config: &Config,
        asked: Asked,
        env: &Env,
    ) -> anyhow::Result<(Made<String>, String)> {
        let goal = match (self.at, self.entry) {
            (Some(moment), _) => moment.in_archive(env.clock.unix_ms())?,
            (None, Some(index)) => Goal::Entry(index),
            (None, None) => Goal::Newest,
        };
        let runtime = runtime()?;
        let bucket = self.access.open(url, env)?.patient();
        self.key.give_to(&bucket, env)?;
        let meter = Meter::start();
        let show = |progress| meter.show(progress);
        let all = runtime.block_on(from_archive::timelines(&bucket, self.access.line))?;
        let line = runtime.block_on(from_archive::choose_among(&bucket, &all, goal))?;
        let warning = match (goal, self.access.line) {
            (Goal::Newest | Goal::Time(_), None) => {
                runtime.block_on(verify::lost_successor(&bucket, line))?
            }
            _ => String::new(),
        };
        let fill = |state: &Path| {
            let fill = from_archive::fill(&bucket, line, goal, state, env, &show);
            Ok(runtime.block_on(fill)?)
        };
        let mut chosen = Chosen::default();
        let bump = |reached: &Reached| {
            let (restored, clock) = (reached.point.revision, env.clock.as_ref());
            chosen = runtime.block_on(asked.choose(&bucket, config, restored, clock))?;
            anyhow::Ok(chosen.bump)
        };
        let made = make_with_bump(config, bump, env, fill)?;
        let made = made.map(|reached| report(goal, &reached, &all, &warning, &chosen.flag));
        Ok((made, chosen.warnings))
    }
}

fn report(goal: Goal, reached: &Reached, all: &[Timeline], warning: &str, flag: &str) -> String {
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
    if !descent::is_inherited(all, *line, point.revision) {
        text += &format!(
            "warning: timeline {line} was replaced, so this state may have changes that a restore undid. The newest \
             moment is in {}\n",
            choice::described(descent::current(all))
        );
    }
    text += warning;
    let exact = match reached.exact {
        Goal::Revision(revision) => format!("--at {revision}"),
        _ => format!("--entry {}", point.index),
    };
    text + &format!(
        "restore the other members to the same state with: --line {line} {exact}{flag}\n"
    )
}
