//! Translates between JSON and protobuf, with the grpc-gateway settings that etcd uses: field names as in `proto/`
//! (requests can use camel case too), 64-bit integers as strings, bytes as base64, enums by name, default values
//! omitted, unknown fields ignored.
//!
//! prost-reflect translates the values. Nested messages are walked here, because the recursion limits of serde_json and
//! prost allow only about 40 nested transactions, and turning them off would let a request overflow the stack.

use anyhow::{Context, Result, anyhow, ensure};
use bytes::Bytes;
use prost::Message;
use prost_reflect::{
    DeserializeOptions, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, SerializeOptions,
};
use quorate_store::state_machine::codec::NESTING_MAX;
use serde::de::{DeserializeOwned, IgnoredAny};
use std::collections::BTreeMap;

const READ: DeserializeOptions = DeserializeOptions::new().deny_unknown_fields(false);
const WRITE: SerializeOptions = SerializeOptions::new()
    .stringify_64_bit_integers(true)
    .use_enum_numbers(false)
    .use_proto_field_name(true)
    .skip_default_fields(true);

/// Every transaction adds two levels of messages: an operation and its request.
const DEPTH_MAX: usize = 2 * (NESTING_MAX + 1);

/// Encodes the first object in `json` as protobuf.
pub(super) fn read(kind: &MessageDescriptor, json: &[u8]) -> Result<Vec<u8>> {
    // Checks the syntax. serde_json skips a value without recursion.
    Tokens(json).parse::<IgnoredAny>()?;
    Tokens(json).message(kind, 0)
}

/// The unread part of well-formed JSON.
struct Tokens<'j>(&'j [u8]);

impl Tokens<'_> {
    fn message(&mut self, kind: &MessageDescriptor, depth: usize) -> Result<Vec<u8>> {
        ensure!(
            depth <= DEPTH_MAX,
            "etcdserver: too many operations in txn request"
        );
        ensure!(self.skip("{"), "expected an object for {}", kind.name());
        let mut fields = BTreeMap::new();
        while !self.skip("}") {
            let name: String = self.parse()?;
            self.skip(":");
            let field = kind.get_field_by_json_name(&name);
            match field.or_else(|| kind.get_field_by_name(&name)) {
                None => self.parse().map(|IgnoredAny| ())?,
                Some(_) if self.skip("null") => {}
                Some(field) => {
                    if let Some(oneof) = field.containing_oneof() {
                        let is_set = oneof.fields().any(|it| fields.contains_key(&it.number()));
                        ensure!(
                            !is_set,
                            "multiple fields provided for oneof '{}'",
                            oneof.name()
                        );
                    }
                    fields.insert(field.number(), self.field(&field, depth)?);
                }
            }
            self.skip(",");
        }
        Ok(Vec::from_iter(fields.into_values()).concat())
    }

    fn field(&mut self, field: &FieldDescriptor, depth: usize) -> Result<Vec<u8>> {
        let Kind::Message(kind) = field.kind() else {
            return self.scalar(field).map_err(|error| {
                // Remove the position from the error, because it is relative to this field rather than the whole
                // request.
                let error = error.to_string();
                let why = error.rsplit_once(" at line ").map_or(&*error, |it| it.0);
                anyhow!("field {}: {why}", field.name())
            });
        };
        let mut encoded = Vec::new();
        let mut add = |message: Vec<u8>| {
            prost::encoding::bytes::encode(field.number(), &message, &mut encoded);
        };
        if field.is_list() {
            ensure!(self.skip("["), "field {}: expected a list", field.name());
            while !self.skip("]") {
                add(self.message(&kind, depth + 1)?);
                self.skip(",");
            }
        } else {
            add(self.message(&kind, depth + 1)?);
        }
        Ok(encoded)
    }

    /// Encodes a message that has only this field. Concatenating such messages merges them.
    fn scalar(&mut self, field: &FieldDescriptor) -> Result<Vec<u8>> {
        let start = self.0;
        self.parse::<IgnoredAny>()?;
        let value = &start[..start.len() - self.0.len()];
        let mut json = format!("{{\"{}\":", field.name()).into_bytes();
        if field.kind() == Kind::Bytes && value.contains(&b'\\') {
            // Go ignores line breaks in base64, and many encoders add them.
            let base64: String = serde_json::from_slice(value)?;
            serde_json::to_writer(&mut json, &base64.replace(['\r', '\n'], ""))?;
        } else {
            json.extend_from_slice(value);
        }
        json.push(b'}');
        let mut json = serde_json::Deserializer::from_slice(&json);
        let kind = field.parent_message().clone();
        Ok(DynamicMessage::deserialize_with_options(kind, &mut json, &READ)?.encode_to_vec())
    }

    fn parse<T: DeserializeOwned>(&mut self) -> Result<T> {
        let mut values = serde_json::Deserializer::from_slice(self.0).into_iter::<T>();
        let value = values.next().context("unexpected end of JSON")??;
        self.0 = &self.0[values.byte_offset()..];
        Ok(value)
    }

    /// Consumes `token` if it comes next.
    fn skip(&mut self, token: &str) -> bool {
        let rest = self.0.trim_ascii_start().strip_prefix(token.as_bytes());
        self.0 = rest.unwrap_or(self.0);
        rest.is_some()
    }
}

