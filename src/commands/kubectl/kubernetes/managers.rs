//! Which program made a change, and which manages a field, according to `metadata.managedFields`.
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
    /// The time of the write, in milliseconds since 1970, with a resolution of one second. It is set only if the write
    /// changed the time in the `managedFields` entry.
    pub unix_ms: Option<u64>,
}

/// The program that created an object, if no other one has written it yet.
pub fn creator(object: &Object) -> Option<Author> {
    let entries = object.items(ENTRIES).iter();
    let mut entries = entries.filter(|entry| entry["subresource"] != "status");
    let first = entries.next().filter(|_| entries.next().is_none())?;
    Some(author(first, true))
}

/// The program that caused a difference. `is_one_write` is true if the two versions are consecutive.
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

/// The entries of a stored object that matter for its manifest, without their times.
pub fn of(stored: &Object, manifest: &Object) -> Vec<Value> {
    let entries = stored.items(ENTRIES).iter().filter(|entry| {
        entry["subresource"] != "status"
            && (entry["operation"] == "Apply" || owns_any(&entry["fieldsV1"], &manifest.0))
    });
    let mut entries: Vec<_> = entries.cloned().collect();
    for fields in entries.iter_mut().filter_map(Value::as_object_mut) {
        fields.remove("time");
    }
    entries
}

/// Whether the programs in `entries` can continue as before after `manager` has applied the whole manifest.
///
/// A program's next server-side apply removes the fields that it owns and doesn't send, and fails on those that another
/// one owns. So `manager` must not take over even a field without an owner, which isn't always a default value: scaling
/// records no manager if the replicas had none.
pub fn is_enough(manager: &str, entries: &[Value], manifest: &Object) -> bool {
    let owns_everything = |fields: &Value| {
        let mut content = manifest.clone();
        content.remove("", &["apiVersion", "kind", "type"]);
        content.remove("/metadata", &["name", "namespace"]);
        owns_all(fields, &content.0)
    };
    match entries {
        [] => owns_everything(&Value::Null),
        [only] if only["manager"] == manager && only["subresource"].is_null() => {
            only["operation"] != "Apply" || owns_everything(&only["fieldsV1"])
        }
        _ => false,
    }
}

/// Gives the field at a JSON pointer the managers that it has in `now`. An earlier manager that no longer sends the
/// field would otherwise remove it with its next apply.
pub fn carry_over(old: &mut Object, now: &Object, pointer: &str) {
    let path = format!("/fieldsV1{}", pointer.replace('/', "/f:"));
    let identity =
        |entry: &Value| ["manager", "operation", "subresource"].map(|name| entry[name].clone());
    let mut entries: Vec<_> = old.items(ENTRIES).iter().cloned().map(Object).collect();
    for entry in entries
        .iter_mut()
        .filter(|it| it.0.pointer(&path).is_some())
    {
        entry.put(&path, Value::Null);
        // A parent that is left empty would count as owned as a whole.
        let mut child = path.as_str();
        while let Some((parent, _)) = child.rsplit_once('/') {
            if entry.0.pointer(parent).is_some_and(is_whole) {
                entry.put(parent, Value::Null);
            }
            child = parent;
        }
    }
    for present in now.items(ENTRIES) {
        let Some(fields) = present.pointer(&path) else {
            continue;
        };
        let known = entries
            .iter()
            .position(|it| identity(&it.0) == identity(present));
        let index = known.unwrap_or(entries.len());
        if known.is_none() {
            entries.push(Object(present.clone()));
            entries[index].remove("", &["fieldsV1"]);
        }
        entries[index].put(&path, fields.clone());
    }
    let entries = entries.into_iter().map(|it| it.0);
    old.put(
        ENTRIES,
        entries.filter(|it| it["fieldsV1"].is_object()).collect(),
    );
}

fn owns_any(fields: &Value, value: &Value) -> bool {
    let mut children = fields.as_object().into_iter().flatten();
    children.any(|(name, child)| match name.strip_prefix("f:") {
        Some(name) if is_whole(child) => !value[name].is_null(),
        Some(name) => owns_any(child, &value[name]),
        None => name != "." && value.is_array(),
    })
}

/// Whether `fields` owns every field in `value`. A list counts only if it is owned as a whole.
fn owns_all(fields: &Value, value: &Value) -> bool {
    match value {
        Value::Object(values) if !is_whole(fields) => {
            (values.iter()).all(|(name, value)| owns_all(&fields[format!("f:{name}")], value))
        }
        _ => value.is_null() || is_whole(fields),
    }
}

fn is_whole(fields: &Value) -> bool {
    fields.as_object().is_some_and(|it| it.is_empty())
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
            .is_some_and(|child| is_whole(child) || below(child)),
        Step::Item(keys) => children.iter().any(|(name, child)| {
            let item = name.strip_prefix("k:").map(serde_json::from_str::<Value>);
            let has_keys = |item: Value| keys.iter().all(|(key, value)| item[*key] == *value);
            item.and_then(Result::ok).is_some_and(has_keys) && below(child)
        }),
        Step::Index(_) => children.values().any(below),
    }
}
