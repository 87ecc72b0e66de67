//! Encryption at rest, for the providers whose keys are in the API server's EncryptionConfiguration.

use aws_lc_rs::aead::{self, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::cipher::{self, DecryptionContext, PaddedBlockDecryptingKey, UnboundCipherKey};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde::Deserialize;
use std::collections::BTreeMap;

/// An encrypted value is `k8s:enc:PROVIDER:VERSION:KEY_NAME:` and the ciphertext.
pub(super) const ENCRYPTED: &[u8] = b"k8s:enc:";

#[derive(Deserialize)]
struct Configuration {
    resources: Vec<Resources>,
}

#[derive(Deserialize)]
struct Resources {
    providers: Vec<BTreeMap<String, Option<Provider>>>,
}

#[derive(Deserialize)]
struct Provider {
    #[serde(default)]
    keys: Vec<NamedKey>,
}

#[derive(Deserialize)]
struct NamedKey {
    name: String,
    secret: String,
}

/// Provider, name and secret of each key.
#[derive(Default)]
pub struct Keys(Vec<(String, String, Vec<u8>)>);

impl Keys {
    /// Reads an EncryptionConfiguration, as YAML or JSON.
    pub fn read(file: &[u8]) -> Result<Self, String> {
        let configuration: Configuration = serde_saphyr::from_reader(file)
            .map_err(|error: serde_saphyr::Error| error.without_snippet().to_string())?;
        let resources = configuration.resources.into_iter();
        let mut keys = Vec::new();
        for (name, provider) in resources.flat_map(|it| it.providers).flatten() {
            for key in provider.map(|it| it.keys).unwrap_or_default() {
                let secret = BASE64_STANDARD.decode(key.secret.trim());
                let secret = secret.map_err(|_| format!("key {:?} is not base64", key.name))?;
                keys.push((name.clone(), key.name, secret));
            }
        }
        Ok(Self(keys))
    }

    pub(super) fn supports(provider: &str) -> bool {
        matches!(provider, "aescbc" | "aesgcm")
    }

    /// The plaintext under each key of that name that fits.
    pub(super) fn decrypt(
        &self,
        provider: &str,
        name: &str,
        etcd_key: &[u8],
        ciphertext: &[u8],
    ) -> Vec<Vec<u8>> {
        let named = self.0.iter().filter(|it| it.0 == provider && it.1 == name);
        let decrypt = |(_, _, secret): &(_, _, Vec<u8>)| match provider {
            "aescbc" => aes_cbc(secret, ciphertext),
            _ => aes_gcm(secret, etcd_key, ciphertext),
        };
        named.filter_map(decrypt).collect()
    }
}

fn aes_cbc(secret: &[u8], ciphertext: &[u8]) -> Option<Vec<u8>> {
    let algorithm = match secret.len() {
        16 => &cipher::AES_128,
        24 => &cipher::AES_192,
        _ => &cipher::AES_256,
    };
    let key = UnboundCipherKey::new(algorithm, secret).ok()?;
    let key = PaddedBlockDecryptingKey::cbc_pkcs7(key).ok()?;
    let (iv, rest) = ciphertext.split_first_chunk::<16>()?;
    let mut buffer = Some(rest.to_vec()).filter(|rest| !rest.is_empty())?;
    let plain = key.decrypt(&mut buffer, DecryptionContext::Iv128(iv.into()));
    Some(plain.ok()?.to_vec())
}

fn aes_gcm(secret: &[u8], etcd_key: &[u8], ciphertext: &[u8]) -> Option<Vec<u8>> {
    let algorithm = match secret.len() {
        16 => &aead::AES_128_GCM,
        24 => &aead::AES_192_GCM,
        _ => &aead::AES_256_GCM,
    };
    let key = LessSafeKey::new(UnboundKey::new(algorithm, secret).ok()?);
    let (nonce, rest) = ciphertext.split_first_chunk::<12>()?;
    let mut buffer = rest.to_vec();
    let nonce = Nonce::assume_unique_for_key(*nonce);
    let plain = key.open_in_place(nonce, Aad::from(etcd_key), &mut buffer);
    Some(plain.ok()?.to_vec())
}
