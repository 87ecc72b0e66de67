//! Keeps a field's current value if restoring its earlier value would destroy something.

use super::history::History;
use super::options::Include;
use super::plan::{Found, Plan};
use super::present::{Present, names};
use super::text::briefly;
use crate::kubernetes::hazards::{self, REPLICAS, field};
use crate::kubernetes::location::DEFINITIONS;
use crate::kubernetes::resource::{self, Resource};
use crate::kubernetes::{Location, Object, definition, manifest, pruning};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

const LABELS: &str = "/metadata/labels";
const OWNERS: &str = "/metadata/ownerReferences";

/// Fields that are kept or restored together.
struct Risk {
    pointers: Vec<String>,
    /// The present and the earlier state, as the report names them.
    kept: String,
    earlier: String,
    harm: String,
}

/// `definitions` has the definitions of the custom resources that still exist.
pub(super) fn keep(plan: &mut Plan, present: &Present<'_>, definitions: Option<&History<'_>>) {
    let returning = plan
        .objects
        .values()
        .filter(|it| !it.exists || it.is_replaced());
    let returning: BTreeSet<_> = returning.map(|it| it.object.uid().to_owned()).collect();
    let mut scales = BTreeMap::<(String, String), String>::new();
    for location in plan.objects.keys().cloned().collect::<Vec<_>>() {
        let Some(found) = plan.objects.get(&location) else {
            continue;
        };
        let Some(now) = baseline(present, &location, found) else {
            continue;
        };
        let old = &found.object;
        let version = old.text("/apiVersion");
        let scale = scales.entry((location.folder.clone(), version.to_owned()));
        let scale = scale.or_insert_with(|| {
            let name = Location::new(DEFINITIONS, "", &resource::plural(&location.folder));
            let current = definitions.and_then(|it| it.current(&name)?.ok());
            let pointer = current.and_then(|it| definition::replicas_pointer(&it, version));
            pointer.unwrap_or_else(|| REPLICAS.to_owned())
        });
        let mut risks = of_controllers(old, &now, scale);
        risks.extend(of_schema(present, &location, old, &now));
        risks.extend(of_owners(old, &now, &returning));
        for risk in &risks {
            settle(plan, &location, &now, risk);
        }
    }
}

/// Warns that the objects may have changed since the snapshot. Without the running etcd, the checks in this module
/// can't see their current state.
pub(super) fn warn_of_snapshot(plan: &mut Plan) {
    let folders = [
        "controllers",
        "daemonsets",
        "deployments",
        "horizontalpodautoscalers",
        "replicasets",
        "statefulsets",
        DEFINITIONS,
    ];
    let objects = plan.objects.iter();
    let unchecked = objects.filter(|it| it.1.exists && folders.contains(&it.0.folder.as_str()));
    for location in unchecked.map(|it| it.0.clone()).collect::<Vec<_>>() {
        let advice = ". Going back could delete newer pods, claims or data. Unless the cluster was rebuilt, add --live to check.";
        plan.list("! May have changed since the snapshot: ", &location, advice);
    }
}

fn settle(plan: &mut Plan, location: &Location, now: &Object, risk: &Risk) {
    let Risk {
        pointers,
        kept,
        earlier,
        harm,
    } = risk;
    if plan.includes(Include::Fields) {
        let text = format!("goes from {kept} back to {earlier}, which could {harm}.");
        return plan.warn(location, &text);
    }
    if let Some(found) = plan.objects.get_mut(location) {
        for pointer in pointers {
            hazards::keep(&mut found.object, now, pointer);
        }
    }
    let flag = Include::Fields.flag();
    let text =
        format!("keeps {kept}, because {earlier} could {harm}. To go back anyway, add {flag}.");
    plan.warn(location, &text);
}

