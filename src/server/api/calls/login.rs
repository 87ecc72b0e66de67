//! Keeps a failed login from ending the stream that needs it.
//!
//! etcd's Go client logs in before it opens or reopens any stream, with that stream's metadata. If the login fails with
//! one of etcd's errors, even a timeout, a watch ends for good. So a login must survive whatever its stream would.

use super::call::Call;
use super::hold::gives_up;
use crate::api::grpc::framing::Metadata;
use crate::api::messages::status::{self, Library};
use bytes::Bytes;
use http::HeaderMap;
use http::header::USER_AGENT;
use quorate_client::Reason;
use quorate_raft::RELAYED_FOR;
use tonic::{Code, Status};

impl Call {
    /// Like [`Self::hold`], for a login. Can replace `failure` with the error that its client should get.
    pub(super) async fn hold_login(
        &self,
        failure: &mut Status,
        headers: &HeaderMap,
        message: &Bytes,
    ) -> bool {
        // Only the member that the client is connected to decides whether to hold a relayed login.
        if headers.contains_key(RELAYED_FOR) {
            return false;
        }
        let is_go = Library::of(headers) == Library::Go;
        if is_go && is_temporary(failure) {
            // Report the login as not served. It is safe to repeat, even if it may have been executed.
            *failure = status::not_serving(failure.message());
        }
        let (availability, begun) = (&self.node().availability, self.info.begun);
        // Ignore `require_leader` while this member is starting. A starting member doesn't report a missing leader to
        // streams either, but makes their clients try another member.
        let needs_leader = Metadata::read(headers).is_ok_and(|it| it.require_leader)
            && availability.now().has_started();
        // Hold a Go client's login only if it is a retry. The client must first get a chance to find a member that
        // serves, because its leases may be about to expire.
        let has_no_other_member = || !is_go || self.service.is_retry(self.rpc.path, message, begun);
        let must_wait =
            gives_up(headers) || is_sent_once(headers) || (needs_leader && has_no_other_member());
        tokio::select! {
            biased;
            is_held = self.hold_if(must_wait, failure, begun) => return is_held,
            _ = availability.stops_following(true), if needs_leader => return false,
            () = availability.leaderless(), if needs_leader => {}
        }
        *failure = status::no_leader();
        false
    }
}

/// Whether an error says nothing about the password, and could be gone at the next attempt.
fn is_temporary(failure: &Status) -> bool {
    failure.code() == Code::Unavailable || status::reason(failure) == Reason::TooManyRequests
}

/// Whether this is etcd's Go client before 3.5, which sends a login to each endpoint only once. The gRPC version
/// identifies it, because later clients need at least gRPC 1.38.
fn is_sent_once(headers: &HeaderMap) -> bool {
    let agent = headers.get(USER_AGENT).and_then(|it| it.to_str().ok());
    let version = agent.and_then(|it| it.split_once("grpc-go/1."));
    let minor = version.and_then(|(_, rest)| rest.split('.').next()?.parse::<u32>().ok());
    minor.is_some_and(|it| it < 38)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::grpc::deadline::Deadline;
    use quorate_node::NodeError;
    use quorate_store::auth::Refusal;
    use std::time::Duration;
    use tokio::time::Instant;

    #[test]
    fn only_old_go_clients_send_a_login_once() {
        for (agent, is_once) in [("grpc-go/1.27.1", true), ("grpc-go/1.38.0", false)] {
            let headers = HeaderMap::from_iter([(USER_AGENT, agent.parse().unwrap())]);
            assert_eq!(is_sent_once(&headers), is_once, "{agent}");
        }
    }

    #[test]
    fn login_is_repeated_after_an_outage_but_not_after_a_wrong_password() {
        let deadline = Deadline::new(Instant::now(), None, Duration::ZERO);
        for (error, is_repeated) in [
            (NodeError::Timeout, true),
            (NodeError::TimeoutLeaderFail, true),
            (NodeError::TimeoutConnectionLost, true),
            (NodeError::Stopped, true),
            (NodeError::TooManyRequests, true),
            (NodeError::Refused(Refusal::AuthFailed.into()), false),
            (NodeError::Refused(Refusal::AuthNotEnabled.into()), false),
        ] {
            let failure = status::failed(error, deadline);
            assert_eq!(is_temporary(&failure), is_repeated, "{error}");
        }
    }
}
