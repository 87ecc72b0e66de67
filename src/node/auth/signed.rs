//! Signed tokens: JWT, with every signing method that etcd supports (`server/auth/jwt.go`, `options.go`).
//!
//! The existing JWT libraries lack ES512 and SEC 1 keys, both of which etcd's users have. So the format is implemented
//! here, with the same cryptography library as TLS. A token is three base64 parts, separated by dots:
//!
//! ```text
//! {"alg":"RS256","typ":"JWT"} . {"exp":1790000000,"revision":9,"username":"root"} . signature over both
//! ```
//!
//! Verification always uses the configured method, and a token that names another is rejected. An attacker therefore
//! cannot use the public key as an HMAC secret, or send an unsigned token.

use crate::NodeError;
use anyhow::{Context, ensure};
use aws_lc_rs::signature::{
    self, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, KeyPair, RsaEncoding, RsaKeyPair,
    UnparsedPublicKey, VerificationAlgorithm,
};
use aws_lc_rs::{constant_time, hmac, rand as own_randomness};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use quorate_base::config::SignedTokens;
use quorate_base::env::disk::read_file;
use quorate_base::env::{Disk, Env};
use quorate_base::tls::pem;
use quorate_store::state_machine::Caller;
use rustls_pki_types::pem::{PemObject, SectionKind};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::time::Duration;
use x509_cert::Certificate;
use x509_cert::der::{Decode, Encode};

const INVALID: &str = "auth: invalid auth options";
const MISSING: &str = "auth: missing key data";
const MISMATCH: &str = "auth: public and private keys don't match";

/// Verifies tokens, and signs them if it has a private key.
pub(super) struct Signer {
    method: Method,
    private: Option<Private>,
    /// The public key in the form that verification expects. For HMAC, the secret.
    public: Vec<u8>,
    ttl: Duration,
    /// The first part of each token.
    head: String,
}

#[derive(Clone, Copy)]
enum Method {
    Hmac(hmac::Algorithm),
    Rsa(&'static dyn RsaEncoding, &'static dyn VerificationAlgorithm),
    Ecdsa(
        &'static EcdsaSigningAlgorithm,
        &'static dyn VerificationAlgorithm,
    ),
    Ed25519,
}

enum Private {
    Hmac(hmac::Key),
    Rsa(Box<RsaKeyPair>),
    Ecdsa(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
}

#[derive(Serialize, Deserialize)]
struct Head<'h> {
    alg: std::borrow::Cow<'h, str>,
    #[serde(default)]
    typ: std::borrow::Cow<'h, str>,
}

/// The fields are in alphabetical order, as Go writes them.
#[derive(Serialize)]
struct Claims<'c> {
    exp: u64,
    revision: u64,
    username: &'c str,
}

/// The claims of a received token. Times can be fractional.
#[derive(Deserialize)]
struct Claimed {
    username: String,
    revision: f64,
    exp: Option<f64>,
    nbf: Option<f64>,
}

impl Method {
    fn named(name: &str) -> Option<Self> {
        use signature as s;
        Some(match name {
            "HS256" => Self::Hmac(hmac::HMAC_SHA256),
            "HS384" => Self::Hmac(hmac::HMAC_SHA384),
            "HS512" => Self::Hmac(hmac::HMAC_SHA512),
            "RS256" => Self::Rsa(&s::RSA_PKCS1_SHA256, &s::RSA_PKCS1_2048_8192_SHA256),
            "RS384" => Self::Rsa(&s::RSA_PKCS1_SHA384, &s::RSA_PKCS1_2048_8192_SHA384),
            "RS512" => Self::Rsa(&s::RSA_PKCS1_SHA512, &s::RSA_PKCS1_2048_8192_SHA512),
            "PS256" => Self::Rsa(&s::RSA_PSS_SHA256, &s::RSA_PSS_2048_8192_SHA256),
            "PS384" => Self::Rsa(&s::RSA_PSS_SHA384, &s::RSA_PSS_2048_8192_SHA384),
            "PS512" => Self::Rsa(&s::RSA_PSS_SHA512, &s::RSA_PSS_2048_8192_SHA512),
            "ES256" => Self::Ecdsa(
                &s::ECDSA_P256_SHA256_FIXED_SIGNING,
                &s::ECDSA_P256_SHA256_FIXED,
            ),
            "ES384" => Self::Ecdsa(
                &s::ECDSA_P384_SHA384_FIXED_SIGNING,
                &s::ECDSA_P384_SHA384_FIXED,
            ),
            "ES512" => Self::Ecdsa(
                &s::ECDSA_P521_SHA512_FIXED_SIGNING,
                &s::ECDSA_P521_SHA512_FIXED,
            ),
            "EdDSA" => Self::Ed25519,
            _ => return None,
        })
    }

