//! Dispatch: parse, connect, call, print, exit with etcdctl's code.

use super::options::{self, Command, EndpointCommand, Options, with_environment};
use super::session::Session;
use super::session::reached::Notes;
use super::{
    adopt, alarm, check, elect, endpoint, kv, lease, lock, maintenance, manual, member, past,
    snapshot, txn, users, watch,
};
use crate::client::ClientError;
use crate::config::{ETCD_API_VERSION, ETCD_VERSION, QUORATE_VERSION};
use crate::env::Env;
use clap::error::{ContextKind, ErrorKind};
use std::ffi::OsString;
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

/// Why a command failed, with etcdctl's exit codes.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) text: String,
    pub(super) code: u8,
    /// Which endpoint said so, if one did.
    pub(super) endpoint: Option<String>,
}

impl Failure {
    pub(super) fn new(text: impl Into<String>, code: u8) -> Self {
        Self {
            text: text.into(),
            code,
            endpoint: None,
        }
    }

    /// The server answered, or no server did.
    pub(super) fn error(text: impl Into<String>) -> Self {
        Self::new(text, 1)
    }

    /// Of the commands that wait without a deadline.
    pub(super) fn bad_connection(text: impl Into<String>) -> Self {
        Self::new(text, 2)
    }

    pub(super) fn interrupted(text: impl Into<String>) -> Self {
        Self::new(text, 5)
    }

    /// It is all said.
    pub(super) fn silent() -> Self {
        Self::error("")
    }

    pub(super) fn invalid_input(text: impl Into<String>) -> Self {
        Self::new(text, 3)
    }

    pub(super) fn bad_feature(text: impl Into<String>) -> Self {
        Self::new(text, 4)
    }

    pub(super) fn bad_arguments(text: impl Into<String>) -> Self {
        Self::new(text, 128)
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        Self {
            endpoint: error.endpoint().map(str::to_owned),
            ..Self::error(error.to_string())
        }
    }
}

/// What a command leaves behind: bytes for stdout, lines for stderr, and perhaps a failure after
/// all that.
#[derive(Default)]
pub(super) struct Done {
    pub(super) stdout: Vec<u8>,
    pub(super) stderr: String,
    pub(super) failure: Option<Failure>,
}

impl Done {
    pub(super) fn text(text: impl Into<Vec<u8>>) -> Self {
        Self {
            stdout: text.into(),
            ..Self::default()
        }
    }
}

/// To stdout, without delay. An error means that its reader has gone, and ends a command that would print for ever.
pub(super) fn write_out(bytes: &[u8]) -> Result<(), Failure> {
    let mut stdout = std::io::stdout();
    stdout
        .write_all(bytes)
        .and_then(|()| stdout.flush())
        .map_err(|_| Failure::silent())
}

/// A line to stderr, without delay.
pub(super) fn complain(text: &str) {
    // If stderr is closed, that cannot be told either.
    std::io::stderr()
        .write_all(format!("{text}\n").as_bytes())
        .unwrap_or_default();
}

/// Runs one client command to its end. `arguments` are without the program's name.
pub fn run(arguments: &[OsString], env: &Env) -> ExitCode {
    let words = with_environment(arguments, |name| std::env::var_os(name));
    let separator = words.iter().position(|word| word == "--");
    let ends_in_separator = separator.is_some_and(|at| at + 1 == words.len());
    let options = match options::parse(words) {
        Ok(options) => options,
        Err(error) => return misunderstood(&error),
    };
    let runtime = match tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
    {
        Ok(runtime) => runtime,
        Err(error) => return finish(Done::default(), Some(Failure::error(error.to_string()))),
    };
    let notes = Notes::default();
    let Options { global, command } = options;
    let has_certificate = global.cert.is_some();
    let opening = Session::open(env, global, notes.clone(), ends_in_separator);
    let session = match runtime.block_on(opening) {
        Ok(session) => session,
        Err(failure) => return finish(Done::default(), Some(failure)),
    };
    let (done, failure) = match runtime.block_on(execute(&session, command)) {
        Ok(mut done) => {
            let failure = done.failure.take();
            (done, failure)
        }
        Err(failure) => (Done::default(), Some(failure)),
    };
    let explained = failure.as_ref().map(|failure| {
        let hint = session.hint(failure, &done.stderr);
        let hint = hint.map(|hint| format!("Hint: {hint}\n"));
        notes.explain(&failure.text, has_certificate) + &hint.unwrap_or_default()
    });
    let code = finish(done, failure);
    std::io::stderr()
        .write_all(explained.unwrap_or_default().as_bytes())
        .unwrap_or_default();
    code
}

