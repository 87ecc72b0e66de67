//! What would make the apply fail, or succeed with the wrong result.

use super::apply::PATCH_BYTES_MAX;
use super::plan::{Found, Plan, Stage};
use super::text::{arguments, shell_word};
use super::timeline::Timeline;
use crate::kubernetes::difference::{self, Difference, Step};
use crate::kubernetes::manifest::{self, CLAIMS, VOLUMES};
use crate::kubernetes::{Location, Object, Selection, resource};
use quorate_ctl::outcome::Failure;
use serde_json::{Value, json};
use std::collections::BTreeMap;

const SERVICES: &str = "services/specs";
const WEBHOOKS: [&str; 2] = [
    "mutatingwebhookconfigurations",
    "validatingwebhookconfigurations",
];

pub(super) async fn clear(timeline: &Timeline<'_>, plan: &mut Plan) -> Result<(), Failure> {
    for location in plan.objects.keys().cloned().collect::<Vec<_>>() {
        wait_for_deletion(plan, &location, timeline.is_live);
        if timeline.is_live && ![CLAIMS, VOLUMES].contains(&location.folder.as_str()) {
            overwrite(plan, &location);
        }
        if location.folder == CLAIMS {
            keep_size(plan, &location);
        }
    }
    if plan.objects.keys().any(|it| it.folder == SERVICES) {
        warn_of_taken_addresses(timeline, plan).await?;
        warn_of_webhooks(timeline, plan).await?;
    }
    Ok(())
}

/// Handles an object that is still terminating. Applying such an object succeeds, but doesn't stop its deletion.
fn wait_for_deletion(plan: &mut Plan, location: &Location, is_live: bool) {
    let found = plan.objects.get(location).filter(|it| it.is_terminating);
    let Some(found) = found.filter(|_| !plan.is_swept(location)) else {
        return;
    };
    let finalizers = found
        .now
        .iter()
        .flat_map(|it| it.items("/metadata/finalizers"));
    let finalizers = finalizers
        .filter_map(Value::as_str)
        .collect::<Vec<_>>()
        .join(", ");
    let conditions = found.now.as_ref().map(|it| it.items("/status/conditions"));
    let blocked = conditions
        .unwrap_or_default()
        .iter()
        .find(|it| it["type"] == "NamespaceFinalizersRemaining" && it["status"] == "True");
    if let Some(message) = blocked
        .and_then(|it| it["message"].as_str())
        .filter(|_| is_live)
    {
        let text = format!("can't come back until its deletion finishes. {message}.");
        plan.warn(location, &text);
    }
    if !is_live {
        let text = "was still being deleted when the snapshot was taken. Wait until it is gone, or add --live.";
        return plan.warn(location, text);
    }
    if !finalizers.is_empty() && ![CLAIMS, VOLUMES].contains(&location.folder.as_str()) {
        let text =
            format!("can't come back until its deletion finishes, which waits for {finalizers}.");
        plan.warn(location, &text);
    }
    let wait = format!(
        "kubectl wait --for=delete {} --timeout=10m",
        arguments(location)
    );
    plan.run(Stage::Wait, wait);
}

/// Keeps the current size of a resized claim, because Kubernetes doesn't shrink claims.
fn keep_size(plan: &mut Plan, claim: &Location) {
    let size = |it: &Object| it.text("/spec/resources/requests/storage").to_owned();
    if let Some(found) = plan
        .objects
        .get_mut(claim)
        .filter(|it| it.exists && !it.is_replaced())
        && let Some(now) = found.now.as_ref().map(size)
        && now != size(&found.object)
    {
        found
            .object
            .set("/spec/resources/requests", "storage", now.as_str());
        plan.warn(claim, &format!("was resized, and keeps its size of {now}."));
    }
}

/// Prepares an existing object for its earlier version.
fn overwrite(plan: &mut Plan, location: &Location) {
    let Some(
        found @ Found {
            now: Some(now),
            exists: true,
            ..
        },
    ) = plan.objects.get(location)
    else {
        return;
    };
    if plan.deleted.contains(location) {
        return;
    }
    let old = manifest::of(found.object.clone());
    let patch = without_additions(&old, &manifest::of(now.clone()));
    match patch.map(|it| it.to_string()) {
        Some(patch) if patch.len() > PATCH_BYTES_MAX => {
            plan.warn(location, "may keep fields that were added later.");
        }
        Some(patch) => plan.patch(Stage::Prepare, location, shell_word(&patch)),
        None => {}
    }
}

