//! `kubectl past restore`: the manifests that bring objects back, after a report of what cannot come back.

use super::clock::When;
use super::history::History;
use super::options::Restore;
use super::plan::{Found, Plan};
use super::text::{arguments, note};
use super::timeline::Timeline;
use super::{target, volumes};
use crate::ctl::outcome::Failure;
use crate::ctl::print::counted;
use crate::kubernetes::location::{DEFINITIONS, NAMESPACES};
use crate::kubernetes::resource::{self, Resource};
use crate::kubernetes::{Location, Object, Selection, manifest};
use crate::types::Revision;
use std::collections::{BTreeMap, BTreeSet};

/// People often delete a namespace's contents first. Deletions this long before are pointed out.
const PRELUDE_MS: u64 = 5 * 60 * 1000;
/// This reason for leaving objects out becomes a warning.
const HIDDEN_SECRETS: &str = "secrets";

pub(super) async fn run(timeline: &Timeline<'_>, options: &Restore) -> Result<String, Failure> {
    let selection = target::select(timeline, &options.objects).await?;
    if selection.folder.is_none() {
        return Err(Failure::bad_arguments(
            "specify what to restore, such as ns/shop, deploy/web or configmaps",
        ));
    }
    let at = options.at.map(|at| timeline.resolve(at)).transpose()?;
    let namespaces = Selection::folder(NAMESPACES);
    let namespaces = timeline
        .history_since(&namespaces, timeline.oldest())
        .await?;
    let roots = roots(timeline, &selection, at, &namespaces).await?;
    let mut plan = Plan {
        only_missing: options.missing,
        ..Plan::default()
    };
    plan.add_contents(timeline, &selection, &roots, at.is_none())
        .await?;
    plan.leave_out(&roots, options);
    plan.add_prerequisites(timeline, &namespaces).await?;
    if timeline.is_live {
        plan.wait_for_deletions(&roots);
    }
    volumes::rebind(timeline, &mut plan).await?;
    Ok(plan.finish())
}

/// The objects that the user asked for, each with the revision to take it from.
async fn roots(
    timeline: &Timeline<'_>,
    selection: &Selection,
    at: Option<Revision>,
    namespaces: &History<'_>,
) -> Result<BTreeMap<Location, Revision>, Failure> {
    let history = timeline
        .history_since(selection, at.unwrap_or(timeline.oldest()))
        .await?;
    let is_named = selection.name.is_some();
    let before_deletion = |location: &Location| {
        let deletion = history
            .deletion(location)
            .filter(|_| is_named || !history.is_intact(location))?;
        // Controllers take a namespace's objects apart as soon as it terminates.
        let of_namespace = namespaces.deletion(&Location::new(NAMESPACES, "", &location.namespace));
        let of_namespace = of_namespace
            .filter(|it| *it < deletion && history.version_at(location, it - 1).is_some());
        let deletion = of_namespace.unwrap_or(deletion);
        if is_named {
            let time = match timeline.clock.written(deletion) {
                When::Unknown => format!("at revision {deletion}"),
                when @ When::After(_) => timeline.clock.text(when),
                when => format!("at {}", timeline.clock.text(when)),
            };
            note(&format!(
                "{} was deleted {time}. Kubernetes doesn't record by whom.",
                resource::short(location)
            ));
        }
        timeline.available(deletion - 1)
    };
    let mut roots = BTreeMap::new();
    for location in history.locations() {
        // A snapshot can end before the deletion.
        let end = (!timeline.is_live && history.is_intact(location)).then(|| timeline.newest());
        let revision = at.or_else(|| before_deletion(location)).or(end);
        let revision = revision.filter(|it| history.version_at(location, *it).is_some());
        roots.extend(revision.map(|revision| (location.clone(), revision)));
    }
    match roots.values().min().zip(roots.values().max()) {
        Some((first, last)) if first == last => {
            note(&format!("As of {}:", timeline.moment_text(*first)));
        }
        Some(_) => note("As of just before each deletion:"),
        None if at.is_some() || history.locations().next().is_none() => {
            return Err(target::not_found_at(timeline, selection, at));
        }
        None => {
            return Err(Failure::error(format!(
                "found no deletion of {} since {}. Choose a version with --at, or pass an older snapshot with --file",
                target::describe(selection),
                timeline.moment_text(timeline.oldest())
            )));
        }
    }
    Ok(roots)
}

