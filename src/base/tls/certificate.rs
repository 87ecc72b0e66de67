//! Parses the certificate fields that webpki doesn't expose.

use rustls::pki_types::{CertificateDer, UnixTime};
use std::net::IpAddr;
use std::ops::RangeInclusive;
use x509_cert::certificate::{CertificateInner, Rfc5280, Version};
use x509_cert::der::asn1::{Any, ObjectIdentifier, UintRef};
use x509_cert::der::{self, Decode, Encode, Reader, SliceReader, Tag, Tagged};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{BasicConstraints, ExtendedKeyUsage, SubjectAltName};
use x509_cert::spki::SubjectPublicKeyInfoRef;

const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");
const KEY_USAGE: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.15");
const ALTERNATIVE_NAMES: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.17");
const BASIC_CONSTRAINTS: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.19");
const NAME_CONSTRAINTS: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.30");
const EXTENDED_USAGE: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.37");
pub(super) const ANY_USAGE: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.37.0");
pub(super) const SERVER_USAGE: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.1");
pub(super) const CLIENT_USAGE: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.2");

/// The role for which a certificate is presented.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Client,
    Server,
}

#[derive(Clone, Debug)]
pub(super) struct Certificate {
    pub(super) common_name: Option<String>,
    pub(super) dns_names: Vec<String>,
    pub(super) addresses: Vec<IpAddr>,
    /// This and the next three fields are in DER.
    pub(super) subject: Vec<u8>,
    pub(super) issuer: Vec<u8>,
    pub(super) serial: Vec<u8>,
    pub(super) public_key: Vec<u8>,
    pub(super) is_version_1: bool,
    /// Whether it can sign other certificates.
    pub(super) is_ca: bool,
    /// Whether it has name constraints.
    pub(super) constrains_names: bool,
    /// Whether it has a critical extension that we don't understand.
    has_unknown: bool,
    /// Seconds since 1970.
    valid: RangeInclusive<u64>,
    /// The extended key usages. `None` allows all.
    usages: Option<Vec<ObjectIdentifier>>,
}

impl Certificate {
    pub(super) fn read(certificate: &CertificateDer<'_>) -> der::Result<Self> {
        let certificate = CertificateInner::<Rfc5280>::from_der(certificate)?;
        let body = certificate.tbs_certificate();
        let extensions = body.extensions().map(Vec::as_slice).unwrap_or_default();
        let has = |wanted: ObjectIdentifier| extensions.iter().any(|one| one.extn_id == wanted);
        let understood = [
            KEY_USAGE,
            ALTERNATIVE_NAMES,
            BASIC_CONSTRAINTS,
            NAME_CONSTRAINTS,
            EXTENDED_USAGE,
        ];
        let mut unknown = extensions.iter();
        let names = body.get_extension::<SubjectAltName>()?;
        let names = names.map(|(_, names)| names.0).unwrap_or_default();
        let mut dns_names = Vec::new();
        let mut addresses = Vec::new();
        for name in &names {
            match name {
                GeneralName::DnsName(name) => dns_names.push(name.as_str().to_owned()),
                GeneralName::IpAddress(address) => addresses.extend(address_of(address.as_bytes())),
                _ => {}
            }
        }
        // As in Go, the last common name wins.
        let attributes = body.subject().iter();
        let common_names = attributes.filter(|attribute| attribute.oid == COMMON_NAME);
        let common_name = common_names.last().and_then(|name| text_of(&name.value));
        let is_ca = body.get_extension::<BasicConstraints>()?;
        let usages = body.get_extension::<ExtendedKeyUsage>()?;
        let valid = body.validity();
        let from = valid.not_before.to_unix_duration().as_secs();
        Ok(Self {
            common_name,
            dns_names,
            addresses,
            subject: body.subject().to_der()?,
            issuer: body.issuer().to_der()?,
            serial: content_of(&body.serial_number().to_der()?)?,
            public_key: body.subject_public_key_info().to_der()?,
            is_version_1: body.version() == Version::V1,
            is_ca: is_ca.is_some_and(|(_, constraints)| constraints.ca),
            constrains_names: has(NAME_CONSTRAINTS),
            has_unknown: unknown.any(|one| one.critical && !understood.contains(&one.extn_id)),
            valid: from..=valid.not_after.to_unix_duration().as_secs(),
            usages: usages.map(|(_, usages)| usages.0),
        })
    }

    /// The key size, if this is an RSA key. Such a key is a sequence of modulus and exponent.
    pub(super) fn rsa_bits(&self) -> Option<usize> {
        let key = SubjectPublicKeyInfoRef::from_der(&self.public_key).ok()?;
        let numbers = Vec::<UintRef<'_>>::from_der(key.subject_public_key.raw_bytes()).ok()?;
        Some(numbers.first()?.as_bytes().len() * 8)
    }

    /// In seconds since 1970.
    pub(super) fn expiry(&self) -> u64 {
        *self.valid.end()
    }

    /// In seconds since 1970.
    pub(super) fn valid_from(&self) -> u64 {
        *self.valid.start()
    }

    pub(super) fn is_valid_at(&self, now: UnixTime) -> bool {
        self.valid.contains(&now.as_secs())
    }

    /// Whether the certificate's own extensions allow this purpose.
    pub(super) fn is_for(&self, purpose: Purpose) -> bool {
        let wanted = match purpose {
            Purpose::Client => CLIENT_USAGE,
            Purpose::Server => SERVER_USAGE,
        };
        let usages = self.usages.as_ref();
        !self.has_unknown
            && usages.is_none_or(|usages| usages.contains(&wanted) || usages.contains(&ANY_USAGE))
    }
}

fn address_of(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
        .ok()
}

fn text_of(value: &Any) -> Option<String> {
    match value.tag() {
        Tag::BmpString => String::from_utf16be(value.value()).ok(),
        _ => String::from_utf8(value.value().to_vec()).ok(),
    }
}

/// A certificate's signed data, signature algorithm and signature.
pub(super) struct Signed<'c> {
    pub(super) message: &'c [u8],
    /// Without the tag and length, as `rustls` expects it.
    pub(super) algorithm: Vec<u8>,
    pub(super) signature: Vec<u8>,
}

impl<'c> Signed<'c> {
    pub(super) fn read(certificate: &'c CertificateDer<'_>) -> der::Result<Self> {
        let whole = CertificateInner::<Rfc5280>::from_der(certificate)?;
        let mut reader = SliceReader::new(certificate)?;
        let message = reader.sequence(|reader| {
            let message = reader.tlv_bytes()?;
            reader.tlv_bytes()?;
            reader.tlv_bytes()?;
            Ok::<_, der::Error>(message)
        })?;
        Ok(Self {
            message,
            algorithm: content_of(&whole.signature_algorithm().to_der()?)?,
            signature: whole.signature().raw_bytes().to_vec(),
        })
    }
}

/// The content of a DER value, without its tag and length.
pub(super) fn content_of(value: &[u8]) -> der::Result<Vec<u8>> {
    Ok(Any::from_der(value)?.value().to_vec())
}
