//! Dispatch: parse, connect, call, print, exit with etcdctl's code.

use super::invocation::in_session;
use super::options::{self, Command, EndpointCommand, Options, with_environment};
use super::outcome::{Done, Failure};
use super::session::Session;
use super::usage::{self, elsewhere, own_name};
use super::{
    adopt, alarm, check, elect, endpoint, kv, lease, lock, maintenance, manual, member, past,
    snapshot, txn, users, watch,
};
use crate::config::{ETCD_API_VERSION, ETCD_VERSION, QUORATE_VERSION};
use crate::env::Env;
use std::ffi::OsString;
use std::process::ExitCode;

/// Runs one client command to its end. `arguments` are without the program's name.
pub fn run(arguments: &[OsString], env: &Env) -> ExitCode {
    let words = with_environment(arguments, |name| std::env::var_os(name));
    let separator = words.iter().position(|word| word == "--");
    let ends_in_separator = separator.is_some_and(|at| at + 1 == words.len());
    let options = match options::parse(words) {
        Ok(options) => options,
        Err(error) => return usage::report(&error),
    };
    let Options { global, command } = options;
    let work = async |session: &Session| execute(session, command).await;
    in_session(env, global, ends_in_separator, "", work)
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
