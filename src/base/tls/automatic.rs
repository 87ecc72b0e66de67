//! Self-signed certificates for `--auto-tls` and `--peer-auto-tls`. They prevent eavesdropping, but don't prove
//! identity.

use super::client::host_of;
use super::files::Files;
use super::settings::CertificateFiles;
use crate::env::network::without_security;
use crate::env::{Env, disk};
use anyhow::Context;
use chrono::{DateTime, Datelike, Days, Utc};
use rcgen::{
    CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, date_time_ymd,
};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

const DAYS_A_YEAR: u64 = 365;

/// A certificate is replaced this long before it expires. It is replaced this late, because clients that trust a copy
/// of the old certificate reject the new one.
const RENEWAL_SECONDS: u64 = 86_400;

/// A member's self-signed certificate. As in etcd, it isn't regenerated when the member's addresses change, because
/// clients might trust a copy of it.
#[derive(Clone)]
pub struct OwnCertificate {
    pub files: CertificateFiles,
    dir: PathBuf,
    addresses: Vec<String>,
    valid_years: u32,
    env: Env,
}

impl OwnCertificate {
    /// Opens the certificate in `dir`. If it is missing or about to expire, generates one for the hosts in `addresses`.
    pub fn open(
        dir: &Path,
        addresses: &[String],
        valid_years: u32,
        env: &Env,
    ) -> anyhow::Result<Self> {
        let own = Self {
            files: CertificateFiles {
                cert: dir.join("cert.pem"),
                key: dir.join("key.pem"),
            },
            dir: dir.to_owned(),
            addresses: addresses.to_vec(),
            valid_years,
            env: env.clone(),
        };
        match env.disk.exists(&own.files.cert)? && env.disk.exists(&own.files.key)? {
            true => own.renew_if_due()?,
            false => own.generate(None)?,
        }
        Ok(own)
    }

    /// Renews the certificate if it is about to expire. The key is kept, so that the two files always match. This reads
    /// the disk.
    pub fn renew_if_due(&self) -> anyhow::Result<()> {
        let files = Files::open(&[self.files.cert.clone(), self.files.key.clone()])?;
        let (_, key) = files.pair(&self.files)?;
        let due = self.env.clock.unix_ms() / 1000 + RENEWAL_SECONDS;
        match files.expiries.take().into_values().any(|it| it < due) {
            true => self.generate(Some(KeyPair::try_from(&key)?)),
            false => Ok(()),
        }
    }

    fn generate(&self, kept: Option<KeyPair>) -> anyhow::Result<()> {
        let Self {
            files,
            dir,
            addresses,
            valid_years,
            env,
        } = self;
        let disk = env.disk.as_ref();
        let hosts = addresses.iter();
        let hosts =
            hosts.map(|address| host_of(without_security(address).unwrap_or(address)).to_owned());
        let hosts: BTreeSet<_> = hosts.collect();
        let mut wanted = CertificateParams::new(hosts.into_iter().collect::<Vec<_>>())?;
        wanted.distinguished_name = DistinguishedName::new();
        wanted
            .distinguished_name
            .push(DnType::OrganizationName, "etcd");
        wanted.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        wanted.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        let now = i64::try_from(env.clock.unix_ms())?;
        let now = DateTime::from_timestamp_millis(now).context("the system clock is invalid")?;
        let days = Days::new(DAYS_A_YEAR * u64::from(*valid_years));
        let end = now
            .checked_add_days(days)
            .context("the validity period is too long")?;
        let midnight = |time: DateTime<Utc>| {
            let (month, day) = (u8::try_from(time.month()), u8::try_from(time.day()));
            anyhow::Ok(date_time_ymd(time.year(), month?, day?))
        };
        wanted.not_before = midnight(now)?;
        wanted.not_after = midnight(end)?;
        // By default, rcgen derives the serial number from the key, which a renewal keeps. Browsers reject a repeated
        // serial number.
        wanted.serial_number = Some(env.clock.unix_ms().into());
        let key = if let Some(key) = kept {
            key
        } else {
            let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
            disk.create_dir_all(dir)?;
            disk::write_file_durably(disk, &files.key, key.serialize_pem().as_bytes())?;
            key
        };
        // Write the certificate last, so that its presence means that the pair is complete.
        let certificate = wanted.self_signed(&key)?;
        disk::write_file_durably(disk, &files.cert, certificate.pem().as_bytes())?;
        tracing::info!(cert = %files.cert.display(), "generated a self-signed certificate");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expired_certificate_is_replaced_and_a_valid_one_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let open = |years| {
            let own =
                OwnCertificate::open(dir.path(), &["tls://h:1".to_owned()], years, &Env::real());
            let files = own.unwrap().files;
            [files.cert, files.key]
                .map(|it| disk::read_file(Env::real().disk.as_ref(), &it).unwrap())
        };
        let (expired, valid) = (open(0), open(1));
        assert!(expired[0] != valid[0] && expired[1] == valid[1]);
        assert_eq!(open(1), valid);
    }
}
