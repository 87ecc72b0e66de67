//! Writes JSON like Go's `encoding/json`: fields in order, numbers as numbers, bytes in base64, `<`, `>` and `&` escaped.
//!
//! It reads the encoded message directly. `prost-reflect` would first build a second copy of a large response.

use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;
use prost::Message;
use prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::{DescriptorPool, Kind, MessageDescriptor};
use quorate_proto::DESCRIPTORS;
use std::fmt::{Display, Write};
use std::iter;
use std::sync::LazyLock;

/// Decoded on first use, so the other formats don't pay for it.
static POOL: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(DESCRIPTORS).expect("the build wrote the descriptors"));

const PACKAGES: [&str; 3] = ["etcdserverpb", "mvccpb", "authpb"];

/// The fields that `--hex` affects.
const IDS: [&str; 3] = ["cluster_id", "member_id", "ID"];

/// The fields of `message`, without those that are zero. `name` is its type in `proto/`.
pub(super) fn reflect(name: &str, message: &impl Message) -> Object {
    object(&descriptor(name), &message.encode_to_vec(), &[])
}

pub(super) fn reflect_with_hex_ids(name: &str, message: &impl Message) -> Object {
    object(&descriptor(name), &message.encode_to_vec(), &IDS)
}

fn descriptor(name: &str) -> MessageDescriptor {
    let find = |package| POOL.get_message_by_name(&format!("{package}.{name}"));
    let found = PACKAGES.into_iter().find_map(find);
    found.expect("the message is defined in proto/")
}

/// Converts a message to JSON straight from the bytes that prost encoded, which already have the fields in order and
/// omit zeros.
///
/// Decoding it into a `DynamicMessage` would allocate a map for every key of a range.
fn object(kind: &MessageDescriptor, mut encoded: &[u8], hex_fields: &[&str]) -> Object {
    let mut all = iter::from_fn(|| Value::read(&mut encoded)).peekable();
    let mut object = Object::new();
    for field in kind.fields() {
        let mut values = iter::from_fn(|| all.next_if(|value| value.field == field.number()));
        let first = values.next();
        let json = |value: Value<'_>| value.json(&field.kind(), hex_fields);
        let json = match first {
            _ if hex_fields.contains(&field.name()) => {
                format!("\"{:x}\"", first.map_or(0, |id| id.varint))
            }
            Some(first) if field.is_list() => array(iter::once(first).chain(values).map(json)),
            Some(only) => json(only),
            None => continue,
        };
        object = object.with(field.name(), json);
    }
    object
}

/// One value in an encoded message. etcd's responses have only varints and length-delimited values.
#[derive(Clone, Copy)]
struct Value<'e> {
    field: u32,
    varint: u64,
    bytes: &'e [u8],
}

impl<'e> Value<'e> {
    fn read(encoded: &mut &'e [u8]) -> Option<Self> {
        let (field, wire_type) = decode_key(encoded).ok()?;
        let varint = decode_varint(encoded).ok()?;
        let bytes = match wire_type {
            WireType::LengthDelimited => encoded.split_off(..usize::try_from(varint).ok()?)?,
            _ => &[],
        };
        Some(Self {
            field,
            varint,
            bytes,
        })
    }

    fn json(self, kind: &Kind, hex_fields: &[&str]) -> String {
        match kind {
            Kind::Message(kind) => object(kind, self.bytes, hex_fields).end(),
            Kind::String => string(&String::from_utf8_lossy(self.bytes)),
            Kind::Bytes => base64(self.bytes),
            Kind::Bool => (self.varint != 0).to_string(),
            Kind::Uint32 | Kind::Uint64 => self.varint.to_string(),
            _ => self.varint.cast_signed().to_string(),
        }
    }
}

/// An object that can still take more fields.
pub(super) struct Object(String);

impl Object {
    pub(super) fn new() -> Self {
        Self("{".to_owned())
    }

    pub(super) fn with(mut self, name: &str, json: impl Display) -> Self {
        let comma = if self.0.len() > 1 { "," } else { "" };
        write!(self.0, "{comma}\"{name}\":{json}").expect("writing to a String");
        self
    }

    pub(super) fn end(self) -> String {
        self.0 + "}"
    }
}

pub(super) fn array(items: impl Iterator<Item = String>) -> String {
    let mut json = "[".to_owned();
    for item in items {
        json.extend([if json.len() > 1 { "," } else { "" }, &item]);
    }
    json + "]"
}

pub(super) fn base64(bytes: &[u8]) -> String {
    format!("\"{}\"", Base64Display::new(bytes, &STANDARD))
}

pub(super) fn string(text: &str) -> String {
    let mut json = String::from("\"");
    for character in text.chars() {
        match character {
            '"' | '\\' => json.extend(['\\', character]),
            '\n' => json.push_str("\\n"),
            '\r' => json.push_str("\\r"),
            '\t' => json.push_str("\\t"),
            '<' | '>' | '&' | '\u{2028}' | '\u{2029}' | '\0'..='\u{1f}' => {
                json.push_str(&format!("\\u{:04x}", u32::from(character)));
            }
            _ => json.push(character),
        }
    }
    json.push('"');
    json
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::etcdserverpb::{Member, MemberListResponse};
    use quorate_proto::mvccpb::KeyValue;

    #[test]
    fn bytes_signed_numbers_and_zeros_are_encoded_as_in_go() {
        let pair = KeyValue {
            key: b"line\nbin\x01\xff\"q\\"[..].into(),
            lease: -2,
            ..KeyValue::default()
        };
        let json = reflect("KeyValue", &pair).end();
        assert_eq!(json, r#"{"key":"bGluZQpiaW4B/yJxXA==","lease":-2}"#);
    }

    #[test]
    fn lists_keep_their_empty_items_and_ids_can_be_hex() {
        let learner = Member {
            id: u64::MAX,
            peer_ur_ls: vec![String::new(), "a".to_owned()],
            is_learner: true,
            ..Member::default()
        };
        let list = MemberListResponse {
            header: None,
            members: vec![learner, Member::default()],
        };
        assert_eq!(
            reflect("MemberListResponse", &list).end(),
            r#"{"members":[{"ID":18446744073709551615,"peerURLs":["","a"],"isLearner":true},{}]}"#
        );
        assert_eq!(
            reflect_with_hex_ids("MemberListResponse", &list).end(),
            r#"{"members":[{"ID":"ffffffffffffffff","peerURLs":["","a"],"isLearner":true},{"ID":"0"}]}"#
        );
    }

    #[test]
    fn json_writer_supports_the_type_of_every_response_field() {
        let messages = POOL.all_messages().filter(|message| {
            PACKAGES.contains(&message.package_name()) && !message.name().ends_with("Request")
        });
        for message in messages {
            for field in message.fields() {
                let is_supported = match field.kind() {
                    Kind::Message(_) | Kind::String | Kind::Bytes => true,
                    // A repeated field of these types would use packed encoding, which the writer doesn't support.
                    Kind::Bool | Kind::Enum(_) | Kind::Int64 | Kind::Uint32 | Kind::Uint64 => {
                        !field.is_list()
                    }
                    _ => false,
                };
                assert!(is_supported, "{}", field.full_name());
            }
        }
    }

    #[test]
    fn strings_are_escaped_as_go_escapes_them() {
        assert_eq!(
            string("a<b>&\"c\\\n\u{1}é"),
            r#""a\u003cb\u003e\u0026\"c\\\n\u0001é""#
        );
    }
}
