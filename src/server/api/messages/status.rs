//! The API's errors, with etcd's codes and texts. Clients identify an error by its text first, and only then by its
//! code.
//!
//! The member never parses its own error texts. If the member needs to act on an error, the error has a [`Reason`]
//! attached. The reason isn't sent to the client.

use crate::api::grpc::deadline::Deadline;
use crate::api::grpc::framing::{self, ReplyBody};
use crate::api::messages::validate::{Invalid, NotStreamed};
use http::header::USER_AGENT;
use http::{HeaderMap, Response};
use quorate_base::escape;
use quorate_base::types::{DISK_FULL, NOT_SERVING};
use quorate_client::{BEHIND, OVER_QUOTA, Reason};
use quorate_diagnosis::text::bytes_text;
use quorate_node::{AvailabilityWatch, MoveFailure, Node, NodeError, ReconfigureError, Refused};
use quorate_store::auth;
use quorate_store::state_machine::Refusal;
use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Code, Status};

const SHOWN_BYTES_MAX: usize = 200;
const TOO_LARGE: (Code, &str) = (Code::InvalidArgument, "etcdserver: request is too large");
const CORRUPT: (Code, &str) = (Code::DataLoss, "etcdserver: corrupt cluster");
const KEY_NOT_FOUND: (Code, &str) = (Code::InvalidArgument, "etcdserver: key not found");

