//! The settings as text, collected from the command line, the environment and `--config-file`.

use super::error::ConfigError;
use super::flag_table::{self, Accepted, Flag, Form, Kind};
use super::go_duration::parse_duration;
use super::go_number::parse_integer;
use super::security::Ignored;
use super::units::Unit;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

#[derive(Default)]
pub(super) struct Given {
    /// The effective values, under the newest name of each flag.
    values: BTreeMap<&'static str, Value>,
    /// Every flag that was given, even if it has no effect.
    named: BTreeSet<&'static str>,
    /// Warnings for the log.
    pub(super) notes: Vec<String>,
    /// Attempts to set a security setting that have no effect, because they are mistyped or overridden.
    pub(super) ignored: Vec<Ignored>,
    /// Whether etcd's settings come from `--config-file`.
    pub(super) is_from_file: bool,
}

struct Value {
    text: String,
    /// The flag, variable or field as the user wrote it.
    spelling: String,
    by_older_name: bool,
}

/// A value that another source of settings can override, such as one of Quorate's own flags in an `ETCD_` variable.
pub(super) struct Fallback {
    pub(super) flag: &'static Flag,
    pub(super) spelling: String,
    pub(super) value: String,
}

impl Given {
    /// Records the value, unless the setting has been given in another way.
    pub(super) fn fall_back(&mut self, to: Fallback) -> Result<(), ConfigError> {
        if !self.names(to.flag) {
            return self.set(to.flag, &to.spelling, to.value);
        }
        let winner = self.spelling(to.flag.name);
        self.note(format!(
            "ignoring {}, because {winner} is set too",
            to.spelling
        ));
        Ok(())
    }

    /// Records a value. `spelling` is the flag or variable as the user wrote it. A flag's newest name wins over an
    /// older one, and otherwise the last value wins.
    pub(super) fn set(
        &mut self,
        flag: &'static Flag,
        spelling: &str,
        value: String,
    ) -> Result<(), ConfigError> {
        self.named.insert(flag.name);
        // Go reads `0100` as 64, which few people expect.
        if matches!(flag.form, Form::Count | Form::Integer)
            && let (Ok(decimal), Some(number)) =
                (value.trim().parse::<i128>(), parse_integer(&value))
            && decimal != number
        {
            self.note(format!(
                "{spelling} is {number}, because a leading 0 means octal"
            ));
        }
        match flag.accept(spelling, value)? {
            Accepted::Nothing => {}
            Accepted::Note(note) => self.note(note),
            Accepted::Setting(name, text) => {
                let by_older_name = matches!(flag.kind, Kind::Older(_));
                let known = self.values.get(name);
                if !by_older_name || known.is_none_or(|known| known.by_older_name) {
                    let value = Value {
                        text,
                        spelling: spelling.to_owned(),
                        by_older_name,
                    };
                    self.values.insert(name, value);
                }
            }
        }
        Ok(())
    }

    /// Drops etcd's flags, because `file` replaces them. Adds a warning that lists the dropped flags and the ignored
    /// `variables`.
    pub(super) fn keep_own(mut self, file: &str, variables: &[Fallback]) -> Self {
        let is_own = |name: &&str| flag_table::find(name).is_some_and(Flag::is_own);
        let (own, others): (BTreeSet<_>, BTreeSet<_>) = self.named.into_iter().partition(is_own);
        let flags = self.values.extract_if(.., |name, _| !own.contains(name));
        let flags = flags.filter_map(|(name, it)| {
            Ignored::overridden(flag_table::find(name)?, &it.spelling, &it.text, file)
        });
        let overridden =
            |it: &Fallback| Ignored::overridden(it.flag, &it.spelling, &it.value, file);
        let overridden = Vec::from_iter(flags.chain(variables.iter().filter_map(overridden)));
        let others = others.into_iter().filter(|name| *name != "config-file");
        let mut ignored: Vec<_> = others.map(|name| format!("--{name}")).collect();
        ignored.extend(
            variables
                .iter()
                .map(|it| it.spelling.clone())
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
            ignored: overridden,
            is_from_file: true,
        }
    }

    pub(super) fn note(&mut self, note: String) {
        self.notes.push(note);
    }

    /// Whether the flag was given under exactly this name.
    pub(super) fn names(&self, flag: &Flag) -> bool {
        self.named.contains(flag.name)
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(|value| value.text.as_str())
    }

    /// How the user named a setting, for messages.
    pub(super) fn spelling(&self, name: &str) -> String {
        let value = self.values.get(name);
        value.map_or_else(|| format!("--{name}"), |value| value.spelling.clone())
    }

    /// The value, or `default` if it is missing or blank.
    pub(super) fn text_or<'t>(&'t self, name: &str, default: &'t str) -> &'t str {
        let text = self.get(name).filter(|text| !text.trim().is_empty());
        text.unwrap_or(default)
    }

    /// A switch, or `default` if it isn't given.
    pub(super) fn is_on(&self, name: &str, default: bool) -> bool {
        self.get(name).map_or(default, |value| value == "true")
    }

    pub(super) fn number<N: FromStr>(&self, name: &str) -> Result<Option<N>, ConfigError> {
        let unit = flag_table::find(name).and_then(|flag| flag.unit);
        let reason = unit.map_or("not a whole number", Unit::expected);
        self.parsed(name, |text| text.parse().or(Err(reason)))
    }

    /// A duration in Go's notation.
    pub(super) fn duration(&self, name: &str) -> Result<Option<Duration>, ConfigError> {
        self.parsed(name, parse_duration)
    }

    /// A duration for which etcd treats a negative value like 0.
    pub(super) fn duration_or_zero(&self, name: &str) -> Result<Option<Duration>, ConfigError> {
        self.parsed(name, |text| match text.strip_prefix('-') {
            Some(negated) => parse_duration(negated).map(|_| Duration::ZERO),
            None => parse_duration(text),
        })
    }

    fn parsed<T, Reason: Display>(
        &self,
        name: &str,
        parse: impl Fn(&str) -> Result<T, Reason>,
    ) -> Result<Option<T>, ConfigError> {
        let parse = |text: &str| {
            parse(text.trim()).map_err(|reason| ConfigError::invalid(name, text, reason))
        };
        self.get(name).map(parse).transpose()
    }

    /// A path, without the blanks around it.
    pub(super) fn path(&self, name: &str) -> Option<PathBuf> {
        let path = self.text_or(name, "").trim();
        (!path.is_empty()).then(|| PathBuf::from(path))
    }
}