/// A merge patch that removes the fields that were added since `old`, because an apply leaves those of other managers.
/// It also undoes the other changes to the spec, which could be invalid without the removed fields.
fn without_additions(old: &Object, now: &Object) -> Option<Value> {
    let mut differences = difference::between(old, now);
    let is_added = |it: &Difference| it.old.is_null() && it.name(1) != "finalizers";
    if !differences.iter().any(is_added) {
        return None;
    }
    differences.retain(|it| is_added(it) || it.name(0) == "spec");
    let mut patch = json!({});
    for difference in differences {
        // A merge patch replaces a list as a whole.
        let (mut target, mut value) = (&mut patch, &old.0);
        for step in &difference.path {
            match step {
                // Remove an added block as a whole, because an empty block is often invalid. Remove annotations one by
                // one, because some belong to Kubernetes.
                _ if value.is_null() && difference.name(0) != "metadata" => break,
                Step::Field(name) if target.is_object() || target.is_null() => {
                    (target, value) = (&mut target[name.as_str()], &value[name.as_str()]);
                }
                _ => break,
            }
        }
        *target = value.clone();
    }
    Some(patch)
}

async fn warn_of_taken_addresses(timeline: &Timeline<'_>, plan: &mut Plan) -> Result<(), Failure> {
    let addresses = |service: &Object| {
        let ports = service
            .items("/spec/ports")
            .iter()
            .map(|it| &it["nodePort"]);
        let ports = ports
            .filter(|it| it.is_number())
            .map(|it| format!("node port {it}"));
        let address = Some(service.text("/spec/clusterIP")).filter(|it| !["", "None"].contains(it));
        ports
            .chain(address.map(|it| format!("cluster IP {it}")))
            .collect::<Vec<_>>()
    };
    let mut wanted = BTreeMap::<String, Location>::new();
    for (location, found) in plan.objects.iter().filter(|it| it.0.folder == SERVICES) {
        let own = addresses(&manifest::of(found.object.clone())).into_iter();
        wanted.extend(own.map(|address| (address, location.clone())));
    }
    if wanted.is_empty() {
        return Ok(());
    }
    let services = Selection::folder(SERVICES);
    let services = timeline.history_since(&services, timeline.newest()).await?;
    for other in services.locations() {
        for address in services.current(other).iter().flatten().flat_map(addresses) {
            if let Some(location) = wanted.get(&address).filter(|it| *it != other) {
                let text = format!("is rejected while {} has its {address}.", arguments(other));
                plan.warn(location, &text);
            }
        }
    }
    Ok(())
}

/// A webhook whose server is among the restored objects rejects requests until that server runs.
async fn warn_of_webhooks(timeline: &Timeline<'_>, plan: &mut Plan) -> Result<(), Failure> {
    let restored = plan
        .objects
        .iter()
        .filter(|it| WEBHOOKS.contains(&it.0.folder.as_str()));
    let mut configurations: Vec<_> = restored
        .map(|(at, it)| (at.clone(), it.object.clone()))
        .collect();
    for folder in WEBHOOKS {
        let history = timeline
            .history_since(&Selection::folder(folder), timeline.newest())
            .await?;
        let readable = |it: &Location| Some((it.clone(), history.current(it)?.ok()?));
        configurations.extend(history.locations().filter_map(readable));
    }
    for (location, configuration) in configurations {
        let webhooks = configuration.items("/webhooks").iter();
        for webhook in webhooks.filter(|it| it["failurePolicy"] != "Ignore") {
            let part = |name: &str| {
                webhook["clientConfig"]["service"][name]
                    .as_str()
                    .unwrap_or_default()
            };
            let service = Location::new(SERVICES, part("namespace"), part("name"));
            if plan
                .objects
                .get(&service)
                .is_some_and(|it| !it.exists || !timeline.is_live)
            {
                let text = format!(
                    "serves {}. If kubectl fails to call that webhook, wait until its pods are ready, then apply again and continue from there.",
                    resource::short(&location)
                );
                plan.warn(&service, &text);
            }
        }
    }
    Ok(())
}
