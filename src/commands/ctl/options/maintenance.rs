//! Alarms, defragmentation, snapshots and checks.

use super::Elsewhere;
use clap::{Args, Subcommand};
use std::ffi::OsString;

#[derive(Subcommand, Debug)]
pub(crate) enum AlarmCommand {
    /// Disarms all alarms
    Disarm {
        #[arg(hide = true)]
        arguments: Vec<String>,
    },
    /// Lists all alarms
    List {
        #[arg(hide = true)]
        arguments: Vec<String>,
    },
}

#[derive(Args, Debug)]
pub(crate) struct Defrag {
    #[arg(hide = true)]
    pub(crate) arguments: Vec<String>,
    /// Use all endpoints from the cluster member list
    #[arg(long)]
    pub(crate) cluster: bool,
    /// Not supported: etcdctl uses it to defragment etcd's own files
    #[arg(long, default_value = "", hide = true)]
    pub(crate) data_dir: String,
}

#[derive(Subcommand, Clone, Copy, Debug)]
pub(crate) enum UpgradeCommand {
    /// Shows each member's release, the feature level, and when it will rise
    Status,
    /// Keeps the feature level until `upgrade finish`, so that members can return to the previous release
    Hold,
    /// Raises the feature level now. Members can't return to the previous release afterward
    Finish,
}

#[derive(Subcommand, Debug)]
pub(crate) enum DowngradeCommand {
    /// Checks whether the cluster can be downgraded
    Validate {
        /// <TARGET_VERSION>
        arguments: Vec<String>,
    },
    /// Starts a downgrade
    Enable {
        /// <TARGET_VERSION>
        arguments: Vec<String>,
    },
    /// Cancels the downgrade in progress
    Cancel {
        #[arg(hide = true)]
        arguments: Vec<String>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum SnapshotFormat {
    Quorate,
    Etcd,
}

#[derive(Subcommand, Debug)]
pub(crate) enum SnapshotCommand {
    /// Stores an etcd node backend snapshot to a given file
    Save {
        /// <filename>, which can be a pipe, or - for standard output
        arguments: Vec<OsString>,
        /// Backup format: `etcd` can also be restored by etcd, `quorate` is faster to save and
        /// restore [default: quorate, or etcd when invoked as etcdctl]
        #[arg(long, value_enum)]
        format: Option<SnapshotFormat>,
        /// Linearizable(l) needs a quorum. Serializable(s) doesn't, but can lack acknowledged writes
        /// [default: l, except on the admin socket or when invoked as etcdctl]
        #[arg(long)]
        consistency: Option<String>,
    },
    /// Creates a new member's data directory from a Quorate or etcd backup
    #[command(disable_help_flag = true)]
    Restore(Elsewhere),
    /// Verifies a backup and summarizes its contents
    #[command(disable_help_flag = true)]
    Status(Elsewhere),
    /// Prints the hash of a backup's keys and their history
    #[command(disable_help_flag = true)]
    Hashkv(Elsewhere),
    /// Writes a backup of all that is left in damaged data directories
    #[command(disable_help_flag = true)]
    Rescue(Elsewhere),
}

#[derive(Subcommand, Debug)]
pub(crate) enum CheckCommand {
    /// Check the performance of the etcd cluster
    Perf {
        #[arg(hide = true)]
        arguments: Vec<String>,
        /// The performance check's workload model: s(small), m(medium), l(large), xl(xLarge)
        #[arg(long, default_value = "s")]
        load: String,
        /// The prefix for writing the performance check's keys
        #[arg(long, default_value = "/etcdctl-check-perf/")]
        prefix: String,
        /// Compact storage with last revision after test is finished
        #[arg(long)]
        auto_compact: bool,
        /// Defragment storage after test is finished
        #[arg(long)]
        auto_defrag: bool,
    },
    /// Check how much memory the first endpoint needs to hold a workload
    Datascale {
        #[arg(hide = true)]
        arguments: Vec<String>,
        /// The datascale check's workload model: s(small), m(medium), l(large), xl(xLarge)
        #[arg(long, default_value = "s")]
        load: String,
        /// The prefix for writing the datascale check's keys
        #[arg(long, default_value = "/etcdctl-check-datascale/")]
        prefix: String,
        /// Compact storage with last revision after test is finished
        #[arg(long)]
        auto_compact: bool,
        /// Defragment storage after test is finished
        #[arg(long)]
        auto_defrag: bool,
    },
}
