//! `etcdserverpb.Auth`: users, roles and authentication. Also `quorate.v1.Session`, which adds logging out.
//!
//! Read-only requests are served from this member's state once it has caught up. etcd writes a log entry for them
//! instead, but clients can't tell the difference.

use crate::api::calls::Call;
use crate::api::messages::{header, permissions, status as refusals, written};
use crate::api::services::kv;
use bytes::Bytes;
use quorate_base::types::KeyRange;
use quorate_node::{Login, NodeError};
use quorate_proto::authpb::Permission;
use quorate_proto::etcdserverpb::{
    AuthDisableRequest, AuthDisableResponse, AuthEnableRequest, AuthEnableResponse,
    AuthRoleAddRequest, AuthRoleAddResponse, AuthRoleDeleteRequest, AuthRoleDeleteResponse,
    AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleGrantPermissionRequest,
    AuthRoleGrantPermissionResponse, AuthRoleListRequest, AuthRoleListResponse,
    AuthRoleRevokePermissionRequest, AuthRoleRevokePermissionResponse, AuthStatusRequest,
    AuthStatusResponse, AuthUserAddRequest, AuthUserAddResponse, AuthUserChangePasswordRequest,
    AuthUserChangePasswordResponse, AuthUserDeleteRequest, AuthUserDeleteResponse,
    AuthUserGetRequest, AuthUserGetResponse, AuthUserGrantRoleRequest, AuthUserGrantRoleResponse,
    AuthUserListRequest, AuthUserListResponse, AuthUserRevokeRoleRequest,
    AuthUserRevokeRoleResponse, AuthenticateRequest, AuthenticateResponse, ResponseHeader,
};
use quorate_proto::quorate::{LogOutRequest, LogOutResponse};
use quorate_store::auth::{AuthStore, Change, Password, ROOT, Refusal};
use quorate_store::state_machine::{Command, Outcome};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep_until;
use tonic::Status;

/// How long a login can wait for its password to be checked, in addition to the request timeout.
const LOGIN_QUEUE_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the up-to-date users and roles, and a response header.
async fn auth(call: &Call) -> Result<(Arc<AuthStore>, Option<ResponseHeader>), Status> {
    let auth = call.node().auth.current_auth(call.deadline.at).await;
    let auth = auth.map_err(|error| refusals::failed(error, call.deadline))?;
    let header = header::current(call.node());
    Ok((auth, Some(header)))
}

/// Proposes a change, and returns the response header.
async fn change(call: &Call, change: Change) -> Result<Option<ResponseHeader>, Status> {
    let node = call.node();
    let may = node.auth.may_change_auth(&call.caller, call.deadline.at);
    may.await
        .map_err(|error| refusals::failed(error, call.deadline))?;
    match kv::propose(call, Command::ChangeAuth(change)).await? {
        (revision, Outcome::AuthChanged) => Ok(Some(header::at(node, revision))),
        (_, other) => Err(written::wrong_outcome(&other)),
    }
}

/// Hashes a new password, after checking that the caller is allowed to set it.
async fn hash(call: &Call, password: &str) -> Result<Bytes, Status> {
    let (node, deadline) = (call.node(), call.deadline.at);
    let hashed = async {
        node.auth.may_change_auth(&call.caller, deadline).await?;
        node.auth.hash_password(password, deadline).await
    };
    hashed
        .await
        .map_err(|error| refusals::failed(error, call.deadline))
}

fn refuse(refusal: Refusal) -> Status {
    refusals::refused(refusal.into())
}

