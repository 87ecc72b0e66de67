//! Certificate revocation lists.
//!
//! As in etcd, a list applies regardless of its age. It belongs to the CA whose key signed it, whatever name it gives,
//! and applies only to that CA's certificates, because small CAs all start their serial numbers at 1. If no known key
//! signed it, its serial numbers apply to every CA.

use super::chain::{KeyId, Link};
use aws_lc_rs::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use x509_cert::der::asn1::Any;
use x509_cert::der::{self, Decode, Encode, Tag, Tagged};
use x509_cert::name::Name;

pub(super) type Serials = BTreeSet<Vec<u8>>;

/// Revoked serial numbers, by the key of the CA that revoked them.
pub(super) type Entries = BTreeMap<KeyId, Serials>;

#[derive(Default)]
pub(super) struct Revoked {
    pub(super) by_authority: Entries,
    pub(super) of_unknown_origin: Serials,
}

impl Revoked {
    /// Whether a list has this certificate's serial number, or [its key's](super::key_serial).
    pub(super) fn has(&self, link: &Link) -> bool {
        let mut all = self.by_authority.values().chain([&self.of_unknown_origin]);
        let of_signer = link.signer.and_then(|it| self.by_authority.get(&it));
        // Only a root itself can have issued its certificate, so a stranger's list can't mean it.
        let is_root = link.signer == Some(link.key);
        all.any(|it| it.contains(&link.key[..]))
            || of_signer.is_some_and(|it| it.contains(&link.serial))
            || (!is_root && self.of_unknown_origin.contains(&link.serial))
    }
}

/// What a port knows about revocations, in a form that can be compared with other members'.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Revocations {
    /// One for each trusted CA that has revoked something, and one for all lists of unknown origin.
    pub lists: Vec<ListDigest>,
    /// The issuer names of the lists that no trusted CA has signed.
    pub unknown_issuers: Vec<String>,
    /// How many entries are in force although the file no longer has them.
    pub kept: usize,
}

/// Depends only on the entries, because a list that is signed again has new dates, and CAs reuse CRL numbers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListDigest {
    /// The CA's key in hex. Empty for lists of unknown origin.
    pub authority: String,
    pub entries: usize,
    pub digest: String,
}

impl ListDigest {
    /// `None` if nothing is revoked.
    pub(super) fn new(authority: &[u8], serials: &Serials) -> Option<Self> {
        let mut digest = Context::new(&SHA256);
        for serial in serials {
            digest.update(&(serial.len() as u64).to_be_bytes());
            digest.update(serial);
        }
        (!serials.is_empty()).then(|| Self {
            authority: hex(authority),
            entries: serials.len(),
            digest: hex(&digest.finish().as_ref()[..16]),
        })
    }
}

pub(super) fn hex(bytes: &[u8]) -> String {
    Vec::from_iter(bytes.iter().map(|byte| format!("{byte:02x}"))).concat()
}

pub(super) struct List {
    /// In DER.
    pub(super) issuer: Vec<u8>,
    /// Only for messages.
    pub(super) issuer_name: String,
    pub(super) serials: Serials,
}

impl List {
    /// Parsed manually, because `x509_cert` doesn't support version 1 lists, which `openssl ca` creates by default.
    pub(super) fn read(list: &[u8]) -> der::Result<Option<Self>> {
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
        let mut serials = Serials::new();
        if let Some(entries) = sequences.next() {
            for entry in entries.decode_as::<Vec<Any>>()? {
                let entry = entry.decode_as::<Vec<Any>>()?;
                serials.extend(entry.first().map(|number| number.value().to_vec()));
            }
        }
        let issuer = issuer.to_der()?;
        let name = Name::from_der(&issuer);
        Ok(Some(Self {
            issuer,
            issuer_name: name.map(|it| it.to_string()).unwrap_or_default(),
            serials,
        }))
    }
}
