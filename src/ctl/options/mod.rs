//! The command line: [`global`] the flags of every command, then one file for each group of them.
#![allow(
    rustdoc::broken_intra_doc_links,
    rustdoc::invalid_html_tags,
    reason = "these comments are help texts, in etcdctl's notation"
)]

mod adopt;
mod auth;
mod cluster;
mod global;
mod kv;
mod lease;
mod maintenance;
pub(super) mod moment;
mod past;
#[cfg(test)]
mod tests;

pub(super) use adopt::Adopt;
pub(super) use auth::{AuthCommand, Permission, Prompt, RoleCommand, UserAdd, UserCommand};
pub(super) use cluster::{Cluster, EndpointCommand, MemberCommand};
pub(super) use global::{Global, with_environment};
pub(super) use kv::{Compaction, Del, Get, Operation, Put, Txn};
pub(super) use lease::{Elect, LeaseCommand, Lock, Watch, WatchLine};
pub(super) use maintenance::{AlarmCommand, CheckCommand, Defrag, SnapshotCommand, SnapshotFormat};

pub(super) use moment::Moment;
pub(super) use past::{Diff, History, PastRange, Revert};

use super::go;
use clap::{ArgAction, Args, CommandFactory, Parser, Subcommand};
use std::ffi::OsString;

#[derive(Parser, Debug)]
#[command(
    name = "quorate",
    about = "A client for the etcd v3 API",
    disable_version_flag = true,
    args_override_self = true
)]
pub(super) struct Options {
    #[command(flatten)]
    pub(super) global: Global,
    #[command(subcommand)]
    pub(super) command: Command,
}

#[derive(Subcommand, Debug)]
pub(super) enum Command {
    /// Gets the key or a range of keys
    Get(Get),
    /// Puts the given key into the store
    Put(Put),
    /// Removes the specified key or range of keys [key, range_end)
    Del(Del),
    /// Txn processes all the requests in one transaction
    Txn(Txn),
    /// Compacts the event history in etcd
    Compaction(Compaction),
    /// Watches events stream on keys or prefixes
    Watch(Watch),
    /// Lease related commands
    Lease {
        #[command(subcommand)]
        command: LeaseCommand,
    },
    /// Acquires a named lock
    Lock(Lock),
    /// Observes and participates in leader election
    Elect(Elect),
    /// Endpoint related commands
    Endpoint {
        #[command(flatten)]
        cluster: Cluster,
        #[command(subcommand)]
        command: EndpointCommand,
    },
    /// Prints out the status of endpoints (etcdctl: endpoint status)
    Status(Cluster),
    /// Membership related commands
    Member {
        #[command(subcommand)]
        command: MemberCommand,
    },
    /// Enable or disable authentication
    Auth {
        #[command(subcommand)]
        command: AuthCommand,
    },
    /// User related commands
    User {
        #[command(subcommand)]
        command: UserCommand,
    },
    /// Role related commands
    Role {
        #[command(subcommand)]
        command: RoleCommand,
    },
    /// Alarm related commands
    Alarm {
        #[command(subcommand)]
        command: AlarmCommand,
    },
    /// Defragments the storage of the etcd members with given endpoints
    Defrag(Defrag),
    /// Transfers leadership to another etcd cluster member
    MoveLeader {
        /// <transferee-member-id>
        arguments: Vec<String>,
    },
    /// Manages etcd node snapshots
    Snapshot {
        #[command(subcommand)]
        command: SnapshotCommand,
    },
    /// Lists the changes to a key or prefix, newest first
    History(History),
    /// Compares a key or prefix at two revisions
    Diff(Diff),
    /// Restores a key or prefix to an earlier revision by writing new changes
    Revert(Revert),
    /// Follows another etcd or Quorate cluster until its clients move over
    Adopt(Adopt),
    /// Commands for checking properties of the etcd cluster
    Check {
        #[command(subcommand)]
        command: CheckCommand,
    },
    /// Prints a shell completion script
    Completion {
        #[arg(value_enum)]
        shell: clap_complete::Shell,
    },
    /// Prints a man page, or lists all pages
    #[command(hide = true)]
    Manual { page: Option<String> },
    /// Prints the version
    Version,
    /// Starts a member
    #[command(hide = true, disable_help_flag = true)]
    Serve(Elsewhere),
    /// Works on files, without a running cluster
    #[command(hide = true, disable_help_flag = true)]
    Data(Elsewhere),
}

/// The command that somebody who typed this meant, if one is near: at most every second letter is wrong.
pub(super) fn nearest_command(typed: &str) -> Option<String> {
    fn names(command: &clap::Command) -> Vec<String> {
        let below = command.get_subcommands();
        below
            .flat_map(|command| [vec![command.get_name().to_owned()], names(command)].concat())
            .collect()
    }
    let distance = |name: &str| strsim::osa_distance(typed, name);
    let nearest = names(&Options::command()).into_iter();
    let nearest = nearest.min_by_key(|name| distance(name))?;
    (distance(&nearest) * 2 <= nearest.chars().count()).then_some(nearest)
}

/// A program of its own, which `program` starts if it is the first word. It is known here so that it is
/// found for whoever mistypes it.
#[derive(Args, Debug)]
pub(super) struct Elsewhere {
    #[arg(hide = true, trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<OsString>,
}

/// Reads `words` as `P` declares them, with what etcd's programs understand: switches take `=true` and `=false`, and the
/// beginning of a command is enough where no other one begins so.
pub(super) fn parse<P: Parser>(
    words: impl IntoIterator<Item = impl Into<OsString> + Clone>,
) -> Result<P, clap::Error> {
    let mut command = in_cobras_way(P::command());
    let mut matches = command.try_get_matches_from_mut(words)?;
    P::from_arg_matches_mut(&mut matches).map_err(|error| error.format(&mut command))
}

fn in_cobras_way(command: clap::Command) -> clap::Command {
    command
        .infer_subcommands(true)
        .mut_args(|argument| match argument.get_action() {
            ArgAction::SetTrue => argument
                .action(ArgAction::Set)
                .num_args(0..=1)
                .require_equals(true)
                .default_value("false")
                .default_missing_value("true")
                .value_parser(go::parse_bool),
            _ => argument,
        })
        .mut_subcommands(in_cobras_way)
}
