//! The commands that the client suggests. They go to the same cluster as the command that prints them.

use crate::options::Global;
use quorate_base::shell::{self, Target};

impl Global {
    /// A command line for this cluster.
    pub(crate) fn command(&self, words: impl IntoIterator<Item: AsRef<str>>) -> String {
        shell::command(&self.target(&self.endpoints), words)
    }

    /// A command line whose last argument is a key. The key is in hex unless it is safe to copy, paste and parse: an
    /// argument can't contain a zero byte, terminals mangle invisible characters, and a leading `-` makes a flag.
    pub(crate) fn command_for_key(&self, words: &[&str], key: &[u8]) -> String {
        let is_visible = |it: char| it == ' ' || it.is_ascii_graphic() || it.is_alphanumeric();
        let hex = String::from_iter(key.iter().map(|byte| format!("{byte:02x}")));
        let key = match str::from_utf8(key) {
            Ok(text) if !text.starts_with('-') && text.chars().all(is_visible) => vec![text],
            _ => vec!["--hex-keys", &hex],
        };
        self.command([words, &key].concat())
    }

    /// The command that restores the keys under `prefix` that one deletion removed, after revision `target`.
    pub(crate) fn restore_command(&self, prefix: &[u8], target: i64, last: i64) -> String {
        let (target, last) = (target.to_string(), last.to_string());
        self.command_for_key(
            &["revert", "--to", &target, "--deletion", &last, "--prefix"],
            prefix,
        )
    }

    /// The flags that reach `endpoints` as this command does. Passwords and tokens are never repeated.
    pub(crate) fn target(&self, endpoints: &[String]) -> Target {
        let target = Target::endpoints(endpoints);
        if crate::session::are_admin_sockets(endpoints) {
            return target;
        }
        // Omit a user that comes from the environment. The suggested command inherits it anyway, and `--user` would
        // override the password in the variable.
        let is_inherited = std::env::var("ETCDCTL_USER").is_ok_and(|it| it == self.user);
        let user = self.user.split(':').next().filter(|_| !is_inherited);
        let values = [
            ("--cacert", self.cacert.as_deref()),
            ("--cert", self.cert.as_deref()),
            ("--key", self.key.as_deref()),
            ("--user", user),
            // Pass on the flags for secure discovery. With them, certificates are checked against the domain instead of
            // the endpoints.
            (
                "--discovery-srv",
                (!self.insecure_discovery).then_some(self.discovery_srv.as_str()),
            ),
            (
                "--discovery-srv-name",
                (!self.insecure_discovery).then_some(self.discovery_srv_name.as_str()),
            ),
        ];
        let values = values
            .into_iter()
            .filter_map(|(flag, value)| Some([flag, value.filter(|it| !it.is_empty())?]));
        let switches = [
            self.insecure_skip_tls_verify
                .then_some("--insecure-skip-tls-verify"),
            (!self.insecure_transport).then_some("--insecure-transport=false"),
            (!self.insecure_discovery).then_some("--insecure-discovery=false"),
        ];
        target
            .with(values.flatten())
            .with(switches.into_iter().flatten())
    }
}

#[cfg(test)]
mod tests {
    use crate::options::{self, Global, Options};

    fn global(line: &str) -> Global {
        options::parse::<Options>(line.split(' ')).unwrap().global
    }

    #[test]
    fn a_key_is_quoted_or_given_in_hex() {
        let cases: [(&[u8], &str); 7] = [
            (b"shop/", "shop/"),
            (b"", "''"),
            (b"$(a) b/", "'$(a) b/'"),
            (b"it's/", r"'it'\''s/'"),
            (b"-x/", "--hex-keys 2d782f"),
            (b"a\0", "--hex-keys 6100"),
            (b"\xff\n", "--hex-keys ff0a"),
        ];
        for (key, expected) in cases {
            assert_eq!(
                global("quorate ls").command_for_key(&["del"], key),
                format!("quorate del {expected} --endpoints 127.0.0.1:2379")
            );
        }
    }

    #[test]
    fn connection_flags_are_repeated_without_secrets() {
        let line =
            "quorate --endpoints a:1,b:1 ls --user u:secret --cacert=$x --insecure-skip-tls-verify";
        assert_eq!(
            global(line).command(["doctor"]),
            "quorate doctor --endpoints a:1,b:1 --cacert '$x' --user u --insecure-skip-tls-verify"
        );
    }
}
