//! The objects that the user asked to restore, and the revision to take each one from.

use super::clock::When;
use super::helm::{self, deployed, uninstall};
use super::history::History;
use super::plan::Plan;
use super::target::Target;
use super::text::note;
use super::timeline::Timeline;
use crate::kubernetes::location::NAMESPACES;
use crate::kubernetes::manifest::{CLAIMS, VOLUMES};
use crate::kubernetes::{Location, Selection, resource};
use quorate_base::types::Revision;
use quorate_ctl::outcome::Failure;
use std::collections::BTreeMap;

pub(super) type Roots = BTreeMap<Location, Revision>;

struct Search<'a> {
    timeline: &'a Timeline<'a>,
    target: &'a Target,
    history: &'a History<'a>,
    namespaces: &'a History<'a>,
    /// When the selected release was last installed or upgraded. Objects deleted before then are no part of it.
    deployed: Option<Revision>,
    /// When the selected release's uninstall began.
    uninstalled: Option<Revision>,
}

pub(super) async fn find(
    timeline: &Timeline<'_>,
    target: &Target,
    at: Option<Revision>,
    namespaces: &History<'_>,
    plan: &mut Plan,
) -> Result<Roots, Failure> {
    let from = at.unwrap_or(timeline.oldest());
    let history = target.history_since(timeline, from).await?;
    let volumes = match history.locations().any(|it| it.folder == CLAIMS) {
        true => {
            let volumes = Selection::folder(VOLUMES);
            Some(timeline.history_since(&volumes, from).await?)
        }
        false => None,
    };
    let records = || {
        history
            .locations()
            .filter(|it| target.is_release_record(it))
    };
    let search = Search {
        timeline,
        target,
        history: &history,
        namespaces,
        deployed: records().filter_map(|it| deployed(&history, it)).max(),
        uninstalled: records().filter_map(|it| uninstall(&history, it)).max(),
    };
    let mut roots = Roots::new();
    for location in history.locations() {
        // Restore an intact object in two cases: the source is a snapshot, which may predate the deletion, or the
        // object is a claim whose volume was deleted.
        let is_wanted =
            || !timeline.is_live || has_lost_volume(&history, location, volumes.as_ref());
        let revision = at
            .or_else(|| search.before_deletion(location))
            .or_else(|| (history.is_intact(location) && is_wanted()).then(|| timeline.newest()));
        let revision = revision.filter(|it| target.may_match(&history, location, *it));
        roots.extend(revision.map(|revision| (location.clone(), revision)));
    }
    let exists = |it: &Location| target.may_match(&history, it, timeline.newest());
    match roots.values().min().zip(roots.values().max()) {
        Some((first, last)) if first == last => {
            note(&format!("As of {}:", timeline.moment_text(*first)));
        }
        Some(_) => note("As of just before each deletion:"),
        None if at.is_some() || !history.locations().any(exists) => {
            return Err(target.not_found_at(timeline, at).await);
        }
        None => return Err(search.nothing_is_gone()),
    }
    if let Some(earliest) = roots.values().min().filter(|_| target.release.is_some()) {
        helm::warn_of_hooks(plan, &history, target, *earliest);
        if let Some(at) = at {
            helm::warn_of_additions(plan, &history, target, at);
        }
    }
    Ok(roots)
}

/// The last revision at which the object was not being deleted, or else its oldest known one.
pub(super) fn last_intact(
    timeline: &Timeline<'_>,
    history: &History<'_>,
    location: &Location,
) -> Option<Revision> {
    match history.deletion(location) {
        _ if history.is_intact(location) => Some(timeline.newest()),
        Some(deletion) => timeline.available(deletion - 1),
        None => Some(
            history
                .versions(location)
                .first()?
                .revision
                .max(timeline.oldest()),
        ),
    }
}

impl Search<'_> {
    /// The error for a selection whose objects all exist. If they were deleted and recreated, it only suggests `--at`,
    /// because only the user knows whether the new ones should be replaced.
    fn nothing_is_gone(&self) -> Failure {
        let (timeline, history, target) = (self.timeline, self.history, self.target);
        let existing = history.locations().filter(|it| history.is_intact(it));
        let deletions = existing.filter_map(|it| {
            history
                .deletion(it)
                .filter(|at| target.may_match(history, it, at - 1))
        });
        let deletion = helm::last_uninstall(history, target).or_else(|| deletions.min());
        let what = target.describe();
        Failure::error(match deletion.and_then(|it| timeline.available(it - 1)) {
            Some(before) => format!(
                "{what} were deleted, but have been created again. To go back to before the deletion, add --at {before}"
            ),
            None => format!(
                "found no deletion of {what} since {}. Choose a version with --at, or pass an older snapshot with --file",
                timeline.moment_text(timeline.oldest())
            ),
        })
    }

    fn before_deletion(&self, location: &Location) -> Option<Revision> {
        let (timeline, history) = (self.timeline, self.history);
        let is_named = self.target.is_named();
        let is_wanted = is_named || !history.is_intact(location);
        let own = history.deletion(location);
        let own = own.filter(|it| is_wanted || self.has_another_disk(location, *it));
        if own.is_some() && own < self.deployed {
            return None;
        }
        let namespace = Location::new(NAMESPACES, "", &location.namespace);
        let is_doomed = own.is_some() || !self.namespaces.is_intact(&namespace);
        // Go back to before the namespace's deletion or the release's uninstall, because controllers and Helm change
        // objects as soon as those begin.
        let causes = [
            self.namespaces.deletion(&namespace).filter(|_| is_doomed),
            self.uninstalled.filter(|_| own.is_some()),
        ];
        let last = own.map_or(timeline.newest(), |it| it - 1);
        let uid = |revision| {
            Some(
                history
                    .at(location, revision)?
                    .map(|it| it.uid().to_owned()),
            )
        };
        let is_same = |cause: &Revision| match (uid(cause - 1), uid(last)) {
            (Some(Ok(then)), Some(Ok(later))) => then == later,
            (then, _) => then.is_some(),
        };
        let is_record = self.target.is_release_record(location);
        let record = uninstall(history, location).filter(|_| is_wanted || is_record);
        let causes = causes.into_iter().flatten().filter(is_same);
        let Some(deletion) = causes.chain(own).chain(record).min() else {
            // The object was already terminating when the history began.
            return last_intact(timeline, history, location)
                .filter(|_| !history.is_intact(location));
        };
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
    }

    /// Whether a claim was created again, as a StatefulSet does by itself, and didn't get its volume back.
    fn has_another_disk(&self, location: &Location, deletion: Revision) -> bool {
        let volume = |revision| volume_of(self.history, location, revision);
        volume(deletion - 1).is_some_and(|old| Some(old) != volume(Revision::MAX))
    }
}

fn volume_of(history: &History<'_>, claim: &Location, revision: Revision) -> Option<Location> {
    let claim = Some(claim).filter(|it| it.folder == CLAIMS)?;
    let claim = history.at(claim, revision)?.ok()?;
    let name = Some(claim.text("/spec/volumeName")).filter(|it| !it.is_empty());
    name.map(|name| Location::new(VOLUMES, "", name))
}

fn has_lost_volume(history: &History<'_>, claim: &Location, volumes: Option<&History<'_>>) -> bool {
    let found = volumes.zip(volume_of(history, claim, Revision::MAX));
    found.is_some_and(|(all, it)| !all.versions(&it).is_empty() && !all.is_intact(&it))
}
