//! Signed tokens: JWT, by all methods that etcd knows (`server/auth/jwt.go`, `options.go`).
//!
//! Made here and not by a library, because what there is lacks ES512 and keys in SEC 1, both of which etcd's users have;
//! the cryptography is that of TLS. A token is three parts in base64, with dots between them:
//!
//! ```text
//! {"alg":"RS256","typ":"JWT"} . {"exp":1790000000,"revision":9,"username":"root"} . signature over both
//! ```
//!
//! The method is the configured one, whatever a token says of itself: it is refused if it says something else. So nobody
//! can sign with a public key as if it were a secret, or not at all.

use crate::config::SignedTokens;
use crate::env::disk::read_file;
use crate::env::{Disk, Env};
use crate::node::NodeError;
use crate::state_machine::Caller;
use crate::tls::pem;
use anyhow::{Context, ensure};
use aws_lc_rs::signature::{
    self, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, KeyPair, RsaEncoding, RsaKeyPair,
    UnparsedPublicKey, VerificationAlgorithm,
};
use aws_lc_rs::{constant_time, hmac, rand as own_randomness};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use rustls_pki_types::pem::{PemObject, SectionKind};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::time::Duration;
use x509_cert::Certificate;
use x509_cert::der::{Decode, Encode};

const INVALID: &str = "auth: invalid auth options";
const MISSING: &str = "auth: missing key data";
const MISMATCH: &str = "auth: public and private keys don't match";

/// Makes tokens, if it has a key for that, and checks them.
pub(super) struct Signer {
    method: Method,
    private: Option<Private>,
    /// As the method's verification reads it; of HMAC the secret.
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

/// In the order of their names, as Go writes them.
#[derive(Serialize)]
struct Claims<'c> {
    exp: u64,
    revision: u64,
    username: &'c str,
}

/// Times may have a fraction.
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

    /// Reads a private key in any form that the method's keys come in.
    fn private(self, text: &[u8]) -> Option<Private> {
        if let Self::Hmac(algorithm) = self {
            // All of the file, and the end of its line.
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

/// A public key, or that of a certificate.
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
        // What randomness a signature needs is the library's own.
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
    /// # Errors
    /// The settings or the keys are wrong, in etcd's words.
    pub(super) fn new(settings: &SignedTokens, env: &Env) -> anyhow::Result<Self> {
        let method = Method::named(&settings.method).context(INVALID)?;
        let private_text = read(settings.private_key.as_ref(), env.disk.as_ref())?;
        let public_text = read(settings.public_key.as_ref(), env.disk.as_ref())?;
        let private = private_text
            .as_deref()
            .map(|text| method.private(text).context(INVALID));
        let private = private.transpose()?;
        let (given, made) = match (method, &private) {
            (Method::Hmac(_), _) => (None, private_text.filter(|text| !text.is_empty())),
            (_, private) => {
                let given = public_text
                    .as_deref()
                    .map(|text| public(text).context(INVALID));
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

    /// A token for a user, from now on.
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
        // Text and numbers can always be written.
        let claims = serde_json::to_vec(&claims).unwrap_or_default();
        let message = format!("{}.{}", self.head, BASE64.encode(claims));
        let signed = private.sign(self.method, message.as_bytes());
        let signed = signed.ok_or(NodeError::VerifyOnly)?;
        Ok(format!("{message}.{}", BASE64.encode(signed)))
    }

    /// Whom a token names; `None` if it is none, or not of now.
    pub(super) fn caller(&self, token: &str, unix_ms: u64) -> Option<Caller> {
        let (message, signed) = token.rsplit_once('.')?;
        let (head, claims) = message.split_once('.')?;
        if head != self.head {
            // Somebody else's program may have written the same in another way.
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
        let is_of_now =
            claimed.exp.is_none_or(|exp| now < exp) && claimed.nbf.is_none_or(|nbf| now >= nbf);
        #[allow(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "it saturates: a revision of the future is none that anything has ended"
        )]
        let revision = claimed.revision as u64;
        is_of_now.then(|| Caller::named(&claimed.username, Some(revision)))
    }
}

fn read(path: Option<&PathBuf>, disk: &dyn Disk) -> anyhow::Result<Option<Vec<u8>>> {
    let Some(path) = path else {
        return Ok(None);
    };
    let text = read_file(disk, path).context(INVALID)?;
    text.context(INVALID).map(Some)
}

#[cfg(test)]
mod tests;