impl Plan {
    /// Adds the roots, and everything that Kubernetes deletes along with them.
    async fn add_contents(
        &mut self,
        timeline: &Timeline<'_>,
        selection: &Selection,
        roots: &BTreeMap<Location, Revision>,
        is_deletion: bool,
    ) -> Result<(), Failure> {
        let earliest = roots.values().min().copied().unwrap_or(timeline.oldest());
        let has_namespaces = roots.keys().any(|root| !root.namespace.is_empty());
        let scope = match has_namespaces {
            true => Selection {
                folder: None,
                name: None,
                ..selection.clone()
            },
            false => selection.clone(),
        };
        let history = timeline.history_since(&scope, earliest).await?;
        self.add_with_dependents(&history, roots);
        for (root, &revision) in roots {
            let contents = match (root.folder.as_str(), self.objects.get(root)) {
                (NAMESPACES, _) => Selection::namespace(&root.name),
                (DEFINITIONS, Some(found)) => {
                    Selection::folder(&Resource::custom(&found.object).folder)
                }
                _ => continue,
            };
            let time = timeline.clock.time_of(revision).unix_ms();
            let prelude =
                time.and_then(|it| timeline.clock.revision_at(it.saturating_sub(PRELUDE_MS)));
            let prelude = prelude
                .and_then(|it| timeline.available(it))
                .unwrap_or(timeline.oldest());
            let history = timeline
                .history_since(&contents, prelude.min(revision))
                .await?;
            for location in history.locations().filter(|it| !it.is_bookkeeping()) {
                self.add(&history, location, revision);
            }
            if is_deletion {
                self.warn_of_prelude(timeline, &history, revision);
            }
        }
        Ok(())
    }

    fn add_with_dependents(&mut self, history: &History<'_>, roots: &BTreeMap<Location, Revision>) {
        let mut dependents = BTreeMap::<_, Vec<_>>::new();
        for location in history.locations().filter(|it| !it.is_bookkeeping()) {
            for owner in history.last_known(location).iter().flat_map(Object::owners) {
                dependents
                    .entry(owner.uid.to_owned())
                    .or_default()
                    .push(location);
            }
        }
        let mut pending: Vec<_> = roots
            .iter()
            .map(|(root, revision)| (root, *revision))
            .collect();
        while let Some((location, revision)) = pending.pop() {
            self.add(history, location, revision);
            let uid = self.objects.get(location).map(|found| found.object.uid());
            let below = uid
                .and_then(|uid| dependents.remove(uid))
                .unwrap_or_default();
            let below = below.into_iter().filter(|it| !roots.contains_key(it));
            pending.extend(below.map(|dependent| (dependent, revision)));
        }
    }

    fn warn_of_prelude(
        &mut self,
        timeline: &Timeline<'_>,
        history: &History<'_>,
        revision: Revision,
    ) {
        let is_wanted = |object: Object| {
            object.owners().next().is_none()
                && !manifest::is_automatic(&object)
                && !manifest::is_finished(&object)
        };
        let gone = history
            .locations()
            .filter(|it| !self.objects.contains_key(it));
        let gone = gone.filter(|it| history.last_known(it).is_some_and(is_wanted));
        let deletions: Vec<_> = gone
            .filter_map(|it| history.deletion(it))
            .filter(|it| *it <= revision)
            .collect();
        if let Some(before) = deletions
            .iter()
            .min()
            .and_then(|it| timeline.available(it - 1))
        {
            let count = counted(deletions.len() as u64, "object");
            let text = format!(
                "Not included: {count} deleted shortly before. To go back further, add --at {before}."
            );
            self.warnings.insert(text);
        }
    }

