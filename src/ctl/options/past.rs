//! `history`, `diff`, `revert`.

use super::Moment;
use clap::Args;
use std::ffi::OsString;

#[derive(Args, Debug)]
pub(in crate::ctl) struct PastRange {
    /// <key>
    pub(in crate::ctl) arguments: Vec<OsString>,
    /// Apply to all keys that start with <key>
    #[arg(long)]
    pub(in crate::ctl) prefix: bool,
}

#[derive(Args, Debug)]
pub(in crate::ctl) struct History {
    #[command(flatten)]
    pub(in crate::ctl) range: PastRange,
    /// Maximum number of changes to show, newest first
    #[arg(long, default_value_t = 20)]
    pub(in crate::ctl) limit: usize,
    /// Show only changes after this revision or time, such as 10m (ago), 14:05 or 2006-01-02T15:04:05Z
    #[arg(long, value_name = "REVISION|TIME", default_value = "0")]
    pub(in crate::ctl) from: Moment,
    /// Show only changes up to this revision or time (0 means now)
    #[arg(long, value_name = "REVISION|TIME", default_value = "0")]
    pub(in crate::ctl) to: Moment,
    /// Show only deletions
    #[arg(long)]
    pub(in crate::ctl) deleted: bool,
}

#[derive(Args, Debug)]
pub(in crate::ctl) struct Diff {
    #[command(flatten)]
    pub(in crate::ctl) range: PastRange,
    /// The older revision, or a time such as 10m (ago), 14:05 or 2006-01-02T15:04:05Z
    #[arg(long, value_name = "REVISION|TIME")]
    pub(in crate::ctl) from: Moment,
    /// The newer revision or time (0 means now)
    #[arg(long, value_name = "REVISION|TIME", default_value = "0")]
    pub(in crate::ctl) to: Moment,
}

#[derive(Args, Debug)]
pub(in crate::ctl) struct Revert {
    #[command(flatten)]
    pub(in crate::ctl) range: PastRange,
    /// The revision to go back to, or a time such as 10m (ago), 14:05 or 2006-01-02T15:04:05Z
    #[arg(long, value_name = "REVISION|TIME")]
    pub(in crate::ctl) to: Moment,
    /// Restore only deleted keys, and leave changed and new keys as they are
    #[arg(long)]
    pub(in crate::ctl) missing: bool,
    /// Don't ask for confirmation
    #[arg(long, short = 'y')]
    pub(in crate::ctl) yes: bool,
}
