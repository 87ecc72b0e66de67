//! The commands that apply a plan's manifests.
//!
//! `kubectl apply`, `create` and `replace` all overwrite the last-applied annotation, and the next apply from git would
//! then remove every field that git doesn't have. Only a server-side apply keeps the annotation. But a server-side
//! apply makes one manager own every field, so objects that had other managers get those back with a patch. An object
//! with text that a server-side apply would damage needs one of the other commands, and a patch for the annotation.

use super::plan::{Plan, Stage};
use super::text::shell_word;
use crate::kubernetes::location::DEFINITIONS;
use crate::kubernetes::{Location, Object, managers, manifest};
use serde_json::{Value, json};
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

/// The field manager for objects that record none.
const NO_MANAGER: &str = "kubectl-past";
/// A temporary label, because kubectl has no other way to select a part of a file.
const BATCH_LABEL: &str = "kubectl-past/batch";
/// Linux limits one argument to 128 KiB.
pub(super) const PATCH_BYTES_MAX: usize = 120 << 10;

pub(super) type Manifests = BTreeMap<Location, Object>;

pub(super) fn add_commands(plan: &mut Plan, manifests: &mut Manifests) {
    let recorded = (plan.objects.iter().zip(manifests.values())).map(|((at, found), manifest)| {
        (at.clone(), managers::of(&found.object, manifest), manifest)
    });
    let recorded: Vec<_> = recorded.collect();
    // Don't choose the manager `kubectl` if there is a last-applied annotation, because the API server would rewrite
    // it.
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
    let batches = Batch::of_each(plan, manifests);
    let methods = Method::of_each(plan, manifests, &batches);
    for ((location, entries, manifest), batch) in recorded.iter().zip(&batches) {
        let method = methods[batch];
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
    add_applies(plan, manifests, &methods, manager);
    for ((location, manifest), batch) in manifests.iter_mut().zip(batches) {
        if let Some(label) = batch.label().filter(|_| methods.len() > 1) {
            if !manifest.0["metadata"]["labels"].is_object() {
                manifest.set("/metadata", "labels", json!({}));
            }
            manifest.set("/metadata/labels", BATCH_LABEL, label);
            let patch = json!({"metadata": {"labels": {BATCH_LABEL: null}}});
            plan.patch(Stage::Link, location, shell_word(&patch.to_string()));
        }
    }
}

fn add_applies(
    plan: &mut Plan,
    manifests: &Manifests,
    methods: &BTreeMap<Batch, Method>,
    manager: &str,
) {
    let manager = shell_word(manager);
    let apply = |batch: Batch| {
        let command = methods.get(&batch)?.command();
        let selector = match batch.label() {
            _ if methods.len() == 1 => String::new(),
            Some(label) => format!(" -l {BATCH_LABEL}={label}"),
            None => format!(" -l '!{BATCH_LABEL}'"),
        };
        Some(format!(
            "kubectl {command} --field-manager={manager}{selector} -f FILE"
        ))
    };
    let mut commands: Vec<_> = [Batch::First, Batch::Main]
        .into_iter()
        .filter_map(apply)
        .collect();
    let definitions = manifests.keys().filter(|it| it.folder == DEFINITIONS);
    let definitions: Vec<_> = definitions.map(|it| shell_word(&it.name)).collect();
    if !definitions.is_empty() && manifests.values().any(|it| it.built_in_kind().is_empty()) {
        for command in &mut commands {
            *command += "    # errors about custom resources are expected";
        }
        let names = definitions.join(" ");
        commands.push(format!(
            "kubectl wait --for=condition=Established --timeout=10m crd {names}"
        ));
        commands.extend(apply(Batch::Main));
    }
    for command in commands
        .into_iter()
        .chain(apply(Batch::Late))
        .chain(apply(Batch::Last))
    {
        plan.run(Stage::Apply, command);
    }
}

/// The objects that one command sends.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Batch {
    /// Objects that workloads and operators depend on, if they can't be in `Main`, and the namespaces of those objects.
    First,
    /// Objects that a server-side apply doesn't damage.
    Main,
    /// Workloads and custom resources that can't be in `Main`.
    Late,
    /// Quotas and admission rules, if they can't be in `Main` or would reject the objects in `Late`.
    Last,
}

