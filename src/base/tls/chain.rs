//! What is remembered of a verified certificate chain.

use super::certificate::Certificate;
use super::key_serial::key_serial;
use std::ops::RangeInclusive;

/// Identifies a public key, and so a CA. Names can't, because a CA that is made again has the same name.
pub(super) type KeyId = [u8; 20];

/// When something is valid, in seconds since 1970.
pub(super) type Period = RangeInclusive<u64>;

pub(super) fn key_of(certificate: &Certificate) -> KeyId {
    key_serial(&certificate.public_key)
}

pub(super) fn overlap(a: &Period, b: &Period) -> Period {
    *a.start().max(b.start())..=*a.end().min(b.end())
}

/// One certificate of a chain.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Link {
    pub(super) serial: Vec<u8>,
    pub(super) key: KeyId,
    /// The key that signed it, if that is known.
    pub(super) signer: Option<KeyId>,
    pub(super) period: Period,
}

impl Link {
    pub(super) fn new(certificate: &Certificate, signer: Option<KeyId>) -> Self {
        Self {
            serial: certificate.serial.clone(),
            key: key_of(certificate),
            signer,
            period: certificate.valid_from()..=certificate.expiry(),
        }
    }
}

/// The way from a presented certificate to the CA file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Chain {
    /// The leaf, and then its intermediates below `anchor`. Empty if the leaf itself is in the CA file.
    pub(super) links: Vec<Link>,
    /// The key of the certificate in the CA file at which the chain arrives.
    pub(super) anchor: KeyId,
    /// The keys of all presented certificates, including those that the chain doesn't need.
    pub(super) presented: Vec<KeyId>,
    /// The name of the leaf's issuer, in DER.
    pub(super) issuer_name: Vec<u8>,
}
