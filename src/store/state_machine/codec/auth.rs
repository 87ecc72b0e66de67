//! Encodes and decodes callers, and changes to users and roles.

use super::CodecError;
use super::words::{Reader, put_flag, put_key_range, put_list};
use crate::auth::{Access, AuthStore, Password, Permission, Role, State, User};
use crate::state_machine::command::{Caller, Change, Command};
use crate::storage::varint::{put_bytes, put_u64};
use bytes::{BufMut, BytesMut};
use std::sync::Arc;

/// A command and its caller, as stored in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wanted {
    pub caller: Caller,
    pub command: Command,
}

/// Caller tags. An anonymous caller takes no bytes at all. Never reuse a number.
const BY_MEMBER: u8 = 1;
const BY_TOKEN: u8 = 2;
const BY_CERTIFICATE: u8 = 3;

pub(super) fn put_caller(out: &mut BytesMut, caller: &Caller) {
    match caller {
        Caller::Nobody => {}
        Caller::Member => out.put_u8(BY_MEMBER),
        Caller::User(identity) => {
            out.put_u8(match identity.given_at {
                Some(_) => BY_TOKEN,
                None => BY_CERTIFICATE,
            });
            put_bytes(out, identity.name.as_bytes());
            if let Some(given_at) = identity.given_at {
                put_u64(out, given_at);
            }
        }
    }
}

pub(super) fn read_caller(reader: &mut Reader<'_>) -> Result<Caller, CodecError> {
    if reader.input.is_empty() {
        return Ok(Caller::Nobody);
    }
    let tag = reader.input.u8()?;
    if tag == BY_MEMBER {
        return Ok(Caller::Member);
    }
    let name = reader.name()?;
    let given_at = match tag {
        BY_TOKEN => Some(reader.input.u64()?),
        BY_CERTIFICATE => None,
        _ => return Err(CodecError::Malformed),
    };
    Ok(Caller::named(&name, given_at))
}

/// Tags of auth changes. Never reuse a number.
const ENABLE: u8 = 1;
const DISABLE: u8 = 2;
const ADD_USER: u8 = 3;
const DELETE_USER: u8 = 4;
const CHANGE_PASSWORD: u8 = 5;
const GRANT_ROLE: u8 = 6;
const REVOKE_ROLE: u8 = 7;
const ADD_ROLE: u8 = 8;
const DELETE_ROLE: u8 = 9;
const GRANT_PERMISSION: u8 = 10;
const REVOKE_PERMISSION: u8 = 11;

pub(super) fn put_change(out: &mut BytesMut, change: &Change) {
    let put_names = |out: &mut BytesMut, tag, names: &[&str]| {
        out.put_u8(tag);
        for name in names {
            put_bytes(out, name.as_bytes());
        }
    };
    match change {
        Change::Enable => out.put_u8(ENABLE),
        Change::Disable => out.put_u8(DISABLE),
        Change::AddUser { name, password } => {
            put_names(out, ADD_USER, &[name]);
            put_password(out, password);
        }
        Change::DeleteUser { name } => put_names(out, DELETE_USER, &[name]),
        Change::ChangePassword { name, hash } => {
            put_names(out, CHANGE_PASSWORD, &[name]);
            put_bytes(out, hash);
        }
        Change::GrantRole { user, role } => put_names(out, GRANT_ROLE, &[user, role]),
        Change::RevokeRole { user, role } => put_names(out, REVOKE_ROLE, &[user, role]),
        Change::AddRole { name } => put_names(out, ADD_ROLE, &[name]),
        Change::DeleteRole { name } => put_names(out, DELETE_ROLE, &[name]),
        Change::GrantPermission { role, permission } => {
            put_names(out, GRANT_PERMISSION, &[role]);
            put_permission(out, permission);
        }
        Change::RevokePermission { role, range } => {
            put_names(out, REVOKE_PERMISSION, &[role]);
            put_key_range(out, range);
        }
    }
}

