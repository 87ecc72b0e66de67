//! Parses the command line the way etcd does.
//!
//! The rules are those of Go's `flag` package, not getopt. `-name x`, `--name x` and `-name=x` are equivalent, there
//! are no short forms, a switch takes a value only after `=`, and the first non-flag argument ends the flags. Every
//! flag `--a-b` can also be set as `ETCD_A_B`. Setting both is an error, because one would be silently ignored.

use super::Config;
use super::checked;
use super::environment::Environment;
use super::error::ConfigError;
use super::flag_table::{self, FLAGS};
use super::given::Given;
use super::settings_file;
use crate::canary;
use std::path::Path;

/// What the command line asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    Serve(Box<Config>),
    /// Print this and exit.
    Print(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandLine {
    pub start: Start,
    /// Warnings to log once logging has started.
    pub warnings: Vec<String>,
}

/// Reads the arguments after `serve` and the environment, and validates them as for a first start.
pub fn read(
    arguments: impl IntoIterator<Item = String>,
    environment: impl IntoIterator<Item = (String, String)>,
) -> Result<CommandLine, ConfigError> {
    read_for_member(arguments, environment, &|_| false)
}

/// Like [`read`], but if the data directory already holds a member (`has_member`), tolerates outdated values in the
/// settings that only a first start needs.
pub fn read_for_member(
    arguments: impl IntoIterator<Item = String>,
    environment: impl IntoIterator<Item = (String, String)>,
    has_member: &dyn Fn(&Path) -> bool,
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
    let mut fallbacks = environment.take_fallbacks();
    let near_misses = environment.near_misses();
    let mistyped = environment.take_mistyped();
    let file = given
        .get("config-file")
        .or(environment.get("ETCD_CONFIG_FILE"));
    if let Some(file) = file.map(str::to_owned).filter(|file| !file.is_empty()) {
        let variables = environment.keep_own();
        given = given.keep_own(&file, &variables);
        // As in etcd, the file wins over `ETCD_` variables.
        fallbacks.splice(..0, settings_file::add_to(&mut given, &file)?);
    }
    environment.add_to(&mut given)?;
    for fallback in fallbacks {
        given.fall_back(fallback)?;
    }
    for ignored in std::mem::take(&mut given.ignored)
        .into_iter()
        .chain(near_misses)
    {
        ignored.check(|flag| given.text_or(flag, ""))?;
    }
    given.notes.extend(mistyped);
    let config = checked::config(&mut given, has_member)?;
    Ok(CommandLine {
        start: Start::Serve(Box::new(config)),
        warnings: given.notes,
    })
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

/// The text that `--version` or `--help` prints. These flags have no environment variables, because many containers set
/// `ETCD_VERSION` for another purpose.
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

/// The output of `--version`. Other tools parse its first line.
fn version_text() -> String {
    use super::{ETCD_VERSION, QUORATE_VERSION};
    let (os, machine) = (std::env::consts::OS, std::env::consts::ARCH);
    let commit = crate::commit::get();
    let canaries = canary::note().map_or_else(String::new, |note| note + "\n");
    format!(
        "etcd Version: {ETCD_VERSION}\nQuorate Version: {QUORATE_VERSION}\n\
         Git SHA: {commit}\nRust OS/Arch: {os}/{machine}\n{canaries}"
    )
}

fn help_text() -> String {
    let mut text = String::from(
        "Example:\n\n  quorate serve --name n1 --data-dir /var/lib/quorate\n\n\
         Usage:\n\n  quorate serve [flags]\n    Start a member. When invoked as `etcd`, `serve` \
         is optional.\n\n  quorate serve --version\n    Show the version.\n\nAny flag --a-b can \
         also be set with the environment variable ETCD_A_B.\nQuorate's own flags also have \
         the variable QUORATE_A_B, which wins over it.\n\nFlags:\n\n",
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
