//! What is alive at the end of the history, and what work is done by then.

use super::history::History;
use super::plan::Found;
use super::text::arguments;
use super::timeline::Timeline;
use crate::kubernetes::location::{DEFINITIONS, NAMESPACES};
use crate::kubernetes::manifest::{self, CLAIMS};
use crate::kubernetes::progress::{self, Progress};
use crate::kubernetes::resource::Resource;
use crate::kubernetes::{Location, Object, Selection};
use std::collections::{BTreeMap, BTreeSet};

/// A warning names this many objects, and counts the rest.
const NAMES_MAX: usize = 10;

pub(super) struct Present<'a> {
    history: &'a History<'a>,
    /// The objects that each UID owns.
    dependents: BTreeMap<String, Vec<&'a Location>>,
    /// The pods and ReplicaSets without a controller, by namespace.
    orphans: BTreeMap<&'a str, Vec<Object>>,
}

impl<'a> Present<'a> {
    pub(super) fn new(history: &'a History<'a>) -> Self {
        let mut present = Self {
            history,
            dependents: BTreeMap::new(),
            orphans: BTreeMap::new(),
        };
        // Endpoint slices hold nothing that Kubernetes can't work out again.
        let locations = history
            .locations()
            .filter(|it| !it.is_bookkeeping() && it.folder != "endpointslices");
        for location in locations {
            let Some(object) = present.get(location) else {
                continue;
            };
            for owner in object.owners() {
                let owned = present.dependents.entry(owner.uid.to_owned());
                owned.or_default().push(location);
            }
            let is_orphan = matches!(object.built_in_kind(), "Pod" | "ReplicaSet")
                && !object.owners().any(|it| it.is_controller);
            if is_orphan && !manifest::is_finished(&object) {
                let orphans = present.orphans.entry(location.namespace.as_str());
                orphans.or_default().push(object);
            }
        }
        present
    }

    /// The object, if it is readable and is not being deleted.
    pub(super) fn get(&self, location: &Location) -> Option<Object> {
        let object = self.history.current(location)?.ok();
        object.filter(|it| !it.is_terminating())
    }

    pub(super) fn orphans(&self, namespace: &str) -> &[Object] {
        self.orphans.get(namespace).map_or(&[], Vec::as_slice)
    }

    pub(super) fn has_pods(&self, owner_uid: &str) -> bool {
        let mut owned = self.dependents.get(owner_uid).into_iter().flatten();
        owned.any(|it| it.folder == "pods")
    }

    /// What a namespace or a definition contains now, including unreadable objects.
    pub(super) fn inside(&self, location: &Location, object: &Object) -> Vec<&'a Location> {
        let history = self.history;
        let Some(contents) = contents(location, Some(object)) else {
            return Vec::new();
        };
        let inside = history.locations().filter(|it| contents.contains(it));
        inside
            .filter(|it| !it.is_bookkeeping() && history.is_intact(it))
            .collect()
    }

    /// Everything that Kubernetes can delete along with an object.
    pub(super) fn lost_with(&self, location: &Location) -> BTreeSet<Location> {
        let (mut lost, mut pending) = (BTreeSet::new(), vec![location.clone()]);
        while let Some(next) = pending.pop() {
            let Some(object) = self.get(&next) else {
                continue;
            };
            let mut below = self.inside(&next, &object);
            below.extend(
                self.dependents
                    .get(object.uid())
                    .cloned()
                    .unwrap_or_default(),
            );
            for dependent in below {
                if dependent != location && lost.insert(dependent.clone()) {
                    pending.push(dependent.clone());
                }
            }
        }
        lost
    }
}

/// What a namespace or a definition contains.
pub(super) fn contents(location: &Location, object: Option<&Object>) -> Option<Selection> {
    match location.folder.as_str() {
        NAMESPACES => Some(Selection::namespace(&location.name)),
        DEFINITIONS => Some(Selection::folder(&Resource::custom(object?).folder)),
        _ => None,
    }
}

/// Objects for a warning. Claims come first, because they matter most.
pub(super) fn names(mut objects: Vec<&Location>) -> String {
    objects.sort_by_key(|it| it.folder != CLAIMS);
    let shown: Vec<_> = objects
        .iter()
        .take(NAMES_MAX)
        .copied()
        .map(arguments)
        .collect();
    match objects.len() - shown.len() {
        0 => shown.join(", "),
        rest => format!("{} and {rest} more", shown.join(", ")),
    }
}

/// How far an object's work got, at the restored revision or at any later one.
pub(super) fn work_done(
    timeline: &Timeline<'_>,
    history: &History<'_>,
    location: &Location,
    found: &Found,
) -> Option<Progress> {
    let runs_once = progress::runs_once(&found.object);
    let is_custom = found.object.built_in_kind().is_empty();
    let is_alive = found.exists && timeline.is_live;
    let mut done = progress::of(&found.object);
    if is_custom && is_alive {
        // Applying a custom resource that still exists leaves its status alone. So its operator still sees the work as
        // done, and won't repeat it.
        return None;
    }
    if !runs_once && !is_custom {
        return done;
    }
    // If the job still existed when the snapshot was taken, it may have finished afterward, so its outcome is unknown.
    let mut is_unknown = found.exists;
    let versions = history.versions(location).iter();
    for version in versions.filter(|it| it.revision > found.revision) {
        match history.decode(location, version) {
            Some(Ok(later)) => done = done.max(progress::of_later(&later)),
            Some(Err(_)) => is_unknown = true,
            None => is_unknown |= !timeline.is_continuous(version.revision),
        }
    }
    match is_alive {
        true => done.filter(|it| *it == Progress::Finished),
        false => done.or((runs_once && is_unknown).then_some(Progress::Unknown)),
    }
}
