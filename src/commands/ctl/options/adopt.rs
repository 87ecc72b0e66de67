//! `adopt`.

use crate::go;
use clap::Args;
use std::time::Duration;

#[derive(Args, Debug)]
pub(crate) struct Adopt {
    /// Endpoints of the old cluster
    #[arg(long, value_delimiter = ',', required = true)]
    pub(crate) from: Vec<String>,
    /// Endpoints of the new cluster [default: --endpoints]
    #[arg(long, value_delimiter = ',')]
    pub(crate) to: Vec<String>,
    /// Block writes to the old cluster, and exit once the new one has everything
    #[arg(long)]
    pub(crate) cut_over: bool,
    /// How long to keep renewing all leases after the cutover, while clients move over; ends early
    /// if the old cluster stops
    #[arg(long, default_value = "0s", value_parser = go::parse_duration, requires = "cut_over")]
    pub(crate) keep_leases: Duration,
    /// NAME:PASSWORD for the old cluster [default: --user]
    #[arg(long)]
    pub(crate) from_user: Option<String>,
    /// CA bundle for the old cluster [default: --cacert]
    #[arg(long)]
    pub(crate) from_cacert: Option<String>,
    /// Client certificate for the old cluster [default: --cert]
    #[arg(long)]
    pub(crate) from_cert: Option<String>,
    /// Private key for the old cluster [default: --key]
    #[arg(long)]
    pub(crate) from_key: Option<String>,
}
