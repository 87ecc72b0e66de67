//! The command line.

use clap::{ArgGroup, Parser};

const EXAMPLES: &str = "\
Examples:
  quorate init n1=10.0.0.1 n2=10.0.0.2 n3=db3.example.com
  quorate init --add-client app
  quorate init --renew";

const ADDRESSES: &str = "\
An ADDRESS is a host name, an IPv4 address or an IPv6 address. Clients use port 2379, and peers use 2380.
For other ports, write HOST:CLIENT_PORT:PEER_PORT, with an IPv6 address in brackets.
To make the certificates valid for more hosts, add them after commas: n1=10.0.0.1,db.example.com";

/// Writes the certificates and settings of a secure cluster, and prints the remaining steps
#[derive(Parser, Debug)]
#[command(
    name = "quorate init",
    before_help = EXAMPLES,
    after_help = ADDRESSES,
    override_usage = "quorate init [OPTIONS] NAME=ADDRESS...\n       \
        quorate init [OPTIONS] --add-member NAME=ADDRESS | --add-client NAME | --renew",
    arg_required_else_help = true,
    group = ArgGroup::new("action").args(["members", "add_member", "add_client", "renew"])
)]
pub struct Options {
    /// The members of a new cluster
    #[arg(value_name = "NAME=ADDRESS")]
    pub(crate) members: Vec<String>,
    /// The cluster's folder. For a new cluster, it must not exist yet
    #[arg(long, value_name = "FOLDER", default_value = "quorate-cluster")]
    pub(crate) dir: String,
    /// Copy every write to s3://BUCKET/PREFIX, gs://, az:// or file:///, encrypted with a new key
    #[arg(long, value_name = "URL", conflicts_with_all = ["add_member", "add_client", "renew"])]
    pub(crate) archive: Option<String>,
    /// Write a folder for a member that will join the running cluster
    #[arg(long, value_name = "NAME=ADDRESS")]
    pub(crate) add_member: Option<String>,
    /// Write a folder for a client, with a certificate that identifies it as the user NAME
    #[arg(long, value_name = "NAME")]
    pub(crate) add_client: Option<String>,
    /// With --add-client: name no user in the certificate, because the client logs in with a password
    #[arg(long, conflicts_with_all = ["members", "add_member", "renew"])]
    pub(crate) no_user: bool,
    /// Replace the certificates of all members and clients. Their keys and settings don't change
    #[arg(long)]
    pub(crate) renew: bool,
    /// How long the certificates of members and clients are valid, such as 90, 90d or 2y
    #[arg(long, default_value_t = 730, value_parser = parse_days)]
    pub(crate) days: u16,
}

fn parse_days(text: &str) -> Result<u16, &'static str> {
    let units = [("d", 1), ("w", 7), ("y", 365), ("", 1)];
    let days = units.into_iter().find_map(|(unit, days)| {
        text.strip_suffix(unit)?
            .parse::<u16>()
            .ok()?
            .checked_mul(days)
    });
    days.filter(|it| (1..=3650).contains(it))
        .ok_or("expected 1 to 3650 days, such as 90, 90d or 2y")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validity_takes_a_unit() {
        assert_eq!(
            ["90", "90d", "2y"].map(parse_days),
            [Ok(90), Ok(90), Ok(730)]
        );
        for wrong in ["0", "11y", "999y", "6m", "d"] {
            assert!(parse_days(wrong).is_err(), "{wrong}");
        }
    }
}
