//! Settings from environment variables.
//!
//! Every flag `--a-b` can also be set as `ETCD_A_B`. An invalid value is an error, as it is for the flag. It isn't
//! skipped, because a member that started without its certificates or password would be open to all clients. An empty
//! variable counts as unset. Unknown names are ignored, because containers have many: Kubernetes sets `ETCD_PORT` and
//! more if a service is called `etcd`. Their values can be secrets and are never logged.

use super::error::ConfigError;
use super::flag_table::{self, FLAGS, Flag};
use super::given::{Fallback, Given};
use super::security::{Ignored, folded, is_security_flag};
use super::{paths, unknown_variables};

/// Bitnami's image uses these to create the user `root` at the first start.
const PASSWORDS: &[&str] = &["ETCD_ROOT_PASSWORD", "ETCD_ROOT_PASSWORD_FILE"];

/// The prefix of variables that Bitnami's image writes into etcd's configuration file.
const BITNAMI_PREFIX: &str = "ETCD_CFG_";

pub(super) struct Environment(Vec<(String, String)>);

impl Environment {
    /// Rejects variables that set a password.
    pub(super) fn new(
        variables: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, ConfigError> {
        let variables = variables.into_iter();
        let set: Vec<_> = variables.filter(|(_, value)| !value.is_empty()).collect();
        let password = set.iter().find_map(|(name, _)| {
            let meant = PASSWORDS.iter().find(|it| folded(it) == folded(name))?;
            Some((name, meant))
        });
        match password {
            Some((name, meant)) if name == meant => Err(ConfigError::new(format!(
                "{name} is not supported: users can only be added to a running cluster, and \
                 until then anyone could read and write"
            ))),
            Some((name, meant)) => Err(ConfigError::new(format!(
                "{name} is not a setting, but looks like {meant} of the container image: rename it, or remove it"
            ))),
            None => Ok(Self(set)),
        }
    }

    /// The variables whose names are almost those of security settings.
    pub(super) fn near_misses(&self) -> Vec<Ignored> {
        let names = self.0.iter().map(|(name, _)| name);
        // Skip Bitnami's `ETCD_CFG_` variables, which `reject_security_setting` checks.
        let names = names.filter(|name| bitnami_flag(name).is_none());
        names.filter_map(|name| Ignored::variable(name)).collect()
    }

    pub(super) fn get(&self, variable: &str) -> Option<&str> {
        let found = self.0.iter().find(|(name, _)| name == variable);
        found.map(|(_, value)| value.as_str())
    }

    /// Removes and returns the `ETCD_` variables that name Quorate's own flags.
    pub(super) fn take_fallbacks(&mut self) -> Vec<Fallback> {
        let own = FLAGS.iter().filter(|flag| flag.is_own());
        let taken = own.filter_map(|flag| {
            let at = self.0.iter().position(|it| it.0 == flag.etcd_variable())?;
            let (spelling, value) = self.0.remove(at);
            Some(Fallback {
                flag,
                spelling,
                value,
            })
        });
        taken.collect()
    }

    /// Removes the variables that were probably meant as Quorate's settings, and returns a warning for each.
    pub(super) fn take_mistyped(&mut self) -> Vec<String> {
        let mut warnings = Vec::new();
        self.0.retain(|(variable, value)| {
            let warning = unknown_variables::warning(variable, value);
            warning.map(|warning| warnings.push(warning)).is_none()
        });
        warnings.sort();
        warnings
    }

    /// Keeps only Quorate's own settings, because etcd's come from a file. Returns the dropped settings.
    pub(super) fn keep_own(&mut self) -> Vec<Fallback> {
        let flag_of = |variable: &str| FLAGS.iter().find(|flag| flag.variable() == variable);
        let is_own = |(variable, _): &(String, String)| flag_of(variable).is_some_and(Flag::is_own);
        let (own, others) = std::mem::take(&mut self.0).into_iter().partition(is_own);
        self.0 = own;
        let dropped = others.into_iter().filter_map(|(spelling, value)| {
            Some(Fallback {
                flag: flag_of(&spelling).or_else(|| bitnami_flag(&spelling))?,
                spelling,
                value,
            })
        });
        dropped.collect()
    }

    /// Adds these variables to the settings from the command line.
    pub(super) fn add_to(self, given: &mut Given) -> Result<(), ConfigError> {
        let mut unknown = Vec::new();
        for (variable, value) in self.0 {
            if let Some(flag) = FLAGS.iter().find(|flag| flag.variable() == variable) {
                if given.names(flag) {
                    return Err(ConfigError::new(format!(
                        "conflicting environment variable {variable:?} is shadowed by \
                         corresponding command-line flag {:?} (either unset environment variable \
                         or disable flag)",
                        flag.name
                    )));
                }
                given
                    .notes
                    .extend(stray_text_warning(flag, &variable, &value));
                given.set(flag, &variable, value)?;
            } else if variable.starts_with("ETCD_") {
                reject_security_setting(&variable, value)?;
                unknown.push(variable);
            }
        }
        if !unknown.is_empty() {
            unknown.sort();
            given.note(format!(
                "unrecognized environment variables: {}",
                unknown.join(", ")
            ));
        }
        Ok(())
    }
}

/// The text inside a pair of quotes. A shell removes them, but `docker --env-file` passes them on.
pub fn inside_quotes(value: &str) -> Option<&str> {
    let inside = |quote| value.trim().strip_prefix(quote)?.strip_suffix(quote);
    inside('"').or_else(|| inside('\''))
}

/// Warns about stray text, such as quotes, in a variable's value. The value isn't cleaned up, because that could give
/// an existing member a different name or token.
fn stray_text_warning(flag: &Flag, variable: &str, value: &str) -> Option<String> {
    let value = match flag.name {
        // [`paths`] checks these.
        "data-dir" | "log-outputs" | "audit-log" => return None,
        "name" | "initial-cluster-token" => value,
        // All other flags either ignore surrounding whitespace or fail to parse because of it.
        _ => value.trim(),
    };
    let stray = paths::stray_text(value)?;
    Some(format!(
        "keeping the {stray} in {variable} as part of its value"
    ))
}

/// The flag that a variable such as `ETCD_CFG_CERT_FILE` names.
fn bitnami_flag(variable: &str) -> Option<&'static Flag> {
    let name = variable.strip_prefix(BITNAMI_PREFIX)?;
    flag_table::find(&name.to_lowercase().replace('_', "-"))
}

/// Rejects security settings such as `ETCD_CFG_CERT_FILE`. etcd ignores them, but a user who sets one expects the
/// member to be protected by it.
fn reject_security_setting(variable: &str, value: String) -> Result<(), ConfigError> {
    match bitnami_flag(variable) {
        Some(flag) if is_security_flag(flag) && !["", flag.default].contains(&value.as_str()) => {
            Err(ConfigError::new(format!(
                "{variable} is not supported: it is not an etcd setting. Use {}",
                flag.variable()
            )))
        }
        Some(flag) => flag.accept(variable, value).map(drop),
        None => Ok(()),
    }
}
