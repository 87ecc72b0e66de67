//! Sends the same input to Quorate and to a real etcd, and compares the results.
//!
//! | module and command | input |
//! |---|---|
//! | [`differential`] | random gRPC requests and watches |
//! | [`gateway`] | a list of HTTP requests |
//! | [`traps`] | requests with surprising responses, and membership scenarios |
//! | [`ctl`] | command lines, for `quorate` and `etcdctl` |
//!
//! | shared module | contents |
//! |---|---|
//! | [`lockstep`] | the runner: sends each step to both, compares and shows the difference |
//! | [`call`], [`step`], [`watch`] | the steps, and responses with IDs and times masked |
//! | [`exceptions`] | known differences and skipped steps, with reasons, and etcd's version |
//! | [`members`] | the clusters, and which members are up to date |
//! | `requests` | shorthand for writing requests |
#![allow(clippy::print_stdout, reason = "the laboratory talks to a terminal")]
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test may panic"))]

pub mod call;
pub mod ctl;
pub mod differential;
pub mod exceptions;
pub mod gateway;
pub mod lockstep;
pub mod members;
pub mod requests;
pub mod step;
pub mod subject;
mod ties;
pub mod traps;
pub mod watch;

use anyhow::{Context, Result};
use std::fmt;
use std::path::Path;

/// Describes two responses or streams that differ. Only this error triggers shrinking. Any other error is a problem
/// with the clusters, which a replay would not reproduce.
#[derive(Debug)]
pub struct Difference(pub String);

impl fmt::Display for Difference {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl std::error::Error for Difference {}

/// Ends the run with a [`Difference`].
macro_rules! differ {
    ($($text:tt)*) => {
        return Err($crate::Difference(format!($($text)*)).into())
    };
}
use differ;

/// A unified diff of two responses, with `-` for etcd and `+` for the other store.
fn difference(theirs: &impl fmt::Debug, ours: &impl fmt::Debug) -> String {
    let (theirs, ours) = (format!("{theirs:#?}\n"), format!("{ours:#?}\n"));
    let lines = similar::TextDiff::from_lines(&theirs, &ours);
    lines.unified_diff().header("etcd", "store").to_string()
}

/// Turns an `Unimplemented` response into an error, which findings count as skipped.
fn unimplemented(answer: &call::Answer) -> Result<()> {
    match answer {
        call::Answer::Error(tonic::Code::Unimplemented, text) => {
            Err(tonic::Status::unimplemented(text).into())
        }
        call::Answer::Several(answers) => answers.iter().try_for_each(unimplemented),
        _ => Ok(()),
    }
}

/// A file's SHA-256 in hexadecimal. Uses coreutils, so that it shares no code with Quorate.
pub fn sha256(file: &Path) -> Result<String> {
    let mut command = std::process::Command::new("sha256sum");
    let output = command
        .stdin(std::fs::File::open(file)?)
        .output()
        .context("sha256sum")?;
    Ok(String::from_utf8_lossy(&output.stdout)
        .chars()
        .take(64)
        .collect())
}

/// Deletes a run's directory if it exists.
pub fn erase(dir: &Path) -> Result<()> {
    if dir.exists() {
        std::fs::remove_dir_all(dir).with_context(|| format!("erase {}", dir.display()))?;
    }
    Ok(())
}

/// After each occurrence of `before`, replaces the run of characters that match `is_masked` with `*`.
fn masked_after(text: &str, before: &str, is_masked: impl Fn(char) -> bool) -> String {
    let mut parts = text.split(before);
    let mut masked = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        masked += before;
        masked += "*";
        masked += part.trim_start_matches(&is_masked);
    }
    masked
}
