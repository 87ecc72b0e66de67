//! Objects that a restore overwrites or has to delete, and what would be lost with them.

use super::options::Include;
use super::plan::{Found, Plan, Stage};
use super::present::{Present, names};
use super::roots::Roots;
use super::text::arguments;
use crate::kubernetes::location::{DEFINITIONS, NAMESPACES};
use crate::kubernetes::manifest::{self, CLAIMS, VOLUMES};
use crate::kubernetes::{Location, Object, hazards};
use std::collections::BTreeSet;

const OVERWRITTEN: &str = "! Created again since, and will be overwritten: ";
const IMMUTABLE: &str = "exists with other values in fields that can't be changed";

/// Leaves out the live objects that have changed since the restored revision, unless the user selected them. Such
/// objects are in the plan only because of their namespace or owner, and may hold the only copy of a newer password.
pub(super) fn spare_contents(plan: &mut Plan, present: &Present<'_>, roots: &Roots) {
    if plan.includes(Include::Contents) {
        return;
    }
    // Objects that are about to be deleted with their owner must stay in the output.
    let mut doomed: BTreeSet<Location> = plan.detached.keys().cloned().collect();
    let mut changed = Vec::new();
    for (location, found) in plan.objects.iter().filter(|it| it.1.exists) {
        let (old, now) = (manifest::of(found.object.clone()), found.now.as_ref());
        let is_blocked = now.is_some_and(|now| manifest::cannot_replace(&old, now));
        if is_blocked && plan.includes(Include::Conflicts) {
            doomed.extend(present.lost_with(location));
        }
        let has_own_rules = is_blocked || [CLAIMS, VOLUMES].contains(&location.folder.as_str());
        let loses_nothing =
            now.is_some_and(|now| manifest::is_automatic(now) || old == manifest::of(now.clone()));
        if !(roots.contains_key(location) || has_own_rules || loses_nothing) {
            changed.push(location.clone());
        }
    }
    for location in changed.iter().filter(|it| !doomed.contains(*it)) {
        plan.hold_back(location, "exists, and has changed since", Include::Contents);
    }
}

/// Leaves out the objects that would make a controller delete other pods if they were restored.
pub(super) fn spare_pods(plan: &mut Plan, present: &Present<'_>) {
    let mut harmful = Vec::new();
    for (location, found) in &plan.objects {
        let now = found.now.as_ref().filter(|_| found.exists);
        let controller = hazards::counted_by(&found.object);
        if hazards::evicts(&found.object, now) {
            harmful.push((
                location.clone(),
                "could evict the pods that use its devices",
            ));
        } else if !found.exists && controller.is_some_and(|it| present.has_pods(it)) {
            harmful.push((
                location.clone(),
                "could make its controller delete another pod",
            ));
        }
    }
    for (location, harm) in harmful {
        match plan.includes(Include::Conflicts) {
            true => plan.warn(&location, &format!("{harm}.")),
            false => plan.hold_back(&location, harm, Include::Conflicts),
        }
    }
}

/// Handles the objects that the restore would overwrite. Claims and volumes have their own rules, in
/// [`super::volumes`].
pub(super) fn settle(plan: &mut Plan, present: &Present<'_>, roots: &Roots) {
    let locations = plan.objects.keys();
    let locations = locations.filter(|it| ![CLAIMS, VOLUMES].contains(&it.folder.as_str()));
    for location in locations.cloned().collect::<Vec<_>>() {
        let Some(
            found @ Found {
                now: Some(now),
                exists: true,
                ..
            },
        ) = plan.objects.get(&location)
        else {
            continue;
        };
        let (old, now) = (manifest::of(found.object.clone()), now.clone());
        let is_replaced = found.is_replaced();
        if manifest::cannot_replace(&old, &now) {
            delete_first(plan, present, &location, &now);
        } else if has_load_balancer(&now) && old.text("/spec/type") != "LoadBalancer" {
            plan.warn(
                &location,
                "had another type, so restoring it deletes its load balancer.",
            );
            if !plan.includes(Include::Conflicts) {
                plan.hold_back(&location, "in use", Include::Conflicts);
            }
        } else if is_replaced {
            plan.list(OVERWRITTEN, &location, &advice(present, &location, &now));
        } else if !roots.contains_key(&location) && old != manifest::of(now) {
            let advice = ". To restore only what is gone, add --missing.";
            plan.list(
                "! Changed since, and will be rolled back: ",
                &location,
                advice,
            );
        }
    }
}

fn has_load_balancer(now: &Object) -> bool {
    now.built_in_kind() == "Service" && now.text("/spec/type") == "LoadBalancer"
}

/// What deleting an object also deletes, if anything.
fn cost(present: &Present<'_>, location: &Location, now: &Object) -> Option<String> {
    let lost = present.lost_with(location);
    let mut parts = Vec::new();
    if location.folder == DEFINITIONS {
        parts.push("all its resources".to_owned());
    } else if has_load_balancer(now) {
        parts.push("its load balancer".to_owned());
    } else if !now.items("/metadata/finalizers").is_empty() {
        parts.push("whatever its finalizers clean up".to_owned());
    }
    if !lost.is_empty() {
        parts.push(format!("these objects: {}", names(lost.iter().collect())));
    }
    if lost.iter().any(|it| it.folder == CLAIMS) {
        parts.push("the claims' disks, unless their reclaim policy is Retain".to_owned());
    }
    (!parts.is_empty()).then(|| parts.join(", and "))
}

/// What to do if the apply can't overwrite an object that was created again.
fn advice(present: &Present<'_>, location: &Location, now: &Object) -> String {
    // No advice is needed: a namespace has no immutable fields, and a definition's have already been compared.
    if [NAMESPACES, DEFINITIONS].contains(&location.folder.as_str()) {
        return ".".to_owned();
    }
    match cost(present, location, now) {
        Some(cost) => format!(
            ". If kubectl reports an immutable field, copy its present value into FILE. Deleting the new object would also delete {cost}."
        ),
        None => ". If kubectl reports an immutable field, delete the new object and apply again."
            .to_owned(),
    }
}

fn delete_first(plan: &mut Plan, present: &Present<'_>, location: &Location, now: &Object) {
    let text = match cost(present, location, now) {
        cost if !plan.includes(Include::Conflicts) => {
            let text = match cost {
                Some(cost) => format!("{IMMUTABLE}. Deleting it would also delete {cost}."),
                None => format!("{IMMUTABLE}, so it would have to be deleted first."),
            };
            plan.warn(location, &text);
            return plan.hold_back(location, "in use", Include::Conflicts);
        }
        Some(cost) => {
            format!("{IMMUTABLE}, so the commands delete it first. That also deletes {cost}.")
        }
        None => format!("{IMMUTABLE}, so the commands delete it first."),
    };
    plan.warn(location, &text);
    let lost = present.lost_with(location);
    let delete = format!("kubectl delete {} --timeout=10m", arguments(location));
    plan.run(Stage::Delete, delete);
    for dependent in &lost {
        // The apply has to wait until the garbage collector has deleted it.
        if let Some(found) = plan.objects.get_mut(dependent) {
            (found.exists, found.is_terminating) = (false, true);
        }
    }
    if location.folder == DEFINITIONS {
        let refresh =
            "kubectl api-resources > /dev/null    # makes kubectl forget the deleted type";
        plan.run(Stage::Prepare, refresh.to_owned());
    }
    plan.deleted.extend(lost);
    plan.deleted.insert(location.clone());
}
