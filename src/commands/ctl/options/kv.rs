//! Keys and transactions.

use crate::go;
use clap::{Args, Parser};
use std::ffi::OsString;

/// The three commands allowed in a transaction.
#[derive(Parser, Debug)]
#[command(name = "txn", no_binary_name = true, disable_help_flag = true)]
#[command(args_override_self = true)]
pub(crate) enum Operation {
    Get(Get),
    Put(Put),
    Del(Del),
}

#[derive(Args, Debug, Clone)]
pub(crate) struct Get {
    /// <key> [range_end]
    pub(crate) arguments: Vec<OsString>,
    /// Get keys with matching prefix
    #[arg(long)]
    pub(crate) prefix: bool,
    /// Get keys that are greater than or equal to the given key using byte compare
    #[arg(long)]
    pub(crate) from_key: bool,
    /// Maximum number of results
    #[arg(long, default_value = "0", allow_negative_numbers = true)]
    #[arg(value_parser = go::parse_decimal)]
    pub(crate) limit: i64,
    /// Specify the kv revision
    #[arg(long, default_value = "0", allow_negative_numbers = true)]
    #[arg(value_parser = go::parse_decimal)]
    pub(crate) rev: i64,
    /// Order of results; ASCEND or DESCEND (ASCEND by default)
    #[arg(long, default_value = "")]
    pub(crate) order: String,
    /// Sort target; CREATE, KEY, MODIFY, VALUE, or VERSION
    #[arg(long, default_value = "")]
    pub(crate) sort_by: String,
    /// Get only the keys
    #[arg(long)]
    pub(crate) keys_only: bool,
    /// Get only the count
    #[arg(long)]
    pub(crate) count_only: bool,
    /// Only write values when using the "simple" output format
    #[arg(long)]
    pub(crate) print_value_only: bool,
    /// Linearizable(l) or Serializable(s)
    #[arg(long, default_value = "l")]
    pub(crate) consistency: String,
    /// Minimum create revision
    #[arg(long, default_value = "0", allow_negative_numbers = true)]
    #[arg(value_parser = go::parse_decimal)]
    pub(crate) min_create_rev: i64,
    /// Maximum create revision
    #[arg(long, default_value = "0", allow_negative_numbers = true)]
    #[arg(value_parser = go::parse_decimal)]
    pub(crate) max_create_rev: i64,
    /// Minimum modification revision
    #[arg(long, default_value = "0", allow_negative_numbers = true)]
    #[arg(value_parser = go::parse_decimal)]
    pub(crate) min_mod_rev: i64,
    /// Maximum modification revision
    #[arg(long, default_value = "0", allow_negative_numbers = true)]
    #[arg(value_parser = go::parse_decimal)]
    pub(crate) max_mod_rev: i64,
    /// Use the RangeStream RPC
    #[arg(long)]
    pub(crate) stream: bool,
}

#[derive(Args, Debug, Clone)]
pub(crate) struct Put {
    /// <key> [value]; the value is read from stdin if omitted
    pub(crate) arguments: Vec<OsString>,
    /// Lease ID (in hexadecimal) to attach to the key
    #[arg(long, default_value = "0", allow_hyphen_values = true)]
    pub(crate) lease: String,
    /// Delete the key after this time, such as 30s or 1h, by attaching it to a new lease
    #[arg(long, value_parser = parse_ttl, conflicts_with_all = ["lease", "ignore_lease"], allow_hyphen_values = true)]
    pub(crate) ttl: Option<i64>,
    /// Return the previous key-value pair before modification
    #[arg(long)]
    pub(crate) prev_kv: bool,
    /// Updates the key using its current value
    #[arg(long)]
    pub(crate) ignore_value: bool,
    /// Updates the key using its current lease
    #[arg(long)]
    pub(crate) ignore_lease: bool,
}

fn parse_ttl(text: &str) -> Result<i64, &'static str> {
    go::parse_seconds(text)
        .ok()
        .filter(|it| *it > 0)
        .ok_or("expected a positive duration, such as 30s or 24h")
}

#[derive(Args, Debug)]
pub(crate) struct Ls {
    /// The start of the keys to list. End it with / to look inside a folder
    #[arg(value_name = "PREFIX")]
    pub(crate) arguments: Vec<OsString>,
}

#[derive(Args, Debug, Clone)]
pub(crate) struct Del {
    /// <key> [range_end]
    pub(crate) arguments: Vec<OsString>,
    /// Delete keys with matching prefix
    #[arg(long)]
    pub(crate) prefix: bool,
    /// Delete keys that are greater than or equal to the given key using byte compare
    #[arg(long)]
    pub(crate) from_key: bool,
    /// Confirm that you mean a whole range, or all keys. Without it, a terminal asks and a script fails
    #[arg(long)]
    pub(crate) range: bool,
    /// Return deleted key-value pairs
    #[arg(long)]
    pub(crate) prev_kv: bool,
}

#[derive(Args, Debug)]
pub(crate) struct Txn {
    #[arg(hide = true)]
    pub(crate) arguments: Vec<String>,
    /// Input transaction in interactive mode
    #[arg(short, long)]
    pub(crate) interactive: bool,
}

#[derive(Args, Debug)]
pub(crate) struct Compaction {
    /// <revision>
    #[arg(allow_negative_numbers = true)]
    pub(crate) arguments: Vec<String>,
    /// 'true' to wait for compaction to physically remove all old revisions
    #[arg(long)]
    pub(crate) physical: bool,
}
