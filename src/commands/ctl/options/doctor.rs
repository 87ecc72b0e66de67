//! The options of `quorate doctor`.

use clap::Args;
use std::path::PathBuf;

#[derive(Args, Debug)]
#[command(after_help = "\
On a member's machine, it uses the admin socket, which needs no quorum and no login. It changes nothing.
Exit codes: 0 healthy, 2 at risk, 3 down, 6 the bundle lacks a member. Any other code means that the command itself failed.")]
pub(crate) struct Doctor {
    /// Also save a bug report to this new JSON file. It has no keys, values or secrets
    #[arg(long, value_name = "FILE")]
    pub(crate) bundle: Option<PathBuf>,
    /// Ask the member in this data directory, or find out why it isn't running
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
}
