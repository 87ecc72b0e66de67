//! The cluster's users and roles, and the permission checks based on them.

use super::grant::{Allowed, Merged, allow};
use super::role::Cache;
use super::{Caller, Grant, ROOT, Refusal, Role, RoleNames, UserIdentity};
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::canary::{Canary, planted};
use rpds::RedBlackTreeMapSync;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The auth state other than users and roles.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State {
    pub is_enabled: bool,
    /// The auth revision. It starts at 1 and increases with each change.
    pub revision: u64,
    /// The auth revision at which authentication was last disabled. Tokens issued before it are invalid.
    pub disabled_at: u64,
    /// The number of users ever created. A new user gets the next number, so numbers are never reused.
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
    /// The user was created without a password, for certificate authentication, and can never get one.
    Never,
    /// A bcrypt hash. An empty hash matches no password.
    Hash(Bytes),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    /// The user's permanent number. Events record it as the author of a change.
    pub number: u32,
    pub password: Password,
    /// The auth revision at which the user was created or its password was last changed.
    pub password_at: u64,
    /// The names of the user's roles. These can include roles that no longer exist.
    pub roles: RoleNames,
}

impl User {
    pub fn new(number: u32, password: Password, password_at: u64) -> Self {
        Self {
            number,
            password,
            password_at,
            roles: RoleNames::default(),
        }
    }

    fn has_root(&self) -> bool {
        self.roles.contains(ROOT)
    }
}

/// All users and roles. Every change works on a clone, so the maps are persistent: clones share the unchanged entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuthStore {
    pub(super) state: State,
    pub(super) users: RedBlackTreeMapSync<Box<str>, Arc<User>>,
    pub(super) roles: RedBlackTreeMapSync<Box<str>, Arc<Role>>,
    pub(super) merged: Cache<Mutex<Merged>>,
}

impl AuthStore {
    pub fn new(
        state: State,
        users: BTreeMap<Box<str>, Arc<User>>,
        roles: BTreeMap<Box<str>, Arc<Role>>,
    ) -> Self {
        Self {
            state,
            merged: Cache::default(),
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

    /// All users, sorted by name.
    pub fn users(&self) -> impl Iterator<Item = (&str, &User)> {
        self.users.iter().map(|(name, user)| (&**name, &**user))
    }

    pub fn user(&self, name: &str) -> Option<&User> {
        self.users.get(name).map(AsRef::as_ref)
    }

    /// All roles, sorted by name.
    pub fn roles(&self) -> impl Iterator<Item = (&str, &Role)> {
        self.roles.iter().map(|(name, role)| (&**name, &**role))
    }

    pub fn role(&self, name: &str) -> Option<&Role> {
        self.roles.get(name).map(AsRef::as_ref)
    }

    /// Returns a caller's permissions.
    ///
    /// With authentication enabled, an anonymous caller gets `UserEmpty` and an outdated login gets `AuthOldRevision`.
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
        Ok(match self.users.get_key_value(&*identity.name) {
            Some((_, user)) if user.has_root() => Grant::Everything,
            Some((name, user)) => Grant::Some(Allowed {
                user: name,
                role_names: &user.roles,
                all_roles: &self.roles,
                merged: &self.merged.0,
            }),
            None => Grant::Nothing,
        })
    }

    /// The user number to record as the author of a caller's changes. It is 0 for members, for anonymous or unknown
    /// callers, and while authentication is disabled.
    pub fn number(&self, caller: &Caller) -> u32 {
        let user = match caller {
            Caller::User(identity) if self.is_enabled() => self.user(&identity.name),
            _ => None,
        };
        user.map_or(0, |user| user.number)
    }

    /// Whether a later auth change has invalidated this identity's token.
    pub fn is_over(&self, identity: &UserIdentity) -> bool {
        let Some(given_at) = identity.given_at else {
            return false;
        };
        // Planted bug: only disabling authentication invalidates a token.
        if planted(Canary::TokenOutlivesUser) {
            return given_at < self.state.disabled_at;
        }
        let ended_at = match self.user(&identity.name) {
            Some(user) => user.password_at,
            // The user was deleted at an unknown revision, or never existed.
            None => self.state.revision,
        };
        given_at < ended_at.max(self.state.disabled_at)
    }

    /// Rejects callers that don't have root access.
    pub fn root_only(&self, caller: &Caller) -> Result<(), Refusal> {
        match (self.of(caller)?, caller.name()) {
            (Grant::Everything, _) => Ok(()),
            (Grant::Nothing, Some("")) => Err(Refusal::UserEmpty),
            (Grant::Nothing, _) => Err(Refusal::UserNotFound),
            (Grant::Some(_), _) => Err(Refusal::PermissionDenied),
        }
    }

    /// Rejects all callers except root and the named user.
    pub fn root_or_self(&self, caller: &Caller, name: &str) -> Result<(), Refusal> {
        let grant = self.of(caller)?;
        allow(grant.is_everything() || caller.name() == Some(name))
    }

    /// Rejects all callers except root and users who have the role.
    pub fn root_or_holder(&self, caller: &Caller, role: &str) -> Result<(), Refusal> {
        let grant = self.of(caller)?;
        let user = caller.name().and_then(|name| self.user(name));
        allow(grant.is_everything() || user.is_some_and(|user| user.roles.contains(role)))
    }
}