    /// Parses a private key in any format that exists for this method.
    fn private(self, text: &[u8]) -> Option<Private> {
        if let Self::Hmac(algorithm) = self {
            // The secret is the whole file, including a trailing newline.
            return Some(Private::Hmac(hmac::Key::new(algorithm, text)));
        }
        let text = pem::normalize(text);
        let mut parts = <(SectionKind, Vec<u8>)>::pem_slice_iter(&text);
        parts.find_map(|part| {
            let (kind, der) = part.ok()?;
            Some(match (self, kind) {
                (Self::Rsa(..), SectionKind::RsaPrivateKey) => {
                    Private::Rsa(Box::new(RsaKeyPair::from_der(&der).ok()?))
                }
                (Self::Rsa(..), SectionKind::PrivateKey) => {
                    Private::Rsa(Box::new(RsaKeyPair::from_pkcs8(&der).ok()?))
                }
                (Self::Ecdsa(signing, _), SectionKind::EcPrivateKey | SectionKind::PrivateKey) => {
                    Private::Ecdsa(EcdsaKeyPair::from_private_key_der(signing, &der).ok()?)
                }
                (Self::Ed25519, SectionKind::PrivateKey) => {
                    Private::Ed25519(Ed25519KeyPair::from_pkcs8_maybe_unchecked(&der).ok()?)
                }
                _ => return None,
            })
        })
    }

    fn verifies(self, public: &[u8], message: &[u8], signed: &[u8]) -> bool {
        let algorithm: &'static dyn VerificationAlgorithm = match self {
            Self::Hmac(algorithm) => {
                let tag = hmac::sign(&hmac::Key::new(algorithm, public), message);
                return constant_time::verify_slices_are_equal(tag.as_ref(), signed).is_ok();
            }
            Self::Rsa(_, algorithm) | Self::Ecdsa(_, algorithm) => algorithm,
            Self::Ed25519 => &signature::ED25519,
        };
        let key = UnparsedPublicKey::new(algorithm, public);
        key.verify(message, signed).is_ok()
    }
}

/// Parses a public key, or extracts it from a certificate.
fn public(text: &[u8]) -> Option<Vec<u8>> {
    let text = pem::normalize(text);
    let mut parts = <(SectionKind, Vec<u8>)>::pem_slice_iter(&text);
    parts.find_map(|part| match part.ok()? {
        (SectionKind::PublicKey, der) => Some(der),
        (SectionKind::Certificate, der) => {
            let certificate = Certificate::from_der(&der).ok()?;
            let key = certificate.tbs_certificate().subject_public_key_info();
            key.to_der().ok()
        }
        _ => None,
    })
}

impl Private {
    fn public(&self) -> Vec<u8> {
        match self {
            Self::Hmac(_) => Vec::new(),
            Self::Rsa(key) => key.public_key().as_ref().to_vec(),
            Self::Ecdsa(key) => key.public_key().as_ref().to_vec(),
            Self::Ed25519(key) => key.public_key().as_ref().to_vec(),
        }
    }

    fn sign(&self, method: Method, message: &[u8]) -> Option<Vec<u8>> {
        // Signatures use the library's own source of randomness.
        let random = own_randomness::SystemRandom::new();
        match (self, method) {
            (Self::Hmac(key), _) => Some(hmac::sign(key, message).as_ref().to_vec()),
            (Self::Rsa(key), Method::Rsa(encoding, _)) => {
                let mut signed = vec![0; key.public_modulus_len()];
                key.sign(encoding, &random, message, &mut signed).ok()?;
                Some(signed)
            }
            (Self::Ecdsa(key), _) => Some(key.sign(&random, message).ok()?.as_ref().to_vec()),
            (Self::Ed25519(key), _) => Some(key.sign(message).as_ref().to_vec()),
            (Self::Rsa(_), _) => None,
        }
    }
}

