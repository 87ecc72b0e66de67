//! Reads the file of `--archive-key-file`: what `age-keygen` writes, plus any public keys on lines of their own.
//!
//! Errors give a line's number but never its text, because any line can hold a secret. A line that isn't understood is
//! an error, because skipping it could leave the archive unreadable with a key that the operator relies on.

use age::{pq, x25519};
use age_core::format::{FileKey, Stanza};
use anyhow::{anyhow, bail, ensure};
use encoding_rs::UTF_8;
use quorate_base::env::Disk;
use std::collections::{BTreeMap, HashSet};
use std::fmt::Display;
use std::io::{self, PipeReader, Read};
use std::path::Path;

/// No key file is this large, so a larger file must be the wrong one.
const BYTES_MAX: usize = 1 << 20;
/// A post-quantum key adds 1.6 kB to every object.
const KEYS_MAX: usize = 32;
const CREATE: &str = "create one with `age-keygen`";

/// An X25519 or post-quantum secret key.
pub(super) type Identity = Box<dyn age::Identity + Send + Sync>;

/// An X25519 or post-quantum public key.
pub(super) struct Recipient {
    pub(super) text: String,
    key: Box<dyn age::Recipient + Send + Sync>,
}

impl Recipient {
    fn new(key: impl age::Recipient + Display + Send + Sync + 'static) -> Self {
        Self {
            text: key.to_string(),
            key: Box::new(key),
        }
    }
}

impl age::Recipient for Recipient {
    /// Drops the labels that make age refuse a mix of X25519 and post-quantum keys. A rotation from one kind to the
    /// other needs both for a while.
    fn wrap_file_key(
        &self,
        file_key: &FileKey,
    ) -> Result<(Vec<Stanza>, HashSet<String>), age::EncryptError> {
        Ok((self.key.wrap_file_key(file_key)?.0, HashSet::new()))
    }
}

impl PartialEq for Recipient {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

/// Whether `text` contains the start of a secret key, and so must not be shown. The prefix must be followed by a long
/// run of letters and digits, so that a file name with that prefix doesn't count.
pub(super) fn is_secret(text: &str) -> bool {
    let text = text.to_ascii_uppercase();
    text.split("AGE-SECRET-KEY-").skip(1).any(|rest| {
        let rest = rest.strip_prefix("PQ-").unwrap_or(rest);
        rest.bytes().take_while(u8::is_ascii_alphanumeric).count() >= 32
    })
}

pub(super) fn read(disk: &dyn Disk, path: &Path) -> io::Result<Vec<u8>> {
    let file = disk.open_to_read(path)?;
    let len = usize::try_from(file.len()?).unwrap_or(usize::MAX);
    match file.descriptor() {
        // A pipe has no length. Operators use one to keep the key off the disk: `--archive-key-file <(...)`.
        Some(descriptor) if len == 0 => {
            let (pipe, mut bytes) = (PipeReader::from(descriptor.try_clone_to_owned()?), vec![]);
            pipe.take(BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
            Ok(bytes)
        }
        _ => file.read_vec_at(len.min(BYTES_MAX + 1), 0),
    }
}

/// Returns the secret keys, and all public keys in sorted order, including those of the secret keys.
pub(super) fn parse(bytes: &[u8]) -> anyhow::Result<(Vec<Identity>, Vec<Recipient>)> {
    ensure!(bytes.len() <= BYTES_MAX, "it is too large for a key file");
    let text = UTF_8.decode(bytes).0.replace("\r\n", "\n");
    let (mut secret, mut public) = (BTreeMap::new(), BTreeMap::new());
    for (line, number) in text.split(['\n', '\r']).zip(1_usize..) {
        let line = line.split('#').next().unwrap_or_default();
        let line = line.trim_matches(is_padding);
        if line.is_empty() {
            continue;
        }
        let (identity, recipient) = key(line).map_err(|why| anyhow!("line {number} {why}"))?;
        let name = recipient.text.clone();
        secret.extend(identity.map(|identity| (name.clone(), identity)));
        public.insert(name, recipient);
        ensure!(public.len() <= KEYS_MAX, "it has more than {KEYS_MAX} keys");
    }
    ensure!(!public.is_empty(), "it has no key: {CREATE}");
    if secret.is_empty() {
        bail!("it has only public keys: add a secret key, which is needed to read the archive");
    }
    Ok((
        secret.into_values().collect(),
        public.into_values().collect(),
    ))
}

/// Whether editors, shells and web pages leave this character around a key. Joining files puts a byte order mark in the
/// middle, and a DOS editor ends a file with Ctrl-Z.
fn is_padding(it: char) -> bool {
    it.is_whitespace() || matches!(it, '\u{feff}' | '\u{200b}' | '\u{1a}' | '\0' | '"' | '\'')
}

/// Parses one line. The error text is written to follow the words "line N".
fn key(line: &str) -> Result<(Option<Identity>, Recipient), String> {
    let (upper, lower) = (line.to_ascii_uppercase(), line.to_ascii_lowercase());
    let invalid = |kind| {
        format!("has an invalid {kind} key: check that it is complete, and alone on one line")
    };
    if upper.starts_with("AGE-SECRET-KEY-PQ-") {
        let identity: pq::Identity = upper.parse().map_err(|_| invalid("secret"))?;
        let recipient = Recipient::new(identity.to_public());
        return Ok((Some(Box::new(identity)), recipient));
    }
    if upper.starts_with("AGE-SECRET-KEY-1") {
        let identity: x25519::Identity = upper.parse().map_err(|_| invalid("secret"))?;
        let recipient = Recipient::new(identity.to_public());
        return Ok((Some(Box::new(identity)), recipient));
    }
    if lower.starts_with("age1pq1") {
        let key: pq::Recipient = lower.parse().map_err(|_| invalid("public"))?;
        return Ok((None, Recipient::new(key)));
    }
    let starts = |prefixes: &[&str]| prefixes.iter().any(|it| lower.starts_with(it));
    if starts(&["age-encryption.org/", "-----begin age encrypted"]) {
        return Err(
            "starts a file that is encrypted or protected by a passphrase: \
                    decrypt it with `age -d` first"
                .into(),
        );
    }
    // A plugin's key starts with `age1NAME1`. An ordinary key has no second `1`, because Bech32 doesn't use that digit
    // for data.
    let is_plugin = starts(&["age1"]) && lower.matches('1').count() > 1;
    let what = if is_plugin || starts(&["age-plugin-"]) {
        "has a key for an age plugin, which isn't supported"
    } else if starts(&["age1"]) {
        #[expect(
            deprecated,
            reason = "`age-keygen` still creates these keys by default"
        )]
        let key: x25519::Recipient = lower.parse().map_err(|_| invalid("public"))?;
        return Ok((None, Recipient::new(key)));
    } else if starts(&["ssh-", "ecdsa-", "sk-", "-----begin "]) {
        "has an SSH or PEM key, which isn't supported"
    } else {
        "is not an age key"
    };
    Err(format!("{what}: {CREATE}"))
}