fn status((code, text): (Code, &'static str)) -> Status {
    Status::new(code, text)
}

pub(in crate::api) fn because(reason: Reason, mut status: Status) -> Status {
    status.set_source(Arc::new(reason));
    status
}

/// Returns the reason that the function [`because`] attached to `status`, or `Reason::Other` if there is none.
pub(in crate::api) fn reason(status: &Status) -> Reason {
    let attached = status.source().and_then(|it| it.downcast_ref());
    attached.copied().unwrap_or(Reason::Other)
}

/// The error for a request that fails validation.
pub(in crate::api) fn invalid(invalid: Invalid) -> Status {
    status(match invalid {
        Invalid::EmptyKey => (Code::InvalidArgument, "etcdserver: key is not provided"),
        Invalid::NoOperation => KEY_NOT_FOUND,
        Invalid::ValueProvided => (Code::InvalidArgument, "etcdserver: value is provided"),
        Invalid::LeaseProvided => (Code::InvalidArgument, "etcdserver: lease is provided"),
        Invalid::SortOption => (Code::InvalidArgument, "etcdserver: invalid sort option"),
        Invalid::TooManyOperations => (
            Code::InvalidArgument,
            "etcdserver: too many operations in txn request",
        ),
        Invalid::DuplicateKey => (
            Code::InvalidArgument,
            "etcdserver: duplicate key given in txn request",
        ),
        Invalid::TooLarge => TOO_LARGE,
        Invalid::LeaseTtlTooLarge => (Code::OutOfRange, "etcdserver: too large lease TTL"),
    })
}

/// The error for an option that `RangeStream` doesn't support. It makes clients fall back to `Range`.
pub(in crate::api) fn not_streamed(why: NotStreamed) -> Status {
    status(match why {
        NotStreamed::SortOrder => (
            Code::Unimplemented,
            "RangeStream does not support custom sort orders",
        ),
        NotStreamed::RevisionFilter => (
            Code::Unimplemented,
            "RangeStream does not support revision filters",
        ),
    })
}

/// The error for a request that the state machine rejects.
pub(in crate::api) fn refused(refusal: Refusal) -> Status {
    status(match refusal {
        Refusal::Compacted => (
            Code::OutOfRange,
            "etcdserver: mvcc: required revision has been compacted",
        ),
        Refusal::FutureRevision => (
            Code::OutOfRange,
            "etcdserver: mvcc: required revision is a future revision",
        ),
        Refusal::LeaseNotFound => (Code::NotFound, "etcdserver: requested lease not found"),
        Refusal::LeaseExists => (Code::FailedPrecondition, "etcdserver: lease already exists"),
        // No client request can cause this.
        Refusal::Fenced => (
            Code::Internal,
            "quorate: lease decision from an earlier leader term",
        ),
        Refusal::KeyNotFound => KEY_NOT_FOUND,
        // etcd has no such limit, so no client expects a particular text.
        Refusal::TooLarge => (
            Code::InvalidArgument,
            "etcdserver: request is too large: a delete is limited to 2 GiB of changes, enough for about 3.6 million \
             short keys; delete smaller ranges",
        ),
        Refusal::NoSpace => (
            Code::ResourceExhausted,
            "etcdserver: mvcc: database space exceeded",
        ),
        Refusal::Corrupt => CORRUPT,
        // Only the members' internal commands can cause these.
        Refusal::MemberRemoved | Refusal::MemberKnownElsewhere => {
            (Code::NotFound, "etcdserver: member not found")
        }
        Refusal::OtherHistory => (
            Code::FailedPrecondition,
            "quorate: the cluster holds something else than the beginning of this history",
        ),
        Refusal::OverQuota { .. } => {
            return because(Reason::OverQuota, Status::resource_exhausted(OVER_QUOTA));
        }
        Refusal::QuotaConflict => (
            Code::FailedPrecondition,
            "quorate: the prefix cannot get a quota beside the existing ones",
        ),
        Refusal::Auth(refusal) => return not_allowed(refusal),
    })
}

/// Like [`refused`], and describes the quota that a write would exceed.
pub(in crate::api) fn refused_write(node: &Node, refusal: Refusal) -> Status {
    let Refusal::OverQuota { id } = refusal else {
        return refused(refusal);
    };
    let quota = (node.replica).with_quotas(|all| all.iter().find(|it| it.id() == id).cloned());
    let Some(quota) = quota else {
        return refused(refusal);
    };
    let text = format!(
        "{OVER_QUOTA}: {} has a limit of {}, and uses {} for live keys and {} for old versions. To make room for this \
         write, ask an administrator to raise the limit with `quorate quota set`",
        shown_prefix(&quota.prefix),
        bytes_text(quota.limit),
        bytes_text(quota.live_bytes()),
        bytes_text(quota.old_bytes()),
    );
    because(Reason::OverQuota, Status::resource_exhausted(text))
}

/// A prefix in quotes. A long one is cut, because clients limit the size of an error.
pub(in crate::api) fn shown_prefix(prefix: &[u8]) -> String {
    if prefix.len() <= SHOWN_BYTES_MAX {
        return escape::quoted(prefix);
    }
    let end = str::from_utf8(prefix).map_or(SHOWN_BYTES_MAX, |text| {
        text.floor_char_boundary(SHOWN_BYTES_MAX)
    });
    escape::quoted(&prefix[..end]) + "..."
}

/// The error for a failed authentication, permission check, or change to users and roles.
fn not_allowed(refusal: auth::Refusal) -> Status {
    use auth::Refusal as Why;
    let code = match refusal {
        Why::UserEmpty
        | Why::RoleEmpty
        | Why::AuthFailed
        | Why::InvalidAuthMgmt
        | Why::AuthOldRevision => Code::InvalidArgument,
        Why::RootUserNotExist
        | Why::RootRoleNotExist
        | Why::UserAlreadyExist
        | Why::UserNotFound
        | Why::RoleAlreadyExist
        | Why::RoleNotFound
        | Why::RoleNotGranted
        | Why::PermissionNotGranted
        | Why::AuthNotEnabled => Code::FailedPrecondition,
        Why::PermissionDenied => Code::PermissionDenied,
        Why::InvalidAuthToken => Code::Unauthenticated,
    };
    let reason = match refusal {
        Why::UserEmpty => Reason::NoCredentials,
        Why::AuthFailed => Reason::WrongPassword,
        Why::AuthOldRevision => Reason::OldAuthRevision,
        Why::InvalidAuthToken => Reason::InvalidToken,
        Why::PermissionDenied => Reason::PermissionDenied,
        _ => Reason::Other,
    };
    because(reason, Status::new(code, format!("etcdserver: {refusal}")))
}

/// Whether the call was rejected because the caller sent no credentials.
pub(in crate::api) fn lacks_credentials(status: &Status) -> bool {
    reason(status) == Reason::NoCredentials
}

/// Whether the call failed authentication or authorization.
pub(in crate::api) fn is_auth_failure(status: &Status) -> bool {
    let reason = reason(status);
    reason.is_about_token() || matches!(reason, Reason::WrongPassword | Reason::PermissionDenied)
}

/// The error that makes clients reopen a stream with a new token.
pub(in crate::api) fn must_reauthenticate() -> Status {
    Status::unavailable("quorate: users or passwords have changed: authenticate again")
}

pub(in crate::api) fn permission_not_given() -> Status {
    Status::invalid_argument("etcdserver: permission not given")
}

/// The error for an unknown permission type. etcd would store such a permission, although it grants nothing.
pub(in crate::api) fn unknown_permission() -> Status {
    Status::invalid_argument("quorate: permission type must be READ, WRITE or READWRITE")
}

/// This is an internal error in etcd, so it has no specific code.
const NO_PASSWORD_USER: (Code, &str) = (
    Code::Unknown,
    "auth: authentication failed, password was given for no password user",
);

/// etcd returns the same error for a hash that isn't base64.
pub(in crate::api) fn no_password_hash() -> Status {
    status(NO_PASSWORD_USER)
}

/// The error for a request that the node could not execute. A timeout has a different code and text depending on
/// whether the client's deadline or the server's request timeout expired first.
pub(in crate::api) fn failed(error: NodeError, deadline: Deadline) -> Status {
    status(match error {
        NodeError::Timeout => {
            if deadline.is_clients {
                (
                    Code::DeadlineExceeded,
                    "etcdserver: context deadline exceeded",
                )
            } else {
                (Code::Unavailable, "etcdserver: request timed out")
            }
        }
        NodeError::TimeoutLeaderFail => (
            Code::Unavailable,
            "etcdserver: request timed out, possibly due to previous leader failure",
        ),
        NodeError::TimeoutConnectionLost => return connection_lost(),
        // etcd sends this error as `Unknown`, although etcd's own error table says `ResourceExhausted`.
        NodeError::TooManyRequests => {
            let status = Status::unknown("etcdserver: too many requests");
            return because(Reason::TooManyRequests, status);
        }
        NodeError::Refused(refusal) => return refused(refusal),
        NodeError::Corrupt => CORRUPT,
        NodeError::DiskFull => return disk_full(),
        NodeError::Behind => return behind(),
        NodeError::NoQuorum => return no_quorum(),
        NodeError::Busy => return not_serving("it or its leader is too busy to answer in time"),
        NodeError::Stopped => (Code::Unavailable, "etcdserver: server stopped"),
        NodeError::NoPasswordUser => NO_PASSWORD_USER,
        NodeError::VerifyOnly => (
            Code::Unknown,
            "auth: token signing attempted with verify-only key",
        ),
        NodeError::PasswordTooLong => (Code::Unknown, "bcrypt: password length exceeds 72 bytes"),
        NodeError::KeyTooLong { .. } => {
            return Status::invalid_argument(format!("quorate: {error}"));
        }
        // Not `ResourceExhausted` or `Unavailable`, because clients and proxies take those for a refusal, and retry.
        NodeError::AppliedWithoutReply => return Status::unknown(format!("quorate: {error}")),
        NodeError::TooManyTokens
        | NodeError::ResponseTooLarge { .. }
        | NodeError::DeleteNeedsSpace { .. }
        | NodeError::WriteTooLarge { .. } => {
            return Status::resource_exhausted(format!("quorate: {error}"));
        }
    })
}

pub(in crate::api) fn connection_lost() -> Status {
    let text = "etcdserver: request timed out, possibly due to connection lost";
    because(Reason::ConnectionLost, Status::unavailable(text))
}

pub(in crate::api) fn no_quorum() -> Status {
    not_serving("it is waiting for a quorum")
}

pub fn not_serving(why: &str) -> Status {
    let text = format!("{NOT_SERVING}: {why}");
    because(Reason::NotServing, Status::unavailable(text))
}

fn disk_full() -> Status {
    because(Reason::Stale, Status::unavailable(DISK_FULL))
}

fn behind() -> Status {
    let text = format!("{NOT_SERVING}{BEHIND}");
    because(Reason::Stale, Status::unavailable(text))
}

/// The error for a call that this member should have relayed, but could not hand to the leader.
pub(in crate::api) fn not_relayed(availability: &AvailabilityWatch) -> Status {
    match availability.relay_cause() {
        NodeError::DiskFull if !availability.is_starved() => disk_full(),
        NodeError::NoQuorum if !availability.is_starved() => no_quorum(),
        _ => behind(),
    }
}

/// Whether the error means that this member could not serve the call, so the call had no effect.
pub(in crate::api) fn is_unserved(status: &Status) -> bool {
    reason(status).is_unserved()
}

/// Marks the response to a call that this member could not serve.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::api) enum Unserved {
    Status,
    /// HTTP/2's `REFUSED_STREAM` replaces the response, after this delay.
    RefusedStream(Duration),
}

