//! Traps of who may do what.

use crate::caller::Caller;
use crate::cluster::local::{Cluster, PATIENCE};
use crate::compare::requests::{Operation as _, get, just, put, refused, value_is, with};
use crate::door::Door;
use anyhow::{Result, ensure};
use quorate_proto::authpb::Permission;
use quorate_proto::authpb::permission::Type;
use quorate_proto::etcdserverpb::compare::CompareResult;
use quorate_proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest,
    AuthRoleRevokePermissionRequest, AuthUserAddRequest, AuthUserGrantRoleRequest,
    AuthenticateRequest,
};
use tonic::Code;

const PASSWORD: &str = "secret";

async fn add_user(root: &mut Door, name: &str) -> Result<()> {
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

async fn as_user(door: &Door, name: &str) -> Result<Door> {
    let request = AuthenticateRequest {
        name: name.to_owned(),
        password: PASSWORD.to_owned(),
    };
    let answer = door.auth.clone().authenticate(request).await?;
    Ok(door.called_by(Caller::with_token(&answer.into_inner().token)?))
}

pub(super) async fn permissions_hold_at_apply_in_both_branches(
    cluster: &mut Cluster,
) -> Result<()> {
    let mut nobody = cluster.door(1, PATIENCE)?;
    for name in ["root", "ann"] {
        add_user(&mut nobody, name).await?;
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
    nobody.auth.role_grant_permission(request).await?;
    nobody.auth.auth_enable(AuthEnableRequest {}).await?;
    let mut root = as_user(&nobody, "root").await?;
    // Whichever member is asked.
    for node in cluster.nodes() {
        let mut ann = as_user(&cluster.door(node, PATIENCE)?, "ann").await?;
        ann.put("a", "x").await?;
        let foreign = put("z", "x").op();
        let inside = just([get("a").op(), just([foreign.clone()]).op()]);
        let not_taken = with(just([put("a", "y").op()]), |txn| {
            txn.failure = vec![foreign.clone()];
        });
        let compared = with(just([put("a", "y").op()]), |txn| {
            txn.compare = vec![value_is("z", CompareResult::NotEqual, "x")];
        });
        for txn in [
            just([put("a", "y").op(), foreign]),
            inside,
            not_taken,
            compared,
        ] {
            let answer = ann.kv.txn(txn).await;
            refused(
                answer,
                Code::PermissionDenied,
                "etcdserver: permission denied",
            )?;
        }
        let (_, kept) = root.get("a").await?;
        ensure!(
            kept.is_some_and(|kv| kv.value == "x"),
            "half of it was done"
        );
        let (_, foreign) = root.get("z").await?;
        ensure!(foreign.is_none(), "a foreign key was written");
    }
    // The same token, and a right less.
    let mut ann = as_user(&cluster.door(cluster.node_count(), PATIENCE)?, "ann").await?;
    let request = AuthRoleRevokePermissionRequest {
        role: "ann".to_owned(),
        key: "a".into(),
        range_end: "b".into(),
    };
    root.auth.role_revoke_permission(request).await?;
    let answer = ann.kv.put(put("a", "y")).await;
    refused(
        answer,
        Code::PermissionDenied,
        "etcdserver: permission denied",
    )
}
