//! Tests of surprising etcd behavior around permissions.

use crate::requests::{Operation as _, get, just, put, refused, value_is, with};
use anyhow::{Context as _, Result, ensure};
use lab_runs::caller::Caller;
use lab_runs::cluster::local::{CLUSTER_TIMEOUT, Cluster};
use lab_runs::member_client::MemberClient;
use quorate_proto::authpb::Permission;
use quorate_proto::authpb::permission::Type;
use quorate_proto::etcdserverpb::compare::CompareResult;
use quorate_proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest,
    AuthRoleRevokePermissionRequest, AuthUserAddRequest, AuthUserGrantRoleRequest,
    AuthenticateRequest,
};
use tonic::{Code, Status};

const PASSWORD: &str = "secret";

async fn add_user(root: &mut MemberClient, name: &str) -> Result<()> {
    let user = AuthUserAddRequest {
        name: name.to_owned(),
        password: PASSWORD.to_owned(),
        ..AuthUserAddRequest::default()
    };
    root.auth.user_add(user).await?;
    let (user, role, name) = (name.to_owned(), name.to_owned(), name.to_owned());
    root.auth.role_add(AuthRoleAddRequest { name }).await?;
    let request = AuthUserGrantRoleRequest { user, role };
    root.auth.user_grant_role(request).await?;
    Ok(())
}

async fn as_user(client: &MemberClient, name: &str) -> Result<MemberClient> {
    let request = AuthenticateRequest {
        name: name.to_owned(),
        password: PASSWORD.to_owned(),
    };
    let answer = client.auth.clone().authenticate(request).await?;
    Ok(client.with_caller(Caller::with_token(&answer.into_inner().token)?))
}

pub(super) async fn permissions_hold_at_apply_in_both_branches(
    cluster: &mut Cluster,
) -> Result<()> {
    let mut anonymous = cluster.client(1, CLUSTER_TIMEOUT)?;
    for name in ["root", "ann"] {
        add_user(&mut anonymous, name).await?;
    }
    let perm = Permission {
        perm_type: Type::Readwrite.into(),
        key: "a".into(),
        range_end: "b".into(),
    };
    let request = AuthRoleGrantPermissionRequest {
        name: "ann".to_owned(),
        perm: Some(perm),
    };
    anonymous.auth.role_grant_permission(request).await?;
    anonymous.auth.auth_enable(AuthEnableRequest {}).await?;
    let mut root = as_user(&anonymous, "root").await?;
    // Every member must enforce the permissions.
    for node in cluster.nodes() {
        let mut ann = as_user(&cluster.client(node, CLUSTER_TIMEOUT)?, "ann").await?;
        ann.put("a", "x").await?;
        let foreign = put("z", "x").op();
        let inside = just([get("a").op(), just([foreign.clone()]).op()]);
        let not_taken = with(just([put("a", "y").op()]), |txn| {
            txn.failure = vec![foreign.clone()];
        });
        let compared = with(just([put("a", "y").op()]), |txn| {
            txn.compare = vec![value_is("z", CompareResult::NotEqual, "x")];
        });
        for (txn, place) in [
            (just([put("a", "y").op(), foreign]), "a put"),
            (inside, "a nested transaction"),
            (not_taken, "the branch that is not taken"),
            (compared, "a comparison"),
        ] {
            let answer = ann.kv.txn(txn).await;
            refused(
                answer,
                Code::PermissionDenied,
                "etcdserver: permission denied",
            )
            .with_context(|| format!("with a forbidden key in {place}"))?;
        }
        let (_, kept) = root.get("a").await?;
        ensure!(
            kept.is_some_and(|kv| kv.value == "x"),
            "a rejected transaction was partly applied"
        );
        let (_, foreign) = root.get("z").await?;
        ensure!(foreign.is_none(), "a forbidden key was written");
    }
    // Revoke a permission, and keep using the same token.
    let mut ann = as_user(
        &cluster.client(cluster.node_count(), CLUSTER_TIMEOUT)?,
        "ann",
    )
    .await?;
    let request = AuthRoleRevokePermissionRequest {
        role: "ann".to_owned(),
        key: "a".into(),
        range_end: "b".into(),
    };
    root.auth.role_revoke_permission(request).await?;
    let mut answer = ann.kv.put(put("a", "y")).await;
    // An etcd member that hasn't applied the revocation yet rejects the put as outdated. Retry then, as etcd's Go
    // client does.
    let is_outdated = |status: &Status| status.message().ends_with("revision of auth store is old");
    if answer.as_ref().is_err_and(is_outdated) {
        answer = ann.kv.put(put("a", "y")).await;
    }
    refused(
        answer,
        Code::PermissionDenied,
        "etcdserver: permission denied",
    )
    .context("after the permission was revoked")
}
