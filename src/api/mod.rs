//! Floor 6: etcd's gRPC API.
//!
//! A request's way: [`connection`] accepts a client and finds out what it speaks. Plain HTTP goes to
//! the floor above; gRPC goes to [`dispatch`], which knows the path and who may ask, and from there through [`calls`] to the
//! call's own function in [`services`]. There the message is checked as etcd checks it (nothing that etcd
//! refuses ever reaches the log), turned into a `Command` or a `RangeQuery`, carried out by the node,
//! and the answer turned back ([`messages`]). Wire types stop here (invariant 3).
//!
//! A new RPC needs a row in [`dispatch`] and a function in its service's file.
//!
//! | room | what |
//! |---|---|
//! | [`connection`] | client connections |
//! | [`dispatch`] | the table of RPCs: what answers each, who can call it, its gateway path |
//! | [`calls`] | [`EtcdService`], and what every call has in common (deadline, caller, `hasleader`, audit log) |
//! | [`grpc`] | frames, limits, streams; what is counted of calls |
//! | [`services`] | what each call does |
//! | [`messages`] | wire messages to commands and back |

mod calls;
mod connection;
mod dispatch;
mod grpc;
mod messages;
mod services;

pub use calls::rpc::{Kind, Rpc};
pub use calls::{EtcdService, Limits};
pub use connection::gate::{Admission, Gate, Port};
pub use connection::http_fallback::{HttpBody, HttpClient, HttpFallback};
pub use connection::listen::serve;
pub use connection::serving_threads::ServingThreads;
pub use dispatch::RPCS;
pub use grpc::encoded::Encoded;
pub use grpc::framing::{ReplyBody, drain, framed};
pub use grpc::meters::{CallMeter, CallMeters};
pub use messages::logged::{NotLogged, logged_command};
pub use messages::status::refusal_for;
