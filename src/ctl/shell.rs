//! Quotes the arguments of the commands that we suggest, for any POSIX shell. The web page quotes the same way.

use std::ffi::OsString;
use std::fmt::Write;

/// The flags that choose a cluster and say how to reach it. Passwords and tokens are never repeated.
const FLAGS_WITH_VALUE: [&str; 7] = [
    "--endpoints",
    "--discovery-srv",
    "--discovery-srv-name",
    "-d",
    "--cacert",
    "--cert",
    "--key",
];
const SWITCHES: [&str; 3] = [
    "--insecure-transport",
    "--insecure-skip-tls-verify",
    "--insecure-discovery",
];

/// Any text as one word.
pub fn word(text: &str) -> String {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "-_./:".contains(it);
    match !text.is_empty() && text.chars().all(is_plain) {
        true => text.to_owned(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

/// The only key of a command. It is in hex unless it is safe to copy, paste and parse: an argument can't contain a zero
/// byte, terminals mangle invisible characters, and a leading `-` makes a flag.
fn key_argument(key: &[u8]) -> String {
    let is_visible = |it: char| it == ' ' || it.is_ascii_graphic() || it.is_alphanumeric();
    match str::from_utf8(key) {
        Ok(text) if !text.starts_with('-') && text.chars().all(is_visible) => word(text),
        _ => key.iter().fold("--hex-keys ".to_owned(), |mut text, byte| {
            write!(text, "{byte:02x}").unwrap_or_default();
            text
        }),
    }
}

/// The connection flags among `arguments`. Without them, a suggested command would go to the default endpoint, which
/// can be another cluster.
pub(crate) fn connection_flags(arguments: &[OsString]) -> String {
    repeated_flags(arguments, &FLAGS_WITH_VALUE)
}

/// Each of `flags` that is among `arguments`, with its value and after a space. [`SWITCHES`] are repeated too.
pub fn repeated_flags(arguments: &[OsString], flags: &[&str]) -> String {
    let words = arguments.iter().map(|it| it.to_string_lossy());
    let mut words = words.take_while(|it| it != "--");
    let mut text = String::new();
    while let Some(argument) = words.next() {
        let (flag, value) = argument.split_once('=').unzip();
        let flag = flag.unwrap_or(&argument);
        if flags.contains(&flag) {
            let value = value.map(Into::into).or_else(|| words.next());
            text += &format!(" {flag} {}", word(&value.unwrap_or_default()));
        } else if SWITCHES.contains(&flag) {
            let value = value.map(|it| format!("={}", word(it)));
            text += &format!(" {flag}{}", value.unwrap_or_default());
        }
    }
    text
}

/// The command that restores the keys under `prefix` that were deleted after revision `target`.
pub(crate) fn restore_command(prefix: &[u8], target: i64) -> String {
    let prefix = key_argument(prefix);
    format!("quorate revert --missing --to {target} --prefix {prefix}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::process::Command;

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
            assert_eq!(key_argument(key), expected);
        }
    }

    #[test]
    fn connection_flags_are_repeated_without_secrets() {
        let line = "--endpoints a:1,b:1 history --user u:secret --cacert=$x --insecure-skip-tls-verify -d x -- --key k";
        let arguments: Vec<_> = line.split(' ').map(OsString::from).collect();
        assert_eq!(
            connection_flags(&arguments),
            " --endpoints 'a:1,b:1' --cacert '$x' --insecure-skip-tls-verify -d x"
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(8))]

        /// `kubectl past` quotes names, files and flags this way.
        #[test]
        fn real_shells_read_every_word_back(words in prop::collection::vec("[\t\n -~é]{0,6}", 100)) {
            let quoted: Vec<_> = words.iter().map(|it| word(it)).collect();
            let line = format!(r"printf '%s\0' {}", quoted.join(" "));
            for shell in ["sh", "bash"] {
                let output = Command::new(shell).args(["-c", &line]).output().unwrap();
                prop_assert_eq!(String::from_utf8(output.stdout).unwrap(), words.join("\0") + "\0");
            }
        }
    }
}
