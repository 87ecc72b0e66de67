//! Connects [`Trust`] to rustls, and checks what only a handshake has: the other end's name and signature.

use super::certificate::{Certificate, PublicKey, Purpose, content_of};
use super::settings::Allowed;
use super::trust::Trust;
use anyhow::Context;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
    verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use std::fmt;
use std::sync::Arc;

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

/// The methods that rustls requires of both kinds of verifier. The argument is the field with the algorithms.
macro_rules! signature_methods {
    ($($field:ident).+) => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            leaf: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_handshake_signature((message, leaf, signature), &self.$($field).+, false)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            leaf: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_handshake_signature((message, leaf, signature), &self.$($field).+, true)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            WebPkiSupportedAlgorithms::supported_schemes(&self.$($field).+)
        }
    };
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

    fn check(&self, leaf: &CertificateDer<'_>) -> Result<(), Error> {
        let is_allowed = match self {
            Self::Everybody => true,
            Self::CommonNames(names) => {
                let name = Certificate::read(leaf).ok().and_then(|it| it.common_name);
                name.is_some_and(|name| names.contains(&name))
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
    trust: Arc<Trust>,
    rules: Rules,
    hints: Vec<DistinguishedName>,
}

impl ClientVerifier {
    pub(super) fn new(trust: Arc<Trust>, rules: Rules) -> Self {
        let hints = trust.subjects().filter_map(|it| content_of(it).ok());
        let hints = hints.map(|name| DistinguishedName::in_sequence(&name));
        Self {
            hints: hints.collect(),
            trust,
            rules,
        }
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
        self.trust
            .check(leaf, intermediates, now, Purpose::Client)?;
        self.rules.check(leaf)?;
        Ok(ClientCertVerified::assertion())
    }

    signature_methods!(trust.algorithms);
}

/// Verifies server certificates.
pub(super) struct ServerVerifier {
    /// `None` accepts any server.
    trust: Option<Arc<Trust>>,
    rules: Rules,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerVerifier {
    pub(super) fn new(trust: Option<Arc<Trust>>, rules: Rules, provider: &CryptoProvider) -> Self {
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
            trust.check(leaf, intermediates, now, Purpose::Server)?;
            verify_server_name(&ParsedCertificate::try_from(leaf)?, name)?;
            self.rules.check(leaf)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    signature_methods!(algorithms);
}
