//! Converts requests from etcd's log to commands, to replay the entries that a stopped etcd had not yet applied. See
//! [`quorate_etcd_files::log`].

use bytes::Bytes;
use quorate_base::types::KeyRange;
use quorate_etcd_files::log::messages::Request;
use quorate_etcd_requests::{convert, permissions, validate};
use quorate_proto::authpb::UserAddOptions;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::{AlarmRequest, AuthUserAddRequest};
use quorate_store::auth::{Change, Password};
use quorate_store::state_machine::Command;
use quorate_store::state_machine::command::{Alarm, AlarmChange, AlarmKind};

/// The minimum TTL in seconds. etcd raises a shorter TTL to the minimum when it applies the request, but Quorate does
/// so before logging it.
const LEASE_TTL_MIN: i64 = 2;

/// The request is invalid, so etcd would never have logged it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("it contains a request that etcd would have rejected before logging it")]
pub(super) struct NotLogged;

/// Returns the command for a logged request, or `None` if it changes nothing that the new cluster inherits. `hash`
/// hashes a password, because etcd 3.4 logs passwords in plain text.
#[expect(clippy::too_many_lines, reason = "one arm for each kind of request")]
pub(super) fn logged_command(
    request: Request,
    hash: &dyn Fn(&str) -> Option<Bytes>,
) -> Result<Option<Command>, NotLogged> {
    let hashed = |word: &str, hashed: &str| match word {
        "" => permissions::password_hash(hashed).ok_or(NotLogged),
        word => hash(word).ok_or(NotLogged),
    };
    let change = match request {
        Request::Put(request) => {
            validate::put(&request).map_err(|_| NotLogged)?;
            return Ok(Some(Command::Put(convert::put(request))));
        }
        Request::DeleteRange(request) => {
            validate::delete_range(&request).map_err(|_| NotLogged)?;
            return Ok(Some(Command::DeleteRange(convert::delete_range(request))));
        }
        Request::Txn(request) => {
            // The limit on operations was a flag of the old cluster, so don't enforce one.
            validate::txn(&request, usize::MAX).map_err(|_| NotLogged)?;
            let txn = convert::txn(request).map_err(|_| NotLogged)?;
            return Ok(Some(Command::Txn(txn)));
        }
        Request::Compaction(request) => {
            let revision = request.revision;
            return Ok(Some(Command::Compact { revision }));
        }
        Request::LeaseGrant(request) => {
            let (id, ttl) = (request.id, request.ttl.max(LEASE_TTL_MIN));
            return Ok(Some(Command::LeaseGrant { id, ttl }));
        }
        Request::LeaseRevoke(request) => {
            let (id, fence) = (request.id, None);
            return Ok(Some(Command::LeaseRevoke { id, fence }));
        }
        Request::Alarm(request) => return Ok(alarm(request).map(Command::Alarm)),
        Request::AuthEnable(_) => Change::Enable,
        Request::AuthDisable(_) => Change::Disable,
        Request::UserAdd(AuthUserAddRequest {
            name,
            password,
            options,
            hashed_password,
        }) => Change::AddUser {
            name: name.into(),
            password: match options {
                Some(UserAddOptions { no_password: true }) => Password::Never,
                _ => Password::Hash(hashed(&password, &hashed_password)?),
            },
        },
        Request::UserDelete(request) => Change::DeleteUser {
            name: request.name.into(),
        },
        Request::UserChangePassword(request) => Change::ChangePassword {
            hash: hashed(&request.password, &request.hashed_password)?,
            name: request.name.into(),
        },
        Request::UserGrantRole(request) => Change::GrantRole {
            user: request.user.into(),
            role: request.role.into(),
        },
        Request::UserRevokeRole(request) => Change::RevokeRole {
            user: request.name.into(),
            role: request.role.into(),
        },
        Request::RoleAdd(request) => Change::AddRole {
            name: request.name.into(),
        },
        Request::RoleDelete(request) => Change::DeleteRole {
            name: request.role.into(),
        },
        Request::RoleGrantPermission(request) => Change::GrantPermission {
            role: request.name.into(),
            permission: request
                .perm
                .and_then(permissions::read)
                .ok_or(NotLogged)?,
        },
        Request::RoleRevokePermission(request) => Change::RevokePermission {
            role: request.role.into(),
            range: KeyRange::from_wire(request.key, request.range_end),
        },
        // A checkpoint records a lease's remaining TTL. Skipping it only makes the lease live longer.
        Request::LeaseCheckpoint(_)
        // These are read-only.
        | Request::Range(_)
        | Request::AuthStatus(_)
        | Request::UserGet(_)
        | Request::UserList(_)
        | Request::RoleGet(_)
        | Request::RoleList(_)
        // Tokens, versions and members belong to the old cluster.
        | Request::Authenticate(_)
        | Request::ClusterVersionSet(_)
        | Request::MemberAttributesSet(_)
        | Request::DowngradeInfoSet(_)
        | Request::DowngradeVersionTest(_) => return Ok(None),
    };
    Ok(Some(Command::ChangeAuth(change)))
}

/// Returns `None` if the request only lists alarms, or names a kind of alarm that has no effect.
fn alarm(request: AlarmRequest) -> Option<AlarmChange> {
    let on = match AlarmAction::try_from(request.action).ok()? {
        AlarmAction::Get => return None,
        AlarmAction::Activate => true,
        AlarmAction::Deactivate => false,
    };
    let kind = AlarmKind::from_number(u8::try_from(request.alarm).ok()?)?;
    let member = request.member_id;
    Some(AlarmChange {
        alarm: Alarm { kind, member },
        on,
    })
}
