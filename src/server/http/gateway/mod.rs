//! `/v3/...`: gRPC calls as JSON POST requests, as in etcd's grpc-gateway.
//!
//! Each request is translated and passed to the gRPC service in-process, and the response is translated back.
//! Validation, errors, deadlines and streaming are therefore the service's own. The paths come from the table of
//! [`RPCS`](crate::api::RPCS).
//!
//! | file | what |
//! |---|---|
//! | [`methods`] | each call's message types, from the descriptors of `proto/` |
//! | [`json`] | JSON to protobuf and back |
//! | [`list`] | a long list as JSON, in pieces |
//! | [`watch_parts`] | the same for a huge watch response |
//! | [`objects`] | splits a request stream into JSON objects |
//! | [`call`] | a call inside this process |
//! | [`relay`] | turns HTTP requests into calls, and their responses into JSON |
//! | [`refusal`] | the JSON format of errors |

mod call;
mod json;
mod list;
mod methods;
mod objects;
mod refusal;
mod relay;
mod watch_parts;

pub(super) use call::ask;
pub use refusal::refuse;
pub(super) use relay::Gateway;
pub use relay::read;
