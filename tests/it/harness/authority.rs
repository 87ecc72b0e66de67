//! A CA for tests, which writes its certificates to files.

use quorate::config::CertificateFiles;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationList,
    CertificateRevocationListParams, CertifiedIssuer, DnType, IsCa, KeyIdMethod, KeyPair,
    KeyUsagePurpose, RevokedCertParams, SerialNumber, date_time_ymd,
};
use std::fs;
use std::path::{Path, PathBuf};

pub struct Authority {
    dir: PathBuf,
    name: String,
    issuer: CertifiedIssuer<'static, KeyPair>,
}

/// Replaces a file atomically, as Kubernetes does.
pub fn replace(path: &Path, text: impl AsRef<[u8]>) {
    let beside = path.with_extension("new");
    fs::write(&beside, text).unwrap();
    fs::rename(&beside, path).unwrap();
}

impl Authority {
    pub fn new(dir: &Path, name: &str) -> Self {
        Self::new_as(dir, name, None, |_| {})
    }

    /// A root, or an intermediate of `parent`. `change` can give it another name than its file's.
    pub fn new_as(
        dir: &Path,
        name: &str,
        parent: Option<&Self>,
        change: impl FnOnce(&mut CertificateParams),
    ) -> Self {
        Self::with_key(dir, name, KeyPair::generate().unwrap(), parent, change)
    }

    /// Another certificate for this CA's name and key.
    pub fn again(
        &self,
        file: &str,
        parent: Option<&Self>,
        change: impl FnOnce(&mut CertificateParams),
    ) -> Self {
        let key = KeyPair::from_pem(&self.issuer.key().serialize_pem()).unwrap();
        Self::with_key(&self.dir, file, key, parent, |wanted| {
            wanted
                .distinguished_name
                .push(DnType::CommonName, &self.name);
            change(wanted);
        })
    }

    fn with_key(
        dir: &Path,
        name: &str,
        key: KeyPair,
        parent: Option<&Self>,
        change: impl FnOnce(&mut CertificateParams),
    ) -> Self {
        let mut wanted = CertificateParams::new(Vec::new()).unwrap();
        wanted.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        wanted.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        wanted.distinguished_name.push(DnType::CommonName, name);
        change(&mut wanted);
        let issuer = match parent {
            None => CertifiedIssuer::self_signed(wanted, key),
            Some(parent) => CertifiedIssuer::signed_by(wanted, key, &parent.issuer),
        };
        let authority = Self {
            dir: dir.to_owned(),
            name: name.to_owned(),
            issuer: issuer.unwrap(),
        };
        replace(&authority.file(), authority.issuer.pem());
        authority
    }

    /// The CA's certificate file, for `--trusted-ca-file`.
    pub fn file(&self) -> PathBuf {
        self.dir.join(format!("{}.crt", self.name))
    }

    /// Issues a certificate for `hosts`. It has no common name if `common_name` is empty.
    pub fn issue(&self, file: &str, common_name: &str, hosts: &[&str]) -> CertificateFiles {
        self.issue_as(file, hosts, |wanted| {
            if !common_name.is_empty() {
                wanted
                    .distinguished_name
                    .push(DnType::CommonName, common_name);
            }
        })
    }

    pub fn issue_as(
        &self,
        file: &str,
        hosts: &[&str],
        change: impl FnOnce(&mut CertificateParams),
    ) -> CertificateFiles {
        let hosts: Vec<_> = hosts.iter().map(ToString::to_string).collect();
        let mut wanted = CertificateParams::new(hosts).unwrap();
        wanted.distinguished_name = rcgen::DistinguishedName::new();
        change(&mut wanted);
        let key = KeyPair::generate().unwrap();
        let signed = wanted.signed_by(&key, &self.issuer).unwrap();
        let files = CertificateFiles {
            cert: self.dir.join(format!("{file}.crt")),
            key: self.dir.join(format!("{file}.key")),
        };
        replace(&files.key, key.serialize_pem());
        replace(&files.cert, signed.pem());
        files
    }

    /// Writes a DER revocation list with these serial numbers.
    pub fn revoke(&self, file: &str, serials: &[u64]) -> PathBuf {
        let serials = Vec::from_iter(serials.iter().copied().map(SerialNumber::from));
        let path = self.dir.join(file);
        // The list has long expired, as it often has in practice, because etcd's users forget to renew their revocation
        // lists.
        replace(&path, self.list(&serials, 2021).der());
        path
    }

    /// A revocation list that is valid from 2020 until the given year.
    pub fn list(&self, serials: &[SerialNumber], until: i32) -> CertificateRevocationList {
        let revoked = serials.iter().map(|serial| RevokedCertParams {
            serial_number: serial.clone(),
            revocation_time: date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        });
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(until, 1, 1),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: revoked.collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&self.issuer).unwrap()
    }
}

/// Writes the contents of `parts` to `path`, one after the other.
pub fn join(path: &Path, parts: impl IntoIterator<Item = PathBuf>) -> PathBuf {
    let parts = parts.into_iter().map(|it| fs::read(it).unwrap());
    replace(path, Vec::from_iter(parts).concat());
    path.to_owned()
}