pub(in crate::api) async fn authenticate(
    call: Call,
    request: AuthenticateRequest,
) -> Result<AuthenticateResponse, Status> {
    // The admin socket needs no login, and must work without the quorum that a login needs. After this error, etcd's
    // clients continue without a token.
    if call.is_on_admin_socket() {
        return Err(refuse(Refusal::AuthNotEnabled));
    }
    let node = call.node();
    let login = Login {
        name: &request.name,
        password: &request.password,
        remote: call.remote().unwrap_or(""),
    };
    let limit = call.extended_deadline(LOGIN_QUEUE_TIMEOUT).at;
    let given = tokio::select! {
        biased;
        given = node.auth.authenticate(login, call.info.wants_private_token, call.deadline.at) => given,
        () = sleep_until(limit) => Err(NodeError::Timeout),
        () = node.streams_end() => Err(NodeError::Stopped),
    };
    let token = given.map_err(|error| refusals::failed(error, call.deadline))?;
    Ok(AuthenticateResponse {
        header: Some(header::current(node)),
        token,
    })
}

pub(in crate::api) async fn log_out(
    call: Call,
    request: LogOutRequest,
) -> Result<LogOutResponse, Status> {
    let ending = call.node().auth.log_out(&request.token, call.deadline.at);
    let ended = ending
        .await
        .map_err(|error| refusals::failed(error, call.deadline))?;
    Ok(LogOutResponse { ended })
}

pub(in crate::api) async fn status(
    call: Call,
    _: AuthStatusRequest,
) -> Result<AuthStatusResponse, Status> {
    let (auth, header) = auth(&call).await?;
    Ok(AuthStatusResponse {
        header,
        enabled: auth.is_enabled(),
        auth_revision: auth.state().revision,
    })
}

pub(in crate::api) async fn enable(
    call: Call,
    _: AuthEnableRequest,
) -> Result<AuthEnableResponse, Status> {
    let header = change(&call, Change::Enable).await?;
    Ok(AuthEnableResponse { header })
}

/// Succeeds without a change if auth is already disabled.
pub(in crate::api) async fn disable(
    call: Call,
    _: AuthDisableRequest,
) -> Result<AuthDisableResponse, Status> {
    let (auth, header) = auth(&call).await?;
    let header = match auth.is_enabled() {
        true => change(&call, Change::Disable).await?,
        false => header,
    };
    Ok(AuthDisableResponse { header })
}

/// With `no_password`, the password is ignored.
pub(in crate::api) async fn user_add(
    call: Call,
    request: AuthUserAddRequest,
) -> Result<AuthUserAddResponse, Status> {
    if request.name.is_empty() {
        return Err(refuse(Refusal::UserEmpty));
    }
    let without = request.options.is_some_and(|options| options.no_password);
    let password = match without {
        true => Password::Never,
        false => Password::Hash(hash(&call, &request.password).await?),
    };
    let name = request.name.into();
    let header = change(&call, Change::AddUser { name, password }).await?;
    Ok(AuthUserAddResponse { header })
}

pub(in crate::api) async fn user_get(
    call: Call,
    request: AuthUserGetRequest,
) -> Result<AuthUserGetResponse, Status> {
    let (auth, header) = auth(&call).await?;
    let name = &request.name;
    auth.root_or_self(&call.caller, name).map_err(refuse)?;
    let user = auth.user(name);
    let user = user.ok_or_else(|| refuse(Refusal::UserNotFound))?;
    Ok(AuthUserGetResponse {
        header,
        roles: user.roles.iter().map(ToString::to_string).collect(),
    })
}

pub(in crate::api) async fn user_list(
    call: Call,
    _: AuthUserListRequest,
) -> Result<AuthUserListResponse, Status> {
    let (auth, header) = auth(&call).await?;
    auth.root_only(&call.caller).map_err(refuse)?;
    Ok(AuthUserListResponse {
        header,
        users: auth.users().map(|(name, _)| name.to_owned()).collect(),
    })
}

pub(in crate::api) async fn user_delete(
    call: Call,
    request: AuthUserDeleteRequest,
) -> Result<AuthUserDeleteResponse, Status> {
    let name = request.name.into();
    let header = change(&call, Change::DeleteUser { name }).await?;
    Ok(AuthUserDeleteResponse { header })
}

