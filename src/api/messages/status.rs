//! Every refusal, with etcd's code and etcd's text. Clients match the text before the code.

use crate::api::grpc::deadline::Deadline;
use crate::api::grpc::framing::{self, ReplyBody};
use crate::api::messages::validate::{Invalid, NotStreamed};
use crate::node::{MoveFailure, NodeError, ReconfigureError, Refused};
use crate::rights;
use crate::state_machine::Refusal;
use crate::types::{DISK_FULL, NOT_SERVING};
use http::header::USER_AGENT;
use http::{HeaderMap, Response};
use tonic::{Code, Status};

const TOO_LARGE: (Code, &str) = (Code::InvalidArgument, "etcdserver: request is too large");
/// What the leader's answers to one batch may take on their way to another member.
const ANSWER_BYTES_MAX: u64 = 64 << 20;
const CORRUPT: (Code, &str) = (Code::DataLoss, "etcdserver: corrupt cluster");
const KEY_NOT_FOUND: (Code, &str) = (Code::InvalidArgument, "etcdserver: key not found");

fn status((code, text): (Code, &'static str)) -> Status {
    Status::new(code, text)
}

/// What is refused before a proposal.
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

/// Clients then read the same with `Range`.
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

/// What the state machine refuses.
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
        // Asked for by no client.
        Refusal::Fenced => (
            Code::Internal,
            "quorate: lease decision from an earlier leader term",
        ),
        Refusal::KeyNotFound => KEY_NOT_FOUND,
        // etcd has no such limit, so no client expects a particular text.
        Refusal::TooLarge => (
            Code::InvalidArgument,
            "etcdserver: request is too large: a delete is limited to 2 GiB of memory, enough for about 3.6 million \
             short keys (less until all members are upgraded); delete smaller ranges",
        ),
        Refusal::NoSpace => (
            Code::ResourceExhausted,
            "etcdserver: mvcc: database space exceeded",
        ),
        Refusal::Corrupt => CORRUPT,
        // Members' own commands: no client's request is refused so.
        Refusal::MemberRemoved | Refusal::MemberKnownElsewhere => {
            (Code::NotFound, "etcdserver: member not found")
        }
        Refusal::OtherHistory => (
            Code::FailedPrecondition,
            "quorate: the cluster holds something else than the beginning of this history",
        ),
        Refusal::Rights(refusal) => return not_allowed(refusal),
    })
}

/// About users, roles and who may do what.
fn not_allowed(refusal: rights::Refusal) -> Status {
    use rights::Refusal as Why;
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
    Status::new(code, format!("etcdserver: {refusal}"))
}

/// Whether somebody was refused who has not said who it is.
pub(in crate::api) fn is_nameless(status: &Status) -> bool {
    status.message() == "etcdserver: user name is empty"
}

/// Whether somebody was refused for who it is, or is not.
pub(in crate::api) fn keeps_out(status: &Status) -> bool {
    let by_code = matches!(
        status.code(),
        Code::PermissionDenied | Code::Unauthenticated
    );
    let texts = [
        rights::Refusal::AuthFailed,
        rights::Refusal::AuthOldRevision,
        rights::Refusal::UserEmpty,
        // Of calls that pass on a refusal without its code.
        rights::Refusal::InvalidAuthToken,
        rights::Refusal::PermissionDenied,
    ];
    let said = status.message().trim_start_matches("etcdserver: ");
    by_code || texts.iter().any(|refusal| refusal.to_string() == said)
}

/// Clients open a stream again that ends so, and show a new token.
pub(in crate::api) fn who_are_you() -> Status {
    Status::unavailable("quorate: users or passwords have changed: authenticate again")
}

pub(in crate::api) fn permission_not_given() -> Status {
    Status::invalid_argument("etcdserver: permission not given")
}

/// etcd stores it, and it permits nothing.
pub(in crate::api) fn unknown_permission() -> Status {
    Status::invalid_argument("quorate: permission type must be READ, WRITE or READWRITE")
}

/// An internal error of etcd's, so without a code of its own.
const NO_PASSWORD_USER: (Code, &str) = (
    Code::Unknown,
    "auth: authentication failed, password was given for no password user",
);

/// etcd says the same of a hash that is no base64.
pub(in crate::api) fn no_password_hash() -> Status {
    status(NO_PASSWORD_USER)
}

