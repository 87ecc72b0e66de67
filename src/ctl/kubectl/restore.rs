//! `kubectl past restore`: the manifests that bring objects back, after a report of what cannot come back.

use super::answer::Answer;
use super::history::History;
use super::options::Restore;
use super::plan::{Found, Plan};
use super::roots::{self, Roots};
use super::timeline::Timeline;
use super::{get, manifests, obstacles, owners, target, volumes};
use crate::kubernetes::location::{DEFINITIONS, NAMESPACES};
use crate::kubernetes::manifest::{self, CLAIMS};
use crate::kubernetes::resource::{self, Resource};
use crate::kubernetes::{Location, Object, Selection};
use crate::outcome::Failure;
use quorate_base::types::Revision;
use std::collections::{BTreeMap, BTreeSet};

/// Users often delete a namespace's contents before the namespace itself. The report mentions deletions up to this long
/// before the namespace's.
const PRELUDE_MS: u64 = 5 * 60 * 1000;

/// Objects by their UID.
type Uids = BTreeMap<String, Location>;

pub(super) async fn run(timeline: &Timeline<'_>, options: &Restore) -> Result<Answer, Failure> {
    let target = target::select(timeline, &options.objects).await?;
    if target.is_everything() {
        return Err(Failure::bad_arguments(
            "specify what to restore, such as ns/shop, deploy/web, configmaps or --release shop",
        ));
    }
    let at = options.at.map(|at| timeline.resolve(at)).transpose()?;
    let namespaces = Selection::folder(NAMESPACES);
    let namespaces = timeline
        .history_since(&namespaces, timeline.oldest())
        .await?;
    let mut plan = Plan::default();
    plan.only_missing = options.missing;
    let found = roots::find(timeline, &target, at, &namespaces, &mut plan).await;
    if found.is_err() {
        // The disks could be gone by the time that the user has corrected the command. If they can't be read either,
        // the first error is the one to report.
        let namespace = target.namespace_in_effect();
        volumes::print_endangered(timeline, namespace).await.ok();
    }
    let roots = found?;
    let living = add_contents(timeline, &mut plan, &roots, at.is_none()).await?;
    let wanted: BTreeSet<_> = plan.objects.keys().cloned().collect();
    add_prerequisites(timeline, &mut plan, &namespaces).await?;
    report_half_deleted(timeline, &mut plan, |it| {
        wanted.contains(it) || !target.is_named()
    });
    owners::detach(&mut plan);
    leave_dependents_alone(&mut plan, &roots, &living);
    let is_named = |it: &Location| roots.contains_key(it) && target.is_named();
    leave_out(&mut plan, living, is_named, timeline.is_live);
    if !options.objects.show_secrets {
        hide_secrets(&mut plan);
    }
    // Another cluster has a kube-system of its own.
    let is_rebuilt = namespaces.deletion(&Location::new(NAMESPACES, "", "kube-system"));
    volumes::rebind(timeline, &mut plan, is_rebuilt.is_some()).await?;
    let is_needed = |it: &Location| wanted.contains(it) || it.folder == manifest::VOLUMES;
    if !plan.objects.keys().any(is_needed) {
        plan.objects.clear();
    }
    obstacles::clear(timeline, &mut plan).await?;
    let manifests = manifests::restored(timeline, &mut plan).await?;
    plan.print_report();
    if manifests.is_empty() {
        return Err(Failure::error("nothing is left to restore"));
    }
    let found: Vec<_> = roots.keys().collect();
    Ok(Answer {
        text: get::printed(&manifests, options.output),
        failure: target.missing_names(timeline, &found).await,
    })
}

