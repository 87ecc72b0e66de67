//! What limits the user's writes. etcd and members of 0.2.0 have no single call for that, so it is pieced together there.

use super::is_unimplemented;
use crate::session::retry::retry;
use bytes::Bytes;
use quorate_base::types::KeyRange;
use quorate_client::{Client, ClientError, Reason};
use quorate_proto::authpb::permission::Type;
use quorate_proto::etcdserverpb::{
    AlarmRequest, AlarmType, AuthRoleGetRequest, AuthStatusRequest, AuthUserGetRequest,
    StatusRequest,
};
use quorate_proto::quorate::{Keys, LimitsRequest, LimitsResponse, QuotaListRequest};

/// `user` is the name that members see, or empty if this command doesn't know it.
pub(super) async fn of(client: &Client, user: &str) -> Result<LimitsResponse, ClientError> {
    match retry(|| client.limits(LimitsRequest {})).await {
        Err(error) if is_unimplemented(&error) => {}
        limits => return limits,
    }
    let quotas = if_known(retry(|| client.quota_list(QuotaListRequest {})).await)?;
    let status = if_known(retry(|| client.status(StatusRequest {})).await)?.unwrap_or_default();
    let alarms = if_known(retry(|| client.alarm(AlarmRequest::default())).await)?;
    let alarms = alarms.unwrap_or_default().alarms;
    let all = KeyRange::prefix(Bytes::new());
    let all = Keys {
        range_end: all.wire_end(),
        key: all.start,
    };
    let writable = if_known(writable(client, user).await)?.flatten();
    Ok(LimitsResponse {
        writable: writable.unwrap_or_else(|| vec![all]),
        // 0.2.0 defers bytes without saying how many. etcd defers none.
        deferred_bytes: if quotas.is_some() { u64::MAX } else { 0 },
        quotas: quotas.unwrap_or_default().quotas,
        size_bytes: status.db_size_in_use.try_into().unwrap_or(0),
        quota_bytes: status.db_size_quota.try_into().unwrap_or(0),
        no_space: alarms.iter().any(|it| it.alarm() == AlarmType::Nospace),
        ..LimitsResponse::default()
    })
}

/// `None` if the server lacks the call, or keeps the answer from this user. The undo then finds out when it writes.
fn if_known<T>(answer: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
    match answer {
        Err(error) if is_unimplemented(&error) || error.reason() == Reason::PermissionDenied => {
            Ok(None)
        }
        answer => answer.map(Some),
    }
}

/// `None` unless the user's roles are known to restrict it.
async fn writable(client: &Client, user: &str) -> Result<Option<Vec<Keys>>, ClientError> {
    if user.is_empty() {
        return Ok(None);
    }
    let has_users = match retry(|| client.auth_status(AuthStatusRequest {})).await {
        Err(error) if error.reason() == Reason::PermissionDenied => true,
        status => status?.enabled,
    };
    if !has_users {
        return Ok(None);
    }
    let request = AuthUserGetRequest { name: user.into() };
    let roles = retry(|| client.user_get(request.clone())).await?.roles;
    if roles.iter().any(|it| it == "root") {
        return Ok(None);
    }
    let mut writable = Vec::new();
    for role in roles {
        let request = AuthRoleGetRequest { role };
        let granted = retry(|| client.role_get(request.clone())).await?.perm;
        let granted = granted
            .into_iter()
            .filter(|it| it.perm_type() != Type::Read);
        writable.extend(granted.map(|it| Keys {
            key: it.key,
            range_end: it.range_end,
        }));
    }
    Ok(Some(writable))
}
