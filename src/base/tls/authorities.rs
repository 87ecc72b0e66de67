//! The certificates in a CA file, and which of them has signed which.

use super::certificate::{Certificate, Signed};
use super::chain::{Chain, KeyId, Link, Period, key_of, overlap};
use super::revocation::Revoked;
use anyhow::Context;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::CertificateDer;
use std::collections::BTreeSet;
use x509_cert::der::Decode;
use x509_cert::name::Name;

/// No real hierarchy is deeper. The limit bounds the work for a file whose CAs all sign each other.
const DEPTH_MAX: usize = 6;

pub(super) struct Listed {
    pub(super) der: CertificateDer<'static>,
    pub(super) certificate: Certificate,
    pub(super) key: KeyId,
    /// The positions of the certificates in the file whose key, if it isn't this one's, has signed this one.
    signers: Vec<usize>,
}

impl Listed {
    fn is_self_issued(&self) -> bool {
        self.certificate.subject == self.certificate.issuer
    }

    /// A version 1 certificate doesn't say whether it is a CA, but only a root is likely to be one.
    fn is_authority(&self) -> bool {
        self.certificate.is_ca || (self.certificate.is_version_1 && self.is_self_issued())
    }
}

pub(super) struct Authorities(pub(super) Vec<Listed>);

impl Authorities {
    pub(super) fn new(
        certificates: Vec<CertificateDer<'static>>,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> anyhow::Result<Self> {
        let mut all = Vec::with_capacity(certificates.len());
        for der in certificates {
            let certificate = Certificate::read(&der).context("cannot read a CA certificate")?;
            all.push(Listed {
                key: key_of(&certificate),
                signers: Vec::new(),
                certificate,
                der,
            });
        }
        for at in 0..all.len() {
            let it = &all[at];
            let has_signed = |signer: &Listed| {
                signer.key != it.key
                    && signer
                        .certificate
                        .has_issued(&it.certificate, &it.der, algorithms)
            };
            let signers = (0..all.len()).filter(|other| has_signed(&all[*other]));
            all[at].signers = signers.collect();
        }
        Ok(Self(all))
    }

    /// The keys that can sign a revocation list: those in the file, and those of the intermediates in `own_chain` that
    /// lead to it.
    pub(super) fn list_signers(
        &self,
        own_chain: &[CertificateDer<'_>],
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> ListSigners {
        let mut signers = Vec::from_iter(self.0.iter().map(|it| it.certificate.clone()));
        for der in own_chain.iter().skip(1).rev() {
            let read = Certificate::read(der).ok().filter(|it| {
                it.is_ca
                    && signers
                        .iter()
                        .any(|signer| signer.has_issued(it, der, algorithms))
            });
            signers.extend(read);
        }
        ListSigners(signers)
    }

    /// When the certificate at this position can be relied on: one period for each way from it to the top of the file
    /// on which nothing is revoked.
    pub(super) fn periods(&self, at: usize, revoked: &Revoked) -> Vec<Period> {
        self.periods_above(at, &[], revoked)
    }

    fn periods_above(&self, at: usize, below: &[KeyId], revoked: &Revoked) -> Vec<Period> {
        let it = &self.0[at];
        let way = [below, &[it.key]].concat();
        let signer = it.signers.first().map(|signer| self.0[*signer].key);
        let link = Link::new(
            &it.certificate,
            signer.or(it.is_self_issued().then_some(it.key)),
        );
        if revoked.has(&link) || way.len() > DEPTH_MAX {
            return Vec::new();
        }
        let mut signers = it.signers.clone();
        signers.retain(|signer| !way.contains(&self.0[*signer].key));
        if signers.is_empty() {
            return vec![link.period];
        }
        let above = signers.into_iter();
        let above = above.flat_map(|signer| self.periods_above(signer, &way, revoked));
        above.map(|it| overlap(&it, &link.period)).collect()
    }

    /// These positions, and those of the certificates above them. Only steps from certificates that pass `follows` count.
    fn with_signers(&self, from: Vec<usize>, follows: impl Fn(&Listed) -> bool) -> BTreeSet<usize> {
        let (mut found, mut next) = (BTreeSet::new(), from);
        while let Some(at) = next.pop() {
            if found.insert(at) && follows(&self.0[at]) {
                next.extend(&self.0[at].signers);
            }
        }
        found
    }

    /// The CAs that are being replaced. That is all but the newest root, its newest intermediate, and those in between.
    pub(super) fn old(&self) -> BTreeSet<KeyId> {
        let all = || (0..self.0.len()).filter(|at| self.0[*at].is_authority());
        let start = |at: &usize| self.0[*at].certificate.valid_from();
        let roots = all().filter(|at| self.0[*at].signers.is_empty());
        let Some(root) = roots.max_by_key(start) else {
            return BTreeSet::new();
        };
        let line = |at: usize| self.with_signers(vec![at], |_| true);
        let below =
            all().filter(|at| self.0[*at].key != self.0[root].key && line(*at).contains(&root));
        let newest = below.max_by_key(|at| (start(at), line(*at).len()));
        let mut old = BTreeSet::from_iter(all().map(|at| self.0[at].key));
        // An older root that has cross-signed the new one is old nevertheless.
        let newest = Vec::from_iter(newest.into_iter().chain([root]));
        for at in self.with_signers(newest, |it| it.key != self.0[root].key) {
            old.remove(&self.0[at].key);
        }
        old
    }

    /// The names of the CAs whose keys pass `is_wanted`.
    pub(super) fn names(&self, is_wanted: impl Fn(&KeyId) -> bool) -> Vec<String> {
        let wanted = self
            .0
            .iter()
            .filter(|it| it.is_authority() && is_wanted(&it.key));
        let names = wanted.filter_map(|it| Name::from_der(&it.certificate.subject).ok());
        names.map(|it| it.to_string()).collect()
    }

    /// The keys of which any one in a CA file is enough to verify this chain.
    pub(super) fn sufficient_for(&self, chain: &Chain) -> BTreeSet<KeyId> {
        let anchors = (0..self.0.len()).filter(|at| self.0[*at].key == chain.anchor);
        let above = self.with_signers(anchors.collect(), |it| chain.presented.contains(&it.key));
        let signers = chain.links.iter().filter_map(|it| it.signer);
        let above = above.into_iter().map(|at| self.0[at].key);
        signers.chain(above).chain([chain.anchor]).collect()
    }
}

pub(super) struct ListSigners(Vec<Certificate>);

impl ListSigners {
    pub(super) fn keys(&self) -> BTreeSet<KeyId> {
        self.0.iter().map(key_of).collect()
    }

    /// The key that has signed `list`. Some signatures can't be checked, such as those with SHA-1. A list can only reject,
    /// so its `issuer` then decides, provided that only one key has that name.
    pub(super) fn of(
        &self,
        list: &[u8],
        issuer: &[u8],
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> Option<KeyId> {
        let signed = Signed::read(list).ok()?;
        if !signed.is_checkable(algorithms) {
            let named = self.0.iter().filter(|it| it.subject == issuer);
            let mut keys = BTreeSet::from_iter(named.map(key_of));
            return keys.pop_first().filter(|_| keys.is_empty());
        }
        let signer = self.0.iter().find(|it| signed.is_by(it, algorithms));
        signer.map(key_of)
    }
}