impl Batch {
    fn of_each(plan: &Plan, manifests: &Manifests) -> Vec<Self> {
        let own = |it: &Object| match manifest::order_among_workloads(it) {
            _ if manifest::survives_server_side_apply(it) => Self::Main,
            Ordering::Less => Self::First,
            Ordering::Equal => Self::Late,
            Ordering::Greater => Self::Last,
        };
        let first = manifests.iter().filter(|it| own(it.1) == Self::First);
        let namespaces: BTreeSet<_> = first.map(|it| &it.0.namespace).collect();
        let has_late = manifests.values().any(|it| own(it) == Self::Late);
        let objects = plan.objects.iter().zip(manifests.values());
        let batches = objects.map(|((at, found), it)| match it.built_in_kind() {
            "Namespace" if !found.exists && namespaces.contains(&at.name) => Self::First,
            _ if has_late && manifest::order_among_workloads(it).is_gt() => Self::Last,
            _ => own(it),
        });
        batches.collect()
    }

    fn label(self) -> Option<&'static str> {
        match self {
            Self::First => Some("first"),
            Self::Main => None,
            Self::Late => Some("late"),
            Self::Last => Some("last"),
        }
    }
}

/// The kubectl command that sends a batch.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Method {
    ServerSide,
    /// Unlike a client-side apply, this also works for objects that are too large for an annotation.
    Create,
    PlainApply,
}

impl Method {
    fn of_each(plan: &Plan, manifests: &Manifests, batches: &[Batch]) -> BTreeMap<Batch, Self> {
        let method = |batch: &Batch| {
            let objects = plan.objects.values().zip(manifests.values()).zip(batches);
            let mut objects = objects.filter(|it| it.1 == batch).map(|it| it.0);
            if objects
                .clone()
                .all(|it| manifest::survives_server_side_apply(it.1))
            {
                Self::ServerSide
            } else if objects.any(|it| it.0.exists) {
                Self::PlainApply
            } else {
                Self::Create
            }
        };
        BTreeSet::from_iter(batches)
            .into_iter()
            .map(|it| (*it, method(it)))
            .collect()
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
    use super::super::plan::Found;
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
        add_commands(&mut plan, &mut Manifests::from([(location, object)]));
        plan.commands()
    }

    #[test]
    fn objects_with_ordinary_text_keep_the_server_side_apply() {
        let (mut plan, mut manifests) = (Plan::default(), Manifests::new());
        for (folder, kind, namespace, text) in [
            ("configmaps", "ConfigMap", "shop", "\u{85}"),
            ("namespaces", "Namespace", "", ""),
            ("pods", "Pod", "shop", "\u{85}"),
            ("resourcequotas", "ResourceQuota", "shop", ""),
            ("secrets", "Secret", "shop", ""),
        ] {
            let metadata = json!({"name": "shop", "annotations": {"note": text}});
            let object = Object(json!({"apiVersion": "v1", "kind": kind, "metadata": metadata}));
            let location = Location::new(folder, namespace, "shop");
            plan.objects
                .insert(location.clone(), Found::new(object.clone(), 1));
            manifests.insert(location, object);
        }
        add_commands(&mut plan, &mut manifests);
        let label = |it: &Object| {
            format!(
                "{}={}",
                it.built_in_kind(),
                it.text("/metadata/labels/kubectl-past~1batch")
            )
        };
        let mut labels: Vec<_> = manifests.values().map(label).collect();
        labels.sort();
        assert_eq!(
            labels,
            [
                "ConfigMap=first",
                "Namespace=first",
                "Pod=late",
                "ResourceQuota=last",
                "Secret="
            ]
        );
        let commands = plan.commands();
        assert_eq!(
            commands[..4],
            [
                "kubectl create --field-manager=kubectl-past -l kubectl-past/batch=first -f FILE",
                "kubectl apply --server-side --force-conflicts --field-manager=kubectl-past -l '!kubectl-past/batch' -f FILE",
                "kubectl create --field-manager=kubectl-past -l kubectl-past/batch=late -f FILE",
                "kubectl apply --server-side --force-conflicts --field-manager=kubectl-past -l kubectl-past/batch=last -f FILE",
            ]
        );
        assert_eq!(
            commands
                .concat()
                .matches(r#""kubectl-past/batch":null"#)
                .count(),
            2
        );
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
