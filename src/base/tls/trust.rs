//! Decides whom we trust. [`Trust::check`] is the only function that does, for both ends of every connection.
//!
//! webpki finds the way from a presented certificate to the CA file. Dates and revocations are then checked here along
//! all of it, and on through the file to its top, because webpki takes the file's certificates on faith.
//!
//! webpki also rejects two kinds of certificate that Go accepts and etcd's users have. The first is X.509 version 1,
//! which `openssl x509 -req` creates if there are no extensions. The second is a CA certificate used as a leaf, which
//! `openssl req -x509` creates. Both are accepted here if they are in the CA file, or are signed directly by a CA in
//! that file.

use super::authorities::Authorities;
use super::certificate::{Certificate, Purpose};
use super::chain::{Chain, KeyId, Link, Period, key_of, overlap};
use super::record::RevocationRecord;
use super::revocation::{Entries, List, ListDigest, Revocations, Revoked};
use anyhow::{Context, ensure};
use aws_lc_rs::digest::{self, SHA256};
use parking_lot::Mutex;
use rustls::crypto::{WebPkiSupportedAlgorithms, aws_lc_rs::default_provider};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, TrustAnchor, UnixTime};
use rustls::{CertificateError, Error, OtherError};
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};

/// How many verified chains are remembered.
const VERIFIED_MAX: usize = 4096;

type Verified = (Arc<Chain>, Period);

/// Accepts or rejects a chain, given the position in the CA file at which it arrives.
type Judge<'j> = &'j dyn Fn(&Chain, usize) -> Result<Period, webpki::Error>;

/// The names of the CAs in a file in which newer ones are replacing older ones.
pub struct Succession {
    pub old: Vec<String>,
    pub new: Vec<String>,
}

/// The trusted CAs and the revoked certificates, as of one reading of the files.
pub(super) struct Trust {
    authorities: Authorities,
    /// The listed certificates that may sign others, and the position of each in the file.
    anchors: (Vec<TrustAnchor<'static>>, Vec<usize>),
    /// [`Authorities::periods`] for each listed certificate.
    periods: Vec<Vec<Period>>,
    old: BTreeSet<KeyId>,
    revoked: Revoked,
    pub(super) revocations: Revocations,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
    /// By the hash of what was presented. A chain is checked again after its handshake, and thousands of connections
    /// can share one, so this saves most signature checks.
    verified: Mutex<HashMap<Vec<u8>, Verified>>,
}

impl Trust {
    pub(super) fn new(certificates: Vec<CertificateDer<'static>>) -> anyhow::Result<Self> {
        let algorithms = default_provider().signature_verification_algorithms;
        let authorities = Authorities::new(certificates, &algorithms)?;
        let mut anchors = (Vec::new(), Vec::new());
        for (at, it) in authorities.0.iter().enumerate() {
            // webpki would accept a signature from any anchor.
            if it.certificate.may_sign() {
                // Drop the original error, whose text is only the name of a Rust variant.
                let anchor = webpki::anchor_from_trusted_cert(&it.der).ok();
                let anchor = anchor
                    .context("a CA certificate is malformed or unsupported; issue it again")?;
                anchors.0.push(anchor.to_owned());
                anchors.1.push(at);
            }
        }
        let trust = Self {
            old: authorities.old(),
            authorities,
            anchors,
            periods: Vec::new(),
            revoked: Revoked::default(),
            revocations: Revocations::default(),
            algorithms,
            verified: Mutex::default(),
        };
        Ok(trust.rejecting(Revoked::default()))
    }

    /// Trusts the system's CAs.
    pub(super) fn of_this_machine() -> anyhow::Result<Self> {
        let found = rustls_native_certs::load_native_certs();
        let is_usable = |certificate: &CertificateDer<'_>| Certificate::read(certificate).is_ok();
        let usable: Vec<_> = found.certs.into_iter().filter(is_usable).collect();
        ensure!(
            !usable.is_empty(),
            "this machine has no trusted CAs, and no CA file was given{}",
            found
                .errors
                .first()
                .map(|error| format!(": {error}"))
                .unwrap_or_default()
        );
        // These CAs are unrelated, so none of them replaces another.
        Ok(Self {
            old: BTreeSet::new(),
            ..Self::new(usable)?
        })
    }

