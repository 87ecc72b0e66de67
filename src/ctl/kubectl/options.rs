//! The command line.
#![allow(rustdoc::broken_intra_doc_links, reason = "these are help texts")]

use super::text::shell_word;
use crate::ctl::options::{Global, Moment, with_environment};
use clap::{Args, FromArgMatches, Subcommand, ValueEnum};
use std::ffi::OsString;
use std::path::PathBuf;

const ABOUT: &str =
    "Shows and restores earlier versions of Kubernetes objects, and never writes to the cluster";
const EXAMPLES: &str = "\
It reads etcd itself, not the API server, so it ignores your kubeconfig. Run it as root on a control plane node of
kubeadm, k3s or RKE2, or pass --endpoints and certificates. etcd keeps the last five to ten minutes. For anything older,
pass a snapshot with --file.

TIME is a revision, or a time such as 10m, 7d, 14:05, yesterday or \"2006-01-02 15:04\". With only --file, relative
times count back from the end of the newest file.

Examples:
  kubectl past changes -n shop
  kubectl past restore ns/shop --show-secrets > shop.yaml
  kubectl past get deploy/web -n shop --at 14:05 -o yaml
  kubectl past diff cm/pricing -n shop --file last-night.db --live";

/// The flags of the other commands that matter here.
const CONNECTION_FLAGS: [&str; 6] = [
    "endpoints",
    "cacert",
    "cert",
    "key",
    "user",
    "command_timeout",
];

/// `--user` is missing because it can contain a password.
const ACCESS_FLAGS: [&str; 7] = [
    "--endpoints",
    "--cacert",
    "--cert",
    "--key",
    "--etcd-prefix",
    "--encryption-provider-config",
    "--host-root",
];

#[derive(Args)]
pub(super) struct Past {
    #[command(flatten)]
    pub(super) sources: Sources,
    #[command(subcommand)]
    pub(super) command: Command,
}

#[derive(Args)]
#[command(next_help_heading = "Where to read")]
pub(super) struct Sources {
    /// Read this snapshot instead of the running etcd; repeat it to compare snapshots
    #[arg(long = "file", short, global = true, value_name = "SNAPSHOT")]
    pub(super) files: Vec<PathBuf>,
    /// Read the running etcd in addition to --file
    #[arg(long, global = true)]
    live: bool,
    /// The API server's --etcd-prefix [default: /registry]
    #[arg(long, global = true, value_name = "PREFIX")]
    pub(super) etcd_prefix: Option<String>,
    /// The API server's file with the keys for encrypted objects
    #[arg(long, global = true, value_name = "FILE")]
    pub(super) encryption_provider_config: Option<PathBuf>,
    /// Where the node's files are mounted, such as /host in `kubectl debug node`
    #[arg(long, global = true, value_name = "DIRECTORY", default_value = "/")]
    pub(super) host_root: PathBuf,
}

impl Sources {
    pub(super) fn is_live(&self) -> bool {
        self.live || self.files.is_empty()
    }
}

#[derive(Subcommand)]
pub(super) enum Command {
    /// Lists what changed, when, and which program changed it
    Changes(Changes),
    /// Compares objects at two times, field by field
    Diff(Period),
    /// Lists or prints objects as they were, including deleted ones
    Get(Get),
    /// Prints a deleted object and everything it contained, ready for `kubectl apply`
    Restore(Restore),
}

#[derive(Args)]
pub(super) struct Objects {
    /// A type such as deploy or certificates.cert-manager.io, or one object such as deploy/web
    #[arg(value_name = "TYPE[/NAME]")]
    pub(super) typed: Option<String>,
    /// The object's name, if it doesn't follow the type
    pub(super) name: Option<String>,
    /// The namespace [default: "default" with a type, and all without]
    #[arg(long, short)]
    pub(super) namespace: Option<String>,
    /// Look in all namespaces
    #[arg(long, short = 'A')]
    pub(super) all_namespaces: bool,
    /// Print the values of Secrets
    #[arg(long)]
    pub(super) show_secrets: bool,
}

#[derive(Args)]
pub(super) struct Period {
    #[command(flatten)]
    pub(super) objects: Objects,
    /// Start here [default: the oldest revision, or the end of the first of several sources]
    #[arg(long, value_name = "TIME", alias = "since")]
    pub(super) from: Option<Moment>,
    /// End here [default: the newest revision]
    #[arg(long, value_name = "TIME")]
    pub(super) to: Option<Moment>,
    /// Include the status and other fields that Kubernetes writes by itself
    #[arg(long)]
    pub(super) full: bool,
}

#[derive(Args)]
pub(super) struct Changes {
    #[command(flatten)]
    pub(super) period: Period,
    /// Print one line for each field, with how often it changed
    #[arg(long)]
    pub(super) count: bool,
    /// Print only fields that two programs keep changing back
    #[arg(long, conflicts_with = "count")]
    pub(super) fights: bool,
}

#[derive(Args)]
pub(super) struct Get {
    #[command(flatten)]
    pub(super) objects: Objects,
    /// The time to look at [default: each object's last version]
    #[arg(long, value_name = "TIME")]
    pub(super) at: Option<Moment>,
    /// Print the objects instead of a table, ready for `kubectl apply`
    #[arg(long, short)]
    pub(super) output: Option<Output>,
    /// Print every stored field, including the status and UID; don't apply this
    #[arg(long, requires = "output")]
    pub(super) full: bool,
}

#[derive(Clone, Copy, ValueEnum)]
pub(super) enum Output {
    Yaml,
    Json,
    Name,
}

#[derive(Args)]
pub(super) struct Restore {
    #[command(flatten)]
    pub(super) objects: Objects,
    /// The time to go back to [default: just before the deletion]
    #[arg(long, value_name = "TIME")]
    pub(super) at: Option<Moment>,
    /// Leave out objects that exist now
    #[arg(long)]
    pub(super) missing: bool,
}

/// The command without the connection flags, which man pages and completions add themselves.
pub(in crate::ctl) fn described() -> clap::Command {
    let command = Past::augment_args(clap::Command::new("past"));
    let command = command.about(ABOUT).after_help(EXAMPLES);
    command.arg_required_else_help(true)
}

pub(super) fn parse(name: &str, arguments: &[OsString]) -> Result<(Global, Past), clap::Error> {
    let connection = Global::augment_args(described().next_help_heading("Connection"));
    let command = connection.mut_args(|flag| {
        let is_etcdctls = flag.get_help_heading() == Some("Connection");
        let is_useful = CONNECTION_FLAGS.contains(&flag.get_id().as_str());
        match flag.get_id() == "command_timeout" {
            true => flag.help("How long to wait for each response [default: 15s]"),
            false => flag.hide(is_etcdctls && !is_useful),
        }
    });
    let words = with_environment(arguments, |name| std::env::var_os(name));
    let matches = command.bin_name(name).try_get_matches_from(words)?;
    Ok((
        Global::from_arg_matches(&matches)?,
        Past::from_arg_matches(&matches)?,
    ))
}

/// The command's name with the flags that lead to this cluster. A suggested command without them could read another one.
pub(super) fn name_with_access(name: &str, arguments: &[OsString]) -> String {
    let mut words = arguments.iter().map(|word| word.to_string_lossy());
    let mut text = name.to_owned();
    while let Some(word) = words.next() {
        let (flag, value) = word.split_once('=').unzip();
        let flag = flag.unwrap_or(&word);
        if ACCESS_FLAGS.contains(&flag) {
            let value = value.map(Into::into).or_else(|| words.next());
            text += &format!(" {flag} {}", shell_word(&value.unwrap_or_default()));
        }
    }
    text
}
