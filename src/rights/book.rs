//! All users and roles together, and what follows from them.

use super::grant::{Allowed, RoleKeys, allow};
use super::{Caller, Grant, Identity, Permission, ROOT, Refusal};
use crate::canary::{Canary, planted};
use bytes::Bytes;
use rpds::RedBlackTreeMapSync;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// What stands apart from users and roles.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    pub is_enabled: bool,
    /// The auth revision: 1 at first, one more with each change.
    pub revision: u64,
    /// The revision at which authentication was last turned off: what was given before is over.
    pub disabled_at: u64,
    /// How many users were ever made: the next one's number is one higher, so that none is used again.
    pub users_made: u32,
}

impl Default for State {
    fn default() -> Self {
        Self {
            is_enabled: false,
            revision: 1,
            disabled_at: 0,
            users_made: 0,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Password {
    /// The user was made without one, for certificates, and gets none.
    Never,
    /// Its bcrypt hash; an empty one fits nothing.
    Hash(Bytes),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    /// Names it in the history of keys, for ever.
    pub number: u32,
    pub password: Password,
    /// The auth revision at which it was made, or its password was changed last.
    pub password_at: u64,
    /// Some may not exist any more.
    pub roles: BTreeSet<Box<str>>,
}

impl User {
    pub fn new(number: u32, password: Password, password_at: u64) -> Self {
        Self {
            number,
            password,
            password_at,
            roles: BTreeSet::new(),
        }
    }

    fn has_root(&self) -> bool {
        self.roles.contains(ROOT)
    }
}

/// Its permissions in the order of their keys; those of one key as they were granted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Role {
    pub permissions: Vec<Permission>,
}

/// Who may do what. Every change works on a clone, so the maps are persistent: clones share the unchanged entries.
///
/// Invariant: `keys` has an up-to-date entry for each role, and no others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rights {
    pub(super) state: State,
    pub(super) users: RedBlackTreeMapSync<Box<str>, Arc<User>>,
    pub(super) roles: RedBlackTreeMapSync<Box<str>, Arc<Role>>,
    pub(super) keys: RedBlackTreeMapSync<Box<str>, RoleKeys>,
}

impl Rights {
    pub fn new(
        state: State,
        users: BTreeMap<Box<str>, Arc<User>>,
        roles: BTreeMap<Box<str>, Arc<Role>>,
    ) -> Self {
        let keys = roles
            .iter()
            .map(|(name, role)| (name.clone(), RoleKeys::of(role)));
        Self {
            state,
            keys: keys.collect(),
            users: users.into_iter().collect(),
            roles: roles.into_iter().collect(),
        }
    }

    pub fn state(&self) -> &State {
        &self.state
    }

    pub fn is_enabled(&self) -> bool {
        self.state.is_enabled
    }

    /// By name.
    pub fn users(&self) -> impl Iterator<Item = (&str, &User)> {
        self.users.iter().map(|(name, user)| (&**name, &**user))
    }

    pub fn user(&self, name: &str) -> Option<&User> {
        self.users.get(name).map(AsRef::as_ref)
    }

    /// By name.
    pub fn roles(&self) -> impl Iterator<Item = (&str, &Role)> {
        self.roles.iter().map(|(name, role)| (&**name, &**role))
    }

    pub fn role(&self, name: &str) -> Option<&Role> {
        self.roles.get(name).map(AsRef::as_ref)
    }

    /// What a caller may do.
    ///
    /// # Errors
    /// It is not known who it is.
    pub fn of(&self, caller: &Caller) -> Result<Grant<'_>, Refusal> {
        if !self.is_enabled() {
            return Ok(Grant::Everything);
        }
        let identity = match caller {
            Caller::Member => return Ok(Grant::Everything),
            Caller::Nobody => return Err(Refusal::UserEmpty),
            Caller::User(identity) => identity,
        };
        if self.is_over(identity) {
            return Err(Refusal::AuthOldRevision);
        }
        Ok(match self.user(&identity.name) {
            Some(user) if user.has_root() => Grant::Everything,
            Some(user) => Grant::Some(Allowed { rights: self, user }),
            None => Grant::Nothing,
        })
    }

    /// The number by which the history of keys names a caller; 0 for nobody, for members, and while it does not matter.
    pub fn number(&self, caller: &Caller) -> u32 {
        let user = match caller {
            Caller::User(identity) if self.is_enabled() => self.user(&identity.name),
            _ => None,
        };
        user.map_or(0, |user| user.number)
    }

    /// Whether a change has ended what names this caller.
    pub fn is_over(&self, identity: &Identity) -> bool {
        let Some(given_at) = identity.given_at else {
            return false;
        };
        // Planted: only turning authentication off ends it.
        if planted(Canary::TokenOutlivesUser) {
            return given_at < self.state.disabled_at;
        }
        let ended_at = match self.user(&identity.name) {
            Some(user) => user.password_at,
            // It was deleted at some revision, unless there never was such a user.
            None => self.state.revision,
        };
        given_at < ended_at.max(self.state.disabled_at)
    }

    /// Refuses everybody who may not do everything.
    pub fn root_only(&self, caller: &Caller) -> Result<(), Refusal> {
        match (self.of(caller)?, caller.name()) {
            (Grant::Everything, _) => Ok(()),
            (Grant::Nothing, Some("")) => Err(Refusal::UserEmpty),
            (Grant::Nothing, _) => Err(Refusal::UserNotFound),
            (Grant::Some(_), _) => Err(Refusal::PermissionDenied),
        }
    }

    /// Refuses everybody but root and the user of that name.
    pub fn root_or_self(&self, caller: &Caller, name: &str) -> Result<(), Refusal> {
        let grant = self.of(caller)?;
        allow(grant.is_everything() || caller.name() == Some(name))
    }

    /// Refuses everybody but root and those who hold the role.
    pub fn root_or_holder(&self, caller: &Caller, role: &str) -> Result<(), Refusal> {
        let grant = self.of(caller)?;
        let user = caller.name().and_then(|name| self.user(name));
        allow(grant.is_everything() || user.is_some_and(|user| user.roles.contains(role)))
    }
}