/// Adds the requested objects (`roots`), and everything that Kubernetes deletes along with them. Returns the objects
/// around them that are known to exist now.
async fn add_contents(
    timeline: &Timeline<'_>,
    plan: &mut Plan,
    roots: &Roots,
    is_deletion: bool,
) -> Result<Uids, Failure> {
    let earliest = roots.values().min().copied().unwrap_or(timeline.oldest());
    let scope = owners::scope(roots.keys());
    let from = match scope.namespace {
        Some(_) => earliest,
        None => prelude(timeline, earliest),
    };
    let history = timeline.history_since(&scope, from).await?;
    let (mut dependents, mut living) = (BTreeMap::<_, Vec<_>>::new(), Uids::new());
    let mut unreadable = Vec::new();
    for location in history.locations().filter(|it| !it.is_bookkeeping()) {
        let last = history.last_stored(location);
        // The garbage collector removes references to deleted owners, so the last version is not enough.
        let has_changed = history.versions(location).len() > 1;
        let first = has_changed.then(|| history.at(location, earliest));
        for object in first.iter().flatten().chain(&last).flatten() {
            for owner in object.owners() {
                let owned = dependents.entry(owner.uid.to_owned()).or_default();
                owned.push(location);
            }
        }
        match (last, history.exists(location)) {
            (Some(Ok(now)), true) if timeline.is_live && !now.is_terminating() => {
                living.insert(now.uid().to_owned(), location.clone());
            }
            (Some(Err(why)), false) => unreadable.push((location, why)),
            _ => {}
        }
    }
    let (mut seen, mut containers) = (roots.clone(), Vec::new());
    let mut pending: Vec<_> = roots.iter().map(|(at, it)| (at, *it)).collect();
    while let Some((location, revision)) = pending.pop() {
        plan.add(&history, location, revision);
        let object = plan.objects.get(location).map(|it| &it.object);
        let owned = object.and_then(|it| dependents.remove(it.uid()));
        let mut below = owned.unwrap_or_default();
        if let Some(contents) = contents(location, object) {
            below.extend(history.locations().filter(|it| contents.contains(it)));
            containers.push((contents, revision));
            if is_deletion && revision < timeline.newest() && !timeline.is_continuous(revision + 1)
            {
                let text = "was deleted during a gap in the history. What was added or changed in that gap is missing.";
                plan.warn(location, text);
            }
        }
        below.retain(|it| history.version_at(it, revision).is_some());
        for next in below {
            if seen.contains_key(next) {
                continue;
            }
            seen.insert(next.clone(), revision);
            match next.folder.as_str() {
                "events" => plan.events += 1,
                _ => pending.push((next, revision)),
            }
        }
    }
    for (location, why) in unreadable {
        let was_there = |revision: &Revision| history.version_at(location, *revision).is_some();
        if !seen.contains_key(location) && roots.values().any(was_there) {
            history.mark_incomplete(location, &why);
            let text = format!("was deleted too, and may belong to these objects: it is {why}.");
            plan.warn(location, &text);
        }
    }
    for (contents, revision) in containers.iter().filter(|_| is_deletion) {
        let gone = history.locations().filter(|it| contents.contains(it));
        let gone = gone.filter(|it| !seen.contains_key(it) && !it.is_bookkeeping());
        warn_of_prelude(timeline, plan, &history, gone, *revision);
    }
    Ok(living)
}

/// A namespace, a definition or an owner that is deleted in the foreground outlives its contents. If it was already
/// terminating, the history may lack any of them.
fn report_half_deleted(
    timeline: &Timeline<'_>,
    plan: &mut Plan,
    needs_contents: impl Fn(&Location) -> bool,
) {
    let half_deleted = plan.objects.iter().filter(|(at, Found { object, .. })| {
        let mut finalizers = object.items("/metadata/finalizers").iter();
        let goes_last =
            contents(at, Some(object)).is_some() || finalizers.any(|it| it == "foregroundDeletion");
        goes_last && object.is_terminating() && needs_contents(at)
    });
    for location in half_deleted.map(|it| it.0.clone()).collect::<Vec<_>>() {
        timeline.mark_incomplete(&location, &"already half deleted at that time");
        let text = "was already being deleted, so whatever went first is missing. Pass an older snapshot with --file, or choose an earlier time.";
        plan.warn(&location, text);
    }
}

/// What a namespace or a definition contains.
fn contents(location: &Location, object: Option<&Object>) -> Option<Selection> {
    match location.folder.as_str() {
        NAMESPACES => Some(Selection::namespace(&location.name)),
        DEFINITIONS => Some(Selection::folder(&Resource::custom(object?).folder)),
        _ => None,
    }
}

fn prelude(timeline: &Timeline<'_>, revision: Revision) -> Revision {
    let time = timeline.clock.time_of(revision).unix_ms();
    let start = time.and_then(|it| timeline.clock.revision_at(it.saturating_sub(PRELUDE_MS)));
    let start = start.and_then(|it| timeline.available(it));
    start.unwrap_or(timeline.oldest()).min(revision)
}

/// Names those of the objects in `gone` that were deleted shortly before `revision`.
fn warn_of_prelude<'l>(
    timeline: &Timeline<'_>,
    plan: &mut Plan,
    history: &History<'_>,
    gone: impl Iterator<Item = &'l Location>,
    revision: Revision,
) {
    let is_unwanted = |object: Object| {
        let is_owned = object.owners().next().is_some() && !manifest::holds_data(&object);
        is_owned || manifest::is_automatic(&object) || manifest::is_finished(&object)
    };
    let period = prelude(timeline, revision) + 1..=revision;
    let gone: Vec<_> = gone
        .filter(|it| {
            !history
                .last_stored(it)
                .is_some_and(|last| last.is_ok_and(is_unwanted))
        })
        .filter_map(|it| Some((history.deletion(it)?, it)))
        .filter(|it| period.contains(&it.0))
        .collect();
    let first = gone.iter().map(|it| it.0).min();
    if let Some(before) = first.and_then(|it| timeline.available(it - 1)) {
        let advice = format!(", deleted shortly before. To go back further, add --at {before}.");
        for (_, location) in gone {
            plan.list("! Not included: ", location, &advice);
        }
    }
}

