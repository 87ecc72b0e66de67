//! The calls of `quorate.v1.Insight` that `quorate doctor` makes. They need no quorum.

use crate::api::calls::Call;
use quorate_base::types::HexId;
use quorate_node::Member;
use quorate_proto::quorate::{BundleRequest, BundleResponse, DiagnoseRequest, DiagnoseResponse};
use serde_json::{Value, json};
use tokio::time::{Instant, timeout_at};
use tonic::Status;

pub(in crate::api) async fn diagnose(
    call: Call,
    _request: DiagnoseRequest,
) -> Result<DiagnoseResponse, Status> {
    let reporter = call.node().inspector.reporter();
    let reporter = reporter.ok_or_else(|| Status::unavailable("this member is stopping"))?;
    let json = timeout_at(call.deadline.at, reporter.diagnosis(call.is_root())).await;
    let json = json.map_err(|_| Status::deadline_exceeded("context deadline exceeded"))?;
    Ok(DiagnoseResponse {
        json,
        is_saturated: call.is_saturated(),
        shows_clients: call.is_root(),
    })
}

pub(in crate::api) async fn bundle(
    call: Call,
    _request: BundleRequest,
) -> Result<BundleResponse, Status> {
    // Wait for the other members for only half of the remaining time, so that a silent one can't make the call time
    // out.
    let now = Instant::now();
    let deadline = now + call.deadline.at.duration_since(now) / 2;
    let members = call.node().replica.members();
    let parts = call.node().inspector.bundle_parts(deadline).await;
    let parts = parts.into_iter().map(|(id, part)| {
        let name = members.iter().find(|it| it.id == id).map(Member::label);
        let id = HexId(id).to_string();
        match part.and_then(|text| text.parse::<Value>().map_err(|error| error.to_string())) {
            Ok(report) => json!({"id": id, "name": name, "report": report}),
            Err(error) => json!({"id": id, "name": name, "error": error}),
        }
    });
    let json = Value::from_iter(parts).to_string();
    Ok(BundleResponse { json })
}
