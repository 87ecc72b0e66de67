//! The versions of some objects over a span of revisions.

use super::access::Access;
use crate::kubernetes::stored::{self, Unreadable};
use crate::kubernetes::{Location, Object, definition};
use bytes::Bytes;
use quorate_base::types::Revision;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

/// What one revision did to an object.
#[derive(Clone)]
pub(super) struct Version {
    pub(super) revision: Revision,
    /// The stored value, or `None` if this revision deleted the object.
    pub(super) value: Option<Bytes>,
}

/// Versions of several objects. Each object's versions are in revision order.
pub(super) type Versions = Vec<(Location, Version)>;

pub(super) type Decoded = Result<Object, Unreadable>;

pub(super) struct History<'a> {
    access: &'a Access,
    /// The versions of each object. The first one can predate the span of revisions. All later ones were written within
    /// it.
    objects: BTreeMap<Location, Vec<Version>>,
}

impl<'a> History<'a> {
    pub(super) fn new(access: &'a Access) -> Self {
        Self {
            access,
            objects: BTreeMap::new(),
        }
    }

    pub(super) fn extend(&mut self, versions: Versions) {
        for (location, version) in versions {
            self.objects.entry(location).or_default().push(version);
        }
    }

    /// Infers the changes in a gap of the history, from revision `first` to `last`. It compares each object's last
    /// known version with `state`, the objects after the gap.
    pub(super) fn changes_to(&self, state: Versions, first: Revision, last: Revision) -> Versions {
        let present: BTreeSet<_> = state.iter().map(|it| &it.0).collect();
        let value_of = |location| self.versions(location).last()?.value.as_ref();
        let gone = self
            .locations()
            .filter(|it| !present.contains(it) && value_of(it).is_some());
        let removal = Version {
            revision: last,
            value: None,
        };
        let mut changes: Versions = gone.map(|it| (it.clone(), removal.clone())).collect();
        for (location, Version { revision, value }) in state {
            let known = self.versions(&location).last();
            if known.and_then(|it| it.value.as_ref()) != value.as_ref() {
                let revision = revision.max(first);
                changes.push((location, Version { revision, value }));
            }
        }
        changes
    }

    pub(super) fn locations(&self) -> impl Iterator<Item = &Location> {
        self.objects.keys()
    }

    pub(super) fn versions(&self, location: &Location) -> &[Version] {
        self.objects.get(location).map_or(&[], Vec::as_slice)
    }

    /// Decodes a version. Returns `None` if the version is a deletion.
    pub(super) fn decode(&self, location: &Location, version: &Version) -> Option<Decoded> {
        let key = location.key(&self.access.prefix);
        let decoded = stored::decode(key.as_bytes(), version.value.as_ref()?, &self.access.keys);
        Some(decoded.map(|mut object| {
            definition::convert_to_served(&mut object);
            object.set("/metadata", "resourceVersion", version.revision.to_string());
            object
        }))
    }

    pub(super) fn version_at(&self, location: &Location, revision: Revision) -> Option<&Version> {
        let versions = self.versions(location);
        let version = versions[..versions.partition_point(|it| it.revision <= revision)].last();
        version.filter(|version| version.value.is_some())
    }

    pub(super) fn at(&self, location: &Location, revision: Revision) -> Option<Decoded> {
        self.decode(location, self.version_at(location, revision)?)
    }

    /// The object at the end of the span. Returns `None` if it is gone.
    pub(super) fn current(&self, location: &Location) -> Option<Decoded> {
        self.at(location, Revision::MAX)
    }

    /// The object's last version, even if it was deleted afterward.
    pub(super) fn last_stored(&self, location: &Location) -> Option<Decoded> {
        let mut versions = self.versions(location).iter().rev();
        versions.find_map(|version| self.decode(location, version))
    }

    /// Whether the object exists at the end of the span, even if it is terminating or unreadable.
    pub(super) fn exists(&self, location: &Location) -> bool {
        self.version_at(location, Revision::MAX).is_some()
    }

