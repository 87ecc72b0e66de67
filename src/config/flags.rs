//! The command line, read as etcd reads it.
//!
//! Go's `flag` package, not getopt: `-name x`, `--name x`, `-name=x` are one, there are no short
//! forms, a switch takes a value only behind `=`, and the first word that is no flag ends them.
//! Every flag `--a-b` is also `ETCD_A_B`; naming both is an error, because one would silently lose.

use super::Config;
use super::checked;
use super::environment::Environment;
use super::flag_table::{self, Accepted, FLAGS, Flag, Kind};
use super::settings_file;
use crate::canary;
use std::collections::{BTreeMap, BTreeSet};

/// One clear sentence, and what to exit with: 2 for a wrong command line, else 1.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{sentence}")]
pub struct ConfigError {
    pub sentence: String,
    pub exit_code: u8,
}

impl ConfigError {
    pub(super) fn new(sentence: impl Into<String>) -> Self {
        Self {
            sentence: sentence.into(),
            exit_code: 1,
        }
    }

    pub(super) fn usage(sentence: String) -> Self {
        Self {
            sentence,
            exit_code: 2,
        }
    }
}

/// What the command line asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    Serve(Box<Config>),
    /// Print this and leave.
    Print(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandLine {
    pub start: Start,
    /// To be logged once there is a log.
    pub warnings: Vec<String>,
}

/// Reads the arguments behind `serve` and the environment.
pub fn read(
    arguments: impl IntoIterator<Item = String>,
    environment: impl IntoIterator<Item = (String, String)>,
) -> Result<CommandLine, ConfigError> {
    let mut given = match parse(arguments)? {
        Parsed::Given(given) => given,
        Parsed::Print(text) => {
            return Ok(CommandLine {
                start: Start::Print(text),
                warnings: Vec::new(),
            });
        }
    };
    let mut environment = Environment::new(environment)?;
    let file = given
        .get("config-file")
        .or(environment.get("ETCD_CONFIG_FILE"));
    if let Some(file) = file.map(str::to_owned).filter(|file| !file.is_empty()) {
        let variables = environment.keep_own();
        given = given.keep_own(&file, variables);
        settings_file::add_to(&mut given, &file)?;
    }
    environment.add_to(&mut given)?;
    let config = checked::config(&mut given)?;
    Ok(CommandLine {
        start: Start::Serve(Box::new(config)),
        warnings: given.notes,
    })
}

/// What was asked for, by flag.
#[derive(Default)]
pub(super) struct Given {
    /// What counts, by the newest name of each flag.
    values: BTreeMap<&'static str, Value>,
    /// Every flag that was named, whatever came of it.
    named: BTreeSet<&'static str>,
    /// For the log.
    notes: Vec<String>,
    /// Whether it is a file that speaks for etcd's flags.
    pub(super) is_from_file: bool,
}

struct Value {
    text: String,
    by_older_name: bool,
}

impl Given {
    /// Takes a value that was given as `said`. A flag's newest name counts more than an older one;
    /// of the same name the last value.
    pub(super) fn set(
        &mut self,
        flag: &'static Flag,
        said: &str,
        value: String,
    ) -> Result<(), ConfigError> {
        self.named.insert(flag.name);
        match flag.accept(said, value)? {
            Accepted::Nothing => {}
            Accepted::Note(note) => self.note(note),
            Accepted::Setting(name, text) => {
                let by_older_name = matches!(flag.kind, Kind::Older(_));
                let known = self.values.get(name);
                if !by_older_name || known.is_none_or(|known| known.by_older_name) {
                    let value = Value {
                        text,
                        by_older_name,
                    };
                    self.values.insert(name, value);
                }
            }
        }
        Ok(())
    }

    /// What is left where a file speaks for etcd's flags, and for those `variables`.
    fn keep_own(mut self, file: &str, variables: Vec<String>) -> Self {
        let is_own = |name: &&str| flag_table::find(name).is_some_and(Flag::is_own);
        let (own, others): (BTreeSet<_>, BTreeSet<_>) = self.named.into_iter().partition(is_own);
        self.values.retain(|name, _| own.contains(name));
        let others = others.into_iter().filter(|name| *name != "config-file");
        let mut ignored: Vec<_> = others.map(|name| format!("--{name}")).collect();
        ignored.extend(
            variables
                .into_iter()
                .filter(|name| name != "ETCD_CONFIG_FILE"),
        );
        let mut notes = Vec::new();
        if !ignored.is_empty() {
            let ignored = ignored.join(", ");
            notes.push(format!("all settings come from {file}; ignoring {ignored}"));
        }
        Self {
            values: self.values,
            named: own,
            notes,
            is_from_file: true,
        }
    }

    pub(super) fn note(&mut self, note: String) {
        self.notes.push(note);
    }

    /// Whether this very flag was named.
    pub(super) fn names(&self, flag: &Flag) -> bool {
        self.named.contains(flag.name)
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(|value| value.text.as_str())
    }

    /// What is given, or else the default; nothing but blanks is nothing.
    pub(super) fn text_or<'t>(&'t self, name: &str, default: &'t str) -> &'t str {
        let text = self.get(name).filter(|text| !text.trim().is_empty());
        text.unwrap_or(default)
    }

    /// A switch, `default` where it is not given.
    pub(super) fn is_on(&self, name: &str, default: bool) -> bool {
        self.get(name).map_or(default, |value| value == "true")
    }
}

enum Parsed {
    Given(Given),
    Print(String),
}

fn parse(arguments: impl IntoIterator<Item = String>) -> Result<Parsed, ConfigError> {
    let mut given = Given::default();
    let mut print = None;
    let mut arguments = arguments.into_iter();
    while let Some(argument) = arguments.next() {
        let Some(body) = argument
            .strip_prefix("--")
            .or_else(|| argument.strip_prefix('-'))
        else {
            return Err(not_a_flag(&argument));
        };
        if argument == "--" {
            if let Some(word) = arguments.next() {
                return Err(not_a_flag(&word));
            }
            break;
        }
        if argument == "-" {
            return Err(not_a_flag(&argument));
        }
        if body.is_empty() || body.starts_with(['-', '=']) {
            return Err(ConfigError::usage(format!("bad flag syntax: {argument}")));
        }
        let (name, value) = match body.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (body, None),
        };
        if let Some(text) = printed(name) {
            let on = flag_table::switch(&format!("--{name}"), value.as_deref())?;
            print = if on { print.or(Some(text())) } else { print };
            continue;
        }
        let undefined = || ConfigError::usage(format!("flag provided but not defined: -{name}"));
        let flag = flag_table::find(name).ok_or_else(undefined)?;
        let missing = || ConfigError::usage(format!("flag needs an argument: -{name}"));
        let value = match value {
            Some(value) => value,
            None if flag.is_switch() => "true".to_owned(),
            None => arguments.next().ok_or_else(missing)?,
        };
        given.set(flag, &format!("--{name}"), value)?;
    }
    Ok(print.map_or(Parsed::Given(given), Parsed::Print))
}

