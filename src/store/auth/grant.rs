//! The access that a caller's roles give it.

use super::role::RoleKeys;
use super::{KeySet, Refusal, Role, RoleNames};
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::types::KeyRange;
use rpds::RedBlackTreeMapSync;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Up to this many roles are checked one by one. More are merged, because one call can check thousands of keys.
const FEW_ROLES: usize = 32;
/// Limits the memory of `Merged` to about 4 MiB. Once it has this many intervals, no more users are added to it.
const MERGED_INTERVALS_MAX: usize = 65_536;

/// Caches the union of all roles' keys for each user who has many roles. Any change to users or roles empties it.
#[derive(Debug, Default)]
pub(super) struct Merged {
    by_user: BTreeMap<Box<str>, Arc<RoleKeys>>,
    intervals: usize,
}

/// The combined permissions of a user's roles.
#[derive(Clone, Copy, Debug)]
pub struct Allowed<'r> {
    pub(super) user: &'r str,
    pub(super) role_names: &'r RoleNames,
    pub(super) all_roles: &'r RedBlackTreeMapSync<Box<str>, Arc<Role>>,
    pub(super) merged: &'r Mutex<Merged>,
}

impl<'r> Allowed<'r> {
    fn covers(self, side: fn(&RoleKeys) -> &KeySet, range: &KeyRange) -> bool {
        match self.merged() {
            Some(keys) => KeySet::cover([side(&keys)], range),
            None => KeySet::cover(self.roles().map(side), range),
        }
    }

    fn contains(self, side: fn(&RoleKeys) -> &KeySet, key: &[u8]) -> bool {
        match self.merged() {
            Some(keys) => side(&keys).contains(key),
            None => self.roles().any(|role| side(role).contains(key)),
        }
    }

    fn roles(self) -> impl Iterator<Item = &'r RoleKeys> {
        let names = self.role_names.iter();
        names.filter_map(move |name| Some(self.all_roles.get(name)?.keys()))
    }

    fn merged(self) -> Option<Arc<RoleKeys>> {
        self.role_names.iter().nth(FEW_ROLES)?;
        let mut merged = self.merged.lock();
        if !merged.by_user.contains_key(self.user) && merged.intervals < MERGED_INTERVALS_MAX {
            let keys = RoleKeys {
                read: KeySet::union(self.roles().map(|role| &role.read)),
                write: KeySet::union(self.roles().map(|role| &role.write)),
            };
            merged.intervals += keys.read.intervals() + keys.write.intervals();
            merged.by_user.insert(self.user.into(), Arc::new(keys));
        }
        merged.by_user.get(self.user).cloned()
    }
}

/// A caller's effective permissions.
#[derive(Clone, Copy, Debug)]
pub enum Grant<'r> {
    Everything,
    Some(Allowed<'r>),
    /// The caller has a name, but no such user exists.
    Nothing,
}

impl Grant<'_> {
    pub fn is_everything(self) -> bool {
        matches!(self, Self::Everything)
    }

    pub fn may_read(self, range: &KeyRange) -> Result<(), Refusal> {
        allow(match self {
            Self::Everything => true,
            Self::Some(allowed) => allowed.covers(|keys| &keys.read, range),
            Self::Nothing => false,
        })
    }

    pub fn may_write(self, range: &KeyRange) -> Result<(), Refusal> {
        allow(match self {
            Self::Everything => true,
            Self::Some(allowed) => allowed.covers(|keys| &keys.write, range),
            Self::Nothing => false,
        })
    }

    /// The keys that the caller can write, in order.
    pub fn writable(self) -> Vec<KeyRange> {
        match self {
            Self::Everything => vec![KeyRange::prefix(Bytes::new())],
            Self::Some(allowed) => KeySet::union(allowed.roles().map(|it| &it.write)).ranges(),
            Self::Nothing => Vec::new(),
        }
    }

    pub fn may_read_key(self, key: &[u8]) -> bool {
        match self {
            Self::Everything => true,
            Self::Some(allowed) => allowed.contains(|keys| &keys.read, key),
            Self::Nothing => false,
        }
    }

    pub fn may_write_key(self, key: &[u8]) -> bool {
        match self {
            Self::Everything => true,
            Self::Some(allowed) => allowed.contains(|keys| &keys.write, key),
            Self::Nothing => false,
        }
    }
}

pub(super) fn allow(is_allowed: bool) -> Result<(), Refusal> {
    if is_allowed {
        Ok(())
    } else {
        Err(Refusal::PermissionDenied)
    }
}
