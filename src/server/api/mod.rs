//! Etcd's gRPC API.
//!
//! [`connection`] accepts a client and detects its protocol. Plain HTTP goes to the `http` module. gRPC goes to
//! [`dispatch`], which looks up the RPC and who can call it, and then through [`calls`] to the RPC's function in
//! [`services`].
//!
//! That function validates the request as etcd does, so a request that etcd rejects never reaches the log. It converts
//! the request to a `Command` or a `RangeQuery`, has the node execute it, and converts the result back ([`messages`]).
//! Wire types go no further than this module (invariant 3).
//!
//! A new RPC needs a row in [`dispatch`] and a function in its service's file.
//!
//! | module | what |
//! |---|---|
//! | [`connection`] | client connections |
//! | [`dispatch`] | the table of RPCs: what answers each, who can call it, its gateway path |
//! | [`calls`] | [`EtcdService`], and what every call has in common (deadline, caller, `hasleader`, audit log) |
//! | [`grpc`] | frames, limits, streams and call metrics |
//! | [`services`] | what each call does |
//! | [`messages`] | wire messages to commands and back |

mod calls;
mod connection;
mod dispatch;
mod grpc;
mod messages;
mod services;

pub use calls::response_memory::{FromGateway, ListedPairs};
pub use calls::rpc::{Kind, Rpc};
pub use calls::{EtcdService, Limits};
pub use connection::gate::{Admission, Gate, Port};
pub use connection::http_fallback::{HttpBody, HttpClient, HttpFallback};
pub use connection::listen::serve;
pub use connection::serving_threads::ServingThreads;
pub use connection::window::RequestBody;
pub use dispatch::RPCS;
pub use grpc::encoded::Encoded;
pub use grpc::eviction::Evictable;
pub use grpc::framing::{ReplyBody, drain, framed};
pub use grpc::meters::{CallMeter, CallMeters};
pub use grpc::upload::Upload;
pub use messages::status::{not_serving, refusal_for};
