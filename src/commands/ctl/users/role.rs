//! `role add|delete|get|list|grant-permission|revoke-permission`.

use super::user::{none, only};
use crate::kv::bytes_of;
use crate::options::{Permission, RoleCommand};
use crate::outcome::{Done, Failure};
use crate::print::Answer;
use crate::session::Session;
use bytes::Bytes;
use quorate_client::prefix_end;
use quorate_proto::authpb::Permission as Granted;
use quorate_proto::authpb::permission::Type;
use quorate_proto::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGetRequest, AuthRoleGrantPermissionRequest,
    AuthRoleListRequest, AuthRoleRevokePermissionRequest,
};
use std::ffi::{OsStr, OsString};

pub(crate) async fn run(session: &Session, command: &RoleCommand) -> Result<Done, Failure> {
    match command {
        RoleCommand::Add { arguments } => {
            let name = only(
                arguments,
                "role add command requires role name as its argument",
            )?;
            let client = session.changing_client().await?;
            let request = AuthRoleAddRequest { name: name.clone() };
            let header = client.role_add(request).await?.header;
            session.print(&Answer::changed(header, format!("Role {name} created")))
        }
        RoleCommand::Delete { arguments } => {
            let role = only(
                arguments,
                "role delete command requires role name as its argument",
            )?;
            let client = session.changing_client().await?;
            let request = AuthRoleDeleteRequest { role: role.clone() };
            let header = client.role_delete(request).await?.header;
            session.print(&Answer::changed(header, format!("Role {role} deleted")))
        }
        RoleCommand::Get { arguments } => {
            let role = only(
                arguments,
                "role get command requires role name as its argument",
            )?;
            let request = AuthRoleGetRequest { role: role.clone() };
            let response = session.client().await?.role_get(request).await?;
            session.print(&Answer::Role(response, role.clone()))
        }
        RoleCommand::List { arguments } => {
            none(arguments, "role list command requires no arguments")?;
            let response = session.client().await?.role_list(AuthRoleListRequest {});
            session.print(&Answer::Roles(response.await?))
        }
        RoleCommand::GrantPermission(options) => grant(session, options).await,
        RoleCommand::RevokePermission(options) => revoke(session, options).await,
    }
}

async fn grant(session: &Session, options: &Permission) -> Result<Done, Failure> {
    let [role, kind, range @ ..] = options.arguments.as_slice() else {
        return Err(missing_grant_arguments());
    };
    let Some((key, ends)) = range.split_first() else {
        return Err(missing_grant_arguments());
    };
    let kind = kind.to_string_lossy();
    let perm_type = Type::from_str_name(&kind.to_uppercase())
        .ok_or_else(|| Failure::bad_arguments(format!("invalid permission type: {kind}")))?;
    let (key, range_end) = permitted(key, ends, options)?;
    let name = name_of(role)?;
    let request = AuthRoleGrantPermissionRequest {
        name: name.clone(),
        perm: Some(Granted {
            perm_type: perm_type.into(),
            key,
            range_end,
        }),
    };
    let client = session.changing_client().await?;
    let header = client.role_grant_permission(request).await?.header;
    session.print(&Answer::changed(header, format!("Role {name} updated")))
}

async fn revoke(session: &Session, options: &Permission) -> Result<Done, Failure> {
    let [role, typed, ends @ ..] = options.arguments.as_slice() else {
        return Err(Failure::bad_arguments(
            "role revoke-permission command requires role name and key [endkey] as its argument",
        ));
    };
    let (key, range_end) = permitted(typed, ends, options)?;
    let role = name_of(role)?;
    let typed = bytes_of(typed);
    let text: &[&[u8]] = match range_end.as_ref() {
        b"" => &[b"Permission of key ", &typed],
        b"\0" => &[b"Permission of range [", &typed, b", <open ended>"],
        end => &[b"Permission of range [", &typed, b", ", end, b")"],
    };
    let text = [
        &text.concat()[..],
        b" is revoked from role ",
        role.as_bytes(),
    ]
    .concat();
    let request = AuthRoleRevokePermissionRequest {
        role,
        key,
        range_end,
    };
    let client = session.changing_client().await?;
    let header = client.role_revoke_permission(request).await?.header;
    session.print(&Answer::Changed(header, text))
}

fn missing_grant_arguments() -> Failure {
    Failure::bad_arguments(
        "role grant command requires role name, permission type, and key [endkey] as its argument",
    )
}

fn name_of(role: &OsStr) -> Result<String, Failure> {
    let name = role.to_str().map(str::to_owned);
    name.ok_or_else(|| {
        Failure::bad_arguments(format!("invalid role name {role:?}: not valid UTF-8"))
    })
}

/// The key range of a permission. An empty key means the smallest key, or all keys with `--prefix` or `--from-key`.
/// With an empty key, any range end is ignored.
fn permitted(
    key: &OsStr,
    ends: &[OsString],
    options: &Permission,
) -> Result<(Bytes, Bytes), Failure> {
    const ZERO: Bytes = Bytes::from_static(b"\0");
    let refuse = |text: &str| Err(Failure::bad_arguments(text));
    let key = bytes_of(key);
    match (options.prefix, options.from_key, ends.first()) {
        (true, _, Some(_)) if !key.is_empty() => {
            refuse("unexpected endkey argument with --prefix flag")
        }
        (_, true, Some(_)) if !key.is_empty() => {
            refuse("unexpected endkey argument with --from-key flag")
        }
        (true, true, _) => refuse("--from-key and --prefix flags are mutually exclusive"),
        (false, false, _) if key.is_empty() => Ok((ZERO, Bytes::new())),
        _ if key.is_empty() => Ok((ZERO, ZERO)),
        (true, false, _) => {
            let end = prefix_end(&key);
            Ok((key, end))
        }
        (false, true, _) => Ok((key, ZERO)),
        (false, false, end) => Ok((key, end.map_or_else(Bytes::new, |end| bytes_of(end)))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(words: &[&str], prefix: bool, from_key: bool) -> Result<(Bytes, Bytes), String> {
        let words: Vec<OsString> = words.iter().map(OsString::from).collect();
        let options = Permission {
            arguments: Vec::new(),
            prefix,
            from_key,
        };
        permitted(&words[0], &words[1..], &options).map_err(|failure| failure.text)
    }

    #[test]
    fn permission_covers_a_key_a_range_a_prefix_or_an_open_range() {
        for (words, prefix, from_key, key, end) in [
            (&["k"][..], false, false, "k", ""),
            (&["k", "m"], false, false, "k", "m"),
            (&["k", "m", "ignored"], false, false, "k", "m"),
            (&["k"], true, false, "k", "l"),
            (&["k"], false, true, "k", "\0"),
            (&[""], true, false, "\0", "\0"),
            (&[""], false, true, "\0", "\0"),
            (&[""], false, false, "\0", ""),
            (&["", "z"], false, false, "\0", ""),
        ] {
            let expected = (Bytes::from(key), Bytes::from(end));
            assert_eq!(range(words, prefix, from_key), Ok(expected), "{words:?}");
        }
        for (words, prefix, from_key) in [
            (&["k", "m"][..], true, false),
            (&["k", "m"], false, true),
            (&["k"], true, true),
        ] {
            assert!(range(words, prefix, from_key).is_err(), "{words:?}");
        }
    }
}
