//! Stops a start that would ignore a security setting. A warning isn't enough, because the member would serve without the
//! protection that its operator relies on.

use super::error::ConfigError;
use super::flag_table::{self, Accepted, Flag, SECTIONS};

/// The settings that protect data, or record who used it.
#[rustfmt::skip]
const SETTINGS: &[&str] = &[
    "cert-file", "key-file", "client-cert-auth", "client-cert-file", "client-key-file", "client-crl-file",
    "client-cert-allowed-cn", "client-cert-allowed-hostname", "trusted-ca-file", "auto-tls",
    "peer-cert-file", "peer-key-file", "peer-client-cert-auth", "peer-client-cert-file", "peer-client-key-file",
    "peer-crl-file", "peer-cert-allowed-cn", "peer-cert-allowed-hostname", "peer-trusted-ca-file", "peer-auto-tls",
    "cipher-suites", "tls-min-version", "tls-max-version", "cors", "host-whitelist", "enable-grpc-gateway", "ui",
    "auth-token", "auth-token-ttl", "bcrypt-cost", "audit-log", "archive-key-file", "root-password-file",
    "discovery-insecure-transport", "discovery-cert", "discovery-key", "discovery-cacert", "discovery-user",
    "discovery-password",
];

/// The prefixes of variables, in [`folded`] form and longest first.
const PREFIXES: &[&str] = &["quorate", "etcdcfg", "etcd"];

pub(super) fn is_security_flag(flag: &Flag) -> bool {
    SETTINGS.contains(&flag.name)
}

/// A name in lower case, without hyphens, underscores and other separators.
pub(super) fn folded(name: &str) -> String {
    let kept = name.chars().filter(|it| it.is_alphanumeric());
    kept.flat_map(char::to_lowercase).collect()
}

/// The security setting whose flag or field has this [`folded`] name.
fn setting_named(name: &str) -> Option<&'static Flag> {
    let flags = SETTINGS.iter().map(|flag| (*flag, *flag));
    let mut spellings = SECTIONS.iter().copied().chain(flags);
    let (_, flag) = spellings.find(|(spelling, _)| folded(spelling) == name)?;
    flag_table::find(flag).filter(|flag| is_security_flag(flag))
}

/// Something that the operator wrote as a security setting, but that isn't read as one.
pub(super) struct Ignored {
    flag: &'static Flag,
    /// The error to report if the setting isn't also given in a way that works. It omits the value, which may be a
    /// secret.
    sentence: String,
    /// Whether `sentence` is reported even if the setting is given in a way that works, but with its default value.
    needs_change: bool,
}

impl Ignored {
    /// A variable whose name is almost that of a security setting, such as `QUORATE_ARCHIVE_KEYFILE`.
    pub(super) fn variable(variable: &str) -> Option<Self> {
        let name = folded(variable);
        let flag = setting_named(PREFIXES.iter().find_map(|it| name.strip_prefix(it))?)?;
        (variable != flag.variable()).then(|| Self::mistyped(flag, variable, &flag.variable()))
    }

    /// An unknown field whose name is almost that of a security setting, or that is in the wrong section.
    pub(super) fn field(path: &str, file: &str) -> Option<Self> {
        let name = path.rsplit('.').next().unwrap_or(path);
        let flag = setting_named(&folded(path)).or_else(|| setting_named(&folded(name)))?;
        let in_section = SECTIONS.iter().find(|(_, name)| *name == flag.name);
        let meant = in_section.map_or(flag.name, |(field, _)| field);
        Some(Self::mistyped(flag, &format!("{path} in {file}"), meant))
    }

    fn mistyped(flag: &'static Flag, spelling: &str, meant: &str) -> Self {
        Self {
            flag,
            sentence: format!(
                "{spelling} is not a setting, but looks like the security setting {meant}, which is not set: \
                 rename it, or remove it"
            ),
            needs_change: false,
        }
    }

    /// A flag or variable that `file` replaces.
    pub(super) fn overridden(
        flag: &'static Flag,
        spelling: &str,
        value: &str,
        file: &str,
    ) -> Option<Self> {
        let is_default = match flag.accept(spelling, value.to_owned()) {
            Ok(Accepted::Setting(_, value)) => is_default(flag, &value),
            Ok(Accepted::Note(_) | Accepted::Nothing) | Err(_) => false,
        };
        (is_security_flag(flag) && !is_default).then(|| Self {
            flag,
            sentence: format!(
                "the security setting {spelling} would be ignored, because etcd's settings come only from {file}: \
                 move it into that file, or remove it"
            ),
            needs_change: true,
        })
    }

    /// Fails unless the setting has been given in a way that works.
    pub(super) fn check<'g>(self, value_of: impl Fn(&str) -> &'g str) -> Result<(), ConfigError> {
        let value = value_of(self.flag.name);
        match value.is_empty() || (self.needs_change && is_default(self.flag, value)) {
            true => Err(ConfigError::new(self.sentence)),
            false => Ok(()),
        }
    }
}

fn is_default(flag: &Flag, value: &str) -> bool {
    ["", flag.default].contains(&value.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_security_setting_is_a_flag() {
        for name in SETTINGS {
            assert_eq!(setting_named(&folded(name)).unwrap().name, *name);
        }
    }
}
