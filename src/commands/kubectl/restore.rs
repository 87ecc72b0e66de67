//! `kubectl past restore`: the manifests that bring objects back, after a report of what cannot come back.

use super::answer::Answer;
use super::history::History;
use super::options::{Include, Restore};
use super::plan::{Found, Plan};
use super::present::{self, Present, contents};
use super::roots::{self, Roots};
use super::timeline::Timeline;
use super::{conflicts, fields, get, manifests, obstacles, owners, schedules, target, volumes};
use crate::kubernetes::location::{DEFINITIONS, NAMESPACES};
use crate::kubernetes::manifest::{self, CLAIMS};
use crate::kubernetes::{Location, Object, Selection, resource};
use quorate_base::types::Revision;
use quorate_ctl::outcome::Failure;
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
    plan.included.clone_from(&options.include);
    let found = roots::find(timeline, &target, at, &namespaces, &mut plan).await;
    if found.is_err() {
        // Warn about endangered disks now, because they could be gone by the time the user has corrected the command.
        // If that fails too, report only the first error.
        let namespace = target.namespace_in_effect();
        volumes::print_endangered(timeline, namespace).await.ok();
    }
    let roots = found?;
    let history = surroundings(timeline, &roots).await?;
    let living = add_contents(timeline, &history, &mut plan, &roots, at.is_none());
    for (location, found) in &mut plan.objects {
        found.progress = present::work_done(timeline, &history, location, found);
    }
    let wanted: BTreeSet<_> = plan.objects.keys().cloned().collect();
    add_prerequisites(timeline, &mut plan, &namespaces).await?;
    report_half_deleted(timeline, &mut plan, |it| {
        wanted.contains(it) || !target.is_named()
    });
    owners::detach(&mut plan);
    leave_dependents_alone(&mut plan, &roots, &living);
    let is_named = |it: &Location| roots.contains_key(it) && target.is_named();
    leave_out(&mut plan, living, is_named, timeline.is_live);
    leave_out_work(&mut plan, timeline.is_live);
    if !options.objects.show_secrets {
        hide_secrets(&mut plan);
    }
    respect_present(timeline, &history, &mut plan, &roots).await?;
    drop(history);
    // Kubernetes doesn't allow deleting kube-system. So if it is gone or replaced, the rest of the history comes from a
    // different cluster.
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

/// The history of every object that can belong to `roots`.
async fn surroundings<'t>(
    timeline: &'t Timeline<'_>,
    roots: &Roots,
) -> Result<History<'t>, Failure> {
    let earliest = roots.values().min().copied().unwrap_or(timeline.oldest());
    let scope = owners::scope(roots.keys());
    let from = match scope.namespace {
        Some(_) => earliest,
        None => prelude(timeline, earliest),
    };
    timeline.history_since(&scope, from).await
}

/// Keeps the plan from destroying what is alive now.
async fn respect_present(
    timeline: &Timeline<'_>,
    history: &History<'_>,
    plan: &mut Plan,
    roots: &Roots,
) -> Result<(), Failure> {
    let has_custom =
        (plan.objects.values()).any(|it| it.exists && it.object.built_in_kind().is_empty());
    let folder = Selection::folder(DEFINITIONS);
    let definitions = match has_custom {
        true => Some(timeline.history_since(&folder, timeline.newest()).await?),
        false => None,
    };
    let present = Present::new(history);
    if timeline.is_live {
        conflicts::spare_contents(plan, &present, roots);
    }
    fields::keep(plan, &present, definitions.as_ref());
    conflicts::spare_pods(plan, &present);
    schedules::skip_missed_runs(plan, timeline.is_live);
    match timeline.is_live {
        true => conflicts::settle(plan, &present, roots),
        false => fields::warn_of_snapshot(plan),
    }
    Ok(())
}

