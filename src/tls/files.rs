//! Certificates, keys and lists of revoked certificates, as they stand in files.

use super::pem;
use crate::config::CertificateFiles;
use crate::env::settings_file::FollowedFile;
use anyhow::{Context, bail, ensure};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use std::path::{Path, PathBuf};

/// Files that are used together.
pub(super) struct Files(Vec<FollowedFile>);

impl Files {
    pub(super) fn open(paths: &[PathBuf]) -> anyhow::Result<Self> {
        let open = |path: &PathBuf| {
            FollowedFile::open(path).with_context(|| format!("cannot read {}", path.display()))
        };
        Ok(Self(paths.iter().map(open).collect::<Result<_, _>>()?))
    }

    /// Whether one of them has changed since the last look.
    pub(super) fn look(&mut self) -> anyhow::Result<bool> {
        let mut have_changed = false;
        let mut missing = None;
        for file in &mut self.0 {
            match file.look() {
                Ok(has_changed) => have_changed |= has_changed,
                Err(error) => missing = Some((file.path().to_owned(), error)),
            }
        }
        match missing {
            // The others may fit what was there before.
            Some((path, error)) if !have_changed => {
                Err(error).with_context(|| format!("cannot read {}", path.display()))
            }
            _ => Ok(have_changed),
        }
    }

    fn bytes(&self, path: &Path) -> &[u8] {
        let file = self.0.iter().find(|file| file.path() == path);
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

    /// All certificates of a file; there must be one.
    pub(super) fn certificates(&self, path: &Path) -> anyhow::Result<Vec<CertificateDer<'static>>> {
        let found = CertificateDer::pem_slice_iter(&self.pem(path)).collect::<Result<Vec<_>, _>>();
        let found = found.with_context(|| format!("{} is not PEM", path.display()))?;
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
        let path = files.key.display();
        match PrivateKeyDer::from_pem_slice(&self.pem(&files.key)) {
            Ok(key) => Ok((chain, key)),
            Err(_) => bail!("no private key in {path}, or the key is password-protected"),
        }
    }

    /// In PEM, or one in DER, as etcd has it since 3.6.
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