    fn leave_out(&mut self, roots: &BTreeMap<Location, Revision>, options: &Restore) {
        let uids: BTreeSet<_> = self
            .objects
            .values()
            .map(|it| it.object.uid().to_owned())
            .collect();
        let selects_pods = |location: &Location| {
            let service = Location::new("services/specs", &location.namespace, &location.name);
            self.objects
                .get(&service)
                .is_some_and(|it| it.object.0["spec"]["selector"].is_object())
        };
        let reason = |location: &Location, Found { object, exists, .. }: &Found| {
            let kind = object.built_in_kind();
            let is_named = roots.len() == 1 && roots.contains_key(location);
            let is_controlled = object
                .owners()
                .any(|it| it.is_controller && uids.contains(it.uid));
            Some(match kind {
                _ if options.missing && *exists => "still there",
                // A controller would create the claim again, but with an empty disk.
                _ if is_controlled && kind != "PersistentVolumeClaim" => {
                    "their controllers create them again"
                }
                "Endpoints" if selects_pods(location) => "their controllers create them again",
                _ if manifest::is_automatic(object) => "Kubernetes creates them by itself",
                _ if manifest::is_finished(object) && !is_named => {
                    "finished jobs and pods would run again"
                }
                "Secret" if !options.objects.show_secrets => HIDDEN_SECRETS,
                _ => return None,
            })
        };
        let objects = self.objects.iter();
        let unwanted: Vec<_> = objects
            .filter_map(|(at, found)| Some((at.clone(), reason(at, found)?)))
            .collect();
        for (location, reason) in unwanted {
            self.objects.remove(&location);
            *self.left_out.entry(reason).or_default() += 1;
        }
        if let Some(secrets) = self.left_out.remove(HIDDEN_SECRETS) {
            let count = counted(secrets, "Secret");
            self.warnings.insert(format!(
                "Not included: {count}. Add --show-secrets, and keep the output private."
            ));
        }
    }

    /// Applying an object that is still terminating succeeds, but doesn't stop its deletion.
    fn wait_for_deletions(&mut self, roots: &BTreeMap<Location, Revision>) {
        let is_terminating =
            |at: &Location| self.objects.get(at).is_some_and(|it| it.is_terminating);
        let awaited = self.objects.keys().filter(|it| {
            (it.namespace.is_empty() || roots.contains_key(it))
                && is_terminating(it)
                && !is_terminating(&Location::new(NAMESPACES, "", &it.namespace))
        });
        let wait = |it| format!("kubectl wait --for=delete {} --timeout=10m", arguments(it));
        self.commands.extend(awaited.map(wait));
    }

    /// Adds the namespaces and definitions that the objects need, if those are gone too.
    async fn add_prerequisites(
        &mut self,
        timeline: &Timeline<'_>,
        namespaces: &History<'_>,
    ) -> Result<(), Failure> {
        let (mut homes, mut types) = (BTreeMap::new(), BTreeMap::new());
        for (location, found) in &self.objects {
            let name = if location.folder == NAMESPACES {
                &location.name
            } else {
                &location.namespace
            };
            homes.insert(Location::new(NAMESPACES, "", name), found.revision);
            if found.object.built_in_kind().is_empty() {
                types.insert(
                    Location::new(DEFINITIONS, "", &resource::plural(&location.folder)),
                    found.revision,
                );
            }
        }
        for (home, revision) in homes.iter().filter(|it| !namespaces.is_intact(it.0)) {
            self.add(namespaces, home, *revision);
        }
        if let Some(&earliest) = types.values().min() {
            let definitions = timeline
                .history_since(&Selection::folder(DEFINITIONS), earliest)
                .await?;
            for (definition, revision) in types.iter().filter(|it| !definitions.is_intact(it.0)) {
                self.add(&definitions, definition, *revision);
            }
        }
        Ok(())
    }
}
