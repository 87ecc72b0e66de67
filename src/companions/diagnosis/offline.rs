//! Finds out from its data directory why a member doesn't answer. Changes nothing.

use super::runs::{self, Run};
use super::verdict::Finding;
use anyhow::{Context, bail};
use quorate_base::env::{Disk, directory};
use quorate_base::layout::Layout;
use quorate_base::telemetry::time_text;
use quorate_directory::data_dir::{Contents, may_be_data, mixture, read_identity};
use quorate_raft::{Survey, check_formats};
use std::path::Path;
use std::sync::Arc;

const READ_LOG: &str = "Read the end of its log, and ask the other members with --endpoints.";

/// Returns at least one finding, with the likeliest cause first. Blocks.
pub fn examine(data_dir: &Path, disk: &Arc<dyn Disk>) -> Vec<Finding> {
    if let Err(error) = disk.list(data_dir) {
        return vec![Finding::critical(
            "data-dir-unusable",
            "The data directory can't be read.",
            format!("{}: {error}.", data_dir.display()),
            "Check the path, and run this as the member's user. If the member never created the directory, read its log.",
        )];
    }
    let last = runs::read(data_dir, disk.as_ref()).pop();
    if directory::is_locked(data_dir) {
        return vec![running(last.as_ref())];
    }
    // A member that is embedded in another program locks only this file, and keeps no record of its runs.
    if directory::is_locked(&Layout::Lock.under(data_dir)) {
        return vec![running(None)];
    }
    let has_failed = last.as_ref().is_some_and(|it| it.has_failed);
    let (contents, unusable) = match check_files(data_dir, disk, !has_failed) {
        Ok(contents) => (contents, None),
        Err(error) => ("", Some(format!("{error:#}"))),
    };
    let mut findings = vec![stopped(last.as_ref(), contents)];
    if let Some(error) = unusable.filter(|it| !findings[0].evidence.contains(it.as_str())) {
        let unusable = Finding::critical(
            "data-dir-unusable",
            "The data directory can't be used as it is.",
            sentence(&error),
            "Keep a copy of it. A starting member repairs damaged files from the other members. If there are none, use \
             `quorate snapshot rescue`.",
        );
        findings.insert(usize::from(has_failed), unusable);
    }
    findings
}

/// Describes what the directory holds, or fails with what is wrong. `verifies` makes it read every byte.
fn check_files(
    data_dir: &Path,
    disk: &Arc<dyn Disk>,
    verifies: bool,
) -> anyhow::Result<&'static str> {
    let member_dir = data_dir.join(Layout::Member);
    if let Ok(Some(identity)) = read_identity(disk.as_ref(), &member_dir)
        && let Some(found) = mixture(disk.as_ref(), &member_dir, &identity)
    {
        bail!("two data directories were mixed: it has {found}");
    }
    match Contents::of(data_dir, disk.as_ref())? {
        Contents::Member { .. } => {}
        Contents::Etcd => return Ok("The directory holds etcd's data."),
        Contents::Restored(_) => return Ok("The directory holds a restored backup."),
        Contents::UnfinishedRestore => return Ok("The directory holds an unfinished restore."),
        Contents::Nothing { incarnation } => {
            let names = disk.list(&member_dir).unwrap_or_default();
            if incarnation == 0 && names.iter().any(|it| may_be_data(it)) {
                bail!("{} has data, but no identity file", member_dir.display());
            }
            return Ok("No member has completed its first start in this directory.");
        }
    }
    check_formats(&member_dir, disk).context("this version cannot read it")?;
    let identity = read_identity(disk.as_ref(), &member_dir)?;
    if let Some(damage) = identity.and_then(|it| it.lost.or(it.damage)) {
        bail!("{damage}");
    }
    if !verifies {
        return Ok("");
    }
    match Survey::of(&member_dir, disk, false)?.damage() {
        Some(damage) => bail!("{damage}"),
        None => Ok("Its log and its state are intact."),
    }
}

fn running(last: Option<&Run>) -> Finding {
    match last.filter(|it| it.ended_ms.is_none() && !it.text.is_empty()) {
        Some(run) => Finding::critical(
            "starting",
            "The member is running, but hasn't finished starting.",
            format!(
                "It started at {}. Its stage is: {}",
                time_text(run.started_ms),
                sentence(&run.text)
            ),
            "Provide what it is waiting for. If the stage keeps changing, wait.",
        ),
        None => Finding::critical(
            "no-response",
            "The member is running, but doesn't answer on its admin socket.",
            "It may be paused, starting or stopping.".to_owned(),
            READ_LOG,
        ),
    }
}

fn stopped(last: Option<&Run>, contents: &str) -> Finding {
    let Some(run) = last else {
        let evidence = format!("There is no record of its last start. {contents}");
        return Finding::critical(
            "not-running",
            "The member isn't running.",
            evidence,
            READ_LOG,
        );
    };
    let (started, text) = (time_text(run.started_ms), sentence(&run.text));
    let stage = match run.text.is_empty() {
        true => String::new(),
        false => format!(" Its last stage was: {text}"),
    };
    let (headline, evidence, next) = match run.ended_ms.map(time_text) {
        Some(ended) if run.has_failed => (
            if run.has_served {
                "The member stopped with an error."
            } else {
                "The member failed to start."
            },
            format!("It exited at {ended}: {text}"),
            "Fix that error, and start the member again.",
        ),
        Some(ended) => (
            "The member was stopped by a signal.",
            format!("It shut down at {ended}.{stage}"),
            "Start it. If you already have, read its log, and check that it can write to this directory.",
        ),
        None => (
            "The member was killed, or it crashed.",
            format!("It started at {started}, and never recorded an exit.{stage}"),
            "Check the kernel log for an out-of-memory kill or a reboot, and read the end of the member's log.",
        ),
    };
    Finding::critical(
        "not-running",
        headline,
        format!("{evidence} {contents}"),
        next,
    )
}

fn sentence(text: &str) -> String {
    format!("{}.", text.trim_end_matches('.'))
}
