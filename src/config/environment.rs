//! The environment's share of the settings.
//!
//! Every flag `--a-b` is also `ETCD_A_B`, and what is refused as a flag is refused as a variable: a
//! member that went on without its certificates or its password would serve everybody. An empty
//! variable is an unset one. Names that are no setting are passed over, because containers have many
//! (Kubernetes gives each one `ETCD_PORT` and more where a service is called `etcd`); their values
//! may be secrets and are never told.

use super::error::ConfigError;
use super::flag_table::{self, FLAGS, Flag};
use super::given::Given;
use super::{paths, unknown_variables};

/// With these Bitnami's image makes a user `root` at the first start.
const PASSWORDS: &[&str] = &["ETCD_ROOT_PASSWORD", "ETCD_ROOT_PASSWORD_FILE"];

/// What the same image writes into etcd's configuration file.
const BITNAMI_PREFIX: &str = "ETCD_CFG_";

pub(super) struct Environment(Vec<(String, String)>);

impl Environment {
    /// # Errors
    /// It asks for a password.
    pub(super) fn new(
        variables: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, ConfigError> {
        let variables = variables.into_iter();
        let set: Vec<_> = variables.filter(|(_, value)| !value.is_empty()).collect();
        match set.iter().find(|(name, _)| PASSWORDS.contains(&&**name)) {
            Some((name, _)) => Err(ConfigError::new(format!(
                "{name} is not supported: users can only be added to a running cluster, and \
                 until then anyone could read and write"
            ))),
            None => Ok(Self(set)),
        }
    }

    pub(super) fn get(&self, variable: &str) -> Option<&str> {
        let found = self.0.iter().find(|(name, _)| name == variable);
        found.map(|(_, value)| value.as_str())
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

    /// Forgets etcd's settings: they come from elsewhere. Answers their names.
    pub(super) fn keep_own(&mut self) -> Vec<String> {
        let flag_of = |variable: &str| FLAGS.iter().find(|flag| flag.variable() == variable);
        let is_own = |(variable, _): &(String, String)| flag_of(variable).is_some_and(Flag::is_own);
        let (own, others) = std::mem::take(&mut self.0).into_iter().partition(is_own);
        self.0 = own;
        let settings = others.into_iter().map(|(variable, _)| variable);
        settings.filter(|name| flag_of(name).is_some()).collect()
    }

    /// Adds what is set here to what the command line gave.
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
                refuse_what_protects(&variable, value)?;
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
pub(crate) fn inside_quotes(value: &str) -> Option<&str> {
    let inside = |quote| value.trim().strip_prefix(quote)?.strip_suffix(quote);
    inside('"').or_else(|| inside('\''))
}

/// The value is left as it is, because cleaning it could give an existing member a different name or token.
fn stray_text_warning(flag: &Flag, variable: &str, value: &str) -> Option<String> {
    let value = match flag.name {
        // [`paths`] checks these.
        "data-dir" | "log-outputs" | "audit-log" => return None,
        "name" | "initial-cluster-token" => value,
        // The others ignore whitespace, or fail because of it.
        _ => value.trim(),
    };
    let stray = paths::stray_text(value)?;
    Some(format!(
        "keeping the {stray} in {variable} as part of its value"
    ))
}

/// Whether a flag is there to keep somebody out.
fn protects(name: &str) -> bool {
    ["cert", "tls", "ca-file", "crl", "auth-token"]
        .iter()
        .any(|part| name.contains(part))
}

/// `ETCD_CFG_CERT_FILE` means nothing to etcd, but whoever sets it relies on it.
fn refuse_what_protects(variable: &str, value: String) -> Result<(), ConfigError> {
    let Some(name) = variable.strip_prefix(BITNAMI_PREFIX) else {
        return Ok(());
    };
    match flag_table::find(&name.to_lowercase().replace('_', "-")) {
        Some(flag) if protects(flag.name) && !["", flag.default].contains(&value.as_str()) => {
            Err(ConfigError::new(format!(
                "{variable} is not supported: it is not an etcd setting. Use ETCD_{name}"
            )))
        }
        Some(flag) => flag.accept(variable, value).map(drop),
        None => Ok(()),
    }
}
