//! Answers a relayed write from whichever comes first: the peer's response, or this member's own log.

use super::call::Call;
use crate::api::grpc::encoded::Encoded;
use crate::api::messages::{status, written};
use bytes::Bytes;
use http::HeaderMap;
use prost::Message;
use quorate_base::types::Revision;
use quorate_client::Reason;
use quorate_node::Node;
use quorate_store::state_machine::Outcome;
use tonic::Status;

/// The header with the number of the write's [ticket](quorate_node::Ticket).
pub(super) const TICKET: &str = "quorate-ticket";

type Respond = fn(&Node, (Revision, Outcome)) -> Result<Encoded, Status>;

/// How to build the response, if the call is a single write of keys.
fn responder(path: &str) -> Option<Respond> {
    fn encoded(response: Result<impl Message, Status>) -> Result<Encoded, Status> {
        response.map(|it| Encoded(it.encode_to_vec().into()))
    }
    Some(match path.strip_prefix("/etcdserverpb.KV/")? {
        "Put" => |node, done| encoded(written::put(node, done)),
        "DeleteRange" => |node, done| encoded(written::delete_range(node, done)),
        "Txn" => |node, done| encoded(written::txn(node, done)),
        _ => return None,
    })
}

impl Call {
    /// Relays this unary call.
    pub(super) async fn relay(
        &self,
        headers: &HeaderMap,
        message: &Bytes,
    ) -> Result<Encoded, Status> {
        let (service, node, path) = (&self.service, self.node(), self.rpc.path);
        let Some(respond) = responder(path) else {
            return service.relay_unary(path, headers, message).await;
        };
        let ticket = node.writes.ticket();
        let asked = service.ask_once(path, headers, message, Some(ticket.number()));
        let relayed = async {
            let answer = asked.await;
            if (answer.as_ref()).is_err_and(|it| status::reason(it) == Reason::ConnectionLost) {
                node.writes.catch_up(self.deadline.at).await;
            }
            answer
        };
        tokio::select! {
            biased;
            done = ticket.applied() => respond(node, self.finish(done).await?),
            answer = relayed => answer,
            () = node.availability.must_restart() => Err(status::connection_lost()),
        }
    }
}
