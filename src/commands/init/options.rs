//! The command line.

use clap::{ArgGroup, Parser, ValueEnum};

const EXAMPLES: &str = "\
Examples:
  quorate init n1=10.0.0.1 n2=10.0.0.2 n3=db3.example.com
  quorate init --add-member n4=10.0.0.4 --replica
  quorate init --replace-member n1
  quorate init --add-client app
  quorate init --renew
  quorate init --revoke app
  quorate init --replace-ca";

const ADDRESSES: &str = "\
An ADDRESS is a host name, an IPv4 address or an IPv6 address. Clients use port 2379, peers 2380, and metrics 2381.
For other ports, write HOST:CLIENT_PORT:PEER_PORT[:METRICS_PORT], with an IPv6 address in brackets.
To make the certificates valid for more hosts, add them after commas: n1=10.0.0.1,db.example.com";

/// Writes the certificates and settings of a secure cluster, and prints the remaining steps
#[derive(Parser, Debug)]
#[command(
    name = "quorate init",
    before_help = EXAMPLES,
    after_help = ADDRESSES,
    override_usage = "quorate init [OPTIONS] NAME=ADDRESS...\n       \
        quorate init [OPTIONS] --add-member NAME=ADDRESS | --replace-member NAME[=ADDRESS]\n       \
        quorate init [OPTIONS] --add-client NAME | --renew [NAME]\n       \
        quorate init [OPTIONS] --revoke NAME | --revoke-replaced | --replace-ca [STEP] | --repair",
    arg_required_else_help = true,
    group = ArgGroup::new("action").args(["members", "add_member", "replace_member", "add_client", "renew", "revoke", "revoke_replaced", "replace_ca", "repair"])
)]
pub struct Options {
    /// The members of a new cluster
    #[arg(value_name = "NAME=ADDRESS")]
    pub(crate) members: Vec<String>,
    /// The cluster's folder. For a new cluster, it must not exist yet
    #[arg(long, value_name = "FOLDER", default_value = "quorate-cluster")]
    pub(crate) dir: String,
    /// Copy every write to s3://BUCKET/PREFIX, gs://, az:// or file:///, encrypted with a new key
    #[arg(long, value_name = "URL", conflicts_with_all = ["add_member", "replace_member", "add_client", "renew", "revoke", "revoke_replaced", "replace_ca", "repair"])]
    pub(crate) archive: Option<String>,
    /// Write a folder for a member that will join the running cluster
    #[arg(long, value_name = "NAME=ADDRESS")]
    pub(crate) add_member: Option<String>,
    /// With --add-member: the member joins by itself, as a replica that votes only in place of a failed voter
    #[arg(long, conflicts_with_all = ["members", "replace_member", "add_client", "renew", "revoke", "revoke_replaced", "replace_ca", "repair"])]
    pub(crate) replica: bool,
    /// Prepare a member's folder for an empty machine, which takes over the member's role
    #[arg(long, value_name = "NAME[=ADDRESS]")]
    pub(crate) replace_member: Option<String>,
    /// Write a folder for a client, with a certificate that identifies it as the user NAME
    #[arg(long, value_name = "NAME")]
    pub(crate) add_client: Option<String>,
    /// With --add-client: name no user in the certificate, because the client logs in with a password
    #[arg(long, conflicts_with_all = ["members", "add_member", "replace_member", "renew", "revoke", "revoke_replaced", "replace_ca", "repair"])]
    pub(crate) no_user: bool,
    /// Replace the certificates of one member or client, or of all. Their keys and settings don't change
    #[arg(long, value_name = "NAME")]
    pub(crate) renew: Option<Option<String>>,
    /// With --renew: replace the keys too
    #[arg(long, conflicts_with_all = ["members", "add_member", "replace_member", "add_client", "revoke", "revoke_replaced", "replace_ca", "repair"])]
    pub(crate) new_keys: bool,
    /// Revoke the keys and certificates of a member or a client, and move its folder aside
    #[arg(long, value_name = "NAME")]
    pub(crate) revoke: Option<String>,
    /// Revoke the keys that --new-keys has replaced
    #[arg(long)]
    pub(crate) revoke_replaced: bool,
    /// Replace both CAs without downtime. Without STEP, begin, or repeat the current step
    #[arg(long, value_name = "STEP")]
    pub(crate) replace_ca: Option<Option<Step>>,
    /// Complete ca/issued from the certificates and revocation lists in the folder, if you have no intact copy of it
    #[arg(long)]
    pub(crate) repair: bool,
    /// How long certificates are valid, such as 90, 90d or 2y [default: as before, and at first 730]
    #[arg(long, value_parser = parse_days)]
    pub(crate) days: Option<u16>,
}

/// The steps that replace the CAs, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Step {
    /// Create the new CAs, and trust them beside the old ones
    Trust,
    /// Give everybody a new key, and a certificate from the new CAs
    Switch,
    /// Stop trusting the old CAs
    Finish,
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