/// The object to compare a restored one with: its current version. If it is gone, this builds a version with enough
/// replicas for the pods that have outlived it.
fn baseline(present: &Present<'_>, location: &Location, found: &Found) -> Option<Object> {
    if found.exists {
        return found.now.clone();
    }
    let old = &found.object;
    let (name, needed) = if old.built_in_kind() == "HorizontalPodAutoscaler" {
        let kind = Resource::find_built_in(old.text("/spec/scaleTargetRef/kind"))?;
        let target = old.text("/spec/scaleTargetRef/name");
        let target = present.get(&Location::new(&kind.folder, &location.namespace, target))?;
        ("maxReplicas", field(&target, REPLICAS).as_u64()?)
    } else {
        let orphans = present.orphans(&location.namespace);
        ("replicas", hazards::replicas_to_adopt(old, orphans))
    };
    (needed > 0).then(|| {
        let mut fitting = old.clone();
        fitting.set("/spec", name, needed);
        fitting
    })
}

fn of_controllers(old: &Object, now: &Object, scale: &str) -> Vec<Risk> {
    let risks = hazards::between(old, now, scale).into_iter().map(|it| {
        let [earlier, kept] = briefly(field(old, &it.pointer), field(now, &it.pointer));
        let name = it.pointer.trim_start_matches('/').replace('/', ".");
        Risk {
            kept: format!("{name}={kept}"),
            earlier,
            harm: it.harm.to_owned(),
            pointers: vec![it.pointer],
        }
    });
    risks.collect()
}

fn of_schema(
    present: &Present<'_>,
    location: &Location,
    old: &Object,
    now: &Object,
) -> Option<Risk> {
    let pointers = [
        "/spec/versions",
        "/spec/conversion",
        "/spec/preserveUnknownFields",
    ];
    let is_same = pointers.iter().all(|it| field(old, it) == field(now, it));
    if location.folder != DEFINITIONS || is_same || manifest::cannot_replace(old, now) {
        return None;
    }
    let mut harmed = present.inside(location, now);
    // An unreadable resource could have any field.
    harmed.retain(|at| {
        present
            .get(at)
            .is_none_or(|it| pruning::loses_data(old, now, &it))
    });
    if harmed.is_empty() {
        return None;
    }
    Some(Risk {
        pointers: pointers.map(str::to_owned).into(),
        kept: "its present versions and schemas".to_owned(),
        earlier: "the earlier ones".to_owned(),
        harm: format!("drop data from {}", names(harmed)),
    })
}

/// The risk of restoring an owner reference that was removed, as users do to save an object from the garbage collector.
/// The owners in `returning` are exempt: they were deleted and are being restored, so they get their dependents back.
fn of_owners(old: &Object, now: &Object, returning: &BTreeSet<String>) -> Option<Risk> {
    let label = |owner: &Value| {
        let [kind, name] = ["kind", "name"].map(|it| owner[it].as_str().unwrap_or_default());
        format!("{kind}/{name}")
    };
    let owners: Vec<_> = now.items(OWNERS).iter().map(label).collect();
    let removed = old.items(OWNERS).iter().find(|it| {
        !owners.contains(&label(it)) && !returning.contains(it["uid"].as_str().unwrap_or_default())
    })?;
    // Keep the labels too. Otherwise the controller would adopt the object by its labels, and then have one pod too
    // many.
    if matches!(old.built_in_kind(), "Pod" | "ReplicaSet")
        && field(old, LABELS) != field(now, LABELS)
    {
        return Some(Risk {
            pointers: vec![OWNERS.to_owned(), LABELS.to_owned()],
            kept: "its present labels and owner references".to_owned(),
            earlier: "the earlier ones".to_owned(),
            harm: format!("make {} adopt it and delete pods", label(removed)),
        });
    }
    Some(Risk {
        pointers: vec![OWNERS.to_owned()],
        kept: "its present owner references".to_owned(),
        earlier: format!("the one to {}", label(removed)),
        harm: "make the garbage collector delete it".to_owned(),
    })
}
