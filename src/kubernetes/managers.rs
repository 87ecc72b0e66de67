//! Which program made a change, according to `metadata.managedFields`.
//!
//! Each entry lists the fields that a program owns, and when it last wrote. A program that changes a field takes it over, so the
//! new owner is the author. A removed field has no owner, and an update that only removes fields leaves no trace.

use super::difference::{Difference, Step};
use super::object::{Object, unix_ms};
use serde_json::Value;

const ENTRIES: &str = "/metadata/managedFields";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Author {
    /// Such as `helm` or `kube-controller-manager (scale)`.
    pub manager: String,
    /// Whole seconds, in milliseconds since 1970. Only set if the entry's time is new.
    pub unix_ms: Option<u64>,
}

/// The program that created an object, if no other one has written it yet.
pub fn creator(object: &Object) -> Option<Author> {
    let entries = object.items(ENTRIES).iter();
    let mut entries = entries.filter(|entry| entry["subresource"] != "status");
    let first = entries.next().filter(|_| entries.next().is_none())?;
    Some(author(first, true))
}

/// The author of a difference. `is_one_write` says that no versions are missing in between.
pub fn author_of(
    difference: &Difference,
    (old, new): (&Object, &Object),
    is_one_write: bool,
) -> Option<Author> {
    let identity = |entry: &Value| {
        ["manager", "operation", "subresource", "time"].map(|name| entry[name].clone())
    };
    let known: Vec<_> = old.items(ENTRIES).iter().map(identity).collect();
    let is_renewed = |entry: &Value| !known.contains(&identity(entry));
    let entries = new.items(ENTRIES);
    let owners = entries
        .iter()
        .filter(|entry| !difference.new.is_null() && owns(&entry["fieldsV1"], &difference.path));
    if let Some(owner) = owners.max_by_key(|entry| (is_renewed(entry), entry["time"].as_str())) {
        return Some(author(owner, is_renewed(owner)));
    }
    let mut renewed = entries.iter().filter(|entry| is_renewed(entry));
    let only = renewed.next().filter(|_| renewed.next().is_none());
    only.filter(|_| is_one_write).map(|it| author(it, true))
}

/// Whether a program set this field, as opposed to the API server choosing its value.
pub fn is_requested(object: &Object, path: &[Step]) -> bool {
    let mut entries = object.items(ENTRIES).iter();
    entries.any(|entry| owns(&entry["fieldsV1"], path))
}

fn author(entry: &Value, is_renewed: bool) -> Author {
    let manager = entry["manager"].as_str().unwrap_or("unknown");
    let time = entry["time"].as_str().filter(|_| is_renewed);
    Author {
        manager: match entry["subresource"].as_str() {
            Some(subresource) => format!("{manager} ({subresource})"),
            None => manager.to_owned(),
        },
        unix_ms: time.and_then(unix_ms),
    }
}

/// `fields` is a tree of `f:NAME` for fields and `k:{"KEY":VALUE}` for items. A field without children is owned as a whole.
fn owns(fields: &Value, path: &[Step]) -> bool {
    let (Some((step, rest)), Some(children)) = (path.split_first(), fields.as_object()) else {
        return path.is_empty();
    };
    let below = |child: &Value| owns(child, rest);
    match step {
        Step::Field(name) => children
            .get(&format!("f:{name}"))
            .is_some_and(|child| child.as_object().is_some_and(|it| it.is_empty()) || below(child)),
        Step::Item(keys) => children.iter().any(|(name, child)| {
            let item = name.strip_prefix("k:").map(serde_json::from_str::<Value>);
            let has_keys = |item: Value| keys.iter().all(|(key, value)| item[*key] == *value);
            item.and_then(Result::ok).is_some_and(has_keys) && below(child)
        }),
        Step::Index(_) => children.values().any(below),
    }
}
