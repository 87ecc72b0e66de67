//! A CA, and the certificates and revocation lists that it issues.

use crate::folder::read;
use crate::member::{Host, Member};
use anyhow::{Context, Result, anyhow, ensure};
use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use chrono::{DateTime, TimeDelta, Utc};
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName,
    DnType, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
    PublicKeyData, RevokedCertParams, SanType, date_time_ymd,
};
use serde::{Deserialize, Serialize};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::Path;
use std::time::Duration;
use x509_cert::Certificate;
use x509_cert::crl::CertificateList;
use x509_cert::der::{DecodePem, Encode};

const CA_VALIDITY: TimeDelta = TimeDelta::days(20 * 365);
/// Certificates start this long ago, so that a machine with a slow clock accepts them.
const CLOCK_SLACK: TimeDelta = TimeDelta::days(1);

fn random<const N: usize>() -> Result<[u8; N]> {
    let mut bytes = [0; N];
    aws_lc_rs::rand::fill(&mut bytes).map_err(|_| anyhow!("cannot get random numbers"))?;
    Ok(bytes)
}

fn hex(bytes: &[u8]) -> String {
    Vec::from_iter(bytes.iter().map(|byte| format!("{byte:02x}"))).concat()
}

/// As `sha256sum` prints it.
pub(crate) fn fingerprint(bytes: &[u8]) -> String {
    hex(digest(&SHA256, bytes).as_ref())
}

/// `N` random bytes, in hex.
pub(crate) fn random_text<const N: usize>() -> Result<String> {
    Ok(hex(&random::<N>()?))
}

pub(crate) fn new_key() -> Result<KeyPair> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).context("cannot generate a key")
}

pub(crate) fn read_key(path: &Path) -> Result<KeyPair> {
    KeyPair::from_pem(&read(path)?)
        .map_err(|_| anyhow!("cannot read {}: no private key in the file", path.display()))
}

fn subject(attribute: DnType, value: &str) -> CertificateParams {
    let mut wanted = CertificateParams::default();
    wanted.distinguished_name = DistinguishedName::new();
    wanted.distinguished_name.push(attribute, value);
    wanted
}

fn with_hosts(
    mut wanted: CertificateParams,
    member: &Member,
    more: &[Host],
) -> Result<CertificateParams> {
    for host in [&member.host]
        .into_iter()
        .chain(&member.aliases)
        .chain(more)
    {
        let name = match host {
            Host::Address(address) => SanType::IpAddress(*address),
            Host::Name(name) => SanType::DnsName(name.as_str().try_into()?),
        };
        if !wanted.subject_alt_names.contains(&name) {
            wanted.subject_alt_names.push(name);
        }
    }
    wanted.extended_key_usages = vec![ServerAuth, ClientAuth];
    Ok(wanted)
}

fn loopback() -> [Host; 3] {
    [
        Host::Name("localhost".to_owned()),
        Host::Address(Ipv4Addr::LOCALHOST.into()),
        Host::Address(Ipv6Addr::LOCALHOST.into()),
    ]
}

/// The certificate for the client port. Its loopback hosts are for clients that connect through a tunnel.
///
/// It is valid for both servers and clients, because etcd's JSON gateway also uses it as a client certificate. It has
/// no common name, because it could then log in as the user with the member's name.
pub(crate) fn for_server(member: &Member) -> Result<CertificateParams> {
    let wanted = subject(DnType::OrganizationalUnitName, &member.name);
    with_hosts(wanted, member, &loopback())
}

/// The certificate for the peer port. A peer must connect from a host in its certificate, so a loopback member also
/// gets the loopback hosts: connections to 127.0.0.2 come from 127.0.0.1.
pub(crate) fn for_peer(member: &Member) -> Result<CertificateParams> {
    let wanted = subject(DnType::CommonName, &member.name);
    match member.host.is_loopback() {
        true => with_hosts(wanted, member, &loopback()),
        false => with_hosts(wanted, member, &[]),
    }
}

pub(crate) fn for_client(user: Option<&str>) -> CertificateParams {
    let mut wanted = match user {
        Some(user) => subject(DnType::CommonName, user),
        None => subject(DnType::OrganizationalUnitName, "password login"),
    };
    wanted.extended_key_usages = vec![ClientAuth];
    wanted
}

fn set_serial_and_dates(
    wanted: &mut CertificateParams,
    now: DateTime<Utc>,
    end: DateTime<Utc>,
) -> Result<()> {
    // rcgen would derive the serial number from the key, which a renewal keeps. Browsers reject a repeated number.
    wanted.serial_number = Some(random::<16>()?.to_vec().into());
    wanted.not_before = date_time_ymd(1970, 1, 1) + since_1970(now - CLOCK_SLACK)?;
    wanted.not_after = date_time_ymd(1970, 1, 1) + since_1970(end)?;
    Ok(())
}

fn since_1970(time: DateTime<Utc>) -> Result<Duration> {
    let seconds = u64::try_from(time.timestamp()).context("the system clock is not set")?;
    Ok(Duration::from_secs(seconds))
}

pub(crate) struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pub(crate) name: String,
    /// In PEM.
    pub(crate) certificate: String,
    now: DateTime<Utc>,
    expiry: DateTime<Utc>,
}

