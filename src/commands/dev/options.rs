//! The command line of `quorate dev`.

use clap::Parser;
use clap::error::ContextKind;
use std::ffi::OsString;
use std::path::PathBuf;

/// Run a local cluster, watch it in your browser, and inject faults.
///
/// In a terminal you can also inject faults from the keyboard: press ? for the shortcuts.
/// On exit, the members are stopped and their data is deleted.
#[derive(Debug, Parser)]
#[command(name = "quorate dev", bin_name = "quorate dev")]
#[command(
    before_help = "Examples:\n  quorate dev --members 5\n  quorate dev --replicas 2\n  quorate dev -- go test ./..."
)]
pub(super) struct Options {
    /// The number of voting members, from 1 to 9
    #[arg(long, alias = "nodes", value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=9))]
    pub(super) members: u8,

    /// The number of replicas, from 0 to 16. They serve clients without voting, and take the vote of a member that dies
    #[arg(long, value_name = "N", default_value_t = 0, conflicts_with = "keep", value_parser = clap::value_parser!(u8).range(..=16))]
    pub(super) replicas: u8,

    /// Print the web page's URL without opening a browser
    #[arg(long)]
    pub(super) no_open: bool,

    /// Write sample keys and run the write load even with a COMMAND. Without one, that is the default
    #[arg(long)]
    pub(super) load: bool,

    /// Disrupt some client requests with leader changes, lost leases, compactions and timeouts
    #[arg(long)]
    pub(super) chaos: bool,

    /// Seed for --chaos: the same seed disrupts the same requests [default: random]
    #[arg(long, value_name = "N", requires = "chaos")]
    pub(super) seed: Option<u64>,

    /// For scripts/cluster: keep the data in DIR, and take commands on DIR/control.sock
    #[arg(long, hide = true, value_name = "DIR", conflicts_with_all = ["chaos", "command", "load"])]
    pub(super) keep: Option<PathBuf>,

    /// Run etcd instead of Quorate, so that tests can compare the two
    #[arg(long, hide = true, requires = "keep")]
    pub(super) etcd: bool,

    /// Run this command with ETCDCTL_ENDPOINTS set, then stop the cluster
    #[arg(last = true, value_name = "COMMAND")]
    pub(super) command: Vec<OsString>,
}

impl Options {
    pub(super) fn read(words: impl IntoIterator<Item = OsString>) -> Result<Self, clap::Error> {
        Self::try_parse_from(words).map_err(|mut error| {
            // Clap suggests putting an unknown flag after `--`, where it would be run as a command.
            error.remove(ContextKind::Suggested);
            error
        })
    }

    pub(super) fn has_load(&self) -> bool {
        self.load || self.command.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_after_two_dashes_are_the_command() {
        let words = [
            "quorate dev",
            "--chaos",
            "--seed",
            "7",
            "--",
            "go",
            "test",
            "--chaos",
            "--",
            "x",
        ];
        let options = Options::try_parse_from(words).unwrap();
        assert_eq!((options.chaos, options.seed), (true, Some(7)));
        assert_eq!(options.command, ["go", "test", "--chaos", "--", "x"]);
    }

    #[test]
    fn unknown_flag_gets_a_tip_only_if_it_is_a_typo() {
        let error = |flag| {
            let words = ["quorate dev", flag].map(OsString::from);
            Options::read(words).unwrap_err().to_string()
        };
        assert!(!error("--fresh").contains("tip:"), "{}", error("--fresh"));
        assert!(error("--member").contains("'--members'"));
    }

    #[test]
    fn seed_without_chaos_and_command_without_dashes_are_rejected() {
        assert!(Options::try_parse_from(["quorate dev", "--seed", "7"]).is_err());
        assert!(Options::try_parse_from(["quorate dev", "go"]).is_err());
    }
}
