//! CustomResourceDefinitions are stored as `v1beta1`, which no API server has served since Kubernetes 1.22.

use super::object::Object;
use serde_json::{Map, Value, json};

/// The fields that `v1beta1` stores only once if they are the same for all versions. Each pair has the field's name in
/// `v1beta1`, and its name in an entry of `v1`'s version list.
const SHARED: [(&str, &str); 4] = [
    ("validation", "schema"),
    ("subresources", "subresources"),
    ("additionalPrinterColumns", "additionalPrinterColumns"),
    ("selectableFields", "selectableFields"),
];

/// Converts a definition to `v1`, and leaves other objects as they are.
pub fn convert_to_served(object: &mut Object) {
    if object.text("/apiVersion") != "apiextensions.k8s.io/v1beta1" {
        return;
    }
    object.set("", "apiVersion", "apiextensions.k8s.io/v1");
    let Some(Value::Object(spec)) = object.0.get_mut("spec") else {
        return;
    };
    spec.remove("version");
    if spec.get("preserveUnknownFields") == Some(&Value::Bool(false)) {
        spec.remove("preserveUnknownFields");
    }
    let shared = SHARED.map(|(stored, served)| Some((served, spec.remove(stored)?)));
    for version in maps_in(spec.get_mut("versions")) {
        for (name, value) in shared.iter().flatten() {
            version.insert((*name).to_owned(), value.clone());
        }
        for column in maps_in(version.get_mut("additionalPrinterColumns")) {
            let path = column.remove("JSONPath");
            column.extend(path.map(|path| ("jsonPath".to_owned(), path)));
        }
    }
    if let Some(Value::Object(conversion)) = spec.get_mut("conversion")
        && let Some(client) = conversion.remove("webhookClientConfig")
    {
        let versions = conversion.remove("conversionReviewVersions");
        let webhook = json!({"clientConfig": client, "conversionReviewVersions": versions});
        conversion.insert("webhook".to_owned(), webhook);
    }
}

/// The `apiVersion` to use for a custom resource, if its definition no longer serves the one that it has.
pub fn version_instead_of(definition: &Object, api_version: &str) -> Option<String> {
    let (group, version) = api_version.split_once('/')?;
    let served = definition.items("/spec/versions").iter();
    let served = served.filter(|it| it["served"] == true);
    let best = served.max_by_key(|it| (it["name"] == version, it["storage"] == true))?;
    let name = best["name"].as_str().filter(|it| *it != version)?;
    Some(format!("{group}/{name}"))
}

/// The JSON pointer to a custom resource's replica count, if its definition names one.
pub fn replicas_pointer(definition: &Object, api_version: &str) -> Option<String> {
    let (_, name) = api_version.split_once('/')?;
    let version = definition
        .items("/spec/versions")
        .iter()
        .find(|it| it["name"] == name)?;
    let path = version["subresources"]["scale"]["specReplicasPath"].as_str()?;
    Some(path.replace('.', "/"))
}

/// The items of a list that are maps.
pub(super) fn maps_in(list: Option<&mut Value>) -> impl Iterator<Item = &mut Map<String, Value>> {
    let items = list.and_then(Value::as_array_mut).into_iter().flatten();
    items.filter_map(Value::as_object_mut)
}
