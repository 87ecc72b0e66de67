//! The command line.
#![allow(rustdoc::broken_intra_doc_links, reason = "these are help texts")]

use super::text::nearest;
use crate::kubernetes::jsonpath::Template;
use crate::kubernetes::labels::Selector;
use clap::error::ContextKind;
use clap::{Args, FromArgMatches, Subcommand, ValueEnum};
use quorate_base::shell::word;
use quorate_ctl::options::{Global, Moment, guide, with_environment};
use std::ffi::OsString;
use std::path::PathBuf;

const ABOUT: &str =
    "Shows and restores earlier versions of Kubernetes objects, and never writes to the cluster";
const EXAMPLES: &str = "\
It reads etcd itself, not the API server, so it ignores your kubeconfig. Run it as root on a control plane node of
kubeadm, k3s, RKE2 or k0s, or pass --endpoints and certificates. etcd keeps the last five to ten minutes. For anything
older, pass a snapshot with --file.

TIME is a revision, or a time such as now, 10m, 1w, 14:05, 9am, yesterday or \"2006-01-02 15:04\". With only --file, relative
times count back from the end of the newest file.

Examples:
  kubectl past changes -n shop
  kubectl past restore ns/shop --show-secrets > shop.yaml
  kubectl past restore --release web -n shop --show-secrets > web.yaml
  kubectl past get deploy,svc -l app=web -n shop
  kubectl past get deploy/web -n shop --at 14:05 -o yaml
  kubectl past diff cm/pricing -n shop --file last-night.db --live";

/// The client's global flags that also apply to this command.
const CONNECTION_FLAGS: [&str; 6] = [
    "endpoints",
    "cacert",
    "cert",
    "key",
    "user",
    "command_timeout",
];

/// The flags that suggested commands repeat. `--user` is left out, because it can contain a password.
const ACCESS_FLAGS: [&str; 7] = [
    "--endpoints",
    "--cacert",
    "--cert",
    "--key",
    "--etcd-prefix",
    "--encryption-provider-config",
    "--host-root",
];
const SWITCHES: [&str; 3] = [
    "--insecure-transport",
    "--insecure-skip-tls-verify",
    "--insecure-discovery",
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
    /// Types and names: deploy, certificates.cert-manager.io, deploy,svc web, or deploy/web cm/pricing
    #[arg(value_name = "TYPE[/NAME]")]
    pub(super) words: Vec<String>,
    /// Only objects with these labels, such as 'app=web,tier in (gold,silver),!canary'
    #[arg(long, short = 'l')]
    pub(super) selector: Option<Selector>,
    /// Only the objects of this Helm release, and Helm's records of it
    #[arg(long, value_name = "NAME")]
    pub(super) release: Option<String>,
    /// The namespace [default: "default" with a type or a release, and all without]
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
    #[arg(long, value_name = "TIME", value_parser = moment, alias = "since")]
    pub(super) from: Option<Moment>,
    /// End here [default: the newest revision]
    #[arg(long, value_name = "TIME", value_parser = moment)]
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
    #[arg(long, value_name = "TIME", value_parser = moment)]
    pub(super) at: Option<Moment>,
    /// Print yaml or json that is ready for `kubectl apply`, each name, or jsonpath=TEMPLATE
    #[arg(long, short, value_name = "FORMAT", value_parser = output)]
    pub(super) output: Option<Output>,
    /// Print every stored field, including the status and UID; don't apply this
    #[arg(long, requires = "output")]
    pub(super) full: bool,
}

#[derive(Clone)]
pub(super) enum Output {
    Objects(Format),
    Name,
    Template(Template),
}

#[derive(Clone, Copy, ValueEnum)]
pub(super) enum Format {
    Yaml,
    Json,
}

fn output(text: &str) -> Result<Output, String> {
    match text {
        "yaml" => Ok(Output::Objects(Format::Yaml)),
        "json" => Ok(Output::Objects(Format::Json)),
        "name" => Ok(Output::Name),
        _ => match text.strip_prefix("jsonpath=").filter(|it| !it.is_empty()) {
            Some(template) => template.parse().map(Output::Template),
            None => Err("expected yaml, json, name or jsonpath=TEMPLATE".to_owned()),
        },
    }
}

