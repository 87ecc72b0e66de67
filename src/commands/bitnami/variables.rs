//! Environment variables, including those read from files: `X_FILE=/run/secrets/x` sets `X` to the file's content.

use quorate_base::env::settings_file;
use std::collections::BTreeMap;
use std::path::Path;

/// Variables that can be read from a file. The `_FILE` suffix alone isn't enough to tell, because `ETCD_CERT_FILE` is
/// an ordinary variable.
const IN_FILES: &[&str] = &[
    "ALLOW_NONE_AUTHENTICATION",
    "ETCD_ADVERTISE_CLIENT_URLS",
    "ETCD_AUTO_TLS",
    "ETCD_CERT_FILE",
    "ETCD_CLIENT_CERT_AUTH",
    "ETCD_CLUSTER_DOMAIN",
    "ETCD_EXTRA_AUTH_FLAGS",
    "ETCD_INITIAL_ADVERTISE_PEER_URLS",
    "ETCD_INITIAL_CLUSTER",
    "ETCD_INITIAL_CLUSTER_STATE",
    "ETCD_INITIAL_CLUSTER_TOKEN",
    "ETCD_INIT_SNAPSHOTS_DIR",
    "ETCD_INIT_SNAPSHOT_FILENAME",
    "ETCD_KEY_FILE",
    "ETCD_LISTEN_CLIENT_URLS",
    "ETCD_LISTEN_PEER_URLS",
    "ETCD_LOG_LEVEL",
    "ETCD_NAME",
    "ETCD_PEER_AUTO_TLS",
    "ETCD_ROOT_PASSWORD",
    "ETCD_SNAPSHOTS_DIR",
    "ETCD_SNAPSHOT_HISTORY_LIMIT",
    "ETCD_START_FROM_SNAPSHOT",
    "ETCD_TRUSTED_CA_FILE",
];

/// Variables that choose whether authentication is required. Bitnami's image doesn't start unless one of them is set.
const DECISIONS: &[&str] = &[
    "ALLOW_NONE_AUTHENTICATION",
    "ALLOW_NONE_AUTHENTICATION_FILE",
    "ETCD_ROOT_PASSWORD",
    "ETCD_ROOT_PASSWORD_FILE",
];

/// Variables by name. An empty variable counts as unset.
#[derive(Debug, Default)]
pub(super) struct Variables(BTreeMap<String, String>);

impl Variables {
    /// Whether this is the environment of a container that expects Bitnami's image.
    pub(super) fn are_bitnamis(environment: &[(String, String)]) -> bool {
        let has = |wanted: &str| {
            let mut set = environment.iter().filter(|(_, value)| !value.is_empty());
            set.any(|(name, _)| name == wanted)
        };
        has("QUORATE_IMAGE") && DECISIONS.iter().any(|name| has(name))
    }

    /// An unreadable `_FILE` variable is an error, because ignoring it could start the member without a password.
    pub(super) fn read(
        environment: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, String> {
        let set = environment.into_iter();
        let mut variables = Self(set.filter(|(_, value)| !value.is_empty()).collect());
        for name in IN_FILES {
            let Some(path) = variables.take(&format!("{name}_FILE")) else {
                continue;
            };
            let wrong = |why: String| format!("cannot use {path} for {name}_FILE: {why}");
            let bytes = settings_file::read(Path::new(&path));
            let bytes = bytes.map_err(|error| wrong(error.to_string()))?;
            let text = String::from_utf8(bytes).map_err(|_| wrong("it is not UTF-8".to_owned()))?;
            let text = text.trim_end_matches(['\r', '\n']);
            variables.0.insert((*name).to_owned(), text.to_owned());
        }
        Ok(variables)
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        let value = self.0.get(name).map(String::as_str);
        value.filter(|value| !value.is_empty())
    }

    pub(super) fn take(&mut self, name: &str) -> Option<String> {
        self.0.remove(name).filter(|value| !value.is_empty())
    }

    pub(super) fn set(&mut self, name: &str, value: impl Into<String>) {
        self.0.insert(name.to_owned(), value.into());
    }

    /// Parses a boolean the way Bitnami's scripts do.
    pub(super) fn is_yes(&self, name: &str) -> bool {
        let value = self.get(name).unwrap_or("").to_lowercase();
        matches!(value.as_str(), "yes" | "true" | "1")
    }

    /// Removes all variables with this prefix, and returns their values and their names without the prefix.
    pub(super) fn take_all(&mut self, prefix: &str) -> Vec<(String, String)> {
        let names = self.0.keys().filter(|name| name.starts_with(prefix));
        let names: Vec<String> = names.cloned().collect();
        let taken = names.into_iter().filter_map(|name| {
            let value = self.take(&name)?;
            Some((name[prefix.len()..].to_owned(), value))
        });
        taken.collect()
    }

    pub(super) fn into_environment(self) -> Vec<(String, String)> {
        self.0.into_iter().collect()
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "the test writes a file")]
mod tests {
    use super::*;
    use quorate_base::env::Env;

    fn pairs(words: &[(&str, &str)]) -> Vec<(String, String)> {
        let pairs = words.iter().map(|(name, value)| (*name, *value));
        pairs
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect()
    }

    #[test]
    fn bitnami_mode_needs_our_image_and_an_auth_variable() {
        let image = ("QUORATE_IMAGE", "0.3.0");
        for (environment, expected) in [
            (vec![image, ("ALLOW_NONE_AUTHENTICATION", "yes")], true),
            (vec![image, ("ETCD_ROOT_PASSWORD_FILE", "/run/p")], true),
            (vec![image, ("ETCD_ROOT_PASSWORD", "")], false),
            (vec![image, ("ETCD_NAME", "a")], false),
            (vec![("ALLOW_NONE_AUTHENTICATION", "yes")], false),
        ] {
            assert_eq!(
                Variables::are_bitnamis(&pairs(&environment)),
                expected,
                "{environment:?}"
            );
        }
    }

    #[test]
    fn file_variable_takes_its_value_from_a_file_that_must_exist() {
        let dir = tempfile::tempdir().unwrap();
        let secret = dir.path().join("secret");
        let file = Env::real().disk.create(&secret).unwrap();
        file.write_all_at(b"s3cret\n", 0).unwrap();
        let secret = secret.to_str().unwrap();
        let given = pairs(&[
            ("ETCD_ROOT_PASSWORD_FILE", secret),
            ("ETCD_CERT_FILE", "/cert.pem"),
        ]);
        let read = Variables::read(given).unwrap();
        assert_eq!(read.get("ETCD_ROOT_PASSWORD"), Some("s3cret"));
        assert_eq!(read.get("ETCD_CERT_FILE"), Some("/cert.pem"));
        let missing = pairs(&[("ETCD_ROOT_PASSWORD_FILE", "/nonexistent/p")]);
        assert!(
            Variables::read(missing)
                .unwrap_err()
                .contains("/nonexistent/p")
        );
    }
}
