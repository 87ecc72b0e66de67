//! Certificate verification.
//!
//! webpki verifies certificates, but rejects two kinds that Go accepts and etcd's users have. The first is X.509
//! version 1, which `openssl x509 -req` creates if there are no extensions. The second is a CA certificate used as a
//! leaf, which `openssl req -x509` creates. Both are accepted here if they are in the CA file, or are signed directly
//! by a CA in that file.

use super::certificate::{Certificate, Purpose, Signed, content_of};
use super::files::Files;
use super::revocation::Revoked;
use crate::config::Allowed;
use anyhow::{Context, ensure};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
    verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, ServerName, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
};
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use x509_cert::der::{Decode, Encode};
use x509_cert::spki::SubjectPublicKeyInfoOwned;

/// The trusted CAs and the revoked certificates.
pub(super) struct Trust {
    /// Everything in the CA file.
    listed: Vec<(CertificateDer<'static>, Certificate)>,
    /// The listed certificates that are allowed to sign others.
    roots: Arc<RootCertStore>,
    /// The webpki verifier, or `None` if there are no root CAs.
    webpki: Option<Arc<dyn ClientCertVerifier>>,
    revoked: Revoked,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Trust {
    pub(super) fn of_file(
        files: &Files,
        path: &Path,
        provider: &Arc<CryptoProvider>,
    ) -> anyhow::Result<Self> {
        Self::of(files.certificates(path)?, provider)
            .with_context(|| format!("cannot use {}", path.display()))
    }

    fn of(
        certificates: Vec<CertificateDer<'static>>,
        provider: &Arc<CryptoProvider>,
    ) -> anyhow::Result<Self> {
        let mut roots = RootCertStore::empty();
        let mut listed = Vec::with_capacity(certificates.len());
        for certificate in certificates {
            let read = Certificate::read(&certificate).context("cannot read a CA certificate")?;
            // Add only certificates that are allowed to sign, because webpki would accept a signature from any root.
            if read.is_ca || read.is_version_1 {
                roots
                    .add(certificate.clone())
                    // Drop the original error, whose text is only the name of a Rust variant.
                    .ok()
                    .context("a CA certificate is malformed or unsupported; issue it again")?;
            }
            listed.push((certificate, read));
        }
        let roots = Arc::new(roots);
        let webpki = match roots.is_empty() {
            true => None,
            false => Some(
                WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
                    .build()?,
            ),
        };
        Ok(Self {
            listed,
            roots,
            webpki,
            revoked: Revoked::default(),
            algorithms: provider.signature_verification_algorithms,
        })
    }

    /// Trusts the system's CAs.
    pub(super) fn of_this_machine(provider: &Arc<CryptoProvider>) -> anyhow::Result<Self> {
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
        Self::of(usable, provider)
    }

    /// The subjects of all listed CAs, in DER, except for the newest CA and the CA that issued it.
    pub(super) fn old_authorities(&self) -> Vec<Vec<u8>> {
        let mut all = Vec::from_iter(self.listed.iter().map(|it| &it.1).filter(|it| it.is_ca));
        all.sort_by_key(|it| it.valid_from());
        let newest = all.pop();
        all.retain(|it| {
            newest.is_some_and(|new| ![&new.subject, &new.issuer].contains(&&it.subject))
        });
        all.into_iter().map(|it| it.subject.clone()).collect()
    }

    /// Rejects the certificates in these revocation lists.
    pub(super) fn without(
        mut self,
        lists: &[CertificateRevocationListDer<'_>],
    ) -> anyhow::Result<Self> {
        self.revoked = Revoked::read(lists)?;
        Ok(self)
    }

    /// Verifies a presented certificate chain.
    fn check(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        purpose: Purpose,
    ) -> Result<Certificate, Error> {
        let read =
            |certificate| Certificate::read(certificate).map_err(|_| CertificateError::BadEncoding);
        let certificate = read(leaf)?;
        if self.revoked.contains(&certificate) {
            return Err(CertificateError::Revoked.into());
        }
        for certificate in intermediates {
            if self.revoked.contains(&read(certificate)?) {
                return Err(CertificateError::Revoked.into());
            }
        }
        let is_listed = self.listed.iter().any(|(listed, _)| listed == leaf);
        if !is_listed && !certificate.is_version_1 && !certificate.is_ca {
            self.ask_webpki(leaf, intermediates, now, purpose)?;
            return Ok(certificate);
        }
        if now.as_secs() < certificate.valid_from() {
            return Err(CertificateError::NotValidYet.into());
        }
        if !certificate.is_valid_at(now) {
            return Err(CertificateError::Expired.into());
        }
        if !certificate.is_for(purpose) {
            return Err(CertificateError::InvalidPurpose.into());
        }
        if !is_listed && !self.has_signed(leaf, &certificate, now) {
            return Err(CertificateError::UnknownIssuer.into());
        }
        Ok(certificate)
    }

    fn ask_webpki(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        purpose: Purpose,
    ) -> Result<(), Error> {
        match (purpose, &self.webpki) {
            (_, None) => Err(CertificateError::UnknownIssuer.into()),
            (Purpose::Client, Some(webpki)) => webpki
                .verify_client_cert(leaf, intermediates, now)
                .map(|_| ()),
            (Purpose::Server, Some(_)) => verify_server_cert_signed_by_trust_anchor(
                &ParsedCertificate::try_from(leaf)?,
                &self.roots,
                intermediates,
                now,
                self.algorithms.all,
            ),
        }
    }

    /// Whether a CA in the file has signed the certificate directly.
    fn has_signed(&self, leaf: &CertificateDer<'_>, read: &Certificate, now: UnixTime) -> bool {
        let Ok(signed) = Signed::read(leaf) else {
            return false;
        };
        self.listed.iter().any(|(_, issuer)| {
            let may_sign = issuer.is_ca || issuer.is_version_1;
            may_sign
                && !issuer.constrains_names
                && issuer.subject == read.issuer
                && issuer.is_valid_at(now)
                && self.is_signature_of(issuer, &signed)
        })
    }

    fn is_signature_of(&self, issuer: &Certificate, signed: &Signed<'_>) -> bool {
        let Some(key) = PublicKey::of(issuer) else {
            return false;
        };
        let algorithms = self.algorithms.all.iter();
        let mut algorithms = algorithms.filter(|algorithm| {
            *algorithm.signature_alg_id() == *signed.algorithm
                && *algorithm.public_key_alg_id() == *key.algorithm
        });
        algorithms.any(|algorithm| {
            algorithm
                .verify_signature(&key.bits, signed.message, &signed.signature)
                .is_ok()
        })
    }
}

/// A public key in the form that the verification algorithms take.
struct PublicKey {
    algorithm: Vec<u8>,
    bits: Vec<u8>,
}

impl PublicKey {
    fn of(certificate: &Certificate) -> Option<Self> {
        let key = SubjectPublicKeyInfoOwned::from_der(&certificate.public_key).ok()?;
        Some(Self {
            algorithm: content_of(&key.algorithm.to_der().ok()?).ok()?,
            bits: key.subject_public_key.raw_bytes().to_vec(),
        })
    }
}

/// Verifies the handshake signature, which proves that the other end has the certificate's private key.
fn verify_handshake_signature(
    (message, leaf, signature): (&[u8], &CertificateDer<'_>, &DigitallySignedStruct),
    algorithms: &WebPkiSupportedAlgorithms,
    is_tls13: bool,
) -> Result<HandshakeSignatureValid, Error> {
    let certificate = Certificate::read(leaf).map_err(|_| CertificateError::BadEncoding)?;
    if !certificate.is_version_1 {
        return match is_tls13 {
            true => verify_tls13_signature(message, leaf, signature, algorithms),
            false => verify_tls12_signature(message, leaf, signature, algorithms),
        };
    }
    // webpki can't parse a version 1 certificate.
    if is_tls13 {
        let key = SubjectPublicKeyInfoDer::from(certificate.public_key);
        return verify_tls13_signature_with_raw_key(message, &key, signature, algorithms);
    }
    let key = PublicKey::of(&certificate).ok_or(CertificateError::BadEncoding)?;
    let known = algorithms.mapping.iter();
    let known = known.filter(|(scheme, _)| *scheme == signature.scheme);
    let mut known = known.flat_map(|(_, algorithms)| algorithms.iter());
    let is_valid = known.any(|algorithm| {
        *algorithm.public_key_alg_id() == *key.algorithm
            && algorithm
                .verify_signature(&key.bits, message, signature.signature())
                .is_ok()
    });
    match is_valid {
        true => Ok(HandshakeSignatureValid::assertion()),
        false => Err(CertificateError::BadSignature.into()),
    }
}

/// The allowlist from `--peer-cert-allowed-cn` and similar flags.
#[derive(Debug)]
pub(super) enum Rules {
    Everybody,
    CommonNames(Vec<String>),
    HostNames(Vec<ServerName<'static>>),
}

impl Rules {
    pub(super) fn of(allowed: &Allowed) -> anyhow::Result<Self> {
        let host_name = |name: &String| {
            let read = ServerName::try_from(name.clone());
            read.with_context(|| format!("{name:?} is not a valid host name for a certificate"))
        };
        Ok(match allowed {
            Allowed::Everybody => Self::Everybody,
            Allowed::CommonNames(names) => Self::CommonNames(names.clone()),
            Allowed::HostNames(names) => {
                Self::HostNames(names.iter().map(host_name).collect::<Result<_, _>>()?)
            }
        })
    }

    fn check(&self, leaf: &CertificateDer<'_>, certificate: &Certificate) -> Result<(), Error> {
        let is_allowed = match self {
            Self::Everybody => true,
            Self::CommonNames(names) => {
                let name = certificate.common_name.as_ref();
                name.is_some_and(|name| names.contains(name))
            }
            Self::HostNames(names) => ParsedCertificate::try_from(leaf).is_ok_and(|leaf| {
                names
                    .iter()
                    .any(|name| verify_server_name(&leaf, name).is_ok())
            }),
        };
        match is_allowed {
            true => Ok(()),
            // This error produces the same alert as in Go.
            false => Err(CertificateError::NotValidForName.into()),
        }
    }
}

/// Verifies client certificates.
pub(super) struct ClientVerifier {
    trust: Trust,
    rules: Rules,
    hints: Vec<DistinguishedName>,
}

impl ClientVerifier {
    pub(super) fn has_revoked(&self, issuer: &[u8], serial: &[u8]) -> bool {
        self.trust.revoked.has(issuer, serial)
    }

    pub(super) fn new(trust: Trust, rules: Rules) -> Self {
        let hints = trust.listed.iter();
        let hints = hints.filter_map(|(_, ca)| content_of(&ca.subject).ok());
        let hints = hints.map(|name| DistinguishedName::in_sequence(&name));
        Self {
            hints: hints.collect(),
            trust,
            rules,
        }
    }

    fn verify_chain(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let certificate = self
            .trust
            .check(leaf, intermediates, now, Purpose::Client)?;
        self.rules.check(leaf, &certificate)
    }

    /// Verifies a chain that was presented earlier.
    pub(super) fn admits(
        &self,
        presented: &[CertificateDer<'_>],
        at: UnixTime,
    ) -> Result<(), Error> {
        let (leaf, intermediates) = presented
            .split_first()
            .ok_or(Error::NoCertificatesPresented)?;
        self.verify_chain(leaf, intermediates, at)
    }
}

impl fmt::Debug for ClientVerifier {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("ClientVerifier")
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify_chain(leaf, intermediates, now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_handshake_signature((message, leaf, signature), &self.trust.algorithms, false)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_handshake_signature((message, leaf, signature), &self.trust.algorithms, true)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.trust.algorithms.supported_schemes()
    }
}

/// Verifies server certificates.
pub(super) struct ServerVerifier {
    /// `None` accepts any server.
    trust: Option<Trust>,
    rules: Rules,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerVerifier {
    pub(super) fn new(trust: Option<Trust>, rules: Rules, provider: &CryptoProvider) -> Self {
        Self {
            trust,
            rules,
            algorithms: provider.signature_verification_algorithms,
        }
    }
}

impl fmt::Debug for ServerVerifier {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("ServerVerifier")
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(trust) = &self.trust {
            let certificate = trust.check(leaf, intermediates, now, Purpose::Server)?;
            verify_server_name(&ParsedCertificate::try_from(leaf)?, name)?;
            self.rules.check(leaf, &certificate)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_handshake_signature((message, leaf, signature), &self.algorithms, false)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_handshake_signature((message, leaf, signature), &self.algorithms, true)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
