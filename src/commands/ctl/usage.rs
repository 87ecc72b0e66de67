//! Help, and the errors for a command line that cannot be parsed.

use super::options::Options;
use super::options::guide::{SEPARATE, position};
use super::outcome::{Done, Failure};
use super::terminal::own_name;
use clap::CommandFactory;
use clap::error::{ContextKind, ErrorKind};
use quorate_base::config::serve_command;
use std::ffi::OsString;
use std::process::ExitCode;

/// The error for a command such as `serve`, which has its own parser, if it reaches the client's parser because it was
/// abbreviated or came after a flag.
pub(super) fn elsewhere(commands: &str) -> Failure {
    Failure::error(format!(
        "{commands} must be spelled out and come before any flags"
    ))
}

/// Prints the help or the error that clap returned instead of options.
pub fn report(error: &clap::Error) -> ExitCode {
    outcome(error).finish()
}

/// Returns an error that suggests `quorate serve`, if the user passed one of that command's flags but no subcommand.
pub(super) fn missing_serve(error: &clap::Error, arguments: &[OsString]) -> Option<Failure> {
    let flag = error.get(ContextKind::InvalidArg)?.to_string();
    let name = flag.strip_prefix("--")?;
    let is_meant = error.kind() == ErrorKind::UnknownArgument
        && position(&Options::command(), arguments).path.is_empty()
        && serve_command()
            .get_arguments()
            .any(|it| it.get_long() == Some(name));
    let hint = format!("\nHint: to start a member, run `quorate serve {flag} ...`.");
    is_meant.then(|| Failure::error(error_text(error) + &hint))
}

pub(super) fn outcome(error: &clap::Error) -> Done {
    // Like etcdctl, print help for a group without a subcommand.
    let is_help = matches!(
        error.kind(),
        ErrorKind::DisplayHelp
            | ErrorKind::DisplayVersion
            | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
    );
    if is_help {
        return Done::text(error.to_string());
    }
    let hint = error
        .get(ContextKind::SuggestedArg)
        // Never suggest `--nameserver`, which is a hidden flag for tests.
        .filter(|flag| flag.to_string() != "--nameserver")
        .map(|flag| format!("\nHint: did you mean {flag}?"));
    let argument = error.get(ContextKind::InvalidArg).map(ToString::to_string);
    let is_negative = argument.is_some_and(|it| it.parse::<i64>().is_ok_and(i64::is_negative));
    let hint = hint.or_else(|| {
        is_negative.then(|| "\nHint: put -- before an argument that begins with a dash.".to_owned())
    });
    Done::failed(Failure::error(
        error_text(error) + &hint.unwrap_or_default(),
    ))
}

/// A parse error on one line, in etcdctl's wording if it has one.
pub(super) fn error_text(error: &clap::Error) -> String {
    let context = |kind| error.get(kind).map(ToString::to_string);
    let argument = context(ContextKind::InvalidArg).unwrap_or_default();
    match error.kind() {
        ErrorKind::UnknownArgument => match argument.strip_prefix('-') {
            Some(letters) if !letters.starts_with('-') => {
                let first = letters.chars().next().unwrap_or_default();
                format!("unknown shorthand flag: '{first}' in {argument}")
            }
            Some(_) => format!("unknown flag: {argument}"),
            None => format!("unexpected argument {argument:?}"),
        },
        ErrorKind::InvalidSubcommand => {
            let command = context(ContextKind::InvalidSubcommand).unwrap_or_default();
            let meant = context(ContextKind::SuggestedCommand);
            if SEPARATE.contains(&command.as_str()) && meant == Some(format!("{command:?}")) {
                return elsewhere(&format!("`quorate {command}`")).text;
            }
            let hint = meant.map(|names| format!(". Did you mean {names}?"));
            format!(
                "unknown command {command:?} for {:?}{}",
                own_name(),
                hint.unwrap_or_default()
            )
        }
        ErrorKind::ValueValidation => {
            let flag = argument.split([' ', '[']).next().unwrap_or("");
            let value = context(ContextKind::InvalidValue).unwrap_or_default();
            let why = std::error::Error::source(error).map(ToString::to_string);
            let why = why.unwrap_or_default();
            format!("invalid argument {value:?} for {flag:?} flag: {why}")
        }
        _ => {
            let text = error.to_string();
            // clap lists missing arguments and possible values on the lines after the first.
            let message = text.trim_start_matches("error: ").lines().map(str::trim);
            let lines: Vec<_> = message.take_while(|line| !line.is_empty()).collect();
            lines.join(" ")
        }
    }
}
