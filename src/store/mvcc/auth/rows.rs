//! The rows of users and roles.
//!
//! ```text
//! rights          version, enabled flag, auth revision, when auth was disabled, number of users created
//! user/<name>     version, number, password hash, when the password was set, role names
//! role/<name>     version, then for each permission: kind, key, range end
//! author/<number> the name of the current or former user with this number
//! ```

use crate::auth::{Access, AuthStore, Password, Permission, Role, State, User};
use crate::mvcc::Error;
use crate::mvcc::store::meta_rows::each_under;
use crate::storage::varint::{Input, Malformed, put_bytes, put_u64};
use crate::storage::{Family, View, keys};
use bytes::Bytes;
use quorate_base::types::{KeyRange, RangeEnd};
use std::collections::BTreeMap;
use std::sync::Arc;

const VERSION: u8 = 1;
/// Key prefixes of all auth rows, including tokens.
const PREFIXES: [&[u8]; 6] = [
    keys::AUTHOR_PREFIX,
    keys::AUTH,
    keys::ROLE_PREFIX,
    keys::TOKENS,
    keys::TOKEN_PREFIX,
    keys::USER_PREFIX,
];

pub(in crate::mvcc) fn read(view: &View<'_>) -> Result<AuthStore, Error> {
    let state = match view.get(Family::Meta, keys::AUTH)? {
        Some(row) => decode(&row, "meta/rights", read_state)?,
        None => State::default(),
    };
    let mut users = BTreeMap::new();
    each_under(view, keys::USER_PREFIX, &mut |name, row| {
        let user = decode(row, "meta/user", read_user)?;
        users.insert(text(name, "meta/user")?, Arc::new(user));
        Ok(())
    })?;
    let mut roles = BTreeMap::new();
    each_under(view, keys::ROLE_PREFIX, &mut |name, row| {
        let role = decode(row, "meta/role", read_role)?;
        roles.insert(text(name, "meta/role")?, Arc::new(role));
        Ok(())
    })?;
    Ok(AuthStore::new(state, users, roles))
}

/// Visits all auth rows, including tokens.
pub(in crate::mvcc) fn each(
    view: &View<'_>,
    visit: &mut dyn FnMut(&[u8], &[u8]),
) -> Result<(), Error> {
    for prefix in PREFIXES {
        each_under(view, prefix, &mut |rest, row| {
            // The `tokens` entry of `PREFIXES` is a complete key, so it matches one row and `rest` is empty.
            visit(&keys::of(prefix, rest), row);
            Ok(())
        })?;
    }
    Ok(())
}

fn text(bytes: &[u8], what: &'static str) -> Result<Box<str>, Error> {
    let text = std::str::from_utf8(bytes).map_err(|_| Error::Corrupt { what })?;
    Ok(text.into())
}

/// Checks a row's version and decodes it with `read`, which must consume all of it.
pub(in crate::mvcc) fn decode<'r, T>(
    row: &'r [u8],
    what: &'static str,
    read: impl FnOnce(&mut Input<'r>) -> Result<T, Malformed>,
) -> Result<T, Error> {
    if let Some(&found) = row.first()
        && found > VERSION
    {
        return Err(Error::NewerFormat {
            what,
            found,
            supported: VERSION,
        });
    }
    let mut input = Input::new(row);
    let read = input.u8().and_then(|_| read(&mut input));
    match read {
        Ok(value) if input.is_empty() => Ok(value),
        _ => Err(Error::Corrupt { what }),
    }
}

/// A new row that contains only the version byte.
pub(in crate::mvcc) fn begun() -> Vec<u8> {
    vec![VERSION]
}

pub(in crate::mvcc) fn state_row(state: &State) -> Vec<u8> {
    let mut row = begun();
    row.push(u8::from(state.is_enabled));
    put_u64(&mut row, state.revision);
    put_u64(&mut row, state.disabled_at);
    put_u64(&mut row, state.users_made.into());
    row
}

fn read_state(input: &mut Input<'_>) -> Result<State, Malformed> {
    Ok(State {
        is_enabled: flag(input)?,
        revision: input.u64()?,
        disabled_at: input.u64()?,
        users_made: input.u32()?,
    })
}

