//! The settings that clients and servers share: versions, ciphers, and the certificate to present.

use super::certificate::Certificate;
use super::files::Files;
use super::settings::{CertificateFiles, TlsProtocol, TlsVersions};
use anyhow::{Context, bail, ensure};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::sign::CertifiedKey;
use rustls::{ProtocolVersion, SupportedProtocolVersion, version};
use std::sync::Arc;

/// gRPC clients disconnect unless the server selects HTTP/2. curl might offer only HTTP/1.1.
pub(super) const HTTP_2: &[u8] = b"h2";
pub(super) const HTTP_1: &[u8] = b"http/1.1";

const RSA_BITS_MIN: usize = 2048;

pub(super) fn provider(protocol: &TlsProtocol) -> Arc<CryptoProvider> {
    let mut provider = aws_lc_rs::default_provider();
    let asked = &protocol.cipher_suites;
    if !asked.is_empty() {
        provider.cipher_suites.retain(|suite| {
            // TLS 1.3 suites aren't configurable.
            let is_new = suite.version().version == ProtocolVersion::TLSv1_3;
            let name = suite.suite().as_str().unwrap_or_default();
            is_new || asked.iter().any(|asked| asked == name)
        });
    }
    Arc::new(provider)
}

pub(super) fn versions(protocol: &TlsProtocol) -> Vec<&'static SupportedProtocolVersion> {
    match protocol.versions {
        TlsVersions::Both => vec![&version::TLS13, &version::TLS12],
        TlsVersions::Only12 => vec![&version::TLS12],
        TlsVersions::Only13 => vec![&version::TLS13],
    }
}

/// Loads the certificate to present, and checks that the key matches it.
pub(super) fn presented(
    files: &Files,
    pair: &CertificateFiles,
    provider: &CryptoProvider,
) -> anyhow::Result<CertifiedKey> {
    let (chain, key) = files.pair(pair)?;
    let (cert, key_file) = (pair.cert.display(), pair.key.display());
    let own = chain.first().context("no certificate")?;
    let own =
        Certificate::read(own).with_context(|| format!("cannot read the certificate in {cert}"))?;
    if let Some(bits @ ..RSA_BITS_MIN) = own.rsa_bits() {
        bail!(
            "the RSA key of {cert} is too short: it has {bits} bits and needs at least {RSA_BITS_MIN}"
        );
    }
    let Ok(key) = provider.key_provider.load_private_key(key) else {
        bail!(
            "the key in {key_file} cannot be used: it must be RSA (2048 to 8192 bits), \
             ECDSA (P-256, P-384 or P-521) or Ed25519"
        );
    };
    // rustls has its own check for this, but it can't parse version 1 certificates.
    let is_own = key.public_key().is_none_or(|key| *own.public_key == *key);
    ensure!(
        is_own,
        "tls: private key does not match public key: {key_file}, {cert}"
    );
    Ok(CertifiedKey::new(chain, key))
}