/// The gRPC libraries that retry a refused write if the refusal has the right form.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::api) enum Library {
    Go,
    /// These libraries retry once after HTTP/2's `REFUSED_STREAM`.
    JavaOrNode,
    Other,
}

impl Library {
    pub(in crate::api) fn of(headers: &HeaderMap) -> Self {
        let agent = headers.get(USER_AGENT).map(|agent| agent.to_str());
        match agent {
            Some(Ok(agent)) if agent.contains("grpc-go/") => Self::Go,
            Some(Ok(agent)) if agent.contains("grpc-java") || agent.contains("grpc-node-js") => {
                Self::JavaOrNode
            }
            _ => Self::Other,
        }
    }

    /// Converts the error for a call that this member cannot serve to the form that this client library retries.
    pub(in crate::api) fn unserved(self, status: Status) -> Status {
        match self {
            // `isSafeRetryMutableRPC` in etcd's client looks for this exact text. We avoid `REFUSED_STREAM` because it
            // is retried only once, and under load that retry can come back to this member.
            Self::Go => Status::unavailable("there is no connection available"),
            Self::JavaOrNode | Self::Other => status,
        }
    }
}

/// The response to a failed call. If this member could not serve it, the response has the form that makes the client's
/// library try another member, even for a write.
pub fn refusal_for(headers: &HeaderMap, status: Status) -> Response<ReplyBody> {
    if !is_unserved(&status) {
        return framing::refuse(&status);
    }
    let library = Library::of(headers);
    let mut response = framing::refuse(&library.unserved(status));
    response.extensions_mut().insert(match library {
        Library::JavaOrNode => Unserved::RefusedStream(Duration::ZERO),
        Library::Go | Library::Other => Unserved::Status,
    });
    response
}