/// Adds the requested objects (`roots`), and everything that Kubernetes deletes along with them. Returns the objects in
/// `history` that are known to exist now.
fn add_contents(
    timeline: &Timeline<'_>,
    history: &History<'_>,
    plan: &mut Plan,
    roots: &Roots,
    is_deletion: bool,
) -> Uids {
    let earliest = roots.values().min().copied().unwrap_or(timeline.oldest());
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
    let (mut seen, mut containers, mut spared) = (roots.clone(), Vec::new(), Vec::new());
    let mut pending: Vec<_> = roots.iter().map(|(at, it)| (at, *it)).collect();
    while let Some((location, revision)) = pending.pop() {
        plan.add(history, location, revision);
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
        if timeline.is_live {
            spared.extend(spare(history, plan, location, roots, &living, &mut below));
        }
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
    for (location, flag) in spared.into_iter().filter(|it| !seen.contains_key(it.0)) {
        plan.hold_back(location, "its CRD or namespace is in use", flag);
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
        warn_of_prelude(timeline, plan, history, gone, *revision);
    }
    living
}

/// Removes the contents of `container` from `below`, if they must not be restored with it. Returns those that have
/// changed since, each with the flag that includes it.
///
/// Going back to an earlier version of a definition must leave its resources alone. The same goes for the objects in a
/// namespace that is only in the plan because of its living owner.
fn spare<'h>(
    history: &History<'_>,
    plan: &Plan,
    container: &Location,
    roots: &Roots,
    living: &Uids,
    below: &mut Vec<&'h Location>,
) -> Vec<(&'h Location, Include)> {
    let Some(found) = plan.objects.get(container).filter(|it| it.exists) else {
        return Vec::new();
    };
    let is_owned = !roots.contains_key(container)
        && found.object.owners().any(|it| living.contains_key(it.uid));
    let applies = container.folder == DEFINITIONS || container.folder == NAMESPACES && is_owned;
    let is_blocked =
        (found.now.as_ref()).is_some_and(|now| manifest::cannot_replace(&found.object, now));
    let flag = if is_blocked {
        Include::Conflicts
    } else {
        Include::Contents
    };
    // With --missing, leave the contents in `below`. The container itself exists, so the user must be asking for the
    // deleted objects in it.
    if !applies || plan.includes(flag) || plan.only_missing && !is_blocked {
        return Vec::new();
    }
    let mut changed = Vec::new();
    for location in std::mem::take(below) {
        let last = history.versions(location).last();
        if found.is_replaced() && !is_blocked && !history.is_intact(location) {
            below.push(location);
        } else if !location.is_bookkeeping() && last.is_some_and(|it| it.revision > found.revision)
        {
            changed.push((location, flag));
        }
    }
    changed
}

/// Reports the objects that were already terminating at the restored revision, and may have lost some of their contents
/// by then.
///
/// These are the objects that Kubernetes deletes after their contents: namespaces, definitions, and owners that are
/// deleted in the foreground.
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
    let reason = |location: &Location, found: &Found| {
        let Found { object, exists, .. } = found;
        let controller = object.owners().find(|it| it.is_controller);
        let controller = controller.and_then(|it| controllers.get(it.uid));
        let controller =
            controller.filter(|it| plan.objects.contains_key(it) || !is_named(location));
        // Don't leave objects with data to their controller, which would recreate them with an empty disk or a new
        // password.
        let controller = controller.filter(|_| !manifest::holds_data(object));
        let is_there = plan.only_missing || is_live && controller.is_some();
        Some(match (object.built_in_kind(), controller) {
            // Keep claims for now. The decision about a claim depends on its volume, which is checked later.
            _ if location.folder == CLAIMS => return None,
            _ if *exists && is_there => "still there".to_owned(),
            (_, Some(_)) if manifest::is_finished(object) && !is_named(location) => {
                "finished, and would run again".to_owned()
            }
            (_, Some(at)) if plan.objects.get(at).is_some_and(|it| it.progress.is_some()) => {
                format!("part of {}", resource::short(at))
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

/// Leaves out the objects that would repeat work, unless `--include jobs` is given. Naming a job is not enough, because
/// the user may not know that it has finished.
fn leave_out_work(plan: &mut Plan, is_live: bool) {
    let objects = plan.objects.iter();
    let done = objects.filter_map(|(at, it)| Some((at.clone(), it.progress?, it.exists)));
    for (location, progress, exists) in done.collect::<Vec<_>>() {
        match (plan.includes(Include::Jobs), exists && is_live) {
            (true, true) => {}
            (true, false) => plan.warn(&location, &format!("{}.", progress.text())),
            // Leave it out although it exists. Its TTL could expire before the apply, which would then create it again.
            (false, true) => plan.hold_back(&location, "finished", Include::Jobs),
            (false, false) => plan.hold_back(&location, progress.text(), Include::Jobs),
        }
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
