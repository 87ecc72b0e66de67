//! An object as JSON, and what its metadata says.

use super::protobuf::UNKNOWN;
use chrono::DateTime;
use serde_json::{Map, Value};

/// The placeholder for a secret value. It is not valid base64, so the API server rejects a manifest that contains it.
const HIDDEN: &str = "(hidden)";

#[derive(Clone, Debug, PartialEq)]
pub struct Object(pub Value);

/// An entry of `ownerReferences`.
pub struct Owner<'o> {
    pub uid: &'o str,
    /// Whether the owner creates the object again if it is missing.
    pub is_controller: bool,
}

impl Object {
    /// The string at a JSON pointer, or an empty one.
    pub fn text(&self, pointer: &str) -> &str {
        let value = self.0.pointer(pointer);
        value.and_then(Value::as_str).unwrap_or_default()
    }

    /// The list at a JSON pointer, or an empty one.
    pub fn items(&self, pointer: &str) -> &[Value] {
        let value = self.0.pointer(pointer);
        value.and_then(Value::as_array).map_or(&[], Vec::as_slice)
    }

    /// Removes fields from the map at a JSON pointer.
    pub fn remove(&mut self, pointer: &str, names: &[&str]) {
        if let Some(Value::Object(fields)) = self.0.pointer_mut(pointer) {
            fields.retain(|name, _| !names.contains(&name.as_str()));
        }
    }

    /// Sets a field of the map at a JSON pointer, if that map exists.
    pub fn set(&mut self, pointer: &str, name: &str, value: impl Into<Value>) {
        if let Some(Value::Object(fields)) = self.0.pointer_mut(pointer) {
            fields.insert(name.to_owned(), value.into());
        }
    }

    /// Sets the value at a JSON pointer, and creates the maps that lead to it. Null removes the field.
    pub fn put(&mut self, pointer: &str, value: Value) {
        let Some((parent, name)) = pointer.rsplit_once('/') else {
            return;
        };
        if value.is_null() {
            return self.remove(parent, &[name]);
        }
        if self.0.pointer(parent).is_none_or(Value::is_null) {
            self.put(parent, Value::Object(Map::new()));
        }
        self.set(parent, name, value);
    }

    /// The object's kind if it is built in, or else an empty string. A custom resource doesn't count, even if its kind
    /// has the same name as a built-in one.
    pub fn built_in_kind(&self) -> &str {
        let kind = self.text("/kind");
        match super::schema::message(self.text("/apiVersion"), kind) {
            Some(_) => kind,
            None => "",
        }
    }

    pub fn uid(&self) -> &str {
        self.text("/metadata/uid")
    }

    /// Whether its deletion was requested, and waits for finalizers or a grace period.
    pub fn is_terminating(&self) -> bool {
        !self.text("/metadata/deletionTimestamp").is_empty()
    }

    pub fn owners(&self) -> impl Iterator<Item = Owner<'_>> {
        let references = self.items("/metadata/ownerReferences").iter();
        references.map(|reference| Owner {
            uid: reference["uid"].as_str().unwrap_or_default(),
            is_controller: reference["controller"] == true,
        })
    }

    pub fn has_unknown_fields(&self) -> bool {
        fn has(value: &Value) -> bool {
            match value {
                Value::Object(fields) => fields
                    .iter()
                    .any(|(name, value)| name.starts_with(UNKNOWN) || has(value)),
                Value::Array(items) => items.iter().any(has),
                _ => false,
            }
        }
        has(&self.0)
    }

    pub fn is_secret(&self) -> bool {
        self.built_in_kind() == "Secret"
    }

    /// Whether a Secret's field holds secret data, given the first two segments of its path. Annotations count as
    /// secret, because deployment tools copy the whole object into them.
    pub fn is_secret_field(first: &str, second: &str) -> bool {
        match first {
            "apiVersion" | "kind" | "type" | "immutable" => false,
            "metadata" => second == "annotations",
            _ => true,
        }
    }

    /// Hides the values of a Secret, but not their names.
    pub fn hide_secrets(&mut self) {
        fn hide(value: &mut Value) {
            match value {
                Value::Object(fields) => fields.values_mut().for_each(hide),
                other => *other = HIDDEN.into(),
            }
        }
        let is_secret = self.is_secret();
        let fields = self.0.as_object_mut().filter(|_| is_secret);
        for (name, value) in fields.into_iter().flatten() {
            if Self::is_secret_field(name, "") {
                hide(value);
            } else if let Some(annotations) = value.get_mut("annotations") {
                hide(annotations);
            }
        }
    }
}

/// A timestamp in milliseconds since 1970.
pub fn unix_ms(timestamp: &str) -> Option<u64> {
    let time = DateTime::parse_from_rfc3339(timestamp).ok()?;
    time.timestamp_millis().try_into().ok()
}