/// Why the node could not carry it out. A deadline that passed was the client's own or etcd's
/// limit for every request, whichever came first, and the two have different names.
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
        // etcd sends this one without a code of its own: Unknown, although its table says
        // ResourceExhausted.
        NodeError::TooManyRequests => (Code::Unknown, "etcdserver: too many requests"),
        NodeError::Refused(refusal) => return refused(refusal),
        NodeError::Corrupt => CORRUPT,
        NodeError::DiskFull => return disk_full(),
        NodeError::NoQuorum => return no_quorum(),
        NodeError::Stopped => (Code::Unavailable, "etcdserver: server stopped"),
        NodeError::NoPasswordUser => NO_PASSWORD_USER,
        NodeError::VerifyOnly => (
            Code::Unknown,
            "auth: token signing attempted with verify-only key",
        ),
        NodeError::PasswordTooLong => (Code::Unknown, "bcrypt: password length exceeds 72 bytes"),
        NodeError::RightsTooNew => {
            return Status::failed_precondition(format!("quorate: {error}"));
        }
        NodeError::TooManyTokens => return Status::resource_exhausted(format!("quorate: {error}")),
    })
}

pub(in crate::api) fn connection_lost() -> Status {
    Status::unavailable("etcdserver: request timed out, possibly due to connection lost")
}

pub(in crate::api) fn no_quorum() -> Status {
    Status::unavailable(format!("{NOT_SERVING}: it is waiting for a quorum"))
}

pub(in crate::api) fn disk_full() -> Status {
    Status::unavailable(DISK_FULL)
}

pub(in crate::api) fn is_disk_full(status: &Status) -> bool {
    status.message() == DISK_FULL
}

/// Whether this member could not serve the call, and did nothing.
pub(in crate::api) fn is_unserved(status: &Status) -> bool {
    is_disk_full(status) || status.message().starts_with(NOT_SERVING)
}

/// Marks the response to a call that this member could not serve.
#[derive(Clone, Copy)]
pub(in crate::api) struct Unserved(pub(in crate::api) Library);

/// The gRPC libraries that retry a refused write if the refusal has the right form.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::api) enum Library {
    Go,
    /// They retry once after HTTP/2's `REFUSED_STREAM`.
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

    /// Rewords the refusal of a call that this member cannot serve.
    pub(in crate::api) fn unserved(self, status: Status) -> Status {
        match self {
            // `isSafeRetryMutableRPC` in etcd's client compares with this text. `REFUSED_STREAM` is retried only once, and
            // under load that retry can come back to this member.
            Self::Go => Status::unavailable("there is no connection available"),
            Self::JavaOrNode | Self::Other => status,
        }
    }
}

/// The response to a failed call. If this member could not serve it, the response has the form that makes the client's
/// library try another member, even with a write.
pub fn refusal_for(headers: &HeaderMap, status: Status) -> Response<ReplyBody> {
    if !is_unserved(&status) {
        return framing::refuse(&status);
    }
    let library = Library::of(headers);
    let mut response = framing::refuse(&library.unserved(status));
    response.extensions_mut().insert(Unserved(library));
    response
}

const NOT_LEADER: &str = "etcdserver: not leader";

pub(in crate::api) fn is_not_leader(status: &Status) -> bool {
    status.message() == NOT_LEADER
}

/// Why leadership did not move.
pub(in crate::api) fn not_moved(failure: MoveFailure) -> Status {
    status(match failure {
        MoveFailure::NotLeader => (Code::FailedPrecondition, NOT_LEADER),
        MoveFailure::BadTransferee => (
            Code::FailedPrecondition,
            "etcdserver: bad leader transferee",
        ),
        // An internal error of etcd's, so without a code of its own.
        MoveFailure::TookTooLong => (
            Code::Unknown,
            "etcdserver: request timed out, leader transfer took too long",
        ),
    })
}

/// The command was carried out; only its answer cannot be brought here. In grpc-go's words.
pub(in crate::api) fn answer_too_long(bytes: u64) -> Status {
    Status::resource_exhausted(format!(
        "grpc: trying to send message larger than max ({bytes} vs. {ANSWER_BYTES_MAX})"
    ))
}

/// Why the membership was not changed. etcd sends "not enough started" without a code of its own:
/// Unknown, although its table says FailedPrecondition.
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
    fn a_passed_deadline_is_named_after_its_owner() {
        let clients = failed(NodeError::Timeout, deadline(true));
        assert_eq!(clients.code(), Code::DeadlineExceeded);
        let own = failed(NodeError::Timeout, deadline(false));
        assert_eq!(own.code(), Code::Unavailable);
        assert_eq!(own.message(), "etcdserver: request timed out");
    }

    /// Clients retry a write on Unavailable only if the text is not one of the timeouts, so a write
    /// that may have happened must never say anything else.
    #[test]
    fn unknown_outcomes_never_look_like_a_plain_refusal() {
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

    /// The table of etcd's errors, as they come over the wire. Lock and Election, watchers and the
    /// downgrade have theirs beside their services.
    #[test]
    #[expect(clippy::too_many_lines, reason = "a table")]
    fn every_code_and_text_is_etcds() {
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
                "request is too large: a delete is limited to 2 GiB of memory, enough for about 3.6 million \
                 short keys (less until all members are upgraded); delete smaller ranges",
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
}
