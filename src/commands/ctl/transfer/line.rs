//! The lines of an export. Bytes are a JSON string if they are UTF-8, and otherwise in base64, under a name that says so.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use quorate_base::types::LeaseId;
use quorate_proto::mvccpb::KeyValue;
use serde_json::{Map, Value};

/// Shows that the file is whole. It has no count, so that people can add and delete lines.
pub(super) const LAST: &str = "{\"end\":true}\n";

pub(super) enum Line {
    First { prefix: Bytes },
    Pair(KeyValue),
    Last,
}

/// It has no revision, so that the same keys always give the same file.
pub(super) fn first(prefix: &[u8]) -> String {
    format!("{{{}}}\n", field("prefix", prefix))
}

pub(super) fn of_pair(pair: &KeyValue) -> String {
    let (key, value) = (field("key", &pair.key), field("value", &pair.value));
    match pair.lease {
        0 => format!("{{{key},{value}}}\n"),
        lease => format!("{{{key},{value},\"lease\":\"{lease:016x}\"}}\n"),
    }
}

fn field(name: &str, bytes: &[u8]) -> String {
    match str::from_utf8(bytes) {
        Ok(text) => format!("\"{name}\":{}", Value::from(text)),
        Err(_) => format!("\"{name}_base64\":\"{}\"", STANDARD.encode(bytes)),
    }
}

pub(super) fn parse(mut fields: Map<String, Value>) -> Result<Line, String> {
    let line = if let Some(key) = take_bytes(&mut fields, "key")? {
        let lease = match fields.remove("lease") {
            None => Some(0),
            Some(lease) => lease.as_str().and_then(lease_of),
        };
        let value = take_bytes(&mut fields, "value")?;
        Line::Pair(KeyValue {
            key,
            value: value.ok_or("it has no \"value\"")?,
            lease: lease.ok_or("\"lease\" must be a string of hex digits")?,
            ..KeyValue::default()
        })
    } else if let Some(prefix) = take_bytes(&mut fields, "prefix")? {
        Line::First { prefix }
    } else if fields.remove("end") == Some(Value::Bool(true)) {
        Line::Last
    } else {
        return Err("it has no \"key\"".to_owned());
    };
    match fields.keys().next() {
        Some(name) => Err(format!("the field {name:?} doesn't belong here")),
        None => Ok(line),
    }
}

fn lease_of(hex: &str) -> Option<LeaseId> {
    u64::from_str_radix(hex, 16).ok().map(u64::cast_signed)
}

fn take_bytes(fields: &mut Map<String, Value>, name: &str) -> Result<Option<Bytes>, String> {
    let (name, value, is_base64) = match fields.remove_entry(name) {
        Some((name, value)) => (name, value, false),
        None => match fields.remove_entry(&format!("{name}_base64")) {
            Some((name, value)) => (name, value, true),
            None => return Ok(None),
        },
    };
    match value {
        Value::String(text) if is_base64 => decoded(&name, &text).map(Some),
        Value::String(text) => Ok(Some(text.into())),
        _ => Err(format!("{name:?} must be a string, in double quotes")),
    }
}

pub(super) fn decoded(name: &str, base64: &str) -> Result<Bytes, String> {
    let bytes = STANDARD.decode(base64);
    bytes
        .map(Bytes::from)
        .map_err(|_| format!("{name:?} is not valid base64"))
}
