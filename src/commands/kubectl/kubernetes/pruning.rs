//! What the resources of a CustomResourceDefinition lose if it goes back to an earlier version. The API server drops
//! every field that the schema doesn't name, and can't read a version that the definition doesn't list.

use super::object::Object;
use serde_json::Value;

/// Whether `resource` has data under the definition `now` that it wouldn't have under `old`.
pub fn loses_data(old: &Object, now: &Object, resource: &Object) -> bool {
    let stored = resource.text("/apiVersion").rsplit('/').next();
    let is_stored = |version: &Value| version["name"].as_str() == stored;
    let versions = old.items("/spec/versions");
    let present = now.items("/spec/versions").iter().find(|it| is_stored(it));
    let Some(present) = present.map(schema) else {
        return false;
    };
    // Also check the storage version: without a conversion webhook, the next write stores the same fields in that
    // version.
    let is_converted = old.text("/spec/conversion/strategy") == "Webhook";
    let mut used =
        (versions.iter()).filter(|it| is_stored(it) || !is_converted && it["storage"] == true);
    let prunes = old.0["spec"]["preserveUnknownFields"] != true;
    !versions.iter().any(is_stored)
        || prunes && used.any(|it| drops(schema(it), present, &resource.0, true))
}

fn schema(version: &Value) -> &Value {
    &version["schema"]["openAPIV3Schema"]
}

/// Whether the schema `old` drops a field that the schema `now` keeps. A null schema keeps everything.
fn drops(old: &Value, now: &Value, value: &Value, is_root: bool) -> bool {
    let is_resource = is_root || old["x-kubernetes-embedded-resource"] == true;
    match value {
        Value::Array(items) => items
            .iter()
            .any(|it| drops(&old["items"], &now["items"], it, false)),
        Value::Object(fields) => fields.iter().any(|(name, value)| {
            if is_resource && ["apiVersion", "kind", "metadata"].contains(&name.as_str()) {
                return false;
            }
            below(now, name)
                .is_some_and(|now| below(old, name).is_none_or(|old| drops(old, now, value, false)))
        }),
        _ => false,
    }
}

/// The schema of a field, or `None` if the field is dropped.
fn below<'s>(schema: &'s Value, name: &str) -> Option<&'s Value> {
    let others = &schema["additionalProperties"];
    let keeps_others = schema.is_null()
        || !others.is_null()
        || schema["x-kubernetes-preserve-unknown-fields"] == true;
    schema["properties"]
        .get(name)
        .or(keeps_others.then_some(others))
}
