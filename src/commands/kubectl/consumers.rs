//! The workloads that use a ConfigMap, a Secret or a claim.

use super::apply;
use super::clock::When;
use super::plan::{Plan, Stage};
use super::text::{arguments, printable, shell_word};
use super::timeline::Timeline;
use crate::kubernetes::{Location, Object, Selection, managers, manifest, object, resource};
use quorate_base::types::Revision;
use quorate_ctl::outcome::Failure;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Returns one output line for each workload that uses the object and has a pod that was created before `revision`.
/// Many programs read a ConfigMap or Secret only once.
pub(super) async fn outdated(
    timeline: &Timeline<'_>,
    used: &Location,
    revision: Revision,
) -> Result<String, Failure> {
    // The pod fields that can refer to a ConfigMap or Secret: volumes, projections, `env` and `envFrom`.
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
        let versions = (pods.at(location, before), pods.current(location));
        if let (Some(Err(why)), Some(_)) | (Some(_), Some(Err(why))) = &versions {
            pods.mark_incomplete(location, why);
        }
        if let (Some(Ok(then)), Some(Ok(pod))) = versions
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

/// Adds the commands that stop the pods of these claims, and start them again after the apply.
///
/// A claim isn't deleted while a pod uses it, and a running StatefulSet would create a deleted claim again at once.
pub(super) async fn stop(
    timeline: &Timeline<'_>,
    plan: &mut Plan,
    claims: &[&Location],
) -> Result<(), Failure> {
    let mut namespaces = BTreeMap::<_, Vec<_>>::new();
    for claim in claims {
        namespaces
            .entry(claim.namespace.as_str())
            .or_default()
            .push(*claim);
    }
    for (namespace, claims) in namespaces {
        let mut stopped = Vec::new();
        for folder in ["deployments", "statefulsets", "pods"] {
            let selection = Selection::folder(folder).within(namespace);
            let history = timeline
                .history_since(&selection, timeline.newest())
                .await?;
            for location in history.locations() {
                let object = match history.current(location) {
                    Some(Ok(object)) if !object.is_terminating() => object,
                    Some(Err(why)) => {
                        history.mark_incomplete(location, &why);
                        continue;
                    }
                    _ => continue,
                };
                let Some(claim) = claims.iter().find(|it| uses(&object, &it.name)) else {
                    continue;
                };
                if folder != "pods" {
                    stopped.push(resource::short(location).replace("sts/", "statefulset/"));
                    scale_down(plan, location, &object);
                    continue;
                }
                let user = workload(location, &object);
                if !stopped.contains(&user) {
                    plan.warn(
                        claim,
                        &format!("can't be deleted while {user} uses it, so stop that first."),
                    );
                }
            }
        }
    }
    Ok(())
}

/// Whether a pod, or the pods of a workload, use a claim.
fn uses(object: &Object, claim: &str) -> bool {
    let volumes = object.items("/spec/volumes").iter();
    let mut volumes = volumes.chain(object.items("/spec/template/spec/volumes"));
    let is_made_from = |template: &Value| {
        let template = template["metadata"]["name"].as_str().unwrap_or_default();
        let ordinal = claim.strip_prefix(&format!("{template}-{}-", object.text("/metadata/name")));
        ordinal.is_some_and(|it| it.parse::<u32>().is_ok())
    };
    volumes.any(|it| it["persistentVolumeClaim"]["claimName"] == claim)
        || object
            .items("/spec/volumeClaimTemplates")
            .iter()
            .any(is_made_from)
}

fn scale_down(plan: &mut Plan, location: &Location, workload: &Object) {
    let replicas = workload.0["spec"]["replicas"].as_u64().unwrap_or(1);
    if replicas == 0 {
        return;
    }
    if workload.owners().any(|it| it.is_controller) {
        plan.warn(
            location,
            "has a controller that may scale it up again, so pause that first.",
        );
    }
    let object = arguments(location);
    let scale = |replicas: u64, policy: &str| {
        match workload.text("/spec/persistentVolumeClaimRetentionPolicy/whenScaled") {
            // With this policy, scaling the StatefulSet down would delete all of its claims, so patch the policy too.
            "Delete" => {
                let spec = json!({"replicas": replicas, "persistentVolumeClaimRetentionPolicy": {"whenScaled": policy}});
                format!(
                    "kubectl patch {object} -p {}",
                    shell_word(&json!({"spec": spec}).to_string())
                )
            }
            _ => format!("kubectl scale {object} --replicas={replicas}"),
        }
    };
    plan.run(Stage::Stop, scale(0, "Retain"));
    // A workload that is among the manifests needs no start command, because the apply scales it up again.
    if !plan.objects.contains_key(location) {
        plan.run(Stage::Start, scale(replicas, "Delete"));
        let entries = managers::of(workload, &manifest::of(workload.clone()));
        apply::give_back(plan, location, &entries);
    }
}
