//! The manifests of a plan, and the commands that apply them.
//!
//! `kubectl apply`, `create` and `replace` all overwrite the last-applied annotation, and the next apply from git would then
//! remove every field that git doesn't have. Only a server-side apply keeps it. That makes one manager own every field, so
//! objects that had other managers get those back with a patch. Text that a server-side apply would damage needs
//! one of the other commands, and a patch for the annotation.

use super::owners;
use super::plan::{Found, Plan, Stage};
use super::text::{note, shell_word};
use super::timeline::Timeline;
use crate::kubernetes::location::DEFINITIONS;
use crate::kubernetes::{Location, Object, Selection, definition, managers, manifest, resource};
use crate::outcome::Failure;
use quorate_base::types::Revision;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The field manager for objects that record none.
const NO_MANAGER: &str = "kubectl-past";
/// Linux limits one argument to 128 KiB.
pub(super) const PATCH_BYTES_MAX: usize = 120 << 10;

type Manifests = BTreeMap<Location, Object>;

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
    add_commands(plan, &manifests);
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
        add_commands(&mut plan, &manifests);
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

/// A custom resource stays in the version in which it was last written, even after its definition stops serving that.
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

fn add_commands(plan: &mut Plan, manifests: &Manifests) {
    let recorded = (plan.objects.iter().zip(manifests.values())).map(|((at, found), manifest)| {
        (at.clone(), managers::of(&found.object, manifest), manifest)
    });
    let recorded: Vec<_> = recorded.collect();
    // The API server rewrites the last-applied annotation for the manager `kubectl`.
    let has_annotation = manifests
        .values()
        .any(|it| manifest::last_applied(it).is_some());
    let mut counts = BTreeMap::<_, u64>::new();
    for (_, entries, _) in &recorded {
        let name = entries.first().and_then(|it| it["manager"].as_str());
        if let Some(name) =
            name.filter(|it| !it.is_empty() && (*it != "kubectl" || !has_annotation))
        {
            *counts.entry(name).or_default() += 1;
        }
    }
    let manager = counts.into_iter().max_by_key(|it| it.1);
    let manager = manager.map_or(NO_MANAGER, |it| it.0);
    let method = Method::of(plan, manifests);
    for (location, entries, manifest) in &recorded {
        let changes_annotation = match method {
            Method::ServerSide => false,
            Method::Create => manifest::last_applied(manifest).is_some(),
            Method::PlainApply => true,
        };
        if changes_annotation {
            give_back_annotation(plan, location, manifest);
        }
        let loses_apply =
            method != Method::ServerSide && entries.iter().any(|it| it["operation"] == "Apply");
        let found = plan.objects.get(location).filter(|it| it.exists);
        let now = found.and_then(|it| it.now.as_ref());
        let has_others = now.is_some_and(|now| managers::of(now, manifest) != *entries);
        let is_settled = entries.is_empty() && manager == NO_MANAGER;
        let is_enough = is_settled || managers::is_enough(manager, entries, manifest);
        if has_others || changes_annotation || loses_apply || !is_enough {
            give_back(plan, location, entries);
        }
    }
    let manager = shell_word(manager);
    let command = method.command();
    let apply = format!("kubectl {command} --field-manager={manager} -f FILE");
    let mut last = apply.clone();
    let definitions = manifests.keys().filter(|it| it.folder == DEFINITIONS);
    let definitions: Vec<_> = definitions.map(|it| shell_word(&it.name)).collect();
    if !definitions.is_empty() && manifests.values().any(|it| it.built_in_kind().is_empty()) {
        let names = definitions.join(" ");
        let wait = format!("kubectl wait --for=condition=Established --timeout=10m crd {names}");
        plan.run(
            Stage::Apply,
            format!("{apply}    # errors about custom resources are expected"),
        );
        plan.run(Stage::Apply, wait);
        if method == Method::Create {
            last += "    # errors about existing objects are expected";
        }
    }
    plan.run(Stage::Apply, last);
}

/// The kubectl command that sends the manifests.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Method {
    ServerSide,
    /// Unlike a client-side apply, this also works for objects that are too large for an annotation.
    Create,
    PlainApply,
}

