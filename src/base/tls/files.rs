//! Loads certificates, keys and revocation lists from files.

use super::certificate::Certificate;
use super::pem;
use super::settings::CertificateFiles;
use crate::env::settings_file::FollowedFile;
use anyhow::{Context, bail, ensure};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// When the certificates in each file stop working, in seconds since 1970.
pub type Expiries = BTreeMap<String, u64>;

/// Files that are used together.
pub(super) struct Files {
    followed: Vec<FollowedFile>,
    /// Filled in as the files are parsed.
    pub(super) expiries: RefCell<Expiries>,
    /// The file with the presented certificate, and when that becomes valid.
    pub(super) valid_from: RefCell<Option<(PathBuf, u64)>>,
}

fn expiry(certificate: &CertificateDer<'_>) -> Option<u64> {
    Some(Certificate::read(certificate).ok()?.expiry())
}

impl Files {
    pub(super) fn open(paths: &[PathBuf]) -> anyhow::Result<Self> {
        let open = |path: &PathBuf| {
            FollowedFile::open(path).with_context(|| format!("cannot read {}", path.display()))
        };
        Ok(Self {
            followed: paths.iter().map(open).collect::<Result<_, _>>()?,
            expiries: RefCell::default(),
            valid_from: RefCell::default(),
        })
    }

    /// Reloads the files, and returns whether any of them has changed.
    pub(super) fn reload(&mut self) -> anyhow::Result<bool> {
        let mut have_changed = false;
        let mut missing = None;
        self.expiries.get_mut().clear();
        for file in &mut self.followed {
            match file.reload() {
                Ok(has_changed) => have_changed |= has_changed,
                Err(error) => missing = Some((file.path().to_owned(), error)),
            }
        }
        match missing {
            // Ignore the read error if another file has changed, because the changed file might still work with the
            // unreadable file's previous content.
            Some((path, error)) if !have_changed => {
                Err(error).with_context(|| format!("cannot read {}", path.display()))
            }
            _ => Ok(have_changed),
        }
    }

    fn bytes(&self, path: &Path) -> &[u8] {
        let file = self.followed.iter().find(|file| file.path() == path);
        file.map(FollowedFile::bytes).unwrap_or_default()
    }

    fn pem(&self, path: &Path) -> Vec<u8> {
        let bytes = self.bytes(path);
        if pem::has_joined_blocks(bytes) {
            let file = path.display();
            tracing::warn!(%file, "missing line break between PEM blocks; other programs may skip them");
        }
        pem::normalize(bytes)
    }

    /// All certificates in a file. Fails if there are none.
    pub(super) fn certificates(&self, path: &Path) -> anyhow::Result<Vec<CertificateDer<'static>>> {
        let found = CertificateDer::pem_slice_iter(&self.pem(path)).collect::<Result<Vec<_>, _>>();
        let found = found.map_err(|error| pem::malformed(path, &error))?;
        ensure!(!found.is_empty(), "no certificate in {}", path.display());
        let found: Vec<_> = found
            .into_iter()
            .filter_map(pem::apply_trust_settings)
            .collect();
        ensure!(
            !found.is_empty(),
            "every certificate in {} is marked as not trusted for TLS",
            path.display()
        );
        Ok(found)
    }

    /// A chain and its key.
    pub(super) fn pair(
        &self,
        files: &CertificateFiles,
    ) -> anyhow::Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)> {
        let chain = self.certificates(&files.cert)?;
        let first_to_expire = chain.iter().filter_map(expiry).min();
        let entry = first_to_expire.map(|it| (files.cert.display().to_string(), it));
        self.expiries.borrow_mut().extend(entry);
        let leaf = chain.first().and_then(|it| Certificate::read(it).ok());
        *self.valid_from.borrow_mut() = leaf.map(|it| (files.cert.clone(), it.valid_from()));
        let path = files.key.display();
        match PrivateKeyDer::from_pem_slice(&self.pem(&files.key)) {
            Ok(key) => Ok((chain, key)),
            Err(_) => bail!("no private key in {path}, or the key is password-protected"),
        }
    }

    /// Reads certificate revocation lists in PEM, or a single list in DER, as etcd does since 3.6.
    pub(super) fn revocation_lists(
        &self,
        path: &Path,
    ) -> anyhow::Result<Vec<CertificateRevocationListDer<'static>>> {
        let bytes = self.bytes(path);
        let pem = self.pem(path);
        let lists = CertificateRevocationListDer::pem_slice_iter(&pem);
        let lists = lists.collect::<Result<Vec<_>, _>>().unwrap_or_default();
        match lists.is_empty() {
            true => Ok(vec![bytes.to_vec().into()]),
            false => Ok(lists),
        }
    }
}

/// The common name of the first certificate in a file.
pub fn common_name(path: &Path) -> anyhow::Result<Option<String>> {
    let chain = Files::open(&[path.to_owned()])?.certificates(path)?;
    let first = chain.first().map(Certificate::read).transpose().ok();
    let first = first.with_context(|| format!("invalid certificate in {}", path.display()))?;
    Ok(first.and_then(|first| first.common_name))
}
