//! Builds the auth state from the rows of an etcd database.

use prost::Message;
use quorate_base::types::KeyRange;
use quorate_proto::authpb;
use quorate_store::auth::{Access, AuthStore, Password, Permission, Role, State, User};
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Default)]
pub struct AuthRows {
    state: State,
    users: BTreeMap<Box<str>, Arc<User>>,
    roles: BTreeMap<Box<str>, Arc<Role>>,
}

/// The result of decoding a row. The error says why the row is invalid.
pub type Taken = Result<(), &'static str>;

/// Call these methods in the order in which they are declared. Each user is stamped with the auth revision from the
/// `auth` bucket, so that JWTs signed before the last auth change stay invalid, as they were in etcd.
impl AuthRows {
    /// Adds a row from the `auth` bucket.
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

    /// Adds a row from the `authUsers` bucket.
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

    /// Adds a row from the `authRoles` bucket.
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
            .insert(name(key)?, Arc::new(Role::new(permissions)));
        Ok(())
    }

    /// Returns `None` if authentication is disabled and there are no users or roles.
    pub fn finish(self) -> Option<AuthStore> {
        let is_new = !self.state.is_enabled && self.users.is_empty() && self.roles.is_empty();
        (!is_new).then(|| AuthStore::new(self.state, self.users, self.roles))
    }
}

fn name(key: &[u8]) -> Result<Box<str>, &'static str> {
    let name = std::str::from_utf8(key);
    name.map(Into::into)
        .map_err(|_| "a name is not valid UTF-8")
}
