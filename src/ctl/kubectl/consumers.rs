//! Pods that were started before their ConfigMap or Secret changed. Many programs read those only once.

use super::clock::When;
use super::text::printable;
use super::timeline::Timeline;
use crate::ctl::outcome::Failure;
use crate::kubernetes::{Location, Object, Selection, manifest, object, resource};
use crate::types::Revision;
use serde_json::Value;
use std::collections::BTreeMap;

/// A line for each workload that uses the object, and has a pod from before `revision`.
pub(super) async fn outdated(
    timeline: &Timeline<'_>,
    used: &Location,
    revision: Revision,
) -> Result<String, Failure> {
    // The fields of a pod that refer to one: volumes, projections, `env` and `envFrom`.
    let references = match used.folder.as_str() {
        "secrets" => ["secret", "secretKeyRef", "secretRef"],
        "configmaps" => ["configMap", "configMapKeyRef", "configMapRef"],
        _ => return Ok(String::new()),
    };
    let before = timeline.available(revision - 1).unwrap_or(revision);
    let pods = Selection::folder("pods").within(&used.namespace);
    let pods = timeline.history_since(&pods, before).await?;
    let mut workloads = BTreeMap::new();
    for location in pods.locations() {
        if let (Some(Ok(then)), Some(pod)) = (pods.at(location, before), pods.latest(location))
            && then.uid() == pod.uid()
            && !manifest::is_finished(&pod)
            && refers(&pod.0["spec"], &references, &used.name)
        {
            let created = object::unix_ms(pod.text("/metadata/creationTimestamp"));
            let oldest = workloads.entry(workload(location, &pod)).or_insert(created);
            *oldest = created.min(*oldest);
        }
    }
    let line = |(workload, created): (String, Option<u64>)| {
        let created = timeline
            .clock
            .text(created.map_or(When::Unknown, When::About));
        let workload = printable(&workload);
        format!("{workload} uses it, and has a pod from before the change (created {created}).\n")
    };
    Ok(workloads.into_iter().map(line).collect())
}

fn refers(value: &Value, references: &[&str], name: &str) -> bool {
    match value {
        Value::Object(fields) => fields.iter().any(|(field, value)| {
            let is_named = value["name"] == name || value["secretName"] == name;
            is_named && references.contains(&field.as_str()) || refers(value, references, name)
        }),
        Value::Array(items) => items.iter().any(|item| refers(item, references, name)),
        _ => false,
    }
}

/// What to restart: the pod's Deployment or other controller, or else the pod.
fn workload(location: &Location, pod: &Object) -> String {
    let mut owners = pod.items("/metadata/ownerReferences").iter();
    let Some(owner) = owners.find(|owner| owner["controller"] == true) else {
        return resource::short(location);
    };
    let [kind, name] = ["kind", "name"].map(|field| owner[field].as_str().unwrap_or_default());
    let hash = format!("-{}", pod.text("/metadata/labels/pod-template-hash"));
    match name.strip_suffix(&hash) {
        Some(deployment) if kind == "ReplicaSet" => format!("deploy/{deployment}"),
        _ => format!("{}/{name}", kind.to_lowercase()),
    }
}
