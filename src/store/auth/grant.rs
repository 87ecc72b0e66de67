//! Permissions, and the access that they give a caller.

use super::{KeySet, Refusal};
use quorate_base::types::KeyRange;
use rpds::RedBlackTreeMapSync;
use std::collections::BTreeSet;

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

    pub(super) fn reads(self) -> bool {
        matches!(self, Self::Read | Self::ReadWrite)
    }

    pub(super) fn writes(self) -> bool {
        matches!(self, Self::Write | Self::ReadWrite)
    }
}

/// What a role allows on one range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permission {
    pub access: Access,
    pub range: KeyRange,
}

/// A role's permissions, sorted by start key. Permissions with the same start key are in the order they were granted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Role {
    pub permissions: Vec<Permission>,
}

/// The keys that a role can read and write. All users who have the role share these sets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RoleKeys {
    read: KeySet,
    write: KeySet,
}

impl RoleKeys {
    pub(super) fn of(role: &Role) -> Self {
        let keys = |wanted: fn(Access) -> bool| {
            let permissions = role.permissions.iter().filter(|it| wanted(it.access));
            KeySet::of(permissions.map(|permission| &permission.range))
        };
        Self {
            read: keys(Access::reads),
            write: keys(Access::writes),
        }
    }
}

/// The combined permissions of a user's roles.
#[derive(Clone, Copy, Debug)]
pub struct Allowed<'r> {
    pub(super) role_names: &'r BTreeSet<Box<str>>,
    /// The keys that each role can access, by role name. Includes roles that this user doesn't have.
    pub(super) keys: &'r RedBlackTreeMapSync<Box<str>, RoleKeys>,
}

impl<'r> Allowed<'r> {
    fn roles(self) -> impl Iterator<Item = &'r RoleKeys> + Clone {
        let names = self.role_names.iter();
        names.filter_map(move |name| self.keys.get(name))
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
            Self::Some(allowed) => KeySet::cover(&allowed.roles().map(|role| &role.read), range),
            Self::Nothing => false,
        })
    }

    pub fn may_write(self, range: &KeyRange) -> Result<(), Refusal> {
        allow(match self {
            Self::Everything => true,
            Self::Some(allowed) => KeySet::cover(&allowed.roles().map(|role| &role.write), range),
            Self::Nothing => false,
        })
    }

    pub fn may_read_key(self, key: &[u8]) -> bool {
        match self {
            Self::Everything => true,
            Self::Some(allowed) => allowed.roles().any(|role| role.read.contains(key)),
            Self::Nothing => false,
        }
    }

    pub fn may_write_key(self, key: &[u8]) -> bool {
        match self {
            Self::Everything => true,
            Self::Some(allowed) => allowed.roles().any(|role| role.write.contains(key)),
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