impl Signer {
    pub(super) fn new(settings: &SignedTokens, env: &Env) -> anyhow::Result<Self> {
        let method = Method::named(&settings.method)
            .with_context(|| format!("unknown sign-method {:?}", settings.method))
            .context(INVALID)?;
        let unusable = |kind: &str, path: Option<&PathBuf>| {
            let path = path.cloned().unwrap_or_default();
            let (path, method) = (path.display(), &settings.method);
            anyhow::anyhow!("{path} has no {kind} key for {method}; check the file and sign-method")
                .context(INVALID)
        };
        let private_text = read(settings.private_key.as_ref(), env.disk.as_ref())?;
        let public_text = read(settings.public_key.as_ref(), env.disk.as_ref())?;
        let private = private_text.as_deref().map(|text| {
            method
                .private(text)
                .ok_or_else(|| unusable("private", settings.private_key.as_ref()))
        });
        let private = private.transpose()?;
        let (given, made) = match (method, &private) {
            (Method::Hmac(_), _) => (None, private_text.filter(|text| !text.is_empty())),
            (_, private) => {
                let given = public_text.as_deref().map(|text| {
                    public(text).ok_or_else(|| unusable("public", settings.public_key.as_ref()))
                });
                (given.transpose()?, private.as_ref().map(Private::public))
            }
        };
        if let (Some(given), Some(private)) = (&given, &private) {
            let signed = private.sign(method, b"").context(INVALID)?;
            ensure!(method.verifies(given, b"", &signed), MISMATCH);
        }
        let head = Head {
            alg: settings.method.as_str().into(),
            typ: "JWT".into(),
        };
        Ok(Self {
            method,
            private,
            public: made.or(given).context(MISSING)?,
            ttl: settings.ttl,
            head: BASE64.encode(serde_json::to_vec(&head)?),
        })
    }

    /// Issues a token for `user` that is valid from `unix_ms` for the configured TTL.
    pub(super) fn sign(
        &self,
        user: &str,
        revision: u64,
        unix_ms: u64,
    ) -> Result<String, NodeError> {
        let private = self.private.as_ref().ok_or(NodeError::VerifyOnly)?;
        let claims = Claims {
            exp: unix_ms / 1000 + self.ttl.as_secs(),
            revision,
            username: user,
        };
        // Serializing strings and numbers cannot fail.
        let claims = serde_json::to_vec(&claims).unwrap_or_default();
        let message = format!("{}.{}", self.head, BASE64.encode(claims));
        let signed = private.sign(self.method, message.as_bytes());
        let signed = signed.ok_or(NodeError::VerifyOnly)?;
        Ok(format!("{message}.{}", BASE64.encode(signed)))
    }

    /// The user that a token names, or `None` if the token is invalid, expired or not yet valid.
    pub(super) fn caller(&self, token: &str, unix_ms: u64) -> Option<Caller> {
        let (message, signed) = token.rsplit_once('.')?;
        let (head, claims) = message.split_once('.')?;
        if head != self.head {
            // Another issuer may have encoded an equivalent header differently.
            let (said, own) = (BASE64.decode(head).ok()?, BASE64.decode(&self.head).ok()?);
            let said: Head<'_> = serde_json::from_slice(&said).ok()?;
            let own: Head<'_> = serde_json::from_slice(&own).ok()?;
            if said.alg != own.alg {
                return None;
            }
        }
        let signed = BASE64.decode(signed).ok()?;
        if !self
            .method
            .verifies(&self.public, message.as_bytes(), &signed)
        {
            return None;
        }
        let claimed: Claimed = serde_json::from_slice(&BASE64.decode(claims).ok()?).ok()?;
        let now = Duration::from_millis(unix_ms).as_secs_f64();
        let is_current =
            claimed.exp.is_none_or(|exp| now < exp) && claimed.nbf.is_none_or(|nbf| now >= nbf);
        #[allow(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "the cast saturates, and nothing can have invalidated a future revision"
        )]
        let revision = claimed.revision as u64;
        is_current.then(|| Caller::named(&claimed.username, Some(revision)))
    }
}

fn read(path: Option<&PathBuf>, disk: &dyn Disk) -> anyhow::Result<Option<Vec<u8>>> {
    let Some(path) = path else {
        return Ok(None);
    };
    let shown = path.display();
    let text = read_file(disk, path)
        .with_context(|| format!("cannot read {shown}"))
        .context(INVALID)?;
    text.with_context(|| format!("{shown} does not exist; check the path"))
        .context(INVALID)
        .map(Some)
}

#[cfg(test)]
mod tests;
