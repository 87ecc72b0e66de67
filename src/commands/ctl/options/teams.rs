//! `top`, `quota`.

use clap::{Args, Subcommand};
use quorate_base::config::parse_size;
use std::ffi::OsString;

#[derive(Args, Debug)]
pub(crate) struct Top {
    /// Show the keys and bytes of the largest prefixes instead, or of those under PREFIX
    #[arg(long, value_name = "PREFIX", num_args = 0..=1, default_missing_value = "")]
    pub(crate) prefixes: Option<OsString>,
    /// Print once, as into a pipe
    #[arg(long)]
    pub(crate) once: bool,
}

#[derive(Subcommand, Debug)]
pub(crate) enum QuotaCommand {
    /// Limits what the keys under a prefix can take, including old versions until they are compacted
    Set {
        prefix: OsString,
        /// A number of bytes, or a size such as 500MB or 1GiB
        #[arg(value_parser = parse_size)]
        size: usize,
    },
    /// Shows the quotas of the prefixes that you can read, and their usage
    List,
    /// Lifts the limit of a prefix
    Remove { prefix: OsString },
}