pub(super) fn read_change(reader: &mut Reader<'_>) -> Result<Change, CodecError> {
    Ok(match reader.input.u8()? {
        ENABLE => Change::Enable,
        DISABLE => Change::Disable,
        ADD_USER => Change::AddUser {
            name: reader.name()?,
            password: read_password(reader)?,
        },
        DELETE_USER => Change::DeleteUser {
            name: reader.name()?,
        },
        CHANGE_PASSWORD => Change::ChangePassword {
            name: reader.name()?,
            hash: reader.bytes()?,
        },
        GRANT_ROLE => Change::GrantRole {
            user: reader.name()?,
            role: reader.name()?,
        },
        REVOKE_ROLE => Change::RevokeRole {
            user: reader.name()?,
            role: reader.name()?,
        },
        ADD_ROLE => Change::AddRole {
            name: reader.name()?,
        },
        DELETE_ROLE => Change::DeleteRole {
            name: reader.name()?,
        },
        GRANT_PERMISSION => Change::GrantPermission {
            role: reader.name()?,
            permission: read_permission(reader)?,
        },
        REVOKE_PERMISSION => Change::RevokePermission {
            role: reader.name()?,
            range: reader.key_range()?,
        },
        _ => return Err(CodecError::Malformed),
    })
}

/// Encodes the whole auth state, with all users and roles.
pub(super) fn put_auth(out: &mut BytesMut, auth: &AuthStore) {
    let state = auth.state();
    put_flag(out, state.is_enabled);
    put_u64(out, state.revision);
    put_u64(out, state.disabled_at);
    put_u64(out, state.users_made.into());
    let users: Vec<_> = auth.users().collect();
    put_list(out, &users, |out, (name, user)| {
        put_bytes(out, name.as_bytes());
        put_u64(out, user.number.into());
        put_password(out, &user.password);
        put_u64(out, user.password_at);
        let roles: Vec<_> = user.roles.iter().collect();
        put_list(out, &roles, |out, role| put_bytes(out, role.as_bytes()));
    });
    let roles: Vec<_> = auth.roles().collect();
    put_list(out, &roles, |out, (name, role)| {
        put_bytes(out, name.as_bytes());
        let permissions: Vec<_> = role.permissions().iter().collect();
        put_list(out, &permissions, |out, it| put_permission(out, it));
    });
}

pub(super) fn read_auth(reader: &mut Reader<'_>) -> Result<AuthStore, CodecError> {
    let state = State {
        is_enabled: reader.flag()?,
        revision: reader.input.u64()?,
        disabled_at: reader.input.u64()?,
        users_made: reader.input.u32()?,
    };
    let users = reader.list(|reader| {
        let (name, number) = (reader.name()?, reader.input.u32()?);
        let mut user = User::new(number, read_password(reader)?, reader.input.u64()?);
        user.roles = reader.list(Reader::name)?.into_iter().collect();
        Ok((name, Arc::new(user)))
    })?;
    let roles = reader.list(|reader| {
        let name = reader.name()?;
        let permissions = reader.list(read_permission)?;
        Ok((name, Arc::new(Role::new(permissions))))
    })?;
    Ok(AuthStore::new(
        state,
        users.into_iter().collect(),
        roles.into_iter().collect(),
    ))
}

fn put_password(out: &mut BytesMut, password: &Password) {
    match password {
        Password::Never => out.put_u8(0),
        Password::Hash(hash) => {
            out.put_u8(1);
            put_bytes(out, hash);
        }
    }
}

fn read_password(reader: &mut Reader<'_>) -> Result<Password, CodecError> {
    Ok(match reader.flag()? {
        false => Password::Never,
        true => Password::Hash(reader.bytes()?),
    })
}

fn put_permission(out: &mut BytesMut, permission: &Permission) {
    out.put_u8(permission.access.number());
    put_key_range(out, &permission.range);
}

fn read_permission(reader: &mut Reader<'_>) -> Result<Permission, CodecError> {
    Ok(Permission {
        access: Access::from_number(reader.input.u8()?).ok_or(CodecError::Malformed)?,
        range: reader.key_range()?,
    })
}
