//! The record of every certificate that was issued, and of every revocation. A folder has only the newest certificate,
//! but those that a renewal replaced still work, and must be revoked with it.
//!
//! Each entry of a revocation list is a line of the ledger, also the entry for a revoked key. So release 0.2.0, which
//! knows nothing of such entries, keeps them in the lists that it writes.

use crate::authorities::Role;
use crate::authority::Issued;
use crate::member::check_name;
use anyhow::{Result, ensure};
use std::collections::BTreeSet;
use std::path::Path;

/// The owner of a line that was recovered from a revocation list, which has only serial numbers.
pub(crate) const UNKNOWN: &str = "unknown";
/// The first of the 20 bytes in the serial number that stands for a key. Our certificates have shorter numbers.
const KEY_MARK: u8 = 0x4B;

/// Fingerprints of public keys.
pub(crate) type Keys = BTreeSet<String>;

impl Issued {
    /// Whether the line revokes a key, instead of describing a certificate.
    pub(crate) fn is_for_key(&self) -> bool {
        self.serial.len() == 20 && self.serial.first() == Some(&KEY_MARK)
    }

    /// What `quorate_base::tls::key_serial` computes from the key. The ledger has only the key's SHA-256.
    fn key_serial(&self) -> Option<Vec<u8>> {
        let byte = |at: usize| u8::from_str_radix(self.key.get(2 * at..2 * at + 2)?, 16).ok();
        let bytes = (0..19).map(byte);
        [Some(KEY_MARK)].into_iter().chain(bytes).collect()
    }

    /// Whether one of the two certificates can replace the other in a folder.
    fn has_place_of(&self, other: &Self) -> bool {
        self.owner == other.owner && Role::of(&self.issuer) == Role::of(&other.issuer)
    }

    /// Catches text that an editor or a script has changed. Such a line would silently match no CA, key or name.
    fn check(&self, dir: &Path) -> Result<()> {
        let is_hex = |text: &str, digits| {
            text.len() == digits && text.bytes().all(|it| b"0123456789abcdef".contains(&it))
        };
        let is_owner = |(group, name): (&str, &str)| {
            matches!(group, "members" | "clients")
                && (check_name(name).is_ok() || dir.join(&self.owner).join("user").exists())
        };
        let id = Role::of(&self.issuer).and_then(|it| self.issuer.strip_prefix(&it.ca_prefix()));
        ensure!(
            id.is_some_and(|it| is_hex(it, 12)),
            "{:?} is not the name of a CA",
            self.issuer
        );
        ensure!(
            (1..=20).contains(&self.serial.len()) && self.days > 0,
            "the serial number or the period of {:?} is invalid",
            self.owner
        );
        if self.owner != UNKNOWN || self.revoked_at.is_none() {
            ensure!(
                self.owner.split_once('/').is_some_and(is_owner),
                "{:?} is not a member or a client",
                self.owner
            );
            ensure!(is_hex(&self.key, 64), "{:?} is not a key", self.key);
        }
        Ok(())
    }
}

/// Oldest line first.
#[derive(Default)]
pub(crate) struct Ledger(pub(crate) Vec<Issued>);

impl Ledger {
    /// The text has one line of JSON for each certificate. `dir` is the cluster's folder.
    pub(crate) fn parse(text: &str, dir: &Path) -> Result<Self> {
        let text = text.trim_start_matches('\u{feff}');
        let mut ledger = Self::default();
        for line in serde_json::Deserializer::from_str(text).into_iter() {
            let line: Issued = line?;
            line.check(dir)?;
            ledger.add(line);
        }
        Ok(ledger)
    }

    /// The intact lines of a damaged file.
    pub(crate) fn salvage(text: &str, dir: &Path) -> Self {
        let mut ledger = Self::default();
        let intact = text.lines().filter_map(|it| Self::parse(it, dir).ok());
        for line in intact.flat_map(|it| it.0) {
            ledger.add(line);
        }
        ledger
    }

    pub(crate) fn text(&self) -> Result<String> {
        let lines = self
            .0
            .iter()
            .map(|it| Ok(serde_json::to_string(it)? + "\n"));
        lines.collect()
    }

    /// Returns whether `line` says anything new. It never takes a revocation back.
    pub(crate) fn add(&mut self, line: Issued) -> bool {
        let is_same = |it: &&mut Issued| it.serial == line.serial && it.issuer == line.issuer;
        let Some(known) = self.0.iter_mut().find(is_same) else {
            self.0.push(line);
            return true;
        };
        let revoked_at = known.revoked_at.or(line.revoked_at);
        let has_other_key = !line.key.is_empty() && line.key != known.key;
        let is_new = has_other_key || revoked_at != known.revoked_at;
        if has_other_key {
            *known = line;
        }
        known.revoked_at = revoked_at;
        is_new
    }

    pub(crate) fn certificates(&self) -> impl DoubleEndedIterator<Item = &Issued> {
        let all = self.0.iter();
        all.filter(|it| it.owner != UNKNOWN && !it.is_for_key())
    }

