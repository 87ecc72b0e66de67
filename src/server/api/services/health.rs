//! `grpc.health.v1`: the server reports itself as serving whenever it responds. Individual services have no health
//! status.

use crate::api::calls::Call;
use crate::api::grpc::stream::Replies;
use quorate_proto::health::health_check_response::ServingStatus;
use quorate_proto::health::{HealthCheckRequest, HealthCheckResponse};
use tonic::Status;

#[allow(
    clippy::needless_pass_by_value,
    reason = "the shape that every call has"
)]
pub(in crate::api) fn check(
    _call: Call,
    request: HealthCheckRequest,
) -> std::future::Ready<Result<HealthCheckResponse, Status>> {
    std::future::ready(if request.service.is_empty() {
        Ok(response(ServingStatus::Serving))
    } else {
        Err(Status::not_found("unknown service"))
    })
}

/// Sends the status once, because it never changes, and keeps the stream open until the client disconnects.
pub(in crate::api) async fn watch(
    _call: Call,
    request: HealthCheckRequest,
    replies: Replies,
) -> Result<(), Status> {
    let state = response(if request.service.is_empty() {
        ServingStatus::Serving
    } else {
        ServingStatus::ServiceUnknown
    });
    if replies.send(&state).await.is_ok() {
        replies.gone().await;
    }
    Ok(())
}

fn response(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse {
        status: status.into(),
    }
}
