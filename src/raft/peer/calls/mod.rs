//! Sends the frequent calls as numbered messages on one long-lived stream for each connection.
//!
//! A separate gRPC call costs several times as much: headers, trailers, a task at each end, and two or three writes.
//! The stream changes nothing else. Its messages go to the same handlers, which check the caller's identity for each of
//! them, and they don't wait for each other. Every result carries its call's number. So a leader that confirms a read
//! needs no clock to know that a response was sent after its request.
//!
//! An unchanged heartbeat or probe shrinks to its number ([`repeats`]). While no stream is open, each call is a separate
//! gRPC call. On a healthy link, most heartbeats take a cheaper way still: the [line](mod@line).

mod client;
pub(crate) mod line;
mod repeats;
mod server;

pub(super) use client::{CallStream, carry};
pub(super) use server::results;

use super::links::Client;
use quorate_proto::peer::{self, call, call_result};
use tonic::{Response, Status};

/// A request that can use the stream.
pub trait Frequent: prost::Message + Clone {
    type Response;
    fn into_call(self) -> call::Request;
    /// `None` for a response of another kind.
    fn response(response: call_result::Response) -> Option<Self::Response>;
    fn send_alone(
        self,
        client: Client,
    ) -> impl Future<Output = Result<Response<Self::Response>, Status>> + Send;
}

macro_rules! frequent {
    ($($method:ident $kind:ident($request:ident) -> $response:ident;)*) => {
        $(impl Frequent for peer::$request {
            type Response = peer::$response;

            fn into_call(self) -> call::Request {
                call::Request::$kind(self)
            }

            fn response(response: call_result::Response) -> Option<Self::Response> {
                match response {
                    call_result::Response::$kind(response) => Some(response),
                    _ => None,
                }
            }

            async fn send_alone(self, mut client: Client) -> Result<Response<Self::Response>, Status> {
                client.$method(self).await
            }
        })*
    };
}

frequent! {
    heartbeat Heartbeat(AppendRequest) -> AppendResponse;
    read_index ReadIndex(ReadIndexRequest) -> ReadIndexResponse;
    forward Forward(ForwardRequest) -> ForwardResponse;
    lease Lease(LeaseRequest) -> LeaseResponse;
    hello Hello(HelloRequest) -> HelloResponse;
}
