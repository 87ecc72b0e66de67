//! Decodes a stored value. Its first bytes tell its format.

use super::encryption::{ENCRYPTED, Keys};
use super::object::Object;
use super::protobuf::{self, Fields, Malformed};
use serde_json::Value;

const PROTOBUF: &[u8] = b"k8s\0";
const CBOR: &[u8] = b"\xd9\xd9\xf7";
const COMPRESSED: &[u8] = b"\0k8s";

/// Why a value cannot be shown. The text completes "the object is …".
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unreadable {
    #[error("encrypted with {0} (--encryption-provider-config must have that key)")]
    NoKey(String),
    #[error("encrypted with {0}, which this program cannot decrypt")]
    Provider(String),
    #[error("stored {0}, which this program cannot read")]
    Format(&'static str),
    #[error("damaged, or not a Kubernetes object")]
    Damaged,
}

impl From<Malformed> for Unreadable {
    fn from(_: Malformed) -> Self {
        Self::Damaged
    }
}

/// `key` is the key in etcd, which some encryption covers.
pub fn decode(key: &[u8], value: &[u8], keys: &Keys) -> Result<Object, Unreadable> {
    let Some(encrypted) = value.strip_prefix(ENCRYPTED) else {
        return decode_plain(value);
    };
    let mut parts = encrypted.splitn(4, |byte| *byte == b':');
    let mut word = || String::from_utf8_lossy(parts.next().unwrap_or_default()).into_owned();
    let (provider, _version, name) = (word(), word(), word());
    if !Keys::supports(&provider) {
        return Err(Unreadable::Provider(provider));
    }
    let attempts = keys.decrypt(&provider, &name, key, parts.next().unwrap_or_default());
    // Keys of different resources can have the same name, and AES-CBC doesn't always notice a wrong one.
    let mut results = attempts.iter().map(|plain| decode_plain(plain));
    let found = results.find(|result| *result != Err(Unreadable::Damaged));
    found.unwrap_or_else(|| Err(Unreadable::NoKey(format!("the {provider} key {name:?}"))))
}

fn decode_plain(value: &[u8]) -> Result<Object, Unreadable> {
    let json = match value {
        _ if let Some(envelope) = value.strip_prefix(PROTOBUF) => from_protobuf(envelope)?,
        _ if value.starts_with(CBOR) => return Err(Unreadable::Format("as CBOR")),
        _ if value.starts_with(COMPRESSED) => return Err(Unreadable::Format("with compression")),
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