/// Adds the namespaces and definitions that the objects need, if those are gone too.
async fn add_prerequisites(
    timeline: &Timeline<'_>,
    plan: &mut Plan,
    namespaces: &History<'_>,
) -> Result<(), Failure> {
    let (mut homes, mut types) = (BTreeMap::new(), BTreeMap::new());
    for (location, found) in &plan.objects {
        homes.insert(
            Location::new(NAMESPACES, "", &location.namespace),
            found.revision,
        );
        if found.object.built_in_kind().is_empty() {
            let name = resource::plural(&location.folder);
            types.insert(Location::new(DEFINITIONS, "", &name), found.revision);
        }
    }
    for (home, revision) in homes.iter().filter(|it| !namespaces.is_intact(it.0)) {
        plan.add(namespaces, home, *revision);
    }
    if let Some(&earliest) = types.values().min() {
        let definitions = timeline
            .history_since(&Selection::folder(DEFINITIONS), earliest)
            .await?;
        for (definition, revision) in types.iter().filter(|it| !definitions.is_intact(it.0)) {
            plan.add(&definitions, definition, *revision);
        }
    }
    let swept = plan.objects.keys().filter(|it| plan.is_swept(it));
    for location in swept.cloned().collect::<Vec<_>>() {
        if let Some(found) = plan.objects.get_mut(&location) {
            found.is_terminating |= found.exists;
            found.exists = false;
        }
    }
    Ok(())
}

/// Going back to an earlier version of an object that still exists doesn't change what it owns.
fn leave_dependents_alone(plan: &mut Plan, roots: &Roots, living: &Uids) {
    if roots.keys().any(|it| it.folder == NAMESPACES) {
        return;
    }
    let untouched = plan.objects.iter().filter(|(at, found)| {
        let mut owners = found.object.owners();
        let has_owner = owners.any(|it| {
            living
                .get(it.uid)
                .is_some_and(|it| plan.objects.contains_key(it))
        });
        has_owner && found.exists && !found.is_replaced() && !roots.contains_key(at)
    });
    for location in untouched.map(|it| it.0.clone()).collect::<Vec<_>>() {
        plan.leave_out(&location, "still there");
    }
}

/// Leaves out what should not be applied. `controllers` starts with the objects that exist now.
fn leave_out(
    plan: &mut Plan,
    mut controllers: Uids,
    is_named: impl Fn(&Location) -> bool,
    is_live: bool,
) {
    let objects = plan.objects.iter();
    controllers.extend(objects.map(|(at, it)| (it.object.uid().to_owned(), at.clone())));
    let selects_pods = |location: &Location| {
        let service = Location::new("services/specs", &location.namespace, &location.name);
        let service = plan.objects.get(&service);
        service.is_some_and(|it| it.object.0["spec"]["selector"].is_object())
    };
    let reason = |location: &Location, Found { object, exists, .. }: &Found| {
        let controller = object.owners().find(|it| it.is_controller);
        let controller = controller.and_then(|it| controllers.get(it.uid));
        let controller =
            controller.filter(|it| plan.objects.contains_key(it) || !is_named(location));
        // A controller would create these again, but with an empty disk or a new password.
        let controller = controller.filter(|_| !manifest::holds_data(object));
        let is_there = plan.only_missing || is_live && controller.is_some();
        Some(match (object.built_in_kind(), controller) {
            // The claim's volume is checked first.
            _ if location.folder == CLAIMS => return None,
            _ if *exists && is_there => "still there".to_owned(),
            _ if manifest::is_finished(object) && !is_named(location) => {
                "finished, and would run again".to_owned()
            }
            (_, Some(at)) if is_rollout_history(object, plan.objects.get(at)) => {
                format!(
                    "rollout history, which {} starts again",
                    resource::short(at)
                )
            }
            (_, Some(at)) => format!("to be recreated by {}", resource::short(at)),
            ("Endpoints", _) if selects_pods(location) => {
                format!("to be recreated by svc/{}", location.name)
            }
            ("Lease", _) => "to be recreated by its holder".to_owned(),
            _ if manifest::is_automatic(object) => "to be recreated by Kubernetes".to_owned(),
            _ => return None,
        })
    };
    let objects = plan.objects.iter();
    let unwanted: Vec<_> = objects
        .filter_map(|(at, found)| Some((at.clone(), reason(at, found)?)))
        .collect();
    for (location, reason) in unwanted {
        plan.leave_out(&location, &reason);
    }
}

fn is_rollout_history(object: &Object, controller: Option<&Found>) -> bool {
    let revision = "/metadata/annotations/deployment.kubernetes.io~1revision";
    match object.built_in_kind() {
        "ControllerRevision" => true,
        "ReplicaSet" => {
            controller.is_some_and(|it| it.object.text(revision) != object.text(revision))
        }
        _ => false,
    }
}

fn hide_secrets(plan: &mut Plan) {
    let secrets = plan.objects.iter().filter(|it| it.1.object.is_secret());
    for location in secrets.map(|it| it.0.clone()).collect::<Vec<_>>() {
        plan.objects.remove(&location);
        let advice = ". Add --show-secrets, and keep the output private.";
        plan.list("! Not included: ", &location, advice);
    }
}
