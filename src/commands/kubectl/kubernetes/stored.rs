//! Decodes a stored value. Its first bytes identify the format.

use super::compression::{self, BadFrame, COMPRESSED};
use super::encryption::{ENCRYPTED, Keys};
use super::object::Object;
use super::protobuf::{self, Fields, Malformed};
use serde_json::Value;

const PROTOBUF: &[u8] = b"k8s\0";
const CBOR: &[u8] = b"\xd9\xd9\xf7";

/// Why a value cannot be shown. The text completes "the object is …".
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unreadable {
    #[error("encrypted with {0} (--encryption-provider-config must have that key)")]
    NoKey(String),
    #[error("encrypted with {0}, but the configured key of that name doesn't decrypt it")]
    WrongKey(String),
    #[error("encrypted with {0}, which this program cannot decrypt")]
    Provider(String),
    #[error("stored {0}, which this program cannot read")]
    Format(&'static str),
    #[error(transparent)]
    Compression(#[from] BadFrame),
    #[error("damaged, or not a Kubernetes object")]
    Damaged,
}

impl From<Malformed> for Unreadable {
    fn from(_: Malformed) -> Self {
        Self::Damaged
    }
}

/// `key` is the etcd key, which AES-GCM authenticates as associated data.
pub fn decode(key: &[u8], value: &[u8], keys: &Keys) -> Result<Object, Unreadable> {
    let Some(encrypted) = value.strip_prefix(ENCRYPTED) else {
        return decode_plain(value);
    };
    let mut parts = encrypted.splitn(3, |byte| *byte == b':');
    let provider = String::from_utf8_lossy(parts.next().unwrap_or_default()).into_owned();
    let named = parts.nth(1).unwrap_or_default();
    if !Keys::supports(&provider) {
        return Err(Unreadable::Provider(provider));
    }
    // Try every key that fits. Encryption keys of different resources can have the same name, and AES-CBC doesn't
    // always fail with the wrong key.
    let mut tried: Option<&str> = None;
    for (name, plain) in keys.decrypt(&provider, key, named) {
        match plain.map(|plain| decode_plain(&plain)) {
            None | Some(Err(Unreadable::Damaged)) => tried = tried.max(Some(name)),
            Some(result) => return result,
        }
    }
    let guess = key_name(named);
    let describe = |name: &str| format!("the {provider} key {name:?}");
    Err(match tried {
        Some(name) if name.len() >= guess.len() => Unreadable::WrongKey(describe(name)),
        _ => Unreadable::NoKey(describe(&guess)),
    })
}

/// Guesses the name at the start of `KEY_NAME:CIPHERTEXT`, for an error message. k3s and RKE2 put a time of day into the
/// name, with its colons.
fn key_name(named: &[u8]) -> String {
    let is_time = |part: &&[u8]| {
        let is_allowed = |byte: &u8| b"0123456789Z+-".contains(byte);
        part.len() >= 2 && part.iter().all(is_allowed)
    };
    let end = named.iter().rposition(|byte| *byte == b':');
    let mut parts = named[..end.unwrap_or(0)].split(|byte| *byte == b':');
    let first = parts.next().into_iter();
    let name: Vec<&[u8]> = first.chain(parts.take_while(is_time)).collect();
    String::from_utf8_lossy(&name.join(&b':')).into_owned()
}

fn decode_plain(value: &[u8]) -> Result<Object, Unreadable> {
    match value.starts_with(COMPRESSED) {
        true => deserialize(&compression::decompress(value)?),
        false => deserialize(value),
    }
}

fn deserialize(value: &[u8]) -> Result<Object, Unreadable> {
    let json = match value {
        _ if let Some(envelope) = value.strip_prefix(PROTOBUF) => from_protobuf(envelope)?,
        _ if value.starts_with(CBOR) => return Err(Unreadable::Format("as CBOR")),
        _ => serde_json::from_slice(value).map_err(|_| Unreadable::Damaged)?,
    };
    match json["kind"].is_string() {
        true => Ok(Object(json)),
        false => Err(Unreadable::Damaged),
    }
}

/// The envelope is `runtime.Unknown`: the type, then the object.
fn from_protobuf(envelope: &[u8]) -> Result<Value, Malformed> {
    let envelope = Fields::read(envelope)?;
    let type_meta = Fields::read(envelope.bytes(1))?;
    let (api_version, kind) = (type_meta.text(1), type_meta.text(2));
    let mut json = protobuf::object(&api_version, &kind, envelope.bytes(2))?;
    let fields = json.as_object_mut().ok_or(Malformed)?;
    fields.insert("apiVersion".to_owned(), api_version.into());
    fields.insert("kind".to_owned(), kind.into());
    Ok(json)
}
