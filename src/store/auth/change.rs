//! Changes to users and roles, following etcd's rules.

use super::role::Cache;
use super::{AuthStore, Password, Permission, ROOT, Refusal, Role, User};
use bytes::Bytes;
use quorate_base::types::{KeyRange, RangeEnd};
use std::sync::Arc;

/// A change that an administrator requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    Enable,
    Disable,
    AddUser {
        name: Box<str>,
        password: Password,
    },
    DeleteUser {
        name: Box<str>,
    },
    ChangePassword {
        name: Box<str>,
        hash: Bytes,
    },
    GrantRole {
        user: Box<str>,
        role: Box<str>,
    },
    RevokeRole {
        user: Box<str>,
        role: Box<str>,
    },
    AddRole {
        name: Box<str>,
    },
    DeleteRole {
        name: Box<str>,
    },
    GrantPermission {
        role: Box<str>,
        permission: Permission,
    },
    RevokePermission {
        role: Box<str>,
        range: KeyRange,
    },
}

/// The users and roles that a change added, modified or deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Touched {
    pub users: Vec<Box<str>>,
    pub roles: Vec<Box<str>>,
    /// The number assigned to the user that the change created, if any. It stays associated with the user's name
    /// permanently.
    pub new_user: Option<u32>,
}

impl Touched {
    fn user(name: &str) -> Self {
        Self {
            users: vec![name.into()],
            ..Self::default()
        }
    }

    fn role(name: &str) -> Self {
        Self {
            roles: vec![name.into()],
            ..Self::default()
        }
    }
}

/// Whether a range is valid for a permission. It must have a start key and must not be empty.
pub fn is_range(range: &KeyRange) -> bool {
    let has_keys = match &range.end {
        RangeEnd::Single | RangeEnd::Unbounded => true,
        RangeEnd::Before(end) => *end > range.start,
    };
    has_keys && !range.start.is_empty()
}

impl AuthStore {
    /// Applies a change. A rejected change modifies nothing.
    pub fn change(&mut self, change: &Change) -> Result<Touched, Refusal> {
        let revision = self.state.revision + 1;
        let touched = match change {
            Change::Enable => return self.enable(),
            Change::Disable if !self.state.is_enabled => return Ok(Touched::default()),
            Change::Disable => {
                self.state.is_enabled = false;
                self.state.disabled_at = revision;
                Touched::default()
            }
            Change::AddUser { name, password } => self.add_user(name, password, revision)?,
            Change::DeleteUser { name } => {
                if &**name == ROOT && self.state.is_enabled {
                    return Err(Refusal::InvalidAuthMgmt);
                }
                if !self.users.remove_mut(name) {
                    return Err(Refusal::UserNotFound);
                }
                Touched::user(name)
            }
            Change::ChangePassword { name, hash } => {
                let user = self.user_mut(name)?;
                // A user created without a password never gets one, but etcd still reports success.
                if user.password != Password::Never {
                    user.password = Password::Hash(hash.clone());
                }
                user.password_at = revision;
                Touched::user(name)
            }
            Change::GrantRole { user, role } => {
                let exists = &**role == ROOT || self.roles.contains_key(role);
                let holder = self.user_mut(user)?;
                if !exists {
                    return Err(Refusal::RoleNotFound);
                }
                if !holder.roles.insert(role) {
                    return Ok(Touched::default());
                }
                Touched::user(user)
            }
            Change::RevokeRole { user, role } => {
                if (&**user, &**role) == (ROOT, ROOT) && self.state.is_enabled {
                    return Err(Refusal::InvalidAuthMgmt);
                }
                let holder = self.user_mut(user)?;
                if !holder.roles.remove(role) {
                    return Err(Refusal::RoleNotGranted);
                }
                Touched::user(user)
            }
            Change::AddRole { name } => self.add_role(name)?,
            Change::DeleteRole { name } => self.delete_role(name)?,
            Change::GrantPermission { role, permission } => {
                if !is_range(&permission.range) {
                    return Err(Refusal::InvalidAuthMgmt);
                }
                self.role_mut(role)?.grant(permission);
                Touched::role(role)
            }
            Change::RevokePermission { role, range } => {
                if !self.role_mut(role)?.revoke(range) {
                    return Err(Refusal::PermissionNotGranted);
                }
                Touched::role(role)
            }
        };
        self.merged = Cache::default();
        self.state.revision = revision;
        Ok(touched)
    }

    /// Enables authentication.
    ///
    /// The auth revision stays the same, because a program that signs its own tokens reads the revision before
    /// authentication is enabled, and puts it in the tokens that it uses afterward.
    fn enable(&mut self) -> Result<Touched, Refusal> {
        if !self.state.is_enabled {
            let root = self.user(ROOT).ok_or(Refusal::RootUserNotExist)?;
            if !root.roles.contains(ROOT) {
                return Err(Refusal::RootRoleNotExist);
            }
            self.state.is_enabled = true;
        }
        Ok(Touched::default())
    }

    fn add_role(&mut self, name: &str) -> Result<Touched, Refusal> {
        if name.is_empty() {
            return Err(Refusal::RoleEmpty);
        }
        if self.roles.contains_key(name) {
            return Err(Refusal::RoleAlreadyExist);
        }
        self.roles.insert_mut(name.into(), Arc::default());
        Ok(Touched::role(name))
    }

    fn add_user(
        &mut self,
        name: &str,
        password: &Password,
        revision: u64,
    ) -> Result<Touched, Refusal> {
        if name.is_empty() {
            return Err(Refusal::UserEmpty);
        }
        if self.users.contains_key(name) {
            return Err(Refusal::UserAlreadyExist);
        }
        let number = self.state.users_made + 1;
        self.state.users_made = number;
        let user = User::new(number, password.clone(), revision);
        self.users.insert_mut(name.into(), Arc::new(user));
        Ok(Touched {
            new_user: Some(number),
            ..Touched::user(name)
        })
    }

    /// Deletes a role and revokes it from all users, so that a later role with the same name isn't granted to them.
    fn delete_role(&mut self, name: &str) -> Result<Touched, Refusal> {
        if name == ROOT && self.state.is_enabled {
            return Err(Refusal::InvalidAuthMgmt);
        }
        if !self.roles.remove_mut(name) {
            return Err(Refusal::RoleNotFound);
        }
        let mut touched = Touched::role(name);
        let holders = self.users().filter(|(_, user)| user.roles.contains(name));
        touched.users = holders.map(|(holder, _)| holder.into()).collect();
        for holder in &touched.users {
            self.user_mut(holder)?.roles.remove(name);
        }
        Ok(touched)
    }

    fn user_mut(&mut self, name: &str) -> Result<&mut User, Refusal> {
        let user = self.users.get_mut(name).ok_or(Refusal::UserNotFound)?;
        Ok(Arc::make_mut(user))
    }

    fn role_mut(&mut self, name: &str) -> Result<&mut Role, Refusal> {
        let role = self.roles.get_mut(name).ok_or(Refusal::RoleNotFound)?;
        Ok(Arc::make_mut(role))
    }
}

#[cfg(test)]
mod tests;
