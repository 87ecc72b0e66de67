//! The fields of every built-in kind. Protobuf descriptors would not do, because they don't say what the JSON looks like.
//!
//! `packaging/kubernetes_fields.py` writes the table. A field's line is `NUMBER JSON_NAME TYPE FLAGS`:
//!
//! | | |
//! |---|---|
//! | the name `-` | the field's contents belong one level up |
//! | `[]T`, `{}T` | a list; a map with string keys |
//! | the type `retired` | only old releases wrote the field, and it is dropped, as the API server does |
//! | `omit` | a zero value is left out |
//! | `null` | an absent value is shown as `null` |
//! | `key=NAME` | a field that identifies a list's items, the merge key first |

use std::collections::BTreeMap;
use std::sync::LazyLock;

const META: &str = "meta.k8s.io/v1";
pub const INLINE: &str = "-";

/// Messages by API version and name.
type Table = BTreeMap<&'static str, BTreeMap<&'static str, Message>>;

static TABLE: LazyLock<Table> = LazyLock::new(|| read(include_str!("fields.txt")));

#[derive(Debug, Default)]
pub struct Message {
    pub name: &'static str,
    pub fields: BTreeMap<u64, Field>,
}

#[derive(Debug)]
pub struct Field {
    pub name: &'static str,
    pub shape: Shape,
    pub value: Type,
    pub omits_zero: bool,
    pub is_null_if_absent: bool,
    pub keys: Vec<&'static str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    One,
    List,
    Map,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Type {
    String,
    Bytes,
    Bool,
    Integer,
    Double,
    Time,
    MicroTime,
    Duration,
    Quantity,
    IntOrString,
    /// A message that wraps JSON text.
    Json,
    Retired,
    /// A nested message, identified by its API version and name.
    Message(&'static str, &'static str),
}

impl Message {
    /// The field with this name in JSON, even if an inlined message has it.
    pub fn field(&self, name: &str) -> Option<&Field> {
        self.fields.values().find_map(|field| match field.name {
            INLINE => field.message()?.field(name),
            own => (own == name).then_some(field),
        })
    }
}

impl Field {
    pub fn message(&self) -> Option<&'static Message> {
        match self.value {
            Type::Message(version, name) => message(version, name),
            _ => None,
        }
    }
}

/// The message of a kind. Every API version also has the kinds of `meta`, such as `Status`.
pub fn message(api_version: &str, name: &str) -> Option<&'static Message> {
    let find = |version| TABLE.get(version)?.get(name);
    find(api_version).or_else(|| find(META))
}

/// The API version and name of every kind that has metadata.
pub fn kinds() -> impl Iterator<Item = (&'static str, &'static str)> {
    let has_metadata = |message: &&Message| {
        let first = message.fields.get(&1);
        first.is_some_and(|field| field.value == Type::Message(META, "ObjectMeta"))
    };
    TABLE.iter().flat_map(move |(version, messages)| {
        let kinds = messages.values().filter(has_metadata);
        kinds.map(|message| (*version, message.name))
    })
}

fn read(text: &'static str) -> Table {
    let mut table = Table::new();
    let (mut version, mut name) = ("", "");
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let field = line.strip_prefix(' ');
        if field.is_none() {
            (version, name) = line.split_once(' ').unwrap_or_default();
        }
        let message = table.entry(version).or_default().entry(name).or_default();
        message.name = name;
        message
            .fields
            .extend(field.and_then(|line| read_field(version, line)));
    }
    table
}

fn read_field(version: &'static str, line: &'static str) -> Option<(u64, Field)> {
    let words: Vec<_> = line.split(' ').collect();
    let [number, name, written, ref flags @ ..] = words[..] else {
        return None;
    };
    let (shape, written) = match written.split_at_checked(2) {
        Some(("[]", rest)) => (Shape::List, rest),
        Some(("{}", rest)) => (Shape::Map, rest),
        _ => (Shape::One, written),
    };
    let keys = flags.iter().filter_map(|flag| flag.strip_prefix("key="));
    let field = Field {
        name,
        shape,
        value: read_type(version, written),
        omits_zero: flags.contains(&"omit"),
        is_null_if_absent: flags.contains(&"null"),
        keys: keys.collect(),
    };
    Some((number.parse().ok()?, field))
}

fn read_type(version: &'static str, written: &'static str) -> Type {
    match written {
        "string" => Type::String,
        "bytes" => Type::Bytes,
        "bool" => Type::Bool,
        "int32" | "int64" => Type::Integer,
        "retired" => Type::Retired,
        "double" => Type::Double,
        "Time" => Type::Time,
        "MicroTime" => Type::MicroTime,
        "Duration" => Type::Duration,
        "Quantity" => Type::Quantity,
        "IntOrString" => Type::IntOrString,
        "RawExtension" | "FieldsV1" | "JSON" => Type::Json,
        _ => match written.rsplit_once('.') {
            Some(("meta", name)) => Type::Message(META, name),
            Some((version, name)) => Type::Message(version, name),
            None => Type::Message(version, written),
        },
    }
}
