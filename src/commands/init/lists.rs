//! The revocation lists that the folder's CAs have signed. They are evidence of what was revoked, whatever the ledger
//! says, and an unchanged list is used again because RFC 5280 gives each signed list its own number.

use crate::authorities::Authorities;
use crate::authority::{Authority, Issued};
use crate::ledger::{Ledger, UNKNOWN};
use anyhow::{Context, Result};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use x509_cert::crl::CertificateList;
use x509_cert::der::pem::LineEnding;
use x509_cert::der::{Decode, DecodePem, EncodePem};

const BEGIN: &str = "-----BEGIN X509 CRL-----";
const END: &str = "-----END X509 CRL-----";
/// A member's data can be in the folder too, so larger files are read only if their name suggests a list.
const UNNAMED_BYTES_MAX: u64 = 256 << 10;
/// Ends the search in a loop of symbolic links.
const DEPTH_MAX: u8 = 6;

struct Signed {
    /// Empty for a list that this command has signed.
    path: PathBuf,
    issuer: String,
    list: CertificateList,
}

impl Signed {
    /// Each entry's serial number and time.
    fn entries(&self) -> impl Iterator<Item = (&[u8], u32)> {
        let entries = self.list.tbs_cert_list.revoked_certificates.iter();
        entries.flatten().map(|it| {
            let time = it.revocation_date.to_unix_duration().as_secs();
            let time = time.try_into().unwrap_or(u32::MAX);
            (it.serial_number.as_bytes(), time)
        })
    }
}

#[derive(Default)]
pub(crate) struct Lists(Vec<Signed>);

impl Lists {
    /// Finds the lists anywhere in `dir`. It skips those that are damaged or from other CAs.
    pub(crate) fn find(dir: &Path, authorities: &Authorities) -> Result<Self> {
        let mut found = Self::default();
        found.search(dir, authorities, DEPTH_MAX)?;
        // A folder can hold several lists with the same entries and different signatures. A fixed order makes every command
        // choose the same one, so that it doesn't rewrite the files.
        (found.0).sort_by_key(|it| {
            let time = it.list.tbs_cert_list.this_update.to_unix_duration();
            (time, it.list.signature.raw_bytes().to_vec())
        });
        Ok(found)
    }

    fn search(&mut self, dir: &Path, authorities: &Authorities, depth: u8) -> Result<()> {
        // A running member's files can be private, or vanish during the search.
        for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
            let path = entry.path();
            let is_named = entry.file_name().to_string_lossy().contains(".crl");
            let bytes = match path.metadata() {
                Ok(it) if it.is_dir() && depth > 0 => {
                    self.search(&path, authorities, depth - 1)?;
                    continue;
                }
                Ok(it) if it.is_file() && is_named => {
                    fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?
                }
                Ok(it) if it.is_file() && it.len() <= UNNAMED_BYTES_MAX => {
                    fs::read(&path).unwrap_or_default()
                }
                _ => continue,
            };
            for list in parse(&bytes) {
                if let Some(authority) = authorities.all().find(|it| it.has_signed(&list)) {
                    let (path, issuer) = (path.clone(), authority.name.clone());
                    self.0.push(Signed { path, issuer, list });
                }
            }
        }
        Ok(())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Every entry as a line for the ledger, and the file that has it.
    pub(crate) fn evidence(&self) -> impl Iterator<Item = (PathBuf, Issued)> {
        self.0.iter().flat_map(|signed| {
            signed.entries().map(|(serial, time)| {
                let line = Issued {
                    owner: UNKNOWN.to_owned(),
                    issuer: signed.issuer.clone(),
                    serial: serial.to_vec(),
                    key: String::new(),
                    days: 1,
                    expires_at: 0,
                    revoked_at: Some(time),
                };
                (signed.path.clone(), line)
            })
        })
    }

    /// Whether this command has signed a list with entries, which no member can have yet.
    pub(crate) fn have_new_entries(&self) -> bool {
        let mut new = self.0.iter().filter(|it| it.path.as_os_str().is_empty());
        new.any(|it| it.entries().next().is_some())
    }

    /// The CA's list in PEM, preceded by one comment per entry, which the scripts look for.
    pub(crate) fn text(&mut self, authority: &Authority, ledger: &Ledger) -> Result<String> {
        let own = ledger.0.iter().filter(|it| it.issuer == authority.name);
        let revoked = Vec::from_iter(own.filter(|it| it.revoked_at.is_some()));
        let serials = BTreeSet::from_iter(revoked.iter().map(|it| &it.serial[..]));
        let is_same = |it: &&Signed| {
            it.issuer == authority.name
                && BTreeSet::from_iter(it.entries().map(|entry| entry.0)) == serials
        };
        let list = match self.0.iter().rfind(is_same) {
            Some(same) => same.list.clone(),
            None => {
                let list = CertificateList::from_der(&authority.revocation_list(&revoked)?)?;
                self.0.push(Signed {
                    path: PathBuf::new(),
                    issuer: authority.name.clone(),
                    list: list.clone(),
                });
                list
            }
        };
        let comment = |it: &&Issued| {
            let what = if it.is_for_key() { "a key of " } else { "" };
            format!("# revoked: {what}{:?}\n", it.owner)
        };
        Ok(String::from_iter(revoked.iter().map(comment)) + &list.to_pem(LineEnding::LF)?)
    }
}

/// The intact lists in a file, in PEM or DER.
pub(crate) fn parse(bytes: &[u8]) -> Vec<CertificateList> {
    let text = quorate_base::tls::pem::normalize(bytes);
    let text = String::from_utf8_lossy(&text);
    let blocks = text.split(BEGIN).skip(1).filter_map(|it| {
        let lines = Vec::from_iter(it.split_once(END)?.0.split_whitespace()).join("\n");
        CertificateList::from_pem(format!("{BEGIN}\n{lines}\n{END}\n")).ok()
    });
    blocks.chain(CertificateList::from_der(bytes)).collect()
}