const NOT_LEADER: &str = "etcdserver: not leader";

/// The error for a failed leadership transfer.
pub(in crate::api) fn not_moved(failure: MoveFailure) -> Status {
    status(match failure {
        MoveFailure::NotLeader => {
            return because(Reason::NotLeader, Status::failed_precondition(NOT_LEADER));
        }
        MoveFailure::BadTransferee => (
            Code::FailedPrecondition,
            "etcdserver: bad leader transferee",
        ),
        MoveFailure::Damaged => (
            Code::FailedPrecondition,
            "the member has damaged data and will stop to repair it: choose another member, or wait until \
             `quorate doctor` no longer reports the damage",
        ),
        // This is an internal error in etcd, so it has no specific code.
        MoveFailure::TookTooLong => (
            Code::Unknown,
            "etcdserver: request timed out, leader transfer took too long",
        ),
    })
}

/// The error for a failed membership change. etcd sends "not enough started" as `Unknown`, although its own error table
/// says `FailedPrecondition`.
pub(in crate::api) fn not_reconfigured(error: ReconfigureError, deadline: Deadline) -> Status {
    let refused = match error {
        ReconfigureError::Failed(error) => return failed(error, deadline),
        ReconfigureError::Refused(refused) => refused,
    };
    let code = match refused {
        Refused::NotFound => Code::NotFound,
        Refused::IdExists
        | Refused::PeerUrlExists
        | Refused::TooManyLearners
        | Refused::NotLearner
        | Refused::LearnerNotReady => Code::FailedPrecondition,
        Refused::NotEnoughStarted => Code::Unknown,
        Refused::Unhealthy => Code::Unavailable,
        Refused::NeedsUpgrade
        | Refused::TooManyReplicas
        | Refused::NotVoter
        | Refused::LastVoter
        | Refused::NotReplica
        | Refused::ReplicaNotReady
        | Refused::SwapInProgress => {
            return Status::failed_precondition(format!("quorate: {refused}"));
        }
    };
    Status::new(code, format!("etcdserver: {refused}"))
}

