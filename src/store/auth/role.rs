//! Roles, their permissions, and the keys that they give access to.

use super::KeySet;
use super::chunked_list::{ChunkedList, Item};
use quorate_base::types::KeyRange;
use std::collections::BTreeSet;
use std::sync::OnceLock;

/// etcd's three kinds of permission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Read,
    Write,
    ReadWrite,
}

impl Access {
    /// The number used on disk and in the log. It is the same as etcd's.
    pub fn number(self) -> u8 {
        match self {
            Self::Read => 0,
            Self::Write => 1,
            Self::ReadWrite => 2,
        }
    }

    /// The reverse of [`Self::number`].
    pub fn from_number(number: u8) -> Option<Self> {
        match number {
            0 => Some(Self::Read),
            1 => Some(Self::Write),
            2 => Some(Self::ReadWrite),
            _ => None,
        }
    }

    fn reads(self) -> bool {
        matches!(self, Self::Read | Self::ReadWrite)
    }

    fn writes(self) -> bool {
        matches!(self, Self::Write | Self::ReadWrite)
    }
}

/// What a role allows on one range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permission {
    pub access: Access,
    pub range: KeyRange,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Role {
    permissions: ChunkedList<Permission>,
    /// Built at the first check, so that a series of grants doesn't build it each time.
    keys: Cache<OnceLock<RoleKeys>>,
}

impl Role {
    pub fn new(permissions: Vec<Permission>) -> Self {
        Self {
            permissions: permissions.into(),
            keys: Cache::default(),
        }
    }

    /// Sorted by start key. Permissions with the same start key are in the order they were granted.
    pub fn permissions(&self) -> &ChunkedList<Permission> {
        &self.permissions
    }

    /// Adds a permission, replacing any existing one for the same range.
    pub(super) fn grant(&mut self, permission: &Permission) {
        self.keys = Cache::default();
        let is_same = |it: &Permission| it.range == permission.range;
        self.permissions.put(permission.clone(), is_same);
    }

    /// Returns whether the role had a permission for exactly this range.
    pub(super) fn revoke(&mut self, range: &KeyRange) -> bool {
        self.keys = Cache::default();
        let is_same = |it: &Permission| it.range == *range;
        self.permissions.remove(&range.start, is_same)
    }

    pub(super) fn keys(&self) -> &RoleKeys {
        let keys = |wanted: fn(Access) -> bool| {
            let permissions = self.permissions.iter().filter(|it| wanted(it.access));
            KeySet::of(permissions.map(|permission| &permission.range))
        };
        self.keys.0.get_or_init(|| RoleKeys {
            read: keys(Access::reads),
            write: keys(Access::writes),
        })
    }
}

impl Item for Permission {
    fn key(&self) -> &[u8] {
        &self.range.start
    }
}

/// The keys that a role can read and write. All users who have the role share these sets.
#[derive(Debug)]
pub(super) struct RoleKeys {
    pub(super) read: KeySet,
    pub(super) write: KeySet,
}

/// The names of a user's roles, sorted and without duplicates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoleNames(ChunkedList<Box<str>>);

impl RoleNames {
    pub fn list(&self) -> &ChunkedList<Box<str>> {
        &self.0
    }

    pub fn iter(&self) -> impl Iterator<Item = &str> + Clone {
        self.0.iter().map(AsRef::as_ref)
    }

    pub fn contains(&self, name: &str) -> bool {
        self.0.has_key(name.as_bytes())
    }

    /// Returns whether the name is new.
    pub(super) fn insert(&mut self, name: &str) -> bool {
        let is_new = !self.contains(name);
        if is_new {
            self.0.put(name.into(), |_| false);
        }
        is_new
    }

    /// Returns whether the name was there.
    pub(super) fn remove(&mut self, name: &str) -> bool {
        self.0.remove(name.as_bytes(), |it| **it == *name)
    }
}

impl FromIterator<Box<str>> for RoleNames {
    fn from_iter<Names: IntoIterator<Item = Box<str>>>(names: Names) -> Self {
        Self(Vec::from_iter(BTreeSet::from_iter(names)).into())
    }
}

impl Item for Box<str> {
    fn key(&self) -> &[u8] {
        self.as_bytes()
    }
}

/// Something that is computed from its owner's other fields. A clone starts empty, and comparisons ignore it.
#[derive(Debug, Default)]
pub(super) struct Cache<T>(pub(super) T);

impl<T: Default> Clone for Cache<T> {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl<T> PartialEq for Cache<T> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl<T> Eq for Cache<T> {}
