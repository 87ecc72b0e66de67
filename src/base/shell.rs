//! Builds the commands that we print for people to paste into a POSIX shell.
//!
//! Names, keys and URLs come from other people, so every word is quoted. In the reader's shell, `ETCDCTL_ENDPOINTS` can
//! point to another cluster, so every command names its endpoints explicitly. The web page follows the same rules.

use crate::env::local_members::ADMIN_SOCKET;
use crate::types::{HexId, NodeId};
use std::path::Path;

/// The flags that lead a command to its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target(Vec<String>);

impl Target {
    /// For a command that works on files, or that runs in a session which is already connected.
    pub const NONE: Self = Self(Vec::new());

    /// The cluster at these client URLs, or [`Self::unknown`] if there are none.
    pub fn endpoints(urls: impl IntoIterator<Item: AsRef<str>>) -> Self {
        let urls = Vec::from_iter(urls.into_iter().map(|it| it.as_ref().to_owned()));
        match urls.is_empty() {
            true => Self::unknown(),
            false => Self::NONE.with(["--endpoints", &urls.join(",")]),
        }
    }

    /// A placeholder. It isn't a valid endpoint, so the command fails until the reader fills it in.
    pub fn unknown() -> Self {
        Self::NONE.with(["--endpoints", "ENDPOINT"])
    }

    /// The member that runs in `data_dir`. The socket's path is absolute, so the command works in any directory on that
    /// machine.
    pub fn admin_socket(data_dir: &Path) -> Self {
        let socket = data_dir.join(ADMIN_SOCKET);
        let socket = std::path::absolute(&socket).unwrap_or(socket);
        Self::endpoints([format!("unix://{}", socket.display())])
    }

    /// Adds other connection flags, such as `--cacert`. Never pass a password or a token.
    #[must_use]
    pub fn with(mut self, words: impl IntoIterator<Item: AsRef<str>>) -> Self {
        self.0
            .extend(words.into_iter().map(|it| it.as_ref().to_owned()));
        self
    }

    /// The flags and their values, unquoted.
    pub fn words(&self) -> &[String] {
        &self.0
    }
}

/// A command line of `quorate`, such as `quorate del 'a b' --endpoints http://10.0.0.1:2379`. Each of `words` is one
/// argument.
pub fn command(target: &Target, words: impl IntoIterator<Item: AsRef<str>>) -> String {
    let words = words.into_iter().map(|it| word(it.as_ref()));
    let flags = target.0.iter().map(|it| word(it));
    let all = ["quorate".to_owned()].into_iter().chain(words).chain(flags);
    Vec::from_iter(all).join(" ")
}

/// The command that registers a member's new peer URLs.
pub fn member_update(target: &Target, id: NodeId, peer_urls: &[String]) -> String {
    let urls = format!("--peer-urls={}", peer_urls.join(","));
    command(target, ["member", "update", &HexId(id).to_string(), &urls])
}

/// Whether `text` needs no quotes. A leading `=` needs them, because zsh expands such a word.
fn is_plain(text: &str) -> bool {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "-_./:,@=".contains(it);
    !text.is_empty() && !text.starts_with('=') && text.chars().all(is_plain)
}

/// Any text as one word.
pub fn word(text: &str) -> String {
    match is_plain(text) {
        true => text.to_owned(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

/// A line that both a shell and systemd's `EnvironmentFile` can read.
pub fn setting(name: &str, value: &str) -> String {
    match is_plain(value) {
        true => format!("{name}={value}\n"),
        false => format!("{name}={}\n", double_quoted(value)),
    }
}

/// Quotes a setting's value. It uses double quotes, because systemd doesn't understand the shell's way of putting an
/// apostrophe in single quotes.
pub fn double_quoted(value: &str) -> String {
    let mut escaped = String::new();
    for character in value.chars() {
        if "\\\"$`".contains(character) {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    format!("\"{escaped}\"")
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::process::Command;

    #[test]
    fn a_command_names_its_cluster() {
        let line = |target: Target| command(&target, ["del", "a b"]);
        assert_eq!(
            line(Target::endpoints(["a:1", "[::1]:2"]).with(["--user", "$u"])),
            "quorate del 'a b' --endpoints 'a:1,[::1]:2' --user '$u'"
        );
        assert_eq!(
            line(Target::endpoints([""; 0])),
            "quorate del 'a b' --endpoints ENDPOINT"
        );
        assert!(line(Target::admin_socket("n1".as_ref())).contains("unix:///"));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(8))]

        #[test]
        fn real_shells_read_every_word_and_setting_back(words in prop::collection::vec("[\t\n -~é]{0,6}", 100)) {
            let mut script = format!("quorate() {{ printf '%s\\0' \"$@\"; }}\n{}\n", command(&Target::NONE, &words));
            script.extend(words.iter().map(|it| setting("A", it) + "quorate \"$A\"\n"));
            for shell in ["sh", "bash"] {
                let output = Command::new(shell).args(["-c", &script]).output().unwrap();
                prop_assert_eq!(String::from_utf8(output.stdout).unwrap(), (words.join("\0") + "\0").repeat(2));
            }
        }
    }
}
