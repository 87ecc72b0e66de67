//! Objects that a restore overwrites or has to delete, and what would be lost with them.

use super::options::Include;
use super::plan::{Found, Plan, Stage};
use super::present::{Present, names};
use super::roots::Roots;
use super::text::arguments;
use crate::kubernetes::location::{DEFINITIONS, NAMESPACES};
use crate::kubernetes::manifest::{self, CLAIMS, VOLUMES};
use crate::kubernetes::{Location, Object};

const OVERWRITTEN: &str = "! Created again since, and will be overwritten: ";
const IMMUTABLE: &str = "exists with other values in fields that can't be changed";

/// Claims and volumes have their own rules, in [`super::volumes`].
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
    // A namespace has no immutable fields, and those of a definition have been compared.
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
        Some(cost) if !plan.includes(Include::Conflicts) => {
            let text = format!("{IMMUTABLE}. Deleting it would also delete {cost}.");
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