impl Method {
    fn of(plan: &Plan, manifests: &Manifests) -> Self {
        if manifests.values().all(manifest::survives_server_side_apply) {
            Self::ServerSide
        } else if plan.objects.values().any(|it| it.exists) {
            Self::PlainApply
        } else {
            Self::Create
        }
    }

    fn command(self) -> &'static str {
        match self {
            Self::ServerSide => "apply --server-side --force-conflicts",
            Self::Create => "create",
            Self::PlainApply => "apply",
        }
    }
}

/// Adds the command that sets or removes an object's last-applied annotation.
fn give_back_annotation(plan: &mut Plan, location: &Location, manifest: &Object) {
    let annotations = json!({manifest::LAST_APPLIED: manifest::last_applied(manifest)});
    let patch = ascii_json(&json!({"metadata": {"annotations": annotations}}));
    if manifest.built_in_kind() == "Secret" && manifest::last_applied(manifest).is_some() {
        let text = "gets a new last-applied annotation, because a command would show its values. The next apply may remove fields.";
        plan.warn(location, text);
    } else if patch.len() > PATCH_BYTES_MAX {
        let text = "gets a new last-applied annotation, because its own is too long for a command. The next apply may remove fields.";
        plan.warn(location, text);
    } else {
        plan.patch(Stage::Link, location, shell_word(&patch));
    }
}

/// JSON that a terminal shows, and a user copies, without changing it.
fn ascii_json(value: &Value) -> String {
    let escaped = |unit: u16| match u8::try_from(unit) {
        Ok(byte @ ..0x7f) => char::from(byte).to_string(),
        _ => format!("\\u{unit:04x}"),
    };
    value.to_string().encode_utf16().map(escaped).collect()
}

/// Adds the command that sets an object's `managedFields`.
pub(super) fn give_back(plan: &mut Plan, location: &Location, entries: &[Value]) {
    // The API server ignores an empty list, and clears the field for a list with one empty entry.
    let entries = if entries.is_empty() {
        json!([{}])
    } else {
        json!(entries)
    };
    let patch = ascii_json(&json!({"metadata": {"managedFields": entries}}));
    if patch.len() > PATCH_BYTES_MAX {
        let text = "has too many fields to give back to their managers. The next server-side apply may report conflicts.";
        plan.warn(location, text);
    } else {
        plan.patch(Stage::Managers, location, shell_word(&patch));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The commands for one object that `kubectl apply` had written.
    fn commands(kind: &str, text: &str, exists: bool) -> Vec<String> {
        let annotations = json!({manifest::LAST_APPLIED: text});
        let metadata = json!({"name": "a", "annotations": annotations});
        let object = Object(json!({"apiVersion": "v1", "kind": kind, "metadata": metadata}));
        let location = Location::new("configmaps", "shop", "a");
        let mut found = Found::new(object.clone(), 1);
        found.exists = exists;
        let mut plan = Plan::default();
        plan.objects.insert(location.clone(), found);
        add_commands(&mut plan, &Manifests::from([(location, object)]));
        plan.commands()
    }

    #[test]
    fn commands_never_contain_the_annotation_of_a_secret() {
        let commands = commands("Secret", "hunter2\u{85}", false).concat();
        assert!(commands.starts_with("kubectl create"), "{commands}");
        assert!(!commands.contains("hunter2"), "{commands}");
    }

    #[test]
    fn text_that_yaml_would_damage_avoids_the_server_side_apply() {
        for text in ["é", "\u{1b}", "\u{2028}"] {
            let commands = commands("ConfigMap", text, false);
            assert!(commands[0].starts_with("kubectl apply --server-side"));
        }
        for (text, escaped) in [
            ("\u{7f}", r#""\u007f""#),
            ("\u{85}😀", r#""\u0085\ud83d\ude00""#),
            ("\u{ffff}", r#""\uffff""#),
        ] {
            for (exists, command) in [(false, "create"), (true, "apply")] {
                let commands = commands("ConfigMap", text, exists);
                let expected = format!("kubectl {command} --field-manager=kubectl-past -f FILE");
                assert_eq!(commands[0], expected);
                assert!(commands[1].contains(escaped), "{commands:?}");
                assert!(commands[2].contains("managedFields"), "{commands:?}");
            }
        }
    }
}
