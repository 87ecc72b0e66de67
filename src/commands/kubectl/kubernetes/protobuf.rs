//! Turns Kubernetes' protobuf into the JSON that its API server would return.

use super::schema::{self, Field, INLINE, Message, Shape, Type};
use base64::prelude::{BASE64_STANDARD, Engine};
use chrono::{DateTime, SecondsFormat};
use prost::encoding::decode_varint;
use quorate_base::config::duration_text;
use serde_json::{Map, Value};
use std::time::Duration;

/// The name prefix for fields that are not in the table.
pub const UNKNOWN: &str = "(unknown field ";
/// The nesting limit, which is the same as serde_json's. Only messages that hold a JSON schema can nest arbitrarily
/// deep.
const DEPTH_MAX: usize = 128;

#[derive(Debug, thiserror::Error)]
#[error("invalid protobuf")]
pub struct Malformed;

/// A field's value, as far as the wire format tells.
#[derive(Clone, Copy)]
pub(super) enum Wire<'b> {
    Varint(u64),
    Fixed(&'b [u8]),
    Bytes(&'b [u8]),
}

/// A message's fields in wire order, with their numbers.
pub(super) struct Fields<'b>(Vec<(u64, Wire<'b>)>);

impl<'b> Fields<'b> {
    pub(super) fn read(mut rest: &'b [u8]) -> Result<Self, Malformed> {
        let varint = |rest: &mut &[u8]| decode_varint(rest).map_err(|_| Malformed);
        let take = |rest: &mut &'b [u8], length: u64| {
            let length = usize::try_from(length).map_err(|_| Malformed)?;
            rest.split_off(..length).ok_or(Malformed)
        };
        let mut fields = Vec::new();
        while !rest.is_empty() {
            let tag = varint(&mut rest)?;
            let value = match tag & 7 {
                0 => Wire::Varint(varint(&mut rest)?),
                1 => Wire::Fixed(take(&mut rest, 8)?),
                5 => Wire::Fixed(take(&mut rest, 4)?),
                2 => {
                    let length = varint(&mut rest)?;
                    Wire::Bytes(take(&mut rest, length)?)
                }
                _ => return Err(Malformed),
            };
            fields.push((tag >> 3, value));
        }
        Ok(Self(fields))
    }

    fn last(&self, number: u64) -> Option<Wire<'b>> {
        let field = self.0.iter().rfind(|(found, _)| *found == number);
        field.map(|(_, value)| *value)
    }

    pub(super) fn bytes(&self, number: u64) -> &'b [u8] {
        match self.last(number) {
            Some(Wire::Bytes(bytes)) => bytes,
            _ => &[],
        }
    }

    pub(super) fn text(&self, number: u64) -> String {
        String::from_utf8_lossy(self.bytes(number)).into_owned()
    }

    fn integer(&self, number: u64) -> i64 {
        match self.last(number) {
            Some(Wire::Varint(value)) => value.cast_signed(),
            _ => 0,
        }
    }
}

/// Decodes an object's fields. Metadata is decoded even for a kind that is not in the schema table, because it is
/// always the first field.
pub(super) fn object(api_version: &str, kind: &str, bytes: &[u8]) -> Result<Value, Malformed> {
    let known = schema::message(api_version, kind);
    let message = known.or_else(|| schema::message(api_version, "PartialObjectMetadata"));
    decode(message.ok_or(Malformed)?, bytes, 0)
}

fn decode(message: &Message, bytes: &[u8], depth: usize) -> Result<Value, Malformed> {
    if depth > DEPTH_MAX {
        return Err(Malformed);
    }
    let mut json = Map::new();
    for field in message.fields.values() {
        if field.is_null_if_absent {
            json.insert(field.name.to_owned(), Value::Null);
        }
    }
    for (number, wire) in Fields::read(bytes)?.0 {
        let is_known = match message.fields.get(&number) {
            Some(field) if field.value == Type::Retired => true,
            Some(field) => add(&mut json, field, wire, depth)?,
            None => false,
        };
        if !is_known {
            push(&mut json, &format!("{UNKNOWN}{number})"), raw(wire));
        }
    }
    Ok(unwrapped(message, json))
}

/// Returns false if the value is not of the field's type.
fn add(
    json: &mut Map<String, Value>,
    field: &Field,
    wire: Wire<'_>,
    depth: usize,
) -> Result<bool, Malformed> {
    let (key, wire) = match (field.shape, wire) {
        (Shape::Map, Wire::Bytes(entry)) => {
            let entry = Fields::read(entry)?;
            (entry.text(1), Wire::Bytes(entry.bytes(2)))
        }
        (Shape::Map, _) => return Ok(false),
        _ => (String::new(), wire),
    };
    let Some(value) = value(field, wire, depth)? else {
        return Ok(false);
    };
    match (field.shape, value) {
        (Shape::List, value) => push(json, field.name, value),
        (Shape::Map, value) => match json.entry(field.name).or_insert(Value::Null) {
            Value::Object(entries) => drop(entries.insert(key, value)),
            absent => *absent = Value::Object(Map::from_iter([(key, value)])),
        },
        (Shape::One, Value::Object(fields)) if field.name == INLINE => {
            for (name, value) in fields {
                // An inlined message and its parent can each have an unknown field with the same number. Keep both
                // values.
                match json.contains_key(&name) && name.starts_with(UNKNOWN) {
                    true => push(json, &name, value),
                    false => drop(json.insert(name, value)),
                }
            }
        }
        (Shape::One, value) if field.omits_zero && is_zero(&value) => {}
        (Shape::One, value) => drop(json.insert(field.name.to_owned(), value)),
    }
    Ok(true)
}