    fn valid(&self) -> impl Iterator<Item = &Issued> {
        self.certificates().filter(|it| it.revoked_at.is_none())
    }

    pub(crate) fn keys_of(&self, owner: &str) -> Keys {
        let own = self.certificates().filter(|it| it.owner == owner);
        own.map(|it| it.key.clone()).collect()
    }

    /// The valid certificates that their owners use: those that are `held` in the folders, and the newest ones of an
    /// owner whose folder is missing. That folder may just have been moved to its machine.
    pub(crate) fn in_use(&self, held: &[Issued]) -> Vec<Issued> {
        let mut newest = Vec::<&Issued>::new();
        for it in held.iter().chain(self.certificates().rev()) {
            if !newest.iter().any(|other| other.has_place_of(it)) {
                newest.push(it);
            }
        }
        let is_used = |line: &&Issued| {
            (newest.iter()).any(|it| it.serial == line.serial && it.owner == line.owner)
        };
        self.valid().filter(is_used).cloned().collect()
    }

    /// The keys that came before those `in_use`. A later key isn't among them, because the folder may be outdated.
    pub(crate) fn replaced_keys(&self, in_use: &[Issued]) -> Keys {
        let earlier = in_use.iter().flat_map(|current| {
            let before = self.valid().take_while(|it| it.serial != current.serial);
            before.filter(|it| it.has_place_of(current) && it.key != current.key)
        });
        earlier.map(|it| it.key.clone()).collect()
    }

    /// Revokes every certificate with one of these keys. Returns the owners of those that were valid until `now`.
    pub(crate) fn revoke(&mut self, keys: &Keys, now: u32) -> BTreeSet<String> {
        let mut owners = BTreeSet::new();
        for it in &mut self.0 {
            if it.revoked_at.is_none() && keys.contains(&it.key) {
                it.revoked_at = Some(now);
                owners.insert(it.owner.clone());
            }
        }
        owners
    }

    pub(crate) fn has_revoked_key_of(&self, certificate: &Issued) -> bool {
        let serial = certificate.key_serial();
        let mut revoked = self.0.iter().filter(|it| it.revoked_at.is_some());
        revoked.any(|it| it.key == certificate.key || Some(&it.serial) == serial.as_ref())
    }

    /// Adds a line for each key that has no valid certificate left, which locks out its unrecorded certificates too.
    /// Each of the `issuers` of the same role gets one, so that the key stays revoked after a change of CAs.
    pub(crate) fn revoke_unused_keys(&mut self, issuers: &[&str], now: u32) {
        // A key that is known only from a list can still have certificates that look valid.
        let listed = |it: &&Issued| {
            let serial = it.key_serial();
            (self.0.iter()).any(|other| Some(&other.serial) == serial.as_ref())
        };
        let listed = self.valid().filter(listed).map(|it| it.key.clone());
        self.revoke(&listed.collect(), now);

        let used = Keys::from_iter(self.valid().map(|it| it.key.clone()));
        for line in self.0.clone() {
            let serial = match line.is_for_key() {
                true => Some(line.serial.clone()),
                false => line.key_serial().filter(|_| !used.contains(&line.key)),
            };
            let Some(serial) = serial else { continue };
            let role = Role::of(&line.issuer);
            for issuer in issuers.iter().filter(|it| Role::of(it) == role) {
                self.add(Issued {
                    issuer: (*issuer).to_owned(),
                    serial: serial.clone(),
                    revoked_at: Some(now),
                    ..line.clone()
                });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE: &str = include_str!("../../../tests/data/ledger-1/issued");

    #[test]
    fn the_first_format_is_read_whole() {
        for text in [SAMPLE.to_owned(), format!("\u{feff}{SAMPLE}\r\n{SAMPLE}")] {
            let ledger = Ledger::parse(&text, Path::new("")).unwrap();
            assert_eq!(ledger.text().unwrap(), SAMPLE);
            let revoked = ledger.0.iter().filter(|it| it.revoked_at.is_some());
            assert_eq!(Vec::from_iter(revoked.map(|it| &it.owner)), ["clients/app"]);
        }
    }

    #[test]
    fn a_rewritten_line_is_rejected_and_the_others_can_be_salvaged() {
        for (from, to) in [
            ("clients/app", "clients/app "),
            ("clients/app", "Clients/app"),
            ("Quorate peer CA", "Quorate\u{a0}peer CA"),
            ("2f5dcdc90cce", "2F5DCDC90CCE"),
            ("6d94c5f8", "6D94C5F8"),
            (",\"revoked_at\":1799366619", ""),
            ("\"revoked_at\":1799366619", "\"Revoked_at\":1799366619"),
        ] {
            let (text, dir) = (SAMPLE.replace(from, to), Path::new(""));
            assert!(Ledger::parse(&text, dir).is_err(), "{to}");
            assert_eq!(Ledger::salvage(&text, dir).0.len(), 3, "{to}");
        }
    }
}
