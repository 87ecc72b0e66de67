//! Dispatch: parse, connect, call, print, exit with etcdctl's code.

use super::invocation::in_session;
use super::manual::OtherCommand;
use super::options::{self, Command, EndpointCommand, Options, guide, with_environment};
use super::outcome::{Done, Failure};
use super::session::Session;
use super::terminal::own_name;
use super::usage::{self, elsewhere};
use super::{
    adopt, alarm, check, deletion, doctor, elect, endpoint, kv, lease, lock, ls, maintenance,
    manual, member, mirror, past, repl, snapshot, teams, transfer, txn, upgrade, users, watch,
};
use clap::CommandFactory;
use quorate_base::config::{ETCD_API_VERSION, ETCD_VERSION, QUORATE_VERSION};
use quorate_base::env::Env;
use std::ffi::OsString;
use std::process::ExitCode;

/// Runs one client command to completion. `arguments` exclude the program name.
pub fn run(arguments: &[OsString], others: &[OtherCommand], env: &Env) -> ExitCode {
    let words = with_environment(arguments, |name| std::env::var_os(name));
    let separator = words.iter().position(|word| word == "--");
    let ends_in_separator = separator.is_some_and(|at| at + 1 == words.len());
    let (options, matches) = match options::parse_with_matches(&words) {
        Ok(parsed) => parsed,
        Err(error) if let Some(failure) = usage::missing_serve(&error, arguments) => {
            return Done::failed(failure).finish();
        }
        Err(error) => return usage::report(&error),
    };
    let Options {
        global,
        hex_keys,
        mut command,
    } = options;
    if let Err(failure) = command.check_surplus(false) {
        return Done::failed(failure).finish();
    }
    if hex_keys && let Err(why) = command.decode_hex_keys() {
        return Done::failed(Failure::bad_arguments(why)).finish();
    }
    let has_endpoints_flag = options::is_explicit(arguments, "endpoints");
    let work = async |session: &Session| {
        if matches!(command, Command::Shell) {
            session
                .doctor
                .get_or_init(|| session.global.command(["doctor"]));
            let execute = async |session: &Session, command| {
                Box::pin(execute(session, command, false, others)).await
            };
            return Box::pin(repl::run(session, execute)).await;
        }
        // `doctor` reports unreachable members itself, and a hint must not suggest the command that just failed.
        if matches.subcommand_name() == Some("doctor") {
            session.dial_log.be_quiet();
        } else {
            session
                .doctor
                .get_or_init(|| session.global.command(["doctor"]));
        }
        Box::pin(execute(session, command, has_endpoints_flag, others)).await
    };
    in_session(env, global, ends_in_separator, "", work)
}

/// If global flags come before a command that has its own parser, returns the arguments with that command in front.
pub fn with_command_first(arguments: &[OsString]) -> Option<Vec<OsString>> {
    arguments
        .first()
        .filter(|it| it.as_encoded_bytes().starts_with(b"-"))?;
    let is_separate = |index: &usize| {
        matches!(
            arguments[*index].to_str(),
            Some("archive" | "past" | "data")
        )
    };
    let index = (1..arguments.len()).filter(is_separate).find(|index| {
        let root = Options::command();
        let at = guide::position(&root, &arguments[..*index]);
        at.path.is_empty() && at.arguments.is_empty() && !at.expects_value
    })?;
    let mut words = arguments.to_vec();
    words[..=index].rotate_right(1);
    Some(words)
}

async fn execute(
    session: &Session,
    command: Command,
    has_endpoints_flag: bool,
    others: &[OtherCommand],
) -> Result<Done, Failure> {
    match command {
        Command::Get(options) => kv::get(session, &options).await,
        Command::Put(options) => kv::put(session, &options).await,
        Command::Del(options) => deletion::run(session, &options).await,
        Command::Ls(options) => ls::run(session, &options).await,
        Command::Shell => Err(Failure::bad_arguments("the shell is already running")),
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
        Command::Doctor(options) => {
            Box::pin(doctor::run(session, &options, has_endpoints_flag)).await
        }
        Command::Top(options) => teams::top::run(session, &options).await,
        Command::Quota { command } => teams::quota::run(session, &command).await,
        Command::Member { command } => member::run(session, &command).await,
        Command::Auth { command } => users::auth::run(session, &command).await,
        Command::User { command } => users::user::run(session, &command).await,
        Command::Role { command } => users::role::run(session, &command).await,
        Command::Alarm { command } => alarm::run(session, &command).await,
        Command::Defrag(options) => maintenance::defrag(session, &options).await,
        Command::Upgrade { command } => upgrade::run(session, command).await,
        Command::Downgrade { command } => maintenance::downgrade(session, command).await,
        Command::MoveLeader { arguments } => super::move_leader::run(session, &arguments).await,
        Command::Snapshot { command } => snapshot::run(session, &command).await,
        Command::History(options) => past::history(session, &options).await,
        Command::Diff(options) => Box::pin(past::diff(session, &options)).await,
        Command::Revert(options) => Box::pin(past::revert(session, &options)).await,
        Command::Export(options) => transfer::export(session, &options).await,
        Command::Import(options) => Box::pin(transfer::import(session, &options)).await,
        Command::Adopt(options) => Box::pin(adopt::run(session, &options)).await,
        Command::MakeMirror(options) => Box::pin(mirror::run(session, &options)).await,
        Command::Check { command } => check::run(session, &command).await,
        Command::Serve(_) | Command::Data(_) => Err(elsewhere("`serve` and `data`")),
        Command::Completion { shell } => {
            Ok(Done::text(manual::completion(shell, &own_name(), others)))
        }
        Command::Manual { page } => manual::page(page.as_deref(), others).map(Done::text),
        Command::Options => Ok(Done::text(options::global_help())),
        Command::Version => Ok(Done::text(format!(
            "etcdctl version: {ETCD_VERSION}\nAPI version: {ETCD_API_VERSION}\n\
             quorate version: {QUORATE_VERSION}\n"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_command_is_moved_in_front_of_the_flags() {
        let words = |line: &str| Vec::from_iter(line.split(' ').map(OsString::from));
        for (line, expected) in [
            (
                "--endpoints x archive base",
                Some("archive --endpoints x base"),
            ),
            ("--debug -wjson past get", Some("past --debug -wjson get")),
            ("--user past data status", Some("data --user past status")),
            ("--user archive get k", None),
            ("--hex get archive", None),
            ("--data-dir data", None),
        ] {
            assert_eq!(
                with_command_first(&words(line)),
                expected.map(words),
                "{line}"
            );
        }
    }
}
