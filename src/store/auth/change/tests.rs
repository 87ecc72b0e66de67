//! Tests of the edge cases in etcd's auth rules.

use super::*;
use crate::auth::{Access, Caller};

fn named(name: &str) -> Box<str> {
    name.into()
}

fn add_user(name: &str) -> Change {
    Change::AddUser {
        name: named(name),
        password: Password::Hash("hash".into()),
    }
}

fn grant_role(user: &str, role: &str) -> Change {
    Change::GrantRole {
        user: named(user),
        role: named(role),
    }
}

fn allow(role: &str, access: Access, key: &'static str, end: &'static str) -> Change {
    Change::GrantPermission {
        role: named(role),
        permission: Permission {
            access,
            range: range(key, end),
        },
    }
}

fn range(key: &'static str, end: &'static str) -> KeyRange {
    KeyRange::from_wire(key.into(), end.into())
}

/// Enables authentication with two users: root, and `u`, whose role `r` has no permissions yet.
fn enabled() -> AuthStore {
    let mut auth = AuthStore::default();
    let changes = [
        add_user(ROOT),
        grant_role(ROOT, ROOT),
        add_user("u"),
        Change::AddRole { name: named("r") },
        grant_role("u", "r"),
        Change::Enable,
    ];
    for change in &changes {
        auth.change(change).unwrap();
    }
    auth
}

fn caller(auth: &AuthStore, name: &str) -> Caller {
    Caller::named(name, Some(auth.state().revision))
}

/// Applies a change, and returns how much the auth revision increased.
fn counts(auth: &mut AuthStore, change: &Change) -> u64 {
    let before = auth.state().revision;
    auth.change(change).unwrap();
    auth.state().revision - before
}

#[test]
fn auth_revision_increases_on_disable_but_not_on_enable() {
    let mut auth = enabled();
    assert_eq!(counts(&mut auth, &Change::Enable), 0);
    assert_eq!(counts(&mut auth, &Change::Disable), 1);
    assert_eq!(counts(&mut auth, &Change::Disable), 0);
    assert_eq!(counts(&mut auth, &Change::Enable), 0);
}

#[test]
fn repeated_grant_raises_the_auth_revision_for_a_permission_but_not_a_role() {
    let mut auth = enabled();
    auth.change(&add_user("v")).unwrap();
    assert_eq!(counts(&mut auth, &grant_role("v", "r")), 1);
    assert_eq!(counts(&mut auth, &grant_role("v", "r")), 0);
    let permission = allow("r", Access::Read, "a", "b");
    assert_eq!(counts(&mut auth, &permission), 1);
    assert_eq!(counts(&mut auth, &permission), 1);
}

#[test]
fn granting_the_same_range_again_replaces_its_access() {
    let mut auth = enabled();
    for (access, end) in [
        (Access::ReadWrite, "b"),
        (Access::ReadWrite, "c"),
        (Access::Read, "c"),
    ] {
        auth.change(&allow("r", access, "a", end)).unwrap();
    }
    let caller = caller(&auth, "u");
    let grant = auth.of(&caller).unwrap();
    assert_eq!(
        grant.may_write(&range("bb", "")),
        Err(Refusal::PermissionDenied)
    );
    assert_eq!(grant.may_write(&range("ab", "")), Ok(()));
    assert_eq!(grant.may_read(&range("bb", "")), Ok(()));
}

#[test]
fn request_spanning_adjacent_ranges_of_two_roles_is_permitted() {
    let mut auth = enabled();
    let second = Change::AddRole { name: named("s") };
    for change in [
        second,
        grant_role("u", "s"),
        allow("r", Access::Read, "a", "b"),
        allow("s", Access::Read, "b", "c"),
    ] {
        auth.change(&change).unwrap();
    }
    let caller = caller(&auth, "u");
    assert_eq!(auth.of(&caller).unwrap().may_read(&range("a", "c")), Ok(()));
}

#[test]
fn root_cannot_be_removed_while_auth_is_enabled() {
    let mut auth = enabled();
    let role = Change::AddRole { name: named(ROOT) };
    auth.change(&role).unwrap();
    let changes = [
        Change::RevokeRole {
            user: named(ROOT),
            role: named(ROOT),
        },
        Change::DeleteRole { name: named(ROOT) },
        Change::DeleteUser { name: named(ROOT) },
    ];
    for change in &changes {
        assert_eq!(auth.change(change), Err(Refusal::InvalidAuthMgmt));
    }
    auth.change(&Change::Disable).unwrap();
    for change in &changes {
        auth.change(change).unwrap();
    }
    assert_eq!(auth.change(&Change::Enable), Err(Refusal::RootUserNotExist));
}

#[test]
fn recreated_role_is_not_granted_to_its_former_users() {
    let mut auth = enabled();
    let gone = auth.change(&Change::DeleteRole { name: named("r") });
    assert_eq!(gone.unwrap().users, [named("u")]);
    auth.change(&Change::AddRole { name: named("r") }).unwrap();
    auth.change(&allow("r", Access::Read, "a", "b")).unwrap();
    let caller = caller(&auth, "u");
    let grant = auth.of(&caller).unwrap();
    assert!(grant.may_read(&range("a", "")).is_err());
}

#[test]
fn password_change_invalidates_only_that_users_tokens() {
    let mut auth = enabled();
    let (root, user) = (caller(&auth, ROOT), caller(&auth, "u"));
    let certificate = Caller::named("u", None);
    let change = Change::ChangePassword {
        name: named("u"),
        hash: "other".into(),
    };
    auth.change(&change).unwrap();
    assert_eq!(auth.of(&user).err(), Some(Refusal::AuthOldRevision));
    assert!(auth.of(&root).is_ok() && auth.of(&certificate).is_ok());
    assert!(auth.of(&caller(&auth, "u")).is_ok());
}

