//! Owner references. They name a UID, and the garbage collector deletes an object as soon as its owners' UIDs are gone.
//!
//! So a manifest names only owners that are known to exist. A restored owner has a new UID, which a command looks up.

use super::history::History;
use super::plan::{Plan, Stage};
use super::text::{arguments, shell_word};
use super::timeline::Timeline;
use crate::kubernetes::{Location, Object, Selection, resource};
use quorate_ctl::outcome::Failure;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

const REFERENCES: &str = "/metadata/ownerReferences";

/// The objects of a history, by name.
type Names<'h> = BTreeMap<&'h str, Vec<&'h Location>>;

/// The one namespace that has all the objects, or else the whole cluster.
pub(super) fn scope<'l>(objects: impl Iterator<Item = &'l Location>) -> Selection {
    let namespaces: BTreeSet<_> = objects.map(|it| it.namespace.as_str()).collect();
    match namespaces.first() {
        Some(only) if namespaces.len() == 1 && !only.is_empty() => Selection::namespace(only),
        _ => Selection::default(),
    }
}

/// A shell word that expands to the object's UID when the command runs.
pub(super) fn uid_of(location: &Location) -> String {
    let object = arguments(location);
    format!("\"$(kubectl get {object} -o jsonpath='{{.metadata.uid}}')\"")
}

/// Detaches objects from an owner that is being deleted, so that the garbage collector spares them. They still exist
/// because that owner is waiting for a finalizer.
pub(super) fn detach(plan: &mut Plan) {
    let leaving = plan.objects.iter();
    let leaving = leaving.filter(|(_, it)| !it.exists || it.is_replaced());
    let leaving: BTreeMap<_, _> = leaving.map(|(at, it)| (it.object.uid(), at)).collect();
    let mut doomed = Vec::new();
    for (location, found) in plan.objects.iter().filter(|it| it.1.exists) {
        if let Some(now) = &found.now
            && let Some(owner) = now.owners().find_map(|it| leaving.get(it.uid))
        {
            doomed.push((location.clone(), now.clone(), resource::short(owner)));
        }
    }
    for (location, now, owner) in doomed {
        let warning = format!("! The deletion of {owner} also deletes its dependents: ");
        let advice = ". The commands detach them first, so don't remove any finalizer before that.";
        plan.list(&warning, &location, advice);
        let patch = shell_word(r#"{"metadata":{"ownerReferences":null}}"#);
        plan.patch(
            Stage::Detach,
            &location,
            patch + "    # if they still exist",
        );
        plan.detached.insert(location, now);
    }
}

/// Decides which owner references each manifest keeps, and adds commands that restore the remaining references.
pub(super) async fn link(timeline: &Timeline<'_>, plan: &mut Plan) -> Result<(), Failure> {
    let printed = plan.objects.iter().map(|(at, it)| (at, &it.object));
    let owned: BTreeMap<_, _> = (plan.detached.iter().chain(printed))
        .map(|(at, it)| (at.clone(), it.items(REFERENCES).to_vec()))
        .filter(|it| !it.1.is_empty())
        .collect();
    if owned.is_empty() {
        return Ok(());
    }
    let near = scope(owned.keys());
    let mut history = timeline.history_since(&near, timeline.oldest()).await?;
    let is_complete = {
        let names = names(&history);
        let is_found = |at, owner| locate(&history, &names, at, owner).is_some();
        owned
            .iter()
            .all(|(at, all)| all.iter().all(|it| is_found(at, it)))
    };
    if !is_complete && near.namespace.is_some() {
        let everything = Selection::default();
        history = timeline
            .history_since(&everything, timeline.oldest())
            .await?;
    }
    let names = names(&history);
    for (location, references) in owned {
        let (mut kept, mut words) = (Vec::new(), Vec::new());
        for reference in references {
            let owner = locate(&history, &names, &location, &reference);
            let living = owner.filter(|it| history.is_intact(it) && !plan.is_swept(it));
            let living = living.filter(|it| !plan.deleted.contains(*it));
            let now = living.and_then(|it| history.current(it)?.ok());
            if timeline.is_live && now.is_some_and(|it| reference["uid"] == it.uid()) {
                words.push(shell_word(&reference.to_string()));
                kept.push(reference);
            } else if let Some(owner) = living.or(owner.filter(|it| plan.objects.contains_key(it)))
            {
                words.push(with_new_uid(reference, owner));
            } else {
                let [kind, name] =
                    ["kind", "name"].map(|it| reference[it].as_str().unwrap_or_default());
                let warning =
                    format!("! The owner {kind}/{name} is deleted, so it is removed from ");
                plan.list(&warning, &location, ".");
            }
        }
        let is_printed = plan.objects.contains_key(&location);
        if words.len() > kept.len() || !is_printed && !words.is_empty() {
            let start = shell_word(r#"{"metadata":{"ownerReferences":["#);
            let condition = if timeline.is_live {
                ""
            } else {
                "    # if the owner exists"
            };
            // Adjacent quoted pieces make one word.
            let patch = format!("{start}{}']}}}}'{condition}", words.join(","));
            plan.patch(Stage::Link, &location, patch);
        }
        if let Some(found) = plan.objects.get_mut(&location) {
            found.owners = kept;
        }
    }
    Ok(())
}

fn with_new_uid(mut reference: Value, owner: &Location) -> String {
    if let Some(fields) = reference.as_object_mut() {
        fields.remove("uid");
    }
    let fields = reference.to_string();
    let start = fields.strip_suffix('}').unwrap_or(&fields).to_owned() + r#","uid":""#;
    shell_word(&start) + &uid_of(owner) + &shell_word(r#""}"#)
}

fn names<'h>(history: &'h History<'_>) -> Names<'h> {
    let mut names = Names::new();
    for location in history.locations() {
        names.entry(&location.name).or_default().push(location);
    }
    names
}

/// Finds the location of the owner that `reference` names, even if that owner was deleted or replaced.
fn locate<'h>(
    history: &History<'_>,
    names: &Names<'h>,
    dependent: &Location,
    reference: &Value,
) -> Option<&'h Location> {
    let kind = reference["kind"].as_str().unwrap_or_default();
    let group = |it: &Value| Some(it["apiVersion"].as_str()?.split_once('/')?.0.to_owned());
    let is_owner = |it: &Object| {
        it.text("/kind") == kind
            && (group(&it.0) == group(reference) || reference["uid"] == it.uid())
    };
    // For an unreadable object, only the folder is known, which is the plural of its kind. So match the folder by a
    // stem, such as `networkpolic`.
    let stem = kind.to_lowercase();
    let stem = stem.strip_suffix('y').unwrap_or(&stem);
    let named = names.get(reference["name"].as_str()?)?.iter().copied();
    let mut near =
        named.filter(|it| it.namespace.is_empty() || it.namespace == dependent.namespace);
    near.find(|it| match history.last_stored(it) {
        Some(Ok(object)) => is_owner(&object),
        _ => resource::plural(&it.folder).starts_with(stem),
    })
}
