//! The manifests of a plan, and how they will differ from the original objects.

use super::apply::{Manifests, add_commands};
use super::owners;
use super::plan::{Found, Plan};
use super::text::note;
use super::timeline::Timeline;
use crate::kubernetes::location::DEFINITIONS;
use crate::kubernetes::{Location, Object, Selection, definition, manifest, resource};
use quorate_base::types::Revision;
use quorate_ctl::outcome::Failure;
use serde_json::Value;
use std::collections::BTreeMap;

/// The manifests for `restore`, in the order to apply them.
pub(super) async fn restored(
    timeline: &Timeline<'_>,
    plan: &mut Plan,
) -> Result<Vec<Object>, Failure> {
    let mut manifests = prepare(timeline, plan).await?;
    for (location, manifest) in &mut manifests {
        if manifest::remove_duplicates(manifest) {
            let text = "lists a variable, port or name twice, which a server-side apply rejects. Only the last one is kept.";
            plan.warn(location, text);
        }
        if manifest.has_unknown_fields() {
            timeline.mark_incomplete(
                location,
                &"stored with fields that this version doesn't know",
            );
            let text = "has fields that this version doesn't know, and kubectl rejects them. Look for \"unknown field\".";
            plan.warn(location, text);
        }
        warn_of_differences(plan, location, manifest);
    }
    add_commands(plan, &mut manifests);
    let mut manifests: Vec<_> = manifests.into_values().collect();
    manifests.sort_by_key(manifest::rank);
    Ok(manifests)
}

/// The manifests for `get`, in the given order. With `advises`, also says how to apply them.
pub(super) async fn shown(
    timeline: &Timeline<'_>,
    found: Vec<(Location, Object, Revision)>,
    advises: bool,
) -> Result<Vec<Object>, Failure> {
    let (mut plan, mut order) = (Plan::default(), Vec::new());
    for (location, object, revision) in found {
        order.push(location.clone());
        plan.objects.insert(location, Found::new(object, revision));
    }
    let mut manifests = prepare(timeline, &mut plan).await?;
    plan.print_warnings();
    if !plan.commands().is_empty() {
        note(
            "! Owner references are left out unless the running etcd shows that the owner still has that UID.",
        );
    }
    if advises && !manifests.is_empty() {
        add_commands(&mut plan, &mut manifests.clone());
        let needs_more = |it: &Object| {
            it.built_in_kind().starts_with("PersistentVolume")
                || manifest::remove_duplicates(&mut it.clone())
                || !manifest::survives_server_side_apply(it)
        };
        match &plan.commands()[..] {
            [only] if !manifests.values().any(needs_more) => {
                note(&format!("To apply this, save it as FILE and run: {only}"));
            }
            _ => note(
                "To apply this, use `restore` instead of `get`. It lists the commands that keep managers, owners and disks.",
            ),
        }
    }
    Ok(order.iter().filter_map(|it| manifests.remove(it)).collect())
}

async fn prepare(timeline: &Timeline<'_>, plan: &mut Plan) -> Result<Manifests, Failure> {
    owners::link(timeline, plan).await?;
    use_served_versions(timeline, plan).await?;
    let manifest = |found: &Found| {
        let mut manifest = manifest::of(found.object.clone());
        if !found.owners.is_empty() {
            manifest.set("/metadata", "ownerReferences", found.owners.clone());
        }
        manifest
    };
    let objects = plan.objects.iter();
    Ok(objects.map(|(at, it)| (at.clone(), manifest(it))).collect())
}

/// Switches custom resources to an API version that is still served. A resource stays stored in the version in which it
/// was last written, even after its definition stops serving that version.
async fn use_served_versions(timeline: &Timeline<'_>, plan: &mut Plan) -> Result<(), Failure> {
    let mut custom = BTreeMap::<_, Vec<_>>::new();
    for (location, found) in &plan.objects {
        if found.object.built_in_kind().is_empty() {
            let definition = Location::new(DEFINITIONS, "", &resource::plural(&location.folder));
            let stored = found.object.text("/apiVersion").to_owned();
            custom
                .entry(definition)
                .or_default()
                .push((location.clone(), stored));
        }
    }
    if custom.is_empty() {
        return Ok(());
    }
    let definitions = Selection::folder(DEFINITIONS);
    let definitions = timeline
        .history_since(&definitions, timeline.newest())
        .await?;
    for (location, objects) in custom {
        let restored = plan.objects.get(&location).map(|it| Ok(it.object.clone()));
        let definition = match restored.or_else(|| definitions.current(&location)) {
            Some(Ok(definition)) => definition,
            Some(Err(why)) => {
                plan.warn(
                    &location,
                    &format!("is {why}, so its served versions are unknown."),
                );
                continue;
            }
            None => continue,
        };
        for (location, stored) in objects {
            let Some(served) = definition::version_instead_of(&definition, &stored) else {
                continue;
            };
            let text = if definition.text("/spec/conversion/strategy") == "Webhook" {
                format!(
                    "is stored as {stored}, which is no longer served. Convert it to {served} by hand, or kubectl rejects it."
                )
            } else {
                if let Some(found) = plan.objects.get_mut(&location) {
                    found.object.set("", "apiVersion", served.as_str());
                }
                format!("is printed as {served}, because {stored} is no longer served.")
            };
            plan.warn(&location, &text);
        }
    }
    Ok(())
}

/// Adds warnings about the ways in which the restored object will differ from the original.
fn warn_of_differences(plan: &mut Plan, location: &Location, manifest: &Object) {
    let Some(found) = plan.objects.get(location) else {
        return;
    };
    let (kind, is_new) = (manifest.built_in_kind(), !found.exists);
    let has_port = |service: &Object, port: &Value| {
        service
            .items("/spec/ports")
            .iter()
            .any(|it| it["nodePort"] == *port)
    };
    let mut ports = found
        .object
        .items("/spec/ports")
        .iter()
        .map(|it| &it["nodePort"]);
    let loses_port = ports.any(|port| {
        port.is_number()
            && !found
                .now
                .iter()
                .chain([manifest])
                .any(|it| has_port(it, port))
    });
    let address = "/spec/clusterIP";
    if kind == "Service" && is_new && found.object.text(address) != manifest.text(address) {
        let after =
            ", because Kubernetes had assigned the old one. Assigned node ports change too.";
        plan.list("! There is a new cluster IP for ", location, after);
    } else if kind == "Service" && loses_port {
        let text = "gets another node port, because Kubernetes had assigned the old one.";
        plan.warn(location, text);
    }
    if kind == "Service" && is_new && manifest.text("/spec/type") == "LoadBalancer" {
        plan.warn(
            location,
            "gets a new load balancer, usually with a different address.",
        );
    }
    if manifest::is_token(manifest) {
        plan.warn(
            location,
            "gets a new token. Copies of the old one stop working.",
        );
    }
    if manifest::is_uninstalled(manifest) {
        let text = "says that its Helm release is uninstalled. To get the release back, use --release, or an older snapshot.";
        plan.warn(location, text);
    }
    // Kubernetes keeps storing a kind in its beta API version for one release after the kind becomes stable.
    let version = manifest.text("/apiVersion");
    if !kind.is_empty() && (version.contains("alpha") || version.contains("beta")) {
        let text =
            format!("is stored as {version}. If kubectl rejects that, change its apiVersion.");
        plan.warn(location, &text);
    }
}