    /// Records that the command's result is incomplete without this object. `why` completes "it is …".
    pub(super) fn mark_incomplete(&self, location: &Location, why: &impl Display) {
        self.access.unread.add(location, why.to_string());
    }

    /// Whether the object exists at the end of the span, and is not known to be terminating.
    pub(super) fn is_intact(&self, location: &Location) -> bool {
        let versions = self.versions(location).iter().rev();
        // A deletion can't be canceled, so if the last readable version is terminating, so are the unreadable ones
        // after it.
        let mut stored = versions.map_while(|version| self.decode(location, version));
        self.exists(location)
            && !stored
                .find_map(Result::ok)
                .is_some_and(|it| it.is_terminating())
    }

    /// The revision at which the object's latest deletion began. Later versions are of no use for a restore, because finalizers
    /// and controllers take the object apart.
    ///
    /// An unreadable version doesn't prove a deletion, so the result is the first revision that does prove one.
    pub(super) fn deletion(&self, location: &Location) -> Option<Revision> {
        // The loop goes backward. Among the versions already visited, these are the oldest that shows the object as
        // deleted or terminating, and the oldest that shows it alive.
        let mut ended = None;
        let mut alive: Option<(Revision, String)> = None;
        // Whether unreadable versions come right before `ended`.
        let mut follows_unreadable = false;
        for version in self.versions(location).iter().rev() {
            match self.decode(location, version) {
                Some(Err(_)) => follows_unreadable = ended.is_some(),
                // The unreadable versions belong to a new object, which was created after this deletion.
                None if follows_unreadable => return ended,
                Some(Ok(object)) if !object.is_terminating() => {
                    // If the UID changes, the object was deleted during a gap in the history.
                    let replaced = alive.filter(|it| it.1 != object.uid()).map(|it| it.0);
                    if let Some(revision) = ended.or(replaced) {
                        return Some(revision);
                    }
                    alive = Some((version.revision, object.uid().to_owned()));
                }
                _ => (ended, follows_unreadable) = (Some(version.revision), false),
            }
        }
        ended.filter(|_| follows_unreadable)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Each character is a revision, from 1: a lowercase UID, an uppercase one if terminating, `?` if unreadable, or
    /// `-` for a deletion.
    fn judge(versions: &str) -> (Option<Revision>, bool) {
        let value = |sign: char| {
            let mut metadata = json!({"uid": sign.to_ascii_lowercase().to_string()});
            if sign.is_uppercase() {
                metadata["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
            }
            match sign {
                '-' => None,
                '?' => Some("k8s:enc:aescbc:v1:lost:".to_owned()),
                _ => Some(json!({"kind": "Secret", "metadata": metadata}).to_string()),
            }
        };
        let (access, location) = (Access::default(), Location::new("secrets", "shop", "a"));
        let mut history = History::new(&access);
        for (sign, revision) in versions.chars().zip(1..) {
            let value = value(sign).map(Bytes::from);
            history.extend(vec![(location.clone(), Version { revision, value })]);
        }
        (history.deletion(&location), history.is_intact(&location))
    }

    #[test]
    fn an_unreadable_version_proves_no_deletion() {
        for versions in ["?", "??", "?a", "a?", "a?a", "?a?", "-?"] {
            assert_eq!(judge(versions), (None, true), "{versions}");
        }
    }

    #[test]
    fn a_deletion_is_dated_to_the_first_version_that_proves_it() {
        for (versions, deletion, is_intact) in [
            ("aaAA-", 3, false),
            ("a-b", 2, true),
            ("abb", 2, true),
            ("a-bB", 4, false),
            ("??-", 3, false),
            ("?a-", 3, false),
            ("a?-", 3, false),
            ("?A-", 2, false),
            ("aA?", 2, false),
            ("aA?-", 2, false),
            ("aA-?", 2, true),
            ("?-?", 2, true),
            ("a-?-", 4, false),
            ("a?b", 3, true),
        ] {
            assert_eq!(judge(versions), (Some(deletion), is_intact), "{versions}");
        }
    }
}