    fn rejecting(self, revoked: Revoked) -> Self {
        let all = 0..self.authorities.0.len();
        Self {
            periods: all
                .map(|at| self.authorities.periods(at, &revoked))
                .collect(),
            revoked,
            ..self
        }
    }

    /// Rejects what these lists revoke, and what `record` has from earlier ones. Entries of unknown origin aren't
    /// recorded, because a file that was put in the wrong place must not lock clients out for good.
    pub(super) fn without(
        mut self,
        lists: &[CertificateRevocationListDer<'_>],
        own_chain: &[CertificateDer<'_>],
        record: &RevocationRecord,
    ) -> anyhow::Result<Self> {
        let signers = self.authorities.list_signers(own_chain, &self.algorithms);
        let (mut in_file, mut revoked) = (Entries::new(), Revoked::default());
        let report = &mut self.revocations;
        for der in lists {
            let list = List::read(der).context("not a certificate revocation list")?;
            let list = list.context("the certificate revocation list has no issuer")?;
            match signers.of(der, &list.issuer, &self.algorithms) {
                Some(key) => in_file.entry(key).or_default().extend(list.serials),
                None => {
                    revoked.of_unknown_origin.extend(list.serials);
                    report.unknown_issuers.push(list.issuer_name);
                }
            }
        }
        revoked.by_authority = record.add(&in_file);
        // The entries of a CA that has left the file stay on record in case it returns, but aren't reported.
        for key in signers.keys() {
            if let Some(serials) = revoked.by_authority.get(&key) {
                report.kept += serials.len() - in_file.get(&key).map_or(0, BTreeSet::len);
                report.lists.extend(ListDigest::new(&key, serials));
            }
        }
        report
            .lists
            .extend(ListDigest::new(&[], &revoked.of_unknown_origin));
        Ok(self.rejecting(revoked))
    }

    /// Verifies a presented certificate chain.
    pub(super) fn check(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        purpose: Purpose,
    ) -> Result<Arc<Chain>, Error> {
        let hash = hash(leaf, intermediates, purpose);
        if let Some((chain, period)) = self.verified.lock().get(&hash)
            && period.contains(&now.as_secs())
        {
            return Ok(chain.clone());
        }
        let judge = |chain: &Chain, anchor| self.judge(chain, anchor, now);
        let (chain, period) = self.find(leaf, intermediates, now, purpose, &judge)?;
        let mut verified = self.verified.lock();
        if verified.len() >= VERIFIED_MAX {
            verified.clear();
        }
        verified.insert(hash, (chain.clone(), period));
        Ok(chain)
    }

    /// Like [`Self::check`], but only for reports: it also returns a chain whose CA has expired or is revoked.
    pub(super) fn trace(
        &self,
        presented: &[CertificateDer<'_>],
        purpose: Purpose,
    ) -> Option<Arc<Chain>> {
        let ((leaf, intermediates), now) = (presented.split_first()?, UnixTime::now());
        self.check(leaf, intermediates, now, purpose)
            .ok()
            .or_else(|| {
                let found = self.find(leaf, intermediates, now, purpose, &|_, _| Ok(0..=0));
                Some(found.ok()?.0)
            })
    }

    /// Checks dates and revocations, and returns the period around `now` in which the whole chain is valid.
    fn judge(&self, chain: &Chain, anchor: usize, now: UnixTime) -> Result<Period, webpki::Error> {
        if chain.links.iter().any(|it| self.revoked.has(it)) {
            return Err(webpki::Error::CertRevoked);
        }
        let whole = |above: &Period| {
            let links = chain.links.iter();
            links.fold(above.clone(), |period, it| overlap(&period, &it.period))
        };
        let periods = self.periods[anchor].iter().map(whole);
        let best = periods.max_by_key(|it| (it.contains(&now.as_secs()), *it.end()));
        let time = |seconds: &u64| UnixTime::since_unix_epoch(Duration::from_secs(*seconds));
        match best {
            None => Err(webpki::Error::CertRevoked),
            Some(it) if now.as_secs() > *it.end() => Err(webpki::Error::CertExpired {
                time: now,
                not_after: time(it.end()),
            }),
            Some(it) if now.as_secs() < *it.start() => Err(webpki::Error::CertNotValidYet {
                time: now,
                not_before: time(it.start()),
            }),
            Some(it) => Ok(it),
        }
    }

    /// Finds a chain of valid signatures from `leaf` to the CA file that `judge` accepts.
    fn find(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        purpose: Purpose,
        judge: Judge<'_>,
    ) -> Result<Verified, Error> {
        let read =
            |der: &CertificateDer<'_>| Certificate::read(der).map_err(|_| webpki::Error::BadDer);
        let certificate = read(leaf).map_err(tls_error)?;
        let others = intermediates.iter().map(|it| Ok(key_of(&read(it)?)));
        let presented = [Ok(key_of(&certificate))].into_iter().chain(others);
        let presented = presented
            .collect::<Result<Vec<_>, _>>()
            .map_err(tls_error)?;
        let listed = &self.authorities.0;
        let through = |below: &[Certificate], anchor: usize| -> Result<Verified, webpki::Error> {
            let signers = below.iter().skip(1).map(key_of).chain([listed[anchor].key]);
            let links = below.iter().zip(signers);
            let chain = Chain {
                links: links
                    .map(|(it, signer)| Link::new(it, Some(signer)))
                    .collect(),
                anchor: listed[anchor].key,
                presented: presented.clone(),
                issuer_name: certificate.issuer.clone(),
            };
            let period = judge(&chain, anchor)?;
            Ok((Arc::new(chain), period))
        };
        let position = listed.iter().position(|it| it.der == *leaf);
        if position.is_none() && !certificate.may_sign() {
            let along = |path: &VerifiedPath<'_>| {
                let mut below = vec![certificate.clone()];
                for it in path.intermediate_certificates() {
                    below.push(read(&it.der())?);
                }
                let anchor = self.anchors.0.element_offset(path.anchor());
                through(
                    &below,
                    self.anchors.1[anchor.ok_or(webpki::Error::UnknownIssuer)?],
                )
            };
            return self
                .ask_webpki(leaf, intermediates, now, purpose, &along)
                .map_err(tls_error);
        }
        if !certificate.is_for(purpose) {
            return Err(CertificateError::InvalidPurpose.into());
        }
        if let Some(position) = position {
            return through(&[], position).map_err(tls_error);
        }
        let mut found = Err(webpki::Error::UnknownIssuer);
        for (at, it) in listed.iter().enumerate() {
            if found.is_err()
                && !it.certificate.constrains_names
                && it
                    .certificate
                    .has_issued(&certificate, leaf, &self.algorithms)
            {
                found = through(std::slice::from_ref(&certificate), at);
            }
        }
        found.map_err(tls_error)
    }

    fn ask_webpki(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        purpose: Purpose,
        along: &dyn Fn(&VerifiedPath<'_>) -> Result<Verified, webpki::Error>,
    ) -> Result<Verified, webpki::Error> {
        let usage = match purpose {
            Purpose::Client => KeyUsage::client_auth(),
            Purpose::Server => KeyUsage::server_auth(),
        };
        let leaf = EndEntityCert::try_from(leaf)?;
        // If this rejects a path, webpki looks for another.
        let accepts = |path: &VerifiedPath<'_>| along(path).map(drop);
        let (all, anchors) = (self.algorithms.all, &self.anchors.0);
        let path = leaf.verify_for_usage(
            all,
            anchors,
            intermediates,
            now,
            usage,
            None,
            Some(&accepts),
        )?;
        along(&path)
    }

    /// The names of the listed certificates, in DER.
    pub(super) fn subjects(&self) -> impl Iterator<Item = &[u8]> {
        self.authorities
            .0
            .iter()
            .map(|it| &it.certificate.subject[..])
    }

    /// Whether something has been revoked in a chain that was verified earlier.
    pub(super) fn has_revoked(&self, chain: &Chain) -> bool {
        let is_listed = self.authorities.0.iter().any(|it| it.key == chain.anchor);
        chain.links.iter().any(|it| self.revoked.has(it))
            || (is_listed && self.end_of(&chain.anchor).is_none())
    }

    /// When the CA file stops vouching for this key. `None` if it isn't listed, or is revoked.
    fn end_of(&self, key: &KeyId) -> Option<u64> {
        let all = self.authorities.0.iter().zip(&self.periods);
        let periods = all.filter(|(it, _)| it.key == *key).flat_map(|it| it.1);
        periods.map(|it| *it.end()).max()
    }

    /// When the first CA in the file expires that is needed: by the `own` chain, by the `others`, or as the newest.
    ///
    /// Once a CA has expired, it counts only for the own chain. The others are rejected by then, and so can't show that
    /// they have moved on.
    pub(super) fn expiry(&self, own: Option<&Chain>, others: &[&Chain], now: u64) -> Option<u64> {
        let listed = || self.authorities.0.iter();
        let newest = listed().filter(|it| it.certificate.is_ca && !self.old.contains(&it.key));
        let needed = others.iter().map(|it| it.anchor);
        let needed = BTreeSet::from_iter(needed.chain(newest.map(|it| it.key)));
        let needed = needed.iter().filter_map(|it| self.end_of(it));
        let own = own.and_then(|it| self.end_of(&it.anchor));
        let first = needed.filter(|it| *it >= now).chain(own).min();
        first.or_else(|| listed().filter_map(|it| self.end_of(&it.key)).max())
    }

    pub(super) fn sufficient_for(&self, chain: &Chain) -> BTreeSet<KeyId> {
        self.authorities.sufficient_for(chain)
    }

    pub(super) fn succession(&self) -> Option<Succession> {
        (!self.old.is_empty()).then(|| Succession {
            old: self.authorities.names(|key| self.old.contains(key)),
            new: self.authorities.names(|key| !self.old.contains(key)),
        })
    }

    /// Whether removing the old CAs would lock out a chain for which any one of these keys is sufficient.
    pub(super) fn needs_old_authority(&self, sufficient: &[&[u8]]) -> bool {
        let listed = self.authorities.0.iter();
        let mut usable = listed
            .filter(|it| sufficient.contains(&&it.key[..]))
            .peekable();
        usable.peek().is_some() && usable.all(|it| self.old.contains(&it.key))
    }
}

fn hash(
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    purpose: Purpose,
) -> Vec<u8> {
    let mut hash = digest::Context::new(&SHA256);
    hash.update(&[u8::from(purpose == Purpose::Client)]);
    for der in [&leaf[..]]
        .into_iter()
        .chain(intermediates.iter().map(|it| &it[..]))
    {
        hash.update(&(der.len() as u64).to_be_bytes());
        hash.update(der);
    }
    hash.finish().as_ref().to_vec()
}

/// The error decides which alert the other end gets.
fn tls_error(error: webpki::Error) -> Error {
    use webpki::Error as Pki;
    Error::InvalidCertificate(match error {
        Pki::BadDer | Pki::BadDerTime | Pki::TrailingData(_) => CertificateError::BadEncoding,
        Pki::CertNotValidYet { .. } => CertificateError::NotValidYet,
        Pki::CertExpired { .. } | Pki::InvalidCertValidity => CertificateError::Expired,
        Pki::UnknownIssuer => CertificateError::UnknownIssuer,
        Pki::CertRevoked => CertificateError::Revoked,
        Pki::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        Pki::RequiredEkuNotFoundContext(_) => CertificateError::InvalidPurpose,
        Pki::UnsupportedSignatureAlgorithmContext(it) => {
            CertificateError::UnsupportedSignatureAlgorithmContext {
                signature_algorithm_id: it.signature_algorithm_id,
                supported_algorithms: it.supported_algorithms,
            }
        }
        other => CertificateError::Other(OtherError(Arc::new(other))),
    })
}
