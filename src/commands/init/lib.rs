//! `quorate init`: writes the certificates and settings of a secure cluster, without using the network.
//! `docs/init.md` describes the result.
//!
//! | file | what |
//! |---|---|
//! | [`options`] [`member`] | the command line; names and addresses |
//! | [`actions`] [`steps`] | what each command does; the instructions that it prints |
//! | [`cluster`] | the folders of members and clients |
//! | [`authority`] [`authorities`] | a CA, and what each certificate contains; both CAs, and their replacement |
//! | [`ledger`] [`lists`] | every certificate that was issued, and whether it is revoked; the revocation lists |
//! | [`settings`] | a member's settings and scripts, and a client's variables |
//! | [`folder`] | writes a folder completely or not at all |
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test may panic"))]
#![allow(
    clippy::disallowed_methods,
    reason = "this command never runs inside a member, so the simulation doesn't have to replace its files"
)]

mod actions;
mod authorities;
mod authority;
mod cluster;
mod folder;
#[cfg(test)]
mod key_tests;
mod ledger;
mod lists;
mod member;
mod options;
#[cfg(test)]
mod revocation_tests;
mod settings;
mod steps;
#[cfg(test)]
mod tests;

pub use actions::run;
pub use options::Options;

use clap::Parser;
use std::ffi::OsString;
use std::io::Write;
use std::process::ExitCode;

/// Runs the command and prints its outcome. `arguments` are the words after `init`.
pub fn main(arguments: &[OsString]) -> ExitCode {
    let words = std::iter::once("quorate init".into()).chain(arguments.iter().cloned());
    let (text, code) = match Options::try_parse_from(words).map(|options| run(&options)) {
        Ok(Ok(steps)) => (steps, 0),
        Ok(Err(error)) => (format!("quorate init: {error:#}\n"), 1),
        Err(usage) => (usage.to_string(), if usage.use_stderr() { 2 } else { 0 }),
    };
    // The files are complete by now, so a closed pipe is not a failure.
    match code {
        0 => std::io::stdout().write_all(text.as_bytes()),
        _ => std::io::stderr().write_all(text.as_bytes()),
    }
    .unwrap_or_default();
    ExitCode::from(code)
}