impl Authority {
    /// `role` is `peer` or `client`.
    pub(crate) fn new(role: &str, now: DateTime<Utc>) -> Result<Self> {
        // The random part tells the CAs of different clusters apart in one trust store.
        let name = format!("Quorate {role} CA {}", random_text::<6>()?);
        let mut wanted = subject(DnType::CommonName, &name);
        wanted.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        wanted.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        set_serial_and_dates(&mut wanted, now, now + CA_VALIDITY)?;
        let key = new_key()?;
        Ok(Self {
            certificate: wanted.self_signed(&key)?.pem(),
            issuer: Issuer::new(wanted, key),
            now,
            name,
            expiry: now + CA_VALIDITY,
        })
    }

    /// Reads a CA that [`Self::new`] created.
    pub(crate) fn read(folder: &Path, role: &str, now: DateTime<Utc>) -> Result<Self> {
        let path = folder.join(format!("{role}-ca.crt"));
        let key_path = path.with_extension("key");
        let (certificate, key) = (read(&path)?, read_key(&key_path)?);
        let path = path.display();
        let parsed = Certificate::from_pem(certificate.trim())
            .map_err(|_| anyhow!("cannot read {path}: expected one certificate in PEM format"))?;
        let body = parsed.tbs_certificate();
        let name = body.subject().to_string();
        let name = name.strip_prefix("CN=").unwrap_or_default();
        ensure!(
            name.starts_with(&format!("Quorate {role} CA ")),
            "{path} is not a {role} CA from `quorate init`. To use another CA, see \"Your own CA\" in docs/init.md"
        );
        ensure!(
            body.subject_public_key_info().to_der()? == key.subject_public_key_info(),
            "{} is not the key of {path}: restore both from your copy of the folder",
            key_path.display()
        );
        let end = i64::try_from(body.validity().not_after.to_unix_duration().as_secs())?;
        let end = DateTime::from_timestamp(end, 0).unwrap_or_default();
        ensure!(
            now < end,
            "{path} expired on {}: check this machine's clock, or change the CA as in docs/certificates.md",
            end.date_naive()
        );
        Ok(Self {
            issuer: Issuer::new(subject(DnType::CommonName, name), key),
            certificate,
            now,
            name: name.to_owned(),
            expiry: end,
        })
    }

    pub(crate) fn key(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// Returns the certificate in PEM.
    pub(crate) fn issue(
        &self,
        mut wanted: CertificateParams,
        key: &KeyPair,
        days: u16,
    ) -> Result<String> {
        // Python's strict mode, the default since 3.13, requires both key identifiers.
        wanted.is_ca = IsCa::ExplicitNoCa;
        wanted.use_authority_key_identifier_extension = true;
        wanted.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        set_serial_and_dates(
            &mut wanted,
            self.now,
            self.expiry.min(self.now + TimeDelta::days(days.into())),
        )?;
        Ok(wanted.signed_by(key, &self.issuer)?.pem())
    }

    pub(crate) fn has_signed(&self, list: &CertificateList) -> bool {
        let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, self.issuer.key().der_bytes());
        let body = list.tbs_cert_list.to_der();
        body.is_ok_and(|body| key.verify(&body, list.signature.raw_bytes()).is_ok())
    }

    /// A revocation list in DER. It is valid for as long as the CA, so that no program treats it as outdated. Entries
    /// are never dropped, so their count serves as the list's rising number.
    pub(crate) fn revocation_list(&self, revoked: &[&Issued]) -> Result<Vec<u8>> {
        let epoch = date_time_ymd(1970, 1, 1);
        let revoked_certs = Vec::from_iter(revoked.iter().map(|it| RevokedCertParams {
            serial_number: it.serial.clone().into(),
            revocation_time: epoch + Duration::from_secs(it.revoked_at.unwrap_or_default().into()),
            reason_code: None,
            invalidity_date: None,
        }));
        let list = CertificateRevocationListParams {
            this_update: epoch + since_1970(self.now - CLOCK_SLACK)?,
            next_update: epoch + since_1970(self.expiry)?,
            crl_number: (revoked_certs.len() as u64 + 1).into(),
            issuing_distribution_point: None,
            revoked_certs,
            key_identifier_method: KeyIdMethod::Sha256,
        };
        Ok(list.signed_by(&self.issuer)?.der().to_vec())
    }
}

/// What the ledger records of a certificate, or of a revoked key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Issued {
    /// Its folder, such as `clients/app`.
    pub(crate) owner: String,
    /// The CA's name.
    pub(crate) issuer: String,
    pub(crate) serial: Vec<u8>,
    /// The fingerprint of its public key.
    pub(crate) key: String,
    pub(crate) days: u16,
    /// In seconds since 1970, like the next field.
    pub(crate) expires_at: i64,
    /// The attribute makes the field mandatory, so that a line which has lost it doesn't pass for valid.
    #[serde(deserialize_with = "Option::deserialize")]
    pub(crate) revoked_at: Option<u32>,
}

impl Issued {
    pub(crate) fn parse(owner: &str, pem: &str) -> Result<Self> {
        let certificate = Certificate::from_pem(pem.trim())?;
        let body = certificate.tbs_certificate();
        let [from, until] =
            [body.validity().not_before, body.validity().not_after].map(|it| it.to_unix_duration());
        let period = TimeDelta::from_std(until.saturating_sub(from))? - CLOCK_SLACK;
        Ok(Self {
            owner: owner.to_owned(),
            issuer: body.issuer().to_string().replacen("CN=", "", 1),
            serial: body.serial_number().as_bytes().to_vec(),
            key: fingerprint(&body.subject_public_key_info().to_der()?),
            days: period.num_days().max(1).try_into()?,
            expires_at: until.as_secs().try_into()?,
            revoked_at: None,
        })
    }
}