/// Appends a response's JSON to `out`. The recursion is bounded, because a response is nested no deeper than its
/// request.
pub(super) fn write(kind: &MessageDescriptor, message: Bytes, out: &mut Vec<u8>) -> Result<()> {
    if kind.name() != "TxnResponse" {
        return write_flat(kind, message, out);
    }
    let mut txn = ShallowTxn::decode(message)?;
    let responses = std::mem::take(&mut txn.responses);
    write_flat(kind, txn.encode_to_vec().into(), out)?;
    if responses.is_empty() {
        return Ok(());
    }
    let operation = kind
        .parent_pool()
        .get_message_by_name("etcdserverpb.ResponseOp");
    let operation = operation.context("ResponseOp has no descriptor")?;
    // Reopens the object to add its last field.
    out.pop();
    if !out.ends_with(b"{") {
        out.push(b',');
    }
    out.extend_from_slice(br#""responses":["#);
    for response in responses {
        if let Some(nested) = ShallowOperation::decode(response.clone())?.txn {
            out.extend_from_slice(br#"{"response_txn":"#);
            write(kind, nested, out)?;
            out.push(b'}');
        } else {
            write_flat(&operation, response, out)?;
        }
        out.push(b',');
    }
    out.pop();
    out.extend_from_slice(b"]}");
    Ok(())
}

fn write_flat(kind: &MessageDescriptor, message: Bytes, out: &mut Vec<u8>) -> Result<()> {
    let message = DynamicMessage::decode(kind.clone(), message)?;
    Ok(message.serialize_with_options(&mut serde_json::Serializer::new(out), &WRITE)?)
}

/// A `TxnResponse` whose parts stay encoded.
#[derive(Message)]
struct ShallowTxn {
    #[prost(bytes = "bytes", optional, tag = "1")]
    header: Option<Bytes>,
    #[prost(bool, tag = "2")]
    succeeded: bool,
    #[prost(bytes = "bytes", repeated, tag = "3")]
    responses: Vec<Bytes>,
}

/// The nested transaction of a `ResponseOp`, still encoded.
#[derive(Message)]
struct ShallowOperation {
    #[prost(bytes = "bytes", optional, tag = "4")]
    txn: Option<Bytes>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost_reflect::DescriptorPool;
    use quorate_proto::DESCRIPTORS;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    #[test]
    fn mutated_json_is_translated_as_in_prost_reflect() {
        let request = r#"{"compare":[{"key":"YQ==","target":"MOD","modRevision":0},{"value":null,"lease":"7"}],
            "success" : [ {"request_txn":{"failure":[{"requestPut":{"key":"\/w","prev_kv":true}},{}]}} ],
            "failure":[{"request_range":{"limit":1,"limit":0},"request_putt":{}}],"other":[{"a":"}"}]}"#;
        let response = r#"{"header":{"revision":2},"succeeded":true,"responses":[{"response_put":{}},
            {"response_txn":{"responses":[{"response_txn":{"header":{}}},{"response_range":{"count":1}}]}}]}"#;
        let pool = DescriptorPool::decode(DESCRIPTORS).unwrap();
        let mut random = StdRng::seed_from_u64(1);
        for (name, seed) in [("TxnRequest", request), ("TxnResponse", response)] {
            let kind = pool
                .get_message_by_name(&format!("etcdserverpb.{name}"))
                .unwrap();
            read(&kind, seed.as_bytes()).unwrap();
            for _ in 0..3000 {
                let mut json = seed.to_owned();
                let mut span = || {
                    let start = random.random_range(0..seed.len() - 3);
                    start..start + random.random_range(0..4)
                };
                json.replace_range(span(), &seed[span()]);
                let mut whole = serde_json::Deserializer::from_str(&json);
                let expected =
                    DynamicMessage::deserialize_with_options(kind.clone(), &mut whole, &READ);
                let expected = expected.ok().map(|message| message.encode_to_vec());
                assert_eq!(read(&kind, json.as_bytes()).ok(), expected, "{json}");
                let message = Bytes::from(expected.unwrap_or_default());
                let (mut ours, mut theirs) = (Vec::new(), Vec::new());
                write(&kind, message.clone(), &mut ours).unwrap();
                write_flat(&kind, message, &mut theirs).unwrap();
                assert_eq!(ours, theirs, "{json}");
            }
        }
    }
}
