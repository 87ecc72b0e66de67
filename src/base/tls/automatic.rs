//! Self-signed certificates for `--auto-tls` and `--peer-auto-tls`. They prevent eavesdropping, but don't prove
//! identity.

use super::client::host_of;
use crate::config::CertificateFiles;
use crate::env::network::without_security;
use crate::env::{Env, disk};
use anyhow::Context;
use chrono::{DateTime, Datelike, Days, Utc};
use rcgen::{
    CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, date_time_ymd,
};
use std::collections::BTreeSet;
use std::path::Path;

const DAYS_A_YEAR: u64 = 365;

/// Returns the certificate in this directory, and generates one for the hosts in `addresses` if there is none. As in
/// etcd, it is kept when the addresses change, because clients might have a copy.
pub fn own_certificate(
    dir: &Path,
    addresses: &[String],
    valid_years: u32,
    env: &Env,
) -> anyhow::Result<CertificateFiles> {
    let files = CertificateFiles {
        cert: dir.join("cert.pem"),
        key: dir.join("key.pem"),
    };
    let disk = env.disk.as_ref();
    if disk.exists(&files.cert)? && disk.exists(&files.key)? {
        return Ok(files);
    }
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
    let days = Days::new(DAYS_A_YEAR * u64::from(valid_years));
    let end = now
        .checked_add_days(days)
        .context("the validity period is too long")?;
    let midnight = |time: DateTime<Utc>| {
        let (month, day) = (u8::try_from(time.month()), u8::try_from(time.day()));
        anyhow::Ok(date_time_ymd(time.year(), month?, day?))
    };
    wanted.not_before = midnight(now)?;
    wanted.not_after = midnight(end)?;
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let certificate = wanted.self_signed(&key)?;
    disk.create_dir_all(dir)?;
    // Write the certificate last, so that its presence means that the pair is complete.
    disk::write_file_durably(disk, &files.key, key.serialize_pem().as_bytes())?;
    disk::write_file_durably(disk, &files.cert, certificate.pem().as_bytes())?;
    tracing::info!(cert = %files.cert.display(), "generated a self-signed certificate");
    Ok(files)
}
