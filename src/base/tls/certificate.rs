//! Parses the certificate fields that webpki doesn't expose.

use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::CertificateDer;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use x509_cert::certificate::{CertificateInner, Rfc5280, Version};
use x509_cert::der::asn1::{Any, AnyRef, BitStringRef, ObjectIdentifier, UintRef};
use x509_cert::der::{self, Decode, Encode, Reader, SliceReader, Tag, Tagged};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{BasicConstraints, ExtendedKeyUsage, SubjectAltName};
use x509_cert::spki::{SubjectPublicKeyInfoOwned, SubjectPublicKeyInfoRef};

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

    pub(super) fn may_sign(&self) -> bool {
        self.is_ca || self.is_version_1
    }

    /// Whether this CA has signed `other`, which is `der` in parsed form.
    pub(super) fn has_issued(
        &self,
        other: &Self,
        der: &[u8],
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> bool {
        self.may_sign()
            && self.subject == other.issuer
            && Signed::read(der).is_ok_and(|it| it.is_by(self, algorithms))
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

/// A public key in the form that the verification algorithms take.
pub(super) struct PublicKey {
    pub(super) algorithm: Vec<u8>,
    pub(super) bits: Vec<u8>,
}

impl PublicKey {
    pub(super) fn of(certificate: &Certificate) -> Option<Self> {
        let key = SubjectPublicKeyInfoOwned::from_der(&certificate.public_key).ok()?;
        Some(Self {
            algorithm: content_of(&key.algorithm.to_der().ok()?).ok()?,
            bits: key.subject_public_key.raw_bytes().to_vec(),
        })
    }
}

/// The signed data, signature algorithm and signature of a certificate or a revocation list.
pub(super) struct Signed<'c> {
    message: &'c [u8],
    /// Without the tag and length, as `rustls` expects it.
    algorithm: &'c [u8],
    signature: &'c [u8],
}

impl<'c> Signed<'c> {
    pub(super) fn read(signed: &'c [u8]) -> der::Result<Self> {
        SliceReader::new(signed)?.sequence(|reader| {
            Ok(Self {
                message: reader.tlv_bytes()?,
                algorithm: AnyRef::decode(reader)?.value(),
                signature: BitStringRef::decode(reader)?.raw_bytes(),
            })
        })
    }

    pub(super) fn is_checkable(&self, algorithms: &WebPkiSupportedAlgorithms) -> bool {
        let mut all = algorithms.all.iter();
        all.any(|it| *it.signature_alg_id() == *self.algorithm)
    }

    pub(super) fn is_by(
        &self,
        signer: &Certificate,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> bool {
        let Some(key) = PublicKey::of(signer) else {
            return false;
        };
        algorithms.all.iter().any(|algorithm| {
            *algorithm.signature_alg_id() == *self.algorithm
                && *algorithm.public_key_alg_id() == *key.algorithm
                && algorithm
                    .verify_signature(&key.bits, self.message, self.signature)
                    .is_ok()
        })
    }
}

/// The content of a DER value, without its tag and length.
pub(super) fn content_of(value: &[u8]) -> der::Result<Vec<u8>> {
    Ok(Any::from_der(value)?.value().to_vec())
}