pub(in crate::api) fn bad_member_urls() -> Status {
    Status::invalid_argument("etcdserver: given member URLs are invalid")
}

pub(in crate::api) fn no_leader() -> Status {
    Status::unavailable("etcdserver: no leader")
}

pub(in crate::api) fn not_for_learners() -> Status {
    Status::failed_precondition("etcdserver: rpc not supported for learner")
}

pub(in crate::api) fn unknown_alarm_action(action: i32) -> Status {
    Status::invalid_argument(format!("quorate: unknown alarm action {action}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::Instant;

    fn deadline(is_clients: bool) -> Deadline {
        Deadline {
            at: Instant::now(),
            is_clients,
        }
    }

    #[test]
    fn timeout_error_depends_on_whose_deadline_expired() {
        let clients = failed(NodeError::Timeout, deadline(true));
        assert_eq!(clients.code(), Code::DeadlineExceeded);
        let own = failed(NodeError::Timeout, deadline(false));
        assert_eq!(own.code(), Code::Unavailable);
        assert_eq!(own.message(), "etcdserver: request timed out");
    }

    /// Clients retry a write after `Unavailable` unless the text is one of the timeouts. So a write that may have been
    /// applied must never return any other text.
    #[test]
    fn errors_with_an_unknown_outcome_are_reported_as_unavailable() {
        for error in [
            NodeError::Timeout,
            NodeError::TimeoutLeaderFail,
            NodeError::TimeoutConnectionLost,
            NodeError::TooManyRequests,
            NodeError::Stopped,
        ] {
            let status = failed(error, deadline(false));
            assert!(status.message().starts_with("etcdserver: "), "{status:?}");
            if error.is_unknown_outcome() {
                assert_eq!(status.code(), Code::Unavailable, "{status:?}");
            }
        }
        assert_eq!(
            failed(NodeError::TooManyRequests, deadline(false)).code(),
            Code::Unknown
        );
    }

    /// etcd's errors as they appear on the wire. The errors of locks, elections, watches and downgrades are defined in
    /// their services.
    #[test]
    #[expect(clippy::too_many_lines, reason = "a table")]
    fn codes_and_texts_match_etcd() {
        use Code::{
            DataLoss, DeadlineExceeded, FailedPrecondition, InvalidArgument, NotFound, OutOfRange,
            ResourceExhausted, Unavailable, Unknown,
        };
        let own = |error| failed(error, deadline(false));
        let reconfigured = |why| not_reconfigured(ReconfigureError::Refused(why), deadline(false));
        let said = [
            (
                invalid(Invalid::EmptyKey),
                InvalidArgument,
                "key is not provided",
            ),
            (
                invalid(Invalid::NoOperation),
                InvalidArgument,
                "key not found",
            ),
            (
                invalid(Invalid::ValueProvided),
                InvalidArgument,
                "value is provided",
            ),
            (
                invalid(Invalid::LeaseProvided),
                InvalidArgument,
                "lease is provided",
            ),
            (
                invalid(Invalid::SortOption),
                InvalidArgument,
                "invalid sort option",
            ),
            (
                invalid(Invalid::TooManyOperations),
                InvalidArgument,
                "too many operations in txn request",
            ),
            (
                invalid(Invalid::DuplicateKey),
                InvalidArgument,
                "duplicate key given in txn request",
            ),
            (
                invalid(Invalid::TooLarge),
                InvalidArgument,
                "request is too large",
            ),
            (
                invalid(Invalid::LeaseTtlTooLarge),
                OutOfRange,
                "too large lease TTL",
            ),
            (
                refused(Refusal::Compacted),
                OutOfRange,
                "mvcc: required revision has been compacted",
            ),
            (
                refused(Refusal::FutureRevision),
                OutOfRange,
                "mvcc: required revision is a future revision",
            ),
            (
                refused(Refusal::LeaseNotFound),
                NotFound,
                "requested lease not found",
            ),
            (
                refused(Refusal::LeaseExists),
                FailedPrecondition,
                "lease already exists",
            ),
            (
                refused(Refusal::KeyNotFound),
                InvalidArgument,
                "key not found",
            ),
            (
                refused(Refusal::TooLarge),
                InvalidArgument,
                "request is too large: a delete is limited to 2 GiB of changes, enough for about 3.6 million \
                 short keys; delete smaller ranges",
            ),
            (
                refused(Refusal::NoSpace),
                ResourceExhausted,
                "mvcc: database space exceeded",
            ),
            (refused(Refusal::Corrupt), DataLoss, "corrupt cluster"),
            (own(NodeError::Corrupt), DataLoss, "corrupt cluster"),
            (own(NodeError::Stopped), Unavailable, "server stopped"),
            (own(NodeError::Timeout), Unavailable, "request timed out"),
            (
                failed(NodeError::Timeout, deadline(true)),
                DeadlineExceeded,
                "context deadline exceeded",
            ),
            (
                own(NodeError::TimeoutLeaderFail),
                Unavailable,
                "request timed out, possibly due to previous leader failure",
            ),
            (
                own(NodeError::TimeoutConnectionLost),
                Unavailable,
                "request timed out, possibly due to connection lost",
            ),
            (
                own(NodeError::TooManyRequests),
                Unknown,
                "too many requests",
            ),
            (
                not_moved(MoveFailure::NotLeader),
                FailedPrecondition,
                "not leader",
            ),
            (
                not_moved(MoveFailure::BadTransferee),
                FailedPrecondition,
                "bad leader transferee",
            ),
            (
                not_moved(MoveFailure::TookTooLong),
                Unknown,
                "request timed out, leader transfer took too long",
            ),
            (
                reconfigured(Refused::NotFound),
                NotFound,
                "member not found",
            ),
            (
                reconfigured(Refused::IdExists),
                FailedPrecondition,
                "member ID already exist",
            ),
            (
                reconfigured(Refused::PeerUrlExists),
                FailedPrecondition,
                "Peer URLs already exists",
            ),
            (
                reconfigured(Refused::TooManyLearners),
                FailedPrecondition,
                "too many learner members in cluster",
            ),
            (
                reconfigured(Refused::NotLearner),
                FailedPrecondition,
                "can only promote a learner member",
            ),
            (
                reconfigured(Refused::LearnerNotReady),
                FailedPrecondition,
                "can only promote a learner member which is in sync with leader",
            ),
            (
                reconfigured(Refused::NotEnoughStarted),
                Unknown,
                "re-configuration failed due to not enough started members",
            ),
            (
                reconfigured(Refused::Unhealthy),
                Unavailable,
                "unhealthy cluster",
            ),
            (
                bad_member_urls(),
                InvalidArgument,
                "given member URLs are invalid",
            ),
            (no_leader(), Unavailable, "no leader"),
            (
                not_for_learners(),
                FailedPrecondition,
                "rpc not supported for learner",
            ),
        ];
        for (status, code, text) in said {
            assert_eq!(status.code(), code, "{status:?}");
            assert_eq!(status.message(), format!("etcdserver: {text}"));
        }
    }

    #[test]
    fn peer_that_relays_a_call_parses_the_reason_that_was_attached() {
        let of_auth = auth::Refusal::ALL
            .map(not_allowed)
            .into_iter()
            .filter(is_auth_failure);
        let moved = not_moved(MoveFailure::NotLeader);
        let all = Vec::from_iter(of_auth.chain([
            no_quorum(),
            behind(),
            disk_full(),
            connection_lost(),
            moved,
        ]));
        assert_eq!(all.len(), 10);
        for status in all {
            assert_ne!(reason(&status), Reason::Other, "{status:?}");
            assert_eq!(Reason::parse(status.message()), reason(&status));
        }
        assert!(
            !is_unserved(&Status::unavailable(DISK_FULL)),
            "a text is no reason"
        );
    }
}
