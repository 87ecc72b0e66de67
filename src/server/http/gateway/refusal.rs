//! The JSON format of errors. It has the fields of both versions of etcd's gateway: `error`, `message` and `code` up to
//! 3.5, and `code`, `message` and `details` since 3.6.

use super::super::response;
use crate::api::HttpBody;
use http::{Response, StatusCode};
use serde_json::json;
use tonic::{Code, Status};

/// grpc-gateway's status for a code.
pub(super) fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::Cancelled => StatusCode::from_u16(499).unwrap_or(StatusCode::REQUEST_TIMEOUT),
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// An error response.
pub fn refuse(status: &Status) -> Response<HttpBody> {
    let body = json!({
        "error": status.message(),
        "message": status.message(),
        "code": i32::from(status.code()),
        "details": [],
    });
    response::whole(http_status(status.code()), response::JSON, body.to_string())
}

/// An error as the last line of a stream.
pub(super) fn last_line(status: &Status) -> Vec<u8> {
    let code = i32::from(status.code());
    let http = http_status(status.code());
    let error = json!({
        "grpc_code": code,
        "http_code": http.as_u16(),
        "message": status.message(),
        "http_status": http.canonical_reason().unwrap_or(""),
        "code": code,
        "details": [],
    });
    let mut line = json!({"error": error}).to_string().into_bytes();
    line.push(b'\n');
    line
}
