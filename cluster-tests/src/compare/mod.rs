//! The same to Quorate and to a real etcd, and what each makes of it compared.
//!
//! | part, and command | what is sent |
//! |---|---|
//! | [`differential`] | random gRPC requests and watches |
//! | [`gateway`] | the HTTP requests of a list |
//! | [`traps`] | answers that surprise, and stories of members |
//! | [`ctl`] | command lines, to `quorate` and to `etcdctl` |
//!
//! | what they share | |
//! |---|---|
//! | [`lockstep`] | the runner: tells both the same, compares, and shows the difference |
//! | [`call`], [`step`], [`watch`] | what can be sent, and answers without ids and times |
//! | [`exceptions`] | where etcd may differ, or must not be asked, each with its reason; its version |
//! | [`members`] | the clusters, and which member is up to date |
//! | `requests` | short ways to write them by hand |

pub mod call;
pub mod ctl;
pub mod differential;
pub mod exceptions;
pub mod gateway;
pub mod lockstep;
pub mod members;
pub(crate) mod requests;
pub mod step;
mod ties;
pub mod traps;
pub mod watch;

use anyhow::{Context, Result};
use std::fmt;
use std::path::Path;

/// Two answers, or two streams, that are not the same; in words. Anything else that goes wrong is
/// trouble with the clusters, and nothing that a shorter run would show.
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
        return Err($crate::compare::Difference(format!($($text)*)).into())
    };
}
use differ;

/// Both answers as one text: what only etcd says, `-`, and what only the other store says, `+`.
fn difference(theirs: &impl fmt::Debug, ours: &impl fmt::Debug) -> String {
    let (theirs, ours) = (format!("{theirs:#?}\n"), format!("{ours:#?}\n"));
    let lines = similar::TextDiff::from_lines(&theirs, &ours);
    lines.unified_diff().header("etcd", "store").to_string()
}

/// Turns an `Unimplemented` response into an error, which findings count as "not asked".
fn unimplemented(answer: &call::Answer) -> Result<()> {
    match answer {
        call::Answer::Error(tonic::Code::Unimplemented, text) => {
            Err(tonic::Status::unimplemented(text).into())
        }
        call::Answer::Several(answers) => answers.iter().try_for_each(unimplemented),
        _ => Ok(()),
    }
}

/// In hexadecimal. By coreutils, so that it shares no code with Quorate.
pub(crate) fn sha256(file: &Path) -> Result<String> {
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

/// Removes what a run left, if there is any.
pub(crate) fn erase(dir: &Path) -> Result<()> {
    if dir.exists() {
        std::fs::remove_dir_all(dir).with_context(|| format!("erase {}", dir.display()))?;
    }
    Ok(())
}

/// Puts a `*` in the place of what follows each `before` and is of such characters.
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
