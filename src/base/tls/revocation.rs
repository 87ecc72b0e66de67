//! Certificate revocation lists.
//!
//! As in etcd, a list applies regardless of its age, and to every certificate in a chain. It applies only to
//! certificates from its own issuer, because small CAs all start their serial numbers at 1.

use super::certificate::Certificate;
use anyhow::Context;
use rustls::pki_types::CertificateRevocationListDer;
use std::collections::HashSet;
use x509_cert::der::asn1::Any;
use x509_cert::der::{self, Decode, Encode, Tag, Tagged};

/// Pairs of issuer and serial number, both in DER.
#[derive(Default)]
pub(super) struct Revoked(HashSet<(Vec<u8>, Vec<u8>)>);

impl Revoked {
    pub(super) fn read(lists: &[CertificateRevocationListDer<'_>]) -> anyhow::Result<Self> {
        let mut revoked = HashSet::new();
        for list in lists {
            let read = entries(list).context("not a certificate revocation list")?;
            let (issuer, numbers) =
                read.context("the certificate revocation list has no issuer")?;
            revoked.extend(numbers.into_iter().map(|number| (issuer.clone(), number)));
        }
        Ok(Self(revoked))
    }

    pub(super) fn contains(&self, certificate: &Certificate) -> bool {
        self.has(&certificate.issuer, &certificate.serial)
    }

    pub(super) fn has(&self, issuer: &[u8], serial: &[u8]) -> bool {
        !self.0.is_empty() && self.0.contains(&(issuer.to_vec(), serial.to_vec()))
    }
}

type Entries = (Vec<u8>, Vec<Vec<u8>>);

/// A list's issuer and revoked serial numbers. Parsed manually, because `x509_cert` doesn't support version 1 lists,
/// which `openssl ca` creates by default.
fn entries(list: &[u8]) -> der::Result<Option<Entries>> {
    let list = Vec::<Any>::from_der(list)?;
    let Some(body) = list.first() else {
        return Ok(None);
    };
    // The sequences are the algorithm, the issuer and the optional entries. Versions and times have other tags.
    let body = body.decode_as::<Vec<Any>>()?;
    let mut sequences = body.iter().filter(|part| part.tag() == Tag::Sequence);
    let (Some(_), Some(issuer)) = (sequences.next(), sequences.next()) else {
        return Ok(None);
    };
    let mut numbers = Vec::new();
    if let Some(entries) = sequences.next() {
        for entry in entries.decode_as::<Vec<Any>>()? {
            let entry = entry.decode_as::<Vec<Any>>()?;
            numbers.extend(entry.first().map(|number| number.value().to_vec()));
        }
    }
    Ok(Some((issuer.to_der()?, numbers)))
}