/// Reads `0859` as a time of day, because revisions are never printed with a leading zero.
fn moment(text: &str) -> Result<Moment, String> {
    let halves = text
        .split_at_checked(2)
        .filter(|_| text.len() == 4 && text.starts_with('0'));
    let time = halves.and_then(|(hour, minute)| format!("{hour}:{minute}").parse::<Moment>().ok());
    time.map_or_else(|| text.parse(), Ok)
}

#[derive(Args)]
pub(super) struct Restore {
    #[command(flatten)]
    pub(super) objects: Objects,
    /// The time to go back to [default: just before the deletion]
    #[arg(long, value_name = "TIME", value_parser = moment)]
    pub(super) at: Option<Moment>,
    /// Leave out objects that exist now
    #[arg(long)]
    pub(super) missing: bool,
    /// Also restore what could destroy something or repeat work; the report says which of these applies
    #[arg(long, value_name = "WHAT", value_delimiter = ',')]
    pub(super) include: Vec<Include>,
    /// How to print the objects
    #[arg(long, short, value_name = "FORMAT", default_value = "yaml")]
    pub(super) output: Format,
}

/// What a restore leaves alone by default.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Include {
    Fields,
    Contents,
    Conflicts,
    Jobs,
}

impl Include {
    pub(super) fn flag(self) -> &'static str {
        match self {
            Self::Fields => "--include=fields",
            Self::Contents => "--include=contents",
            Self::Conflicts => "--include=conflicts",
            Self::Jobs => "--include=jobs",
        }
    }
}

/// The command without the connection flags, which man pages and completions add themselves.
pub fn described() -> clap::Command {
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
    let command = guide::with_examples(command, "kubectl past");
    // The main help starts with examples, so it doesn't repeat those of the man page.
    let command = command.after_help(EXAMPLES.split("\n\nExamples:").next().unwrap_or_default());
    let words = with_environment(arguments, |name| std::env::var_os(name));
    let matches = command.bin_name(name).try_get_matches_from(words)?;
    Ok((
        Global::from_arg_matches(&matches)?,
        Past::from_arg_matches(&matches)?,
    ))
}

/// The error for a mistyped command or flag, with a suggestion. Returns `None` for other errors.
pub(super) fn typo(name: &str, error: &clap::Error) -> Option<String> {
    let context = |kind| error.get(kind).map(ToString::to_string);
    if let Some(meant) = context(ContextKind::SuggestedArg) {
        let typed = context(ContextKind::InvalidArg)?;
        return Some(format!("unknown flag: {typed}. Did you mean {meant}?"));
    }
    if error.kind() != clap::error::ErrorKind::InvalidSubcommand {
        return None;
    }
    let (typed, past) = (context(ContextKind::InvalidSubcommand)?, described());
    let commands: Vec<_> = past
        .get_subcommands()
        .map(clap::Command::get_name)
        .collect();
    let advice = match nearest(&typed, commands.iter().copied()) {
        Some(meant) => format!("Did you mean {meant:?}?"),
        None => format!("The commands are {}", commands.join(", ")),
    };
    Some(format!("unknown command {typed:?} for {name:?}. {advice}"))
}

/// The command's name with the flags that lead to this cluster. Without them, a suggested command could read a
/// different cluster.
pub(super) fn name_with_access(name: &str, arguments: &[OsString]) -> String {
    name.to_owned() + &repeated_flags(arguments)
}

/// The [`ACCESS_FLAGS`] and [`SWITCHES`] among `arguments`, with their values. Each has a leading space, so that the
/// text can be appended to a command.
fn repeated_flags(arguments: &[OsString]) -> String {
    let words = arguments.iter().map(|it| it.to_string_lossy());
    let mut words = words.take_while(|it| it != "--");
    let mut text = String::new();
    while let Some(argument) = words.next() {
        let (flag, value) = argument.split_once('=').unzip();
        let flag = flag.unwrap_or(&argument);
        if ACCESS_FLAGS.contains(&flag) {
            let value = value.map(Into::into).or_else(|| words.next());
            text += &format!(" {flag} {}", word(&value.unwrap_or_default()));
        } else if SWITCHES.contains(&flag) {
            let value = value.map(|it| format!("={}", word(it)));
            text += &format!(" {flag}{}", value.unwrap_or_default());
        }
    }
    text
}