fn flag(input: &mut Input<'_>) -> Result<bool, Malformed> {
    match input.u8()? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(Malformed),
    }
}

pub(in crate::mvcc) fn user_row(user: &User) -> Vec<u8> {
    let mut row = begun();
    put_u64(&mut row, user.number.into());
    match &user.password {
        Password::Never => row.push(0),
        Password::Hash(hash) => {
            row.push(1);
            put_bytes(&mut row, hash);
        }
    }
    put_u64(&mut row, user.password_at);
    let names = user.roles.list();
    names.encode(&mut row, |row, name| put_bytes(row, name.as_bytes()));
    row
}

fn read_user(input: &mut Input<'_>) -> Result<User, Malformed> {
    let number = input.u32()?;
    let password = if flag(input)? {
        Password::Hash(Bytes::copy_from_slice(input.bytes()?))
    } else {
        Password::Never
    };
    let mut user = User::new(number, password, input.u64()?);
    let mut roles = Vec::new();
    while !input.is_empty() {
        let role = std::str::from_utf8(input.bytes()?).map_err(|_| Malformed)?;
        roles.push(role.into());
    }
    user.roles = roles.into_iter().collect();
    Ok(user)
}

pub(in crate::mvcc) fn role_row(role: &Role) -> Vec<u8> {
    let mut row = begun();
    role.permissions().encode(&mut row, put_permission);
    row
}

fn put_permission(row: &mut Vec<u8>, permission: &Permission) {
    row.push(permission.access.number());
    put_bytes(row, &permission.range.start);
    match &permission.range.end {
        RangeEnd::Single => row.push(0),
        RangeEnd::Before(end) => {
            row.push(1);
            put_bytes(row, end);
        }
        RangeEnd::Unbounded => row.push(2),
    }
}

fn read_role(input: &mut Input<'_>) -> Result<Role, Malformed> {
    let mut permissions = Vec::new();
    while !input.is_empty() {
        let access = Access::from_number(input.u8()?).ok_or(Malformed)?;
        let start = Bytes::copy_from_slice(input.bytes()?);
        let end = match input.u8()? {
            0 => RangeEnd::Single,
            1 => RangeEnd::Before(Bytes::copy_from_slice(input.bytes()?)),
            2 => RangeEnd::Unbounded,
            _ => return Err(Malformed),
        };
        permissions.push(Permission {
            access,
            range: KeyRange { start, end },
        });
    }
    Ok(Role::new(permissions))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    fn permission() -> impl Strategy<Value = Permission> {
        let bytes = || vec(any::<u8>(), 0..5);
        (0u8..3, bytes(), bytes()).prop_map(|(access, key, end)| Permission {
            access: Access::from_number(access).unwrap(),
            range: KeyRange::from_wire(key.into(), end.into()),
        })
    }

    proptest! {
        #[test]
        fn auth_rows_round_trip(
            numbers in any::<(u32, u64, u64)>(), flags in any::<[bool; 2]>(),
            hash in vec(any::<u8>(), 0..9), roles in vec("[a-z]{0,3}", 0..4),
            permissions in vec(permission(), 0..4), garbage in vec(any::<u8>(), 0..30),
        ) {
            let state = State {
                is_enabled: flags[0],
                revision: numbers.1,
                disabled_at: numbers.2,
                users_made: numbers.0,
            };
            prop_assert_eq!(decode(&state_row(&state), "", read_state).unwrap(), state);
            let password = if flags[1] { Password::Hash(hash.into()) } else { Password::Never };
            let mut user = User::new(numbers.0, password, numbers.1);
            user.roles = roles.into_iter().map(Into::into).collect();
            prop_assert_eq!(decode(&user_row(&user), "", read_user).unwrap(), user);
            let role = Role::new(permissions);
            prop_assert_eq!(decode(&role_row(&role), "", read_role).unwrap(), role);
            decode(&garbage, "", read_state).ok();
            decode(&garbage, "", read_user).ok();
            decode(&garbage, "", read_role).ok();
        }
    }
}
