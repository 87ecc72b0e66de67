//! `quorate.v1.Upgrade`: shows, holds or finishes an upgrade.

use crate::api::calls::Call;
use crate::api::messages::status;
use quorate_base::types::HexId;
use quorate_node::{MemberBuild, UpgradeError, UpgradeOverview};
use quorate_proto::quorate::{UpgradeRequest, UpgradeResponse};
use serde_json::json;
use std::time::Duration;
use tokio::time::Instant;
use tonic::Status;

/// How long to wait for the other members, so that a silent one can't make the call time out.
const BUILD_TIMEOUT: Duration = Duration::from_secs(2);

pub(in crate::api) async fn status(
    call: Call,
    _request: UpgradeRequest,
) -> Result<UpgradeResponse, Status> {
    let node = call.node();
    let (levels, builds) = tokio::join!(
        node.upgrade.supported_levels(),
        node.inspector.builds(Instant::now() + BUILD_TIMEOUT)
    );
    let members = node.replica.members().into_iter().map(|member| {
        let (version, commit) = builds.get(&member.id).cloned().unwrap_or_default();
        MemberBuild {
            name: member.label(),
            id: HexId(member.id).to_string(),
            version: Some(version).filter(|it| !it.is_empty()),
            commit: Some(commit).filter(|it| !it.is_empty()),
            supported_level: levels.get(&member.id).copied(),
        }
    });
    let mut members = Vec::from_iter(members);
    members.sort_by(|a, b| a.name.cmp(&b.name));
    let status = node.upgrade.status();
    let json = json!(UpgradeOverview { status, members }).to_string();
    Ok(UpgradeResponse { json })
}

pub(in crate::api) async fn hold(
    call: Call,
    _request: UpgradeRequest,
) -> Result<UpgradeResponse, Status> {
    let outcome = call.node().upgrade.hold(call.deadline.at).await;
    respond(&call, outcome)
}

pub(in crate::api) async fn finish(
    call: Call,
    _request: UpgradeRequest,
) -> Result<UpgradeResponse, Status> {
    let outcome = call.node().upgrade.finish(call.deadline.at).await;
    respond(&call, outcome)
}

fn respond(call: &Call, outcome: Result<(), UpgradeError>) -> Result<UpgradeResponse, Status> {
    match outcome {
        Ok(()) => Ok(UpgradeResponse {
            json: json!(call.node().upgrade.status()).to_string(),
        }),
        Err(UpgradeError::Node(error)) => Err(status::failed(error, call.deadline)),
        Err(error) => Err(Status::failed_precondition(format!("quorate: {error}"))),
    }
}
