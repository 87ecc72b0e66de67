//! Users and roles as etcd's files have them, row by row.

use crate::proto::authpb;
use crate::rights::{Access, Password, Permission, Rights, Role, State, User};
use crate::types::KeyRange;
use prost::Message;
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Default)]
pub struct RightsRows {
    state: State,
    users: BTreeMap<Box<str>, Arc<User>>,
    roles: BTreeMap<Box<str>, Arc<Role>>,
}

/// An error says why it is no such row.
pub type Taken = Result<(), &'static str>;

/// The buckets in this order, for what was signed before the last change counts no more than it did there.
impl RightsRows {
    /// Of the bucket `auth`.
    pub fn state(&mut self, key: &[u8], value: &[u8]) -> Taken {
        match key {
            b"authEnabled" => self.state.is_enabled = value == [1],
            b"authRevision" => {
                let number = value.first_chunk().ok_or("truncated number")?;
                self.state.revision = u64::from_be_bytes(*number);
            }
            _ => {}
        }
        Ok(())
    }

    /// Of the bucket `authUsers`.
    pub fn user(&mut self, key: &[u8], value: &[u8]) -> Taken {
        let user = authpb::User::decode(value).map_err(|_| "invalid user record")?;
        self.state.users_made += 1;
        let password = match user.options {
            Some(options) if options.no_password => Password::Never,
            _ => Password::Hash(user.password),
        };
        let mut held = User::new(self.state.users_made, password, self.state.revision);
        held.roles = user.roles.iter().map(|role| role.as_str().into()).collect();
        self.users.insert(name(key)?, Arc::new(held));
        Ok(())
    }

    /// Of the bucket `authRoles`.
    pub fn role(&mut self, key: &[u8], value: &[u8]) -> Taken {
        let role = authpb::Role::decode(value).map_err(|_| "invalid role record")?;
        let permissions = role.key_permission.into_iter().map(|permission| {
            let access = u8::try_from(permission.perm_type).ok();
            let access = access.and_then(Access::from_number);
            Ok(Permission {
                access: access.ok_or("invalid permission record")?,
                range: KeyRange::from_wire(permission.key, permission.range_end),
            })
        });
        let permissions = permissions.collect::<Result<_, &'static str>>()?;
        self.roles
            .insert(name(key)?, Arc::new(Role { permissions }));
        Ok(())
    }

    /// None if nobody ever made a user or a role.
    pub fn finish(self) -> Option<Rights> {
        let is_new = !self.state.is_enabled && self.users.is_empty() && self.roles.is_empty();
        (!is_new).then(|| Rights::new(self.state, self.users, self.roles))
    }
}

fn name(key: &[u8]) -> Result<Box<str>, &'static str> {
    let name = std::str::from_utf8(key);
    name.map(Into::into)
        .map_err(|_| "a name is not valid UTF-8")
}
