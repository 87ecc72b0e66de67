//! Encryption at rest, for the providers whose keys are in the API server's EncryptionConfiguration.

use aws_lc_rs::aead::{self, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::cipher::{self, DecryptionContext, PaddedBlockDecryptingKey, UnboundCipherKey};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use base64::engine::{GeneralPurpose, general_purpose};
use base64::{Engine, alphabet};
use poly1305::Poly1305;
use poly1305::universal_hash::KeyInit;
use salsa20::XSalsa20;
use salsa20::cipher::{KeyIvInit, StreamCipher};
use serde::Deserialize;
use serde_saphyr::UserMessageFormatter;
use std::collections::BTreeMap;

/// An encrypted value is `k8s:enc:PROVIDER:VERSION:KEY_NAME:` and the ciphertext.
pub(super) const ENCRYPTED: &[u8] = b"k8s:enc:";
/// Like Go, accepts base64 in which the unused bits of the last character aren't zero. Keys that people make up by
/// typing often end that way.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    general_purpose::PAD.with_decode_allow_trailing_bits(true),
);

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
    /// Reads an EncryptionConfiguration, as YAML or JSON. The keys of further documents count too, so that an old file
    /// can be appended to the current one.
    pub fn read(mut file: &[u8]) -> Result<Self, String> {
        let options = serde_saphyr::Options::default();
        let documents = serde_saphyr::read_with_options::<_, Configuration>(&mut file, options);
        let mut resources = Vec::new();
        for (index, document) in documents.enumerate() {
            match document {
                Ok(configuration) => resources.extend(configuration.resources),
                Err(error) if index == 0 => {
                    // Omit the error's snippet of the file, because it could show a key.
                    let error = error.without_snippet();
                    return Err(error.render_with_formatter(&UserMessageFormatter));
                }
                // Tolerate errors in later documents, because the API server reads only the first.
                Err(_) => break,
            }
        }
        if resources.is_empty() {
            return Err("it lists no resources".to_owned());
        }
        let mut keys = Vec::new();
        for (name, provider) in resources.into_iter().flat_map(|it| it.providers).flatten() {
            for key in provider.map(|it| it.keys).unwrap_or_default() {
                let secret = BASE64.decode(key.secret.split_whitespace().collect::<String>());
                let secret = secret.map_err(|_| format!("key {:?} is not base64", key.name))?;
                keys.push((name.clone(), key.name, secret));
            }
        }
        Ok(Self(keys))
    }

    pub(super) fn supports(provider: &str) -> bool {
        matches!(provider, "aescbc" | "aesgcm" | "secretbox")
    }

    /// Decrypts `KEY_NAME:CIPHERTEXT` with every key whose name fits. A name can contain colons, so it is matched as a
    /// prefix. Returns each name, with the plaintext if that key worked.
    pub(super) fn decrypt(
        &self,
        provider: &str,
        etcd_key: &[u8],
        named: &[u8],
    ) -> Vec<(&str, Option<Vec<u8>>)> {
        let keys = self.0.iter().filter(|it| it.0 == provider);
        let attempts = keys.filter_map(|(_, name, secret)| {
            let ciphertext = named.strip_prefix(name.as_bytes())?.strip_prefix(b":")?;
            let plain = match provider {
                "aescbc" => aes_cbc(secret, ciphertext),
                "aesgcm" => aes_gcm(secret, etcd_key, ciphertext),
                _ => secretbox(secret, ciphertext),
            };
            Some((name.as_str(), plain))
        });
        attempts.collect()
    }
}

/// NaCl's secretbox, after its nonce. The first 32 bytes of the XSalsa20 stream are the key for the Poly1305 tag.
fn secretbox(secret: &[u8], ciphertext: &[u8]) -> Option<Vec<u8>> {
    let (nonce, rest) = ciphertext.split_at_checked(24)?;
    let (tag, rest) = rest.split_at_checked(16)?;
    let mut stream = <XSalsa20 as KeyIvInit>::new_from_slices(secret, nonce).ok()?;
    let mut tag_key = [0_u8; 32];
    stream.apply_keystream(&mut tag_key);
    let authenticator = <Poly1305 as KeyInit>::new_from_slice(&tag_key).ok()?;
    verify_slices_are_equal(&authenticator.compute_unpadded(rest), tag).ok()?;
    let mut plain = rest.to_vec();
    stream.apply_keystream(&mut plain);
    Some(plain)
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

#[cfg(test)]
mod tests {
    use super::*;

    /// From golang.org/x/crypto/nacl/secretbox, where it was generated with the C implementation of NaCl.
    #[test]
    fn secretbox_opens_the_nacl_vector_and_rejects_any_change() {
        let hex = "8442bc313f4626f1359e3b50122b6ce6fe66ddfe7d39d14e637eb4fd5b45beadab55198df6ab5368\
                   439792a23c87db70acb6156dc5ef957ac04f6276cf6093b84be77ff0849cc33e34b7254d5a8f65ad";
        let byte = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        let mut sealed = vec![2_u8; 24];
        sealed.extend((0..hex.len()).step_by(2).map(byte));
        assert_eq!(secretbox(&[1; 32], &sealed), Some(vec![3; 64]));
        assert_eq!(secretbox(&[2; 32], &sealed), None);
        assert_eq!(secretbox(&[1; 16], &sealed), None);
        for at in 0..sealed.len() {
            assert_eq!(secretbox(&[1; 32], &sealed[..at]), None);
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            assert_eq!(secretbox(&[1; 32], &changed), None);
        }
    }

    #[test]
    fn configuration_is_read_as_people_write_it() {
        let file = |secret: &str| {
            format!(
                "resources:\n- providers:\n  - identity: {{}}\n  - aescbc:\n      keys:\n      - name: a\n        secret: {secret}\n"
            )
        };
        let plain = file("MDEyMzQ1Njc4OWFiY2RlZg==");
        for text in [
            file("|\n          MDEyMzQ1Njc4\n          OWFiY2RlZg=="),
            file("MDEyMzQ1Njc4\n          OWFiY2RlZg=="),
            file("MDEyMzQ1Njc4OWFiY2RlZh=="),
            format!("{plain}---\n"),
            format!("---\n# Keys\n---\n{plain}---\nkind: Other\n"),
            format!("\u{feff}{}", plain.replace('\n', "\r\n")),
        ] {
            let keys = Keys::read(text.as_bytes()).map(|keys| keys.0);
            let secret = b"0123456789abcdef".to_vec();
            let expected = ("aescbc".to_owned(), "a".to_owned(), secret);
            assert_eq!(keys, Ok(vec![expected]), "{text}");
        }
        let both = format!("{plain}---\n{plain}");
        assert_eq!(Keys::read(both.as_bytes()).unwrap().0.len(), 2);
        for wrong in ["", "---\n", "kind: Pod\n", file("not-base64").as_str()] {
            assert!(Keys::read(wrong.as_bytes()).is_err(), "{wrong}");
        }
    }
}