/// What these flags print. They have no environment variable: `ETCD_VERSION` is set in many
/// containers and means something else there.
fn printed(name: &str) -> Option<fn() -> String> {
    match name {
        "version" => Some(version_text),
        "help" | "h" => Some(help_text),
        _ => None,
    }
}

fn not_a_flag(word: &str) -> ConfigError {
    let hint = match word {
        "gateway" | "grpc-proxy" => {
            ": Quorate has no proxy mode. Point clients directly at the members or at a TCP load \
             balancer, or use etcd's own proxies, which work with Quorate"
        }
        _ => "",
    };
    ConfigError::new(format!("{word:?} is not a valid flag{hint}"))
}

/// Tools parse the first line.
fn version_text() -> String {
    use super::{ETCD_VERSION, QUORATE_VERSION};
    let (os, machine) = (std::env::consts::OS, std::env::consts::ARCH);
    let canaries = canary::note().map_or_else(String::new, |note| note + "\n");
    format!(
        "etcd Version: {ETCD_VERSION}\nQuorate Version: {QUORATE_VERSION}\n\
         Git SHA: Not provided\nRust OS/Arch: {os}/{machine}\n{canaries}"
    )
}

fn help_text() -> String {
    let mut text = String::from(
        "Usage:\n\n  quorate serve [flags]\n    Start a member. When invoked as `etcd`, `serve` \
         is optional.\n\n  quorate serve --version\n    Show the version.\n\nAny flag --a-b can \
         also be set with the environment variable ETCD_A_B.\n\nFlags:\n\n",
    );
    let shown = FLAGS.iter().filter(|flag| !flag.help.is_empty());
    for flag in shown {
        let (name, default, help) = (flag.name, flag.default, flag.help);
        text.push_str(&format!("  --{name} '{default}'\n    {help}.\n"));
    }
    text.push_str(
        "\nThe other etcd 3.7 flags are accepted too, if their value matches what Quorate does \
         or they have\nno effect. Flags that have no effect are logged.\n",
    );
    text
}
