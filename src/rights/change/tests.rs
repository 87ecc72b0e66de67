//! etcd's rules, trap by trap.

use super::*;
use crate::rights::{Access, Caller};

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

/// Root, and `u` with the role `r`, which allows nothing yet.
fn enabled() -> Rights {
    let mut rights = Rights::default();
    let changes = [
        add_user(ROOT),
        grant_role(ROOT, ROOT),
        add_user("u"),
        Change::AddRole { name: named("r") },
        grant_role("u", "r"),
        Change::Enable,
    ];
    for change in &changes {
        rights.change(change).unwrap();
    }
    rights
}

fn caller(rights: &Rights, name: &str) -> Caller {
    Caller::named(name, Some(rights.state().revision))
}

/// By how much a change raises the auth revision.
fn counts(rights: &mut Rights, change: &Change) -> u64 {
    let before = rights.state().revision;
    rights.change(change).unwrap();
    rights.state().revision - before
}

#[test]
fn enabling_leaves_the_auth_revision_and_disabling_counts_once() {
    let mut rights = enabled();
    assert_eq!(counts(&mut rights, &Change::Enable), 0);
    assert_eq!(counts(&mut rights, &Change::Disable), 1);
    assert_eq!(counts(&mut rights, &Change::Disable), 0);
    assert_eq!(counts(&mut rights, &Change::Enable), 0);
}

#[test]
fn a_role_granted_twice_counts_once_and_a_permission_twice() {
    let mut rights = enabled();
    rights.change(&add_user("v")).unwrap();
    assert_eq!(counts(&mut rights, &grant_role("v", "r")), 1);
    assert_eq!(counts(&mut rights, &grant_role("v", "r")), 0);
    let permission = allow("r", Access::Read, "a", "b");
    assert_eq!(counts(&mut rights, &permission), 1);
    assert_eq!(counts(&mut rights, &permission), 1);
}

#[test]
fn a_permission_that_is_lowered_is_lower() {
    let mut rights = enabled();
    for (access, end) in [
        (Access::ReadWrite, "b"),
        (Access::ReadWrite, "c"),
        (Access::Read, "c"),
    ] {
        rights.change(&allow("r", access, "a", end)).unwrap();
    }
    let caller = caller(&rights, "u");
    let grant = rights.of(&caller).unwrap();
    assert_eq!(
        grant.may_write(&range("bb", "")),
        Err(Refusal::PermissionDenied)
    );
    assert_eq!(grant.may_write(&range("ab", "")), Ok(()));
    assert_eq!(grant.may_read(&range("bb", "")), Ok(()));
}

#[test]
fn ranges_of_two_roles_are_one_where_they_meet() {
    let mut rights = enabled();
    let second = Change::AddRole { name: named("s") };
    for change in [
        second,
        grant_role("u", "s"),
        allow("r", Access::Read, "a", "b"),
        allow("s", Access::Read, "b", "c"),
    ] {
        rights.change(&change).unwrap();
    }
    let caller = caller(&rights, "u");
    assert_eq!(
        rights.of(&caller).unwrap().may_read(&range("a", "c")),
        Ok(())
    );
}

#[test]
fn root_cannot_go_while_authentication_is_on() {
    let mut rights = enabled();
    let role = Change::AddRole { name: named(ROOT) };
    rights.change(&role).unwrap();
    let changes = [
        Change::RevokeRole {
            user: named(ROOT),
            role: named(ROOT),
        },
        Change::DeleteRole { name: named(ROOT) },
        Change::DeleteUser { name: named(ROOT) },
    ];
    for change in &changes {
        assert_eq!(rights.change(change), Err(Refusal::InvalidAuthMgmt));
    }
    rights.change(&Change::Disable).unwrap();
    for change in &changes {
        rights.change(change).unwrap();
    }
    assert_eq!(
        rights.change(&Change::Enable),
        Err(Refusal::RootUserNotExist)
    );
}

#[test]
fn a_role_that_is_made_again_is_held_by_nobody() {
    let mut rights = enabled();
    let gone = rights.change(&Change::DeleteRole { name: named("r") });
    assert_eq!(gone.unwrap().users, [named("u")]);
    rights
        .change(&Change::AddRole { name: named("r") })
        .unwrap();
    rights.change(&allow("r", Access::Read, "a", "b")).unwrap();
    let caller = caller(&rights, "u");
    let grant = rights.of(&caller).unwrap();
    assert!(grant.may_read(&range("a", "")).is_err());
}

#[test]
fn a_password_change_ends_what_its_user_had_and_nobody_elses() {
    let mut rights = enabled();
    let (root, user) = (caller(&rights, ROOT), caller(&rights, "u"));
    let certificate = Caller::named("u", None);
    let change = Change::ChangePassword {
        name: named("u"),
        hash: "other".into(),
    };
    rights.change(&change).unwrap();
    assert_eq!(rights.of(&user).err(), Some(Refusal::AuthOldRevision));
    assert!(rights.of(&root).is_ok() && rights.of(&certificate).is_ok());
    assert!(rights.of(&caller(&rights, "u")).is_ok());
}

#[test]
fn a_user_who_is_made_again_is_another_one() {
    let mut rights = enabled();
    let (user, number) = (caller(&rights, "u"), rights.user("u").unwrap().number);
    rights
        .change(&Change::DeleteUser { name: named("u") })
        .unwrap();
    assert_eq!(rights.of(&user).err(), Some(Refusal::AuthOldRevision));
    rights.change(&add_user("u")).unwrap();
    assert_eq!(rights.of(&user).err(), Some(Refusal::AuthOldRevision));
    assert!(rights.user("u").unwrap().number > number);
}

#[test]
fn turning_it_off_ends_everything_that_was_given() {
    let mut rights = enabled();
    let root = caller(&rights, ROOT);
    rights.change(&Change::Disable).unwrap();
    assert!(rights.of(&Caller::Nobody).unwrap().is_everything());
    rights.change(&Change::Enable).unwrap();
    assert_eq!(rights.of(&root).err(), Some(Refusal::AuthOldRevision));
    assert_eq!(rights.of(&Caller::Nobody).err(), Some(Refusal::UserEmpty));
}

#[test]
fn roots_calls_say_why_they_are_not_for_others() {
    let rights = enabled();
    let said = |name| rights.root_only(&Caller::named(name, None));
    assert_eq!(said(ROOT), Ok(()));
    assert_eq!(said("u"), Err(Refusal::PermissionDenied));
    assert_eq!(said("nobody"), Err(Refusal::UserNotFound));
    assert_eq!(said(""), Err(Refusal::UserEmpty));
    assert_eq!(rights.root_only(&Caller::Member), Ok(()));
}

#[test]
fn what_is_refused_changes_nothing() {
    let mut rights = enabled();
    let before = rights.clone();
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
        assert_eq!(rights.change(&change), Err(refusal), "{change:?}");
        assert_eq!(rights, before, "{change:?}");
    }
}

#[test]
fn a_change_copies_only_the_users_and_roles_that_it_names() {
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
        let roles = before.keys.values().zip(after.keys.values());
        let roles = roles.filter(|(old, new)| !std::ptr::eq(*old, *new));
        (users.count(), roles.count())
    };
    assert_eq!(copies(grant_role(ROOT, "r")), (1, 0));
    assert_eq!(copies(allow("r", Access::Read, "a", "b")), (0, 1));
}