#[test]
fn recreated_user_does_not_inherit_the_old_users_number_or_tokens() {
    let mut auth = enabled();
    let (user, number) = (caller(&auth, "u"), auth.user("u").unwrap().number);
    auth.change(&Change::DeleteUser { name: named("u") })
        .unwrap();
    assert_eq!(auth.of(&user).err(), Some(Refusal::AuthOldRevision));
    auth.change(&add_user("u")).unwrap();
    assert_eq!(auth.of(&user).err(), Some(Refusal::AuthOldRevision));
    assert!(auth.user("u").unwrap().number > number);
}

#[test]
fn disabling_auth_invalidates_all_tokens() {
    let mut auth = enabled();
    let root = caller(&auth, ROOT);
    auth.change(&Change::Disable).unwrap();
    assert!(auth.of(&Caller::Nobody).unwrap().is_everything());
    auth.change(&Change::Enable).unwrap();
    assert_eq!(auth.of(&root).err(), Some(Refusal::AuthOldRevision));
    assert_eq!(auth.of(&Caller::Nobody).err(), Some(Refusal::UserEmpty));
}

#[test]
fn root_access_check_returns_a_specific_error_for_each_kind_of_caller() {
    let auth = enabled();
    let said = |name| auth.root_only(&Caller::named(name, None));
    assert_eq!(said(ROOT), Ok(()));
    assert_eq!(said("u"), Err(Refusal::PermissionDenied));
    assert_eq!(said("nobody"), Err(Refusal::UserNotFound));
    assert_eq!(said(""), Err(Refusal::UserEmpty));
    assert_eq!(auth.root_only(&Caller::Member), Ok(()));
}

#[test]
fn rejected_auth_change_modifies_nothing() {
    let mut auth = enabled();
    let before = auth.clone();
    let refused = [
        (add_user(""), Refusal::UserEmpty),
        (add_user("u"), Refusal::UserAlreadyExist),
        (grant_role("x", "r"), Refusal::UserNotFound),
        (grant_role("u", "x"), Refusal::RoleNotFound),
        (
            Change::RevokeRole {
                user: named("u"),
                role: named("x"),
            },
            Refusal::RoleNotGranted,
        ),
        (Change::AddRole { name: named("") }, Refusal::RoleEmpty),
        (
            Change::AddRole { name: named("r") },
            Refusal::RoleAlreadyExist,
        ),
        (
            Change::DeleteRole { name: named("x") },
            Refusal::RoleNotFound,
        ),
        (allow("x", Access::Read, "b", "a"), Refusal::InvalidAuthMgmt),
        (allow("x", Access::Read, "a", "b"), Refusal::RoleNotFound),
        (
            Change::RevokePermission {
                role: named("r"),
                range: range("a", ""),
            },
            Refusal::PermissionNotGranted,
        ),
    ];
    for (change, refusal) in refused {
        assert_eq!(auth.change(&change), Err(refusal), "{change:?}");
        assert_eq!(auth, before, "{change:?}");
    }
}

#[test]
fn auth_change_copies_only_the_users_and_roles_that_it_modifies() {
    let mut before = enabled();
    for name in (0..500).map(|number| number.to_string()) {
        before.change(&add_user(&name)).unwrap();
        before.change(&grant_role(&name, "r")).unwrap();
    }
    let copies = |change| {
        let mut after = before.clone();
        after.change(&change).unwrap();
        let users = before.users().zip(after.users());
        let users =
            users.filter(|(old, new)| !std::ptr::eq(old.0, new.0) || !std::ptr::eq(old.1, new.1));
        let roles = before.roles.values().zip(after.roles.values());
        let roles = roles.filter(|(old, new)| !Arc::ptr_eq(old, new));
        (users.count(), roles.count())
    };
    assert_eq!(copies(grant_role(ROOT, "r")), (1, 0));
    assert_eq!(copies(allow("r", Access::Read, "a", "b")), (0, 1));
}

/// Quadratic work would take hours at this size.
#[test]
fn user_with_many_roles_is_checked_in_linear_time_and_sees_each_change() {
    const ROLES: u32 = 20_000;
    let key = |number: u32| Bytes::copy_from_slice(&number.to_be_bytes());
    let between = |from, to| KeyRange::from_wire(key(from), key(to));
    let mut auth = enabled();
    for number in 0..ROLES {
        let (role, access) = (format!("r{:05}", ROLES - number), Access::Read);
        let range = between(number, number + 1);
        let permission = Permission { access, range };
        auth.change(&Change::AddRole { name: named(&role) })
            .unwrap();
        auth.change(&grant_role("u", &role)).unwrap();
        let role = named(&role);
        auth.change(&Change::GrantPermission { role, permission })
            .unwrap();
    }
    let user = caller(&auth, "u");
    let grant = auth.of(&user).unwrap();
    assert_eq!(grant.may_read(&between(0, ROLES)), Ok(()));
    assert!((0..ROLES).all(|it| grant.may_read_key(&key(it)) && !grant.may_write_key(&key(it))));
    let (role, range) = (named("r00001"), between(ROLES - 1, ROLES));
    auth.change(&Change::RevokePermission { role, range })
        .unwrap();
    let grant = auth.of(&user).unwrap();
    assert!(grant.may_read(&between(0, ROLES)).is_err());
    assert_eq!(grant.may_read(&between(0, ROLES - 1)), Ok(()));
}
