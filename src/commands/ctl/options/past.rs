//! `history`, `diff`, `revert`, `export`, `import`.

use super::Moment;
use super::archive::{Access, KeyFile};
use clap::Args;
use quorate_base::config::BucketUrl;
use quorate_undo::Revisions;
use std::ffi::OsString;
use std::path::PathBuf;

#[derive(Args, Debug)]
pub(crate) struct PastRange {
    /// <key>. `revert` also takes a range, as <key> <range_end>
    pub(crate) arguments: Vec<OsString>,
    /// Apply to all keys that start with <key>
    #[arg(long)]
    pub(crate) prefix: bool,
}

#[derive(Args, Debug)]
pub(crate) struct History {
    #[command(flatten)]
    pub(crate) range: PastRange,
    /// Maximum number of changes to show, newest first (20 by default)
    #[arg(long)]
    pub(crate) limit: Option<usize>,
    /// Show only changes after this revision or time, such as 10m (ago), 14:05 or 2006-01-02T15:04:05Z
    #[arg(long, value_name = "REVISION|TIME", default_value = "0")]
    pub(crate) from: Moment,
    /// Show only changes up to this revision or time (0 means now)
    #[arg(long, value_name = "REVISION|TIME", default_value = "0")]
    pub(crate) to: Moment,
    /// Show only deletions
    #[arg(long)]
    pub(crate) deleted: bool,
}

impl History {
    pub(crate) fn changes_max(&self) -> usize {
        self.limit.unwrap_or(20)
    }
}

/// Where the older state comes from, if not from the cluster's own history.
#[derive(Args, Debug)]
#[command(next_help_heading = "Going back further than the last compaction")]
pub(crate) struct OldState {
    /// Take the older state from this archive, such as s3://BUCKET/PREFIX
    #[arg(long, value_name = "URL")]
    pub(crate) archive: Option<BucketUrl>,
    /// Take it from this snapshot file, at its newest revision unless you give another
    #[arg(long, value_name = "FILE", conflicts_with_all = ["archive", "line"])]
    pub(crate) snapshot: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) access: Access,
    #[command(flatten)]
    pub(crate) key: KeyFile,
}

impl OldState {
    pub(crate) fn is_set(&self) -> bool {
        self.archive.is_some() || self.snapshot.is_some()
    }
}

#[derive(Args, Debug)]
pub(crate) struct Diff {
    #[command(flatten)]
    pub(crate) range: PastRange,
    /// The older revision, or a time such as 10m (ago), 14:05 or 2006-01-02T15:04:05Z
    #[arg(
        long,
        value_name = "REVISION|TIME",
        required_unless_present = "snapshot"
    )]
    pub(crate) from: Option<Moment>,
    /// The newer revision or time (0 means now)
    #[arg(long, value_name = "REVISION|TIME", default_value = "0")]
    pub(crate) to: Moment,
    #[command(flatten)]
    pub(crate) old_state: OldState,
}

#[derive(Args, Debug)]
pub(crate) struct Revert {
    #[command(flatten)]
    pub(crate) range: PastRange,
    /// The revision to go back to, or a time such as 10m (ago), 14:05 or 2006-01-02T15:04:05Z
    #[arg(
        long,
        value_name = "REVISION|TIME",
        required_unless_present = "snapshot"
    )]
    pub(crate) to: Option<Moment>,
    /// Restore only deleted keys, and leave changed and new keys as they are
    #[arg(long)]
    pub(crate) missing: bool,
    /// Restore only the keys that this revision deleted, and those that its user deleted between --to and it
    #[arg(long, value_name = "REVISION", conflicts_with_all = ["archive", "snapshot"])]
    pub(crate) deletion: Option<i64>,
    /// Revert only the keys that an earlier revert wrote in these revisions, such as 12-16,19, unless they have changed since
    #[arg(long, value_name = "REVISIONS", conflicts_with_all = ["archive", "snapshot", "missing", "deletion"])]
    pub(crate) take_back: Option<Revisions>,
    #[command(flatten)]
    pub(crate) guards: Guards,
    /// Accept an archive or a snapshot that isn't known to be from this cluster's past
    #[arg(long)]
    pub(crate) other_cluster: bool,
    #[command(flatten)]
    pub(crate) old_state: OldState,
}

#[derive(Args, Debug)]
pub(crate) struct Guards {
    /// Also write keys that can't get their lease back. They never expire
    #[arg(long)]
    pub(crate) without_lease: bool,
    /// Also change locks, elections, and leased keys that may be one. A lock can get two holders
    #[arg(long)]
    pub(crate) include_locks: bool,
    /// Leave out the keys that you have no permission to write
    #[arg(long)]
    pub(crate) only_writable: bool,
    /// Print the whole plan, and change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Don't ask for confirmation
    #[arg(long, short = 'y')]
    pub(crate) yes: bool,
}

#[derive(Args, Debug)]
pub(crate) struct Export {
    /// The prefix of the keys, or '' for all keys
    pub(crate) prefix: OsString,
    /// Also export keys that have a lease
    #[arg(long)]
    pub(crate) leased: bool,
}

#[derive(Args, Debug)]
pub(crate) struct Import {
    /// The output of `export` or of `get -w json`, or - for standard input
    pub(crate) file: PathBuf,
    /// The prefix that all keys in the file have. An export names its own
    #[arg(long)]
    pub(crate) prefix: Option<OsString>,
    /// Replace the file's prefix with this one
    #[arg(long, value_name = "PREFIX")]
    pub(crate) dest_prefix: Option<OsString>,
    /// Also delete the keys under the prefix that the file lacks
    #[arg(long)]
    pub(crate) prune: bool,
    #[command(flatten)]
    pub(crate) guards: Guards,
}

impl Import {
    pub(crate) fn is_from_stdin(&self) -> bool {
        self.file.as_os_str() == "-"
    }
}