fn push(json: &mut Map<String, Value>, name: &str, value: Value) {
    match json.entry(name).or_insert(Value::Null) {
        Value::Array(items) => items.push(value),
        absent => *absent = Value::Array(vec![value]),
    }
}

fn is_zero(value: &Value) -> bool {
    value.is_null() || *value == "" || *value == 0 || *value == false
}

fn value(field: &Field, wire: Wire<'_>, depth: usize) -> Result<Option<Value>, Malformed> {
    Ok(Some(match (field.value, wire) {
        (Type::Bool, Wire::Varint(value)) => (value != 0).into(),
        (Type::Integer, Wire::Varint(value)) => value.cast_signed().into(),
        (Type::Double, Wire::Fixed(bytes)) if let Ok(bytes) = bytes.try_into() => {
            // Go writes 10.0 as 10.
            let text = f64::from_le_bytes(bytes).to_string();
            serde_json::from_str(&text).map_err(|_| Malformed)?
        }
        (Type::Bool | Type::Integer | Type::Double, _) | (_, Wire::Varint(_) | Wire::Fixed(_)) => {
            return Ok(None);
        }
        (Type::String, Wire::Bytes(bytes)) => String::from_utf8_lossy(bytes).into(),
        (Type::Bytes, Wire::Bytes(bytes)) => BASE64_STANDARD.encode(bytes).into(),
        (Type::Message(..), Wire::Bytes(bytes)) => match field.message() {
            Some(message) => decode(message, bytes, depth + 1)?,
            None => return Ok(None),
        },
        (special, Wire::Bytes(bytes)) => special_value(special, &Fields::read(bytes)?)?,
    }))
}

/// The messages that JSON shows as one value.
fn special_value(special: Type, fields: &Fields<'_>) -> Result<Value, Malformed> {
    let time = |nanos: i64, format| {
        let nanos = u32::try_from(nanos).map_err(|_| Malformed)?;
        let time = DateTime::from_timestamp(fields.integer(1), nanos).ok_or(Malformed)?;
        Ok(time.to_rfc3339_opts(format, true).into())
    };
    match special {
        Type::Time | Type::MicroTime if fields.0.is_empty() => Ok(Value::Null),
        Type::Time => time(0, SecondsFormat::Secs),
        Type::MicroTime => time(fields.integer(2), SecondsFormat::Micros),
        Type::Duration => {
            let nanos = fields.integer(1);
            let sign = if nanos < 0 { "-" } else { "" };
            let length = duration_text(Duration::from_nanos(nanos.unsigned_abs()));
            Ok(format!("{sign}{length}").into())
        }
        Type::IntOrString if fields.integer(1) == 0 => Ok(fields.integer(2).into()),
        Type::IntOrString => Ok(fields.text(3).into()),
        Type::Json if fields.bytes(1).is_empty() => Ok(Value::Null),
        Type::Json => serde_json::from_slice(fields.bytes(1)).map_err(|_| Malformed),
        _ => Ok(fields.text(1).into()),
    }
}

/// Removes wrapper messages that JSON doesn't show. Protobuf needs them for a list inside a map, and for a value that
/// can have either of two types.
fn unwrapped(message: &Message, mut json: Map<String, Value>) -> Value {
    let choices: &[&str] = match message.name {
        _ if json.keys().any(|name| name.starts_with(UNKNOWN)) => return json.into(),
        "JSONSchemaPropsOrArray" => &["jSONSchemas", "schema"],
        "JSONSchemaPropsOrBool" => &["schema", "allows"],
        "JSONSchemaPropsOrStringArray" => &["property", "schema"],
        _ => match message.fields.get(&1) {
            Some(only) if only.name == INLINE && only.shape == Shape::List => &[INLINE],
            _ => return json.into(),
        },
    };
    let chosen = choices.iter().find_map(|name| json.remove(*name));
    chosen.unwrap_or_default()
}

/// The value of an unknown field: a number, text, or hexadecimal bytes.
fn raw(wire: Wire<'_>) -> Value {
    match wire {
        Wire::Varint(value) => value.cast_signed().into(),
        Wire::Bytes(bytes)
            if let Ok(text) = str::from_utf8(bytes)
                && !text.contains(char::is_control) =>
        {
            text.into()
        }
        Wire::Bytes(bytes) | Wire::Fixed(bytes) => {
            let digits: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            format!("0x{digits}").into()
        }
    }
}
