//! `make-mirror`.

use crate::go;
use clap::Args;
use std::ffi::OsString;

#[derive(Args, Debug)]
pub(crate) struct MakeMirror {
    /// <destination>
    pub(crate) arguments: Vec<String>,
    /// Mirror only the keys with this prefix
    #[arg(long)]
    pub(crate) prefix: Option<OsString>,
    /// Skip the initial copy, and mirror the changes from this revision on
    #[arg(long, default_value = "0", allow_negative_numbers = true)]
    #[arg(value_parser = go::parse_decimal)]
    pub(crate) rev: i64,
    /// Maximum number of operations in one transaction
    #[arg(long, default_value = "128")]
    pub(crate) max_txn_ops: usize,
    /// Replace --prefix with this prefix in the destination
    #[arg(long)]
    pub(crate) dest_prefix: Option<OsString>,
    /// Remove --prefix from the keys in the destination
    #[arg(long)]
    pub(crate) no_dest_prefix: bool,
    /// Delete the destination's keys under the prefix that the source doesn't have
    #[arg(long, conflicts_with_all = ["keep_extra", "rev"])]
    pub(crate) prune: bool,
    /// Leave those keys alone, although the destination then differs from the source
    #[arg(long)]
    pub(crate) keep_extra: bool,
    /// Copy leased keys without a lease. They never expire if the mirror stops
    #[arg(long)]
    pub(crate) without_lease: bool,
    /// Like --cacert, for the destination
    #[arg(long)]
    pub(crate) dest_cacert: Option<String>,
    /// Like --cert, for the destination
    #[arg(long)]
    pub(crate) dest_cert: Option<String>,
    /// Like --key, for the destination
    #[arg(long)]
    pub(crate) dest_key: Option<String>,
    /// Like --user, for the destination
    #[arg(long)]
    pub(crate) dest_user: Option<String>,
    /// Like --password, for the destination
    #[arg(long)]
    pub(crate) dest_password: Option<String>,
    /// Like --insecure-transport, for the destination
    #[arg(long, default_value = "true")]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(action = clap::ArgAction::Set, value_parser = go::parse_bool)]
    pub(crate) dest_insecure_transport: bool,
}