async fn execute(session: &Session, command: Command) -> Result<Done, Failure> {
    match command {
        Command::Get(options) => kv::get(session, &options).await,
        Command::Put(options) => kv::put(session, &options).await,
        Command::Del(options) => kv::del(session, &options).await,
        Command::Compaction(options) => kv::compaction(session, &options).await,
        Command::Txn(options) => txn::run(session, &options).await,
        Command::Watch(options) => watch::run(session, options).await,
        Command::Lease { command } => lease::run(session, &command).await,
        Command::Lock(options) => lock::run(session, &options).await,
        Command::Elect(options) => elect::run(session, options).await,
        Command::Status(cluster) => endpoint::status(session, &cluster).await,
        Command::Endpoint { cluster, command } => match command {
            EndpointCommand::Status { .. } => endpoint::status(session, &cluster).await,
            EndpointCommand::Health { .. } => endpoint::health(session, &cluster).await,
            EndpointCommand::Hashkv { rev, .. } => endpoint::hash_kv(session, &cluster, rev).await,
        },
        Command::Member { command } => member::run(session, &command).await,
        Command::Auth { command } => users::auth::run(session, &command).await,
        Command::User { command } => users::user::run(session, &command).await,
        Command::Role { command } => users::role::run(session, &command).await,
        Command::Alarm { command } => alarm::run(session, &command).await,
        Command::Defrag(options) => maintenance::defrag(session, &options).await,
        Command::MoveLeader { arguments } => maintenance::move_leader(session, &arguments).await,
        Command::Snapshot { command } => snapshot::run(session, &command).await,
        Command::History(options) => past::history(session, &options).await,
        Command::Diff(options) => past::diff(session, &options).await,
        Command::Revert(options) => past::revert(session, &options).await,
        Command::Adopt(options) => Box::pin(adopt::run(session, &options)).await,
        Command::Check { command } => check::run(session, &command).await,
        Command::Serve(_) | Command::Data(_) => Err(elsewhere("`serve` and `data`")),
        Command::Completion { shell } => Ok(Done::text(manual::completion(shell, &own_name()))),
        Command::Manual { page } => manual::page(page.as_deref()).map(Done::text),
        Command::Version => Ok(Done::text(format!(
            "etcdctl version: {ETCD_VERSION}\nAPI version: {ETCD_API_VERSION}\n\
             quorate version: {QUORATE_VERSION}\n"
        ))),
    }
}

/// For commands that are programs of their own.
pub(super) fn elsewhere(commands: &str) -> Failure {
    Failure::error(format!(
        "{commands} must be spelled out and come before any flags"
    ))
}

/// Help is no failure.
pub(super) fn misunderstood(error: &clap::Error) -> ExitCode {
    // A group without its command is answered with help, as in etcdctl.
    let is_help = matches!(
        error.kind(),
        ErrorKind::DisplayHelp
            | ErrorKind::DisplayVersion
            | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
    );
    if is_help {
        let stdout = error.to_string().into_bytes();
        return finish(
            Done {
                stdout,
                ..Done::default()
            },
            None,
        );
    }
    finish(
        Done::default(),
        Some(Failure::error(misunderstanding(error))),
    )
}

/// What the program was called by: `etcdctl`, where that is a link to it.
pub(super) fn own_name() -> String {
    let path = std::env::args_os().next().unwrap_or_default();
    let name = Path::new(&path).file_name().unwrap_or_default();
    name.to_string_lossy().into_owned()
}

/// In one line, in etcdctl's words where it has some.
pub(super) fn misunderstanding(error: &clap::Error) -> String {
    let context = |kind| error.get(kind).map(ToString::to_string);
    let argument = context(ContextKind::InvalidArg).unwrap_or_default();
    match error.kind() {
        ErrorKind::UnknownArgument => match argument.strip_prefix('-') {
            Some(letters) if !letters.starts_with('-') => {
                let first = letters.chars().next().unwrap_or_default();
                format!("unknown shorthand flag: '{first}' in {argument}")
            }
            _ => format!("unknown flag: {argument}"),
        },
        ErrorKind::InvalidSubcommand => {
            let command = context(ContextKind::InvalidSubcommand).unwrap_or_default();
            // Another program's, perhaps.
            let hint = options::nearest_command(&command).filter(|name| *name != command);
            let hint = hint.map(|name| format!(". Did you mean {name:?}?"));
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

pub(super) fn finish(done: Done, failure: Option<Failure>) -> ExitCode {
    let mut stderr = done.stderr;
    if let Some(failure) = &failure
        && !failure.text.is_empty()
    {
        stderr.push_str(&format!("Error: {}\n", failure.text));
    }
    // A reader that is gone has read enough.
    let mut stdout = std::io::stdout();
    stdout
        .write_all(&done.stdout)
        .and_then(|()| stdout.flush())
        .unwrap_or_default();
    std::io::stderr()
        .write_all(stderr.as_bytes())
        .unwrap_or_default();
    ExitCode::from(failure.map_or(0, |failure| failure.code))
}
