//! The versions of some objects over a span of revisions.

use super::access::Access;
use crate::kubernetes::stored::{self, Unreadable};
use crate::kubernetes::{Location, Object, definition};
use crate::types::Revision;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// What one revision did to an object.
#[derive(Clone)]
pub(super) struct Version {
    pub(super) revision: Revision,
    /// `None` if it removed the object.
    pub(super) value: Option<Bytes>,
}

/// An object's versions are in the order of their revisions.
pub(super) type Versions = Vec<(Location, Version)>;

pub(super) type Decoded = Result<Object, Unreadable>;

pub(super) struct History<'a> {
    access: &'a Access,
    /// An object's first version can be older than the span. The others are changes within it.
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

    /// The changes that lead from the last versions to `state`, across the unknown revisions from `first` to `last`.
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

    /// `None` for a removal.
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

    /// The object at the end of the span, unless it is gone or unreadable.
    pub(super) fn latest(&self, location: &Location) -> Option<Object> {
        self.at(location, Revision::MAX)?.ok()
    }

    /// The last version that can be read, even if the object is gone.
    pub(super) fn last_known(&self, location: &Location) -> Option<Object> {
        let mut versions = self.versions(location).iter().rev();
        versions.find_map(|version| self.decode(location, version)?.ok())
    }

    /// Whether the object exists at the end of the span, and is not being deleted.
    pub(super) fn is_intact(&self, location: &Location) -> bool {
        let latest = self.at(location, Revision::MAX);
        latest.is_some_and(|it| !it.is_ok_and(|object| object.is_terminating()))
    }

    /// The revision at which the object's latest deletion began. Later versions are of no use for a restore, because finalizers
    /// and controllers take the object apart.
    pub(super) fn deletion(&self, location: &Location) -> Option<Revision> {
        // The UID of an intact object. A new one means that the deletion fell into a gap.
        let life = |version| match self.decode(location, version)? {
            Ok(object) => (!object.is_terminating()).then(|| object.uid().to_owned()),
            Err(_) => Some(String::new()),
        };
        let mut later: Option<(Revision, Option<String>)> = None;
        for version in self.versions(location).iter().rev() {
            let own = life(version);
            if let Some((revision, next)) = later
                && own.is_some()
                && own != next
            {
                return Some(revision);
            }
            later = Some((version.revision, own));
        }
        None
    }
}
