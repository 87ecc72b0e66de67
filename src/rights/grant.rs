//! What somebody may do.

use super::{KeySet, Refusal, Rights, Role, User};
use crate::types::KeyRange;

/// etcd's three kinds of permission.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Read,
    Write,
    ReadWrite,
}

impl Access {
    /// On disk and in the log: etcd's numbers.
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

/// The keys that a role can read and write. All holders of the role share them.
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

/// What a user may do through all of its roles.
#[derive(Clone, Copy, Debug)]
pub struct Allowed<'r> {
    pub(super) rights: &'r Rights,
    pub(super) user: &'r User,
}

impl<'r> Allowed<'r> {
    fn roles(self) -> impl Iterator<Item = &'r RoleKeys> + Clone {
        let names = self.user.roles.iter();
        names.filter_map(move |name| self.rights.keys.get(name))
    }
}

/// What a caller may do.
#[derive(Clone, Copy, Debug)]
pub enum Grant<'r> {
    Everything,
    Some(Allowed<'r>),
    /// It has a name, and there is no such user.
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