/// If the password is empty, the given hash is stored unchanged, which lets users be migrated from another cluster. If
/// both are empty, no password matches anymore.
pub(in crate::api) async fn user_change_password(
    call: Call,
    request: AuthUserChangePasswordRequest,
) -> Result<AuthUserChangePasswordResponse, Status> {
    let hash = match request.password.is_empty() {
        true => permissions::password_hash(&request.hashed_password)
            .ok_or_else(refusals::no_password_hash)?,
        false => hash(&call, &request.password).await?,
    };
    let name = request.name.into();
    let header = change(&call, Change::ChangePassword { name, hash }).await?;
    Ok(AuthUserChangePasswordResponse { header })
}

pub(in crate::api) async fn user_grant_role(
    call: Call,
    request: AuthUserGrantRoleRequest,
) -> Result<AuthUserGrantRoleResponse, Status> {
    let (user, role) = (request.user.into(), request.role.into());
    let header = change(&call, Change::GrantRole { user, role }).await?;
    Ok(AuthUserGrantRoleResponse { header })
}

pub(in crate::api) async fn user_revoke_role(
    call: Call,
    request: AuthUserRevokeRoleRequest,
) -> Result<AuthUserRevokeRoleResponse, Status> {
    let (user, role) = (request.name.into(), request.role.into());
    let header = change(&call, Change::RevokeRole { user, role }).await?;
    Ok(AuthUserRevokeRoleResponse { header })
}

pub(in crate::api) async fn role_add(
    call: Call,
    request: AuthRoleAddRequest,
) -> Result<AuthRoleAddResponse, Status> {
    let name = request.name.into();
    let header = change(&call, Change::AddRole { name }).await?;
    Ok(AuthRoleAddResponse { header })
}

/// The `root` role is reported as having access to all keys, regardless of what was granted to it.
pub(in crate::api) async fn role_get(
    call: Call,
    request: AuthRoleGetRequest,
) -> Result<AuthRoleGetResponse, Status> {
    let (auth, header) = auth(&call).await?;
    let name = &request.role;
    auth.root_or_holder(&call.caller, name).map_err(refuse)?;
    let role = auth.role(name);
    let role = role.ok_or_else(|| refuse(Refusal::RoleNotFound))?;
    let perm = match name.as_str() {
        ROOT => vec![Permission {
            perm_type: quorate_proto::authpb::permission::Type::Readwrite.into(),
            key: Bytes::new(),
            range_end: Bytes::from_static(&[0]),
        }],
        _ => role.permissions().iter().map(permissions::write).collect(),
    };
    Ok(AuthRoleGetResponse { header, perm })
}

pub(in crate::api) async fn role_list(
    call: Call,
    _: AuthRoleListRequest,
) -> Result<AuthRoleListResponse, Status> {
    let (auth, header) = auth(&call).await?;
    auth.root_only(&call.caller).map_err(refuse)?;
    Ok(AuthRoleListResponse {
        header,
        roles: auth.roles().map(|(name, _)| name.to_owned()).collect(),
    })
}

pub(in crate::api) async fn role_delete(
    call: Call,
    request: AuthRoleDeleteRequest,
) -> Result<AuthRoleDeleteResponse, Status> {
    let name = request.role.into();
    let header = change(&call, Change::DeleteRole { name }).await?;
    Ok(AuthRoleDeleteResponse { header })
}

pub(in crate::api) async fn role_grant_permission(
    call: Call,
    request: AuthRoleGrantPermissionRequest,
) -> Result<AuthRoleGrantPermissionResponse, Status> {
    let permission = request.perm.ok_or_else(refusals::permission_not_given)?;
    let permission = permissions::read(permission).ok_or_else(refusals::unknown_permission)?;
    let role = request.name.into();
    let header = change(&call, Change::GrantPermission { role, permission }).await?;
    Ok(AuthRoleGrantPermissionResponse { header })
}

pub(in crate::api) async fn role_revoke_permission(
    call: Call,
    request: AuthRoleRevokePermissionRequest,
) -> Result<AuthRoleRevokePermissionResponse, Status> {
    let range = KeyRange::from_wire(request.key, request.range_end);
    let role = request.role.into();
    let header = change(&call, Change::RevokePermission { role, range }).await?;
    Ok(AuthRoleRevokePermissionResponse { header })
}
