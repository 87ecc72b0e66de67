//! Watches, leases, and the locks and elections built on them.

use crate::go;
use clap::{Args, Parser, Subcommand};
use std::ffi::OsString;
use std::time::Duration;

#[derive(Args, Debug, Clone)]
pub(crate) struct Watch {
    /// [key or prefix] [range_end]
    pub(crate) arguments: Vec<OsString>,
    /// [exec-command arg1 arg2 ...], run for each event, with the value on stdin and the revision in ETCD_WATCH_EVENT_REVISION
    #[arg(last = true)]
    pub(crate) command: Vec<OsString>,
    /// Interactive mode
    #[arg(short, long)]
    pub(crate) interactive: bool,
    /// Watch on a prefix if prefix is set
    #[arg(long)]
    pub(crate) prefix: bool,
    /// Revision to start watching
    #[arg(long, default_value = "0", allow_negative_numbers = true)]
    #[arg(value_parser = go::parse_decimal)]
    pub(crate) rev: i64,
    /// Get the previous key-value pair before the event happens
    #[arg(long)]
    pub(crate) prev_kv: bool,
    /// Get periodic watch progress notification from server
    #[arg(long)]
    pub(crate) progress_notify: bool,
}

/// The arguments of `watch` in interactive mode.
#[derive(Parser, Debug)]
#[command(name = "watch", no_binary_name = true, disable_help_flag = true)]
#[command(args_override_self = true)]
pub(crate) struct WatchLine {
    #[command(flatten)]
    pub(crate) watch: Watch,
}

#[derive(Subcommand, Debug)]
pub(crate) enum LeaseCommand {
    /// Creates leases
    Grant {
        /// <ttl>, in seconds or as a duration such as 5m
        arguments: Vec<String>,
    },
    /// Revokes leases
    Revoke {
        /// <leaseID>
        arguments: Vec<String>,
    },
    /// Get lease information
    Timetolive {
        /// <leaseID>
        arguments: Vec<String>,
        /// Get keys attached to this lease
        #[arg(long)]
        keys: bool,
    },
    /// List all active leases
    List {
        #[arg(hide = true)]
        arguments: Vec<String>,
    },
    /// Keeps leases alive (renew)
    KeepAlive {
        /// <leaseID>
        arguments: Vec<String>,
        /// Resets the keep-alive time to its original value and exits immediately
        #[arg(long)]
        once: bool,
    },
}

#[derive(Args, Debug)]
pub(crate) struct Lock {
    /// <lockname> [exec-command arg1 arg2 ...]
    pub(crate) arguments: Vec<OsString>,
    /// Timeout for session, in seconds or as a duration such as 5m
    #[arg(long, default_value = "10", allow_negative_numbers = true)]
    #[arg(value_parser = go::parse_seconds)]
    pub(crate) ttl: i64,
    #[command(flatten)]
    pub(crate) holding: Holding,
}

#[derive(Args, Debug)]
pub(crate) struct Elect {
    /// <election-name> [proposal]
    pub(crate) arguments: Vec<OsString>,
    /// [exec-command arg1 arg2 ...], run once elected
    #[arg(last = true)]
    pub(crate) command: Vec<OsString>,
    /// Observation mode
    #[arg(short, long, conflicts_with_all = ["wait", "keep_running"])]
    pub(crate) listen: bool,
    #[command(flatten)]
    pub(crate) holding: Holding,
}

// The flags that `lock` and `elect` share. A doc comment would replace the commands' descriptions.
#[derive(Args, Debug)]
pub(crate) struct Holding {
    /// Exit with 75 if another client is still ahead after this long, such as 30s. 0 means don't wait (default: wait forever)
    #[arg(long, value_name = "DURATION", value_parser = go::parse_seconds_or_duration)]
    pub(crate) wait: Option<Duration>,
    /// Let the command finish if the lock or leadership is lost, instead of stopping it
    #[arg(long)]
    pub(crate) keep_running: bool,
}
