//! The command line: [`global`] has the flags that all commands share, and each group of commands has one file.
#![allow(
    rustdoc::broken_intra_doc_links,
    rustdoc::invalid_html_tags,
    reason = "these comments are help texts, in etcdctl's notation"
)]

mod adopt;
mod archive;
mod auth;
mod cluster;
mod doctor;
mod global;
pub mod guide;
mod hex_keys;
mod kv;
mod lease;
mod maintenance;
mod mirror;
pub mod moment;
mod past;
mod surplus;
mod teams;
#[cfg(test)]
mod tests;

pub(super) use adopt::Adopt;
pub(super) use archive::{Access, KeyFile};
pub(super) use auth::{AuthCommand, Permission, Prompt, RoleCommand, UserAdd, UserCommand};
pub(super) use cluster::{Cluster, EndpointCommand, MemberCommand};
pub(super) use doctor::Doctor;
pub(crate) use global::is_explicit;
pub use global::{Global, with_environment};
pub(super) use kv::{Compaction, Del, Get, Ls, Operation, Put, Txn};
pub(super) use lease::{Elect, Holding, LeaseCommand, Lock, Watch, WatchLine};
pub(super) use maintenance::{
    AlarmCommand, CheckCommand, Defrag, DowngradeCommand, SnapshotCommand, SnapshotFormat,
    UpgradeCommand,
};

pub(super) use mirror::MakeMirror;
pub use moment::Moment;
pub(super) use past::{Diff, Export, Guards, History, Import, OldState, PastRange, Revert};
pub(super) use teams::{QuotaCommand, Top};

use super::go;
use super::terminal::has_etcds_name;
use clap::error::{ContextKind, ContextValue};
use clap::{ArgAction, ArgMatches, Args, CommandFactory, Parser, Subcommand};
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
    /// Read keys and range ends in arguments as hex, such as 6100 for "a" and a zero byte
    #[arg(long, global = true)]
    pub(super) hex_keys: bool,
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
    /// Lists the keys and folders under a prefix, one level at a time
    Ls(Ls),
    /// Runs commands interactively, with history and completion
    Shell,
    /// Runs several requests in one transaction
    // Scripts can abbreviate this to `t`. Without the alias, that would be ambiguous with `top`.
    #[command(alias = "t")]
    Txn(Txn),
    /// Discards the history before a revision
    Compaction(Compaction),
    /// Streams the changes to a key or prefix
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
    /// Says what is wrong with the cluster, and what to do next
    // Scripts can abbreviate this to `do`. Without the alias, that would be ambiguous with `downgrade`.
    #[command(alias = "do")]
    Doctor(Doctor),
    /// Shows who is using the cluster, or which prefixes take its space
    #[command(after_help = "Exits with 6 if the figures lack a member, or some of the keys.")]
    Top(Top),
    /// Limits the space of prefixes
    Quota {
        #[command(subcommand)]
        command: QuotaCommand,
    },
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
    // Scripts can abbreviate this to `u`. Without the alias, that would be ambiguous with `upgrade`.
    #[command(alias = "u")]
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
    #[command(
        after_help = "Exits with 6 if a member has not finished in time, or lacks the disk space to rewrite all files."
    )]
    Defrag(Defrag),
    /// Shows, holds or finishes an upgrade
    Upgrade {
        #[command(subcommand)]
        command: UpgradeCommand,
    },
    /// Downgrade related commands
    #[command(
        hide = !has_etcds_name(),
        arg_required_else_help = has_etcds_name(),
        before_help = "This has no effect on Quorate. See `quorate upgrade status`."
    )]
    Downgrade {
        #[command(subcommand)]
        command: Option<DowngradeCommand>,
    },
    /// Transfers leadership to another etcd cluster member
    MoveLeader {
        /// <member name or ID>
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
    #[command(
        after_help = "Exits with 6 if it skipped any keys, such as possible locks or keys whose lease is gone."
    )]
    Revert(Revert),
    /// Prints the keys under a prefix as JSON Lines
    Export(Export),
    /// Writes the keys of a file that `export` or `get -w json` has made
    #[command(
        after_help = "Exits with 6 if it skipped any keys, such as possible locks or keys that had a lease."
    )]
    Import(Import),
    /// Follows another etcd or Quorate cluster until its clients move over
    Adopt(Adopt),
    /// Copies keys to another cluster, and keeps them up to date
    MakeMirror(MakeMirror),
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
    /// Lists the flags that every command takes
    Options,
    /// Prints the version
    Version,
    /// Starts a member
    #[command(hide = true, disable_help_flag = true)]
    Serve(Elsewhere),
    /// Works on files, without a running cluster
    #[command(hide = true, disable_help_flag = true)]
    Data(Elsewhere),
}

/// A command with its own parser, which `program` starts if it is the first word. It is declared here so that typos get
/// a suggestion.
#[derive(Args, Debug)]
pub(super) struct Elsewhere {
    #[arg(hide = true, trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<OsString>,
}

/// Parses `words` as `P` declares them, with the conventions of etcd's tools: boolean flags accept `=true` and
/// `=false`, and a command can be shortened to any unique prefix.
pub(super) fn parse<P: Parser>(
    words: impl IntoIterator<Item = impl Into<OsString> + Clone>,
) -> Result<P, clap::Error> {
    let words = Vec::from_iter(words.into_iter().map(Into::into));
    parse_with_matches(&words).map(|(parsed, _)| parsed)
}

/// [`parse`], for a caller that needs to know which flags were given.
pub(super) fn parse_with_matches<P: Parser>(
    words: &[OsString],
) -> Result<(P, ArgMatches), clap::Error> {
    let command =
        with_cobra_conventions(P::command()).mut_args(|flag| match flag.is_global_set() {
            true => flag.help_heading("Global options"),
            false => flag,
        });
    let name = command.get_name().to_owned();
    let mut command = guide::with_examples(command, &name);
    let matches = command.try_get_matches_from_mut(words);
    let matches = matches.map_err(|error| with_suggestion(error, &command, words))?;
    let parsed = P::from_arg_matches(&matches).map_err(|error| error.format(&mut command))?;
    Ok((parsed, matches))
}

/// The output of `options`.
pub(super) fn global_help() -> String {
    let template = "The following options can be passed to any command:\n\n{options}";
    let command = with_cobra_conventions(Options::command());
    command.help_template(template).render_help().to_string()
}

fn with_suggestion(
    mut error: clap::Error,
    root: &clap::Command,
    words: &[OsString],
) -> clap::Error {
    if let Some(typed) = error.get(ContextKind::InvalidSubcommand) {
        let words = words.iter().skip(1).filter(|it| *it != "help").cloned();
        let at = guide::position(root, &Vec::from_iter(words));
        let meant = guide::suggestions(root, &at, &typed.to_string());
        let meant = Vec::from_iter(meant.iter().map(|it| format!("{it:?}"))).join(" or ");
        if !meant.is_empty() {
            error.insert(ContextKind::SuggestedCommand, ContextValue::String(meant));
        }
    }
    error
}

fn with_cobra_conventions(command: clap::Command) -> clap::Command {
    command
        .infer_subcommands(true)
        .mut_args(|argument| match argument.get_action() {
            ArgAction::SetTrue => argument
                .action(ArgAction::Set)
                .num_args(0..=1)
                .require_equals(true)
                .default_value("false")
                .hide_default_value(true)
                .value_name("BOOL")
                .default_missing_value("true")
                .value_parser(go::parse_bool),
            _ => argument,
        })
        .mut_subcommands(with_cobra_conventions)
}
