//! What is known about an RPC before it runs: a row of the table in [`dispatch`](crate::api::dispatch).

use crate::api::messages::status::{because, is_unserved, reason};
use bytes::Bytes;
use quorate_client::Reason;
use quorate_store::auth::{AuthStore, Refusal};
use quorate_store::state_machine::Caller;
use tonic::Status;

pub(super) const LOGIN: &str = "/etcdserverpb.Auth/Authenticate";

#[derive(Debug)]
pub struct Rpc {
    /// The gRPC path, such as `/etcdserverpb.KV/Put`.
    pub path: &'static str,
    pub kind: Kind,
    pub(in crate::api) learner: Learner,
    pub(in crate::api) rule: Rule,
    /// Describes a request for the audit log, unless it is malformed.
    pub(in crate::api) audit: fn(Bytes) -> Option<String>,
    /// The RPC's paths in the JSON gateway.
    pub gateway: &'static [&'static str],
}

impl Rpc {
    /// The service and the method.
    pub fn names(&self) -> (&'static str, &'static str) {
        let path = self.path.trim_start_matches('/');
        path.split_once('/').unwrap_or((path, ""))
    }

    /// Whether a call that requires a leader waits a few seconds for one, instead of failing at once.
    pub(super) fn waits_for_leader(&self) -> bool {
        !matches!(self.kind, Kind::Hot | Kind::Unary) || self.path == LOGIN
    }
}

/// How a call is carried out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Unary, and so frequent that its future isn't boxed. Every call's task is as large as the largest of these
    /// futures, and is copied four times as it starts and ends.
    Hot,
    Unary,
    /// Unary, but it can wait indefinitely, as for a lock.
    Blocking,
    ServerStream,
    /// A bidirectional stream. Its handler checks permissions for each message.
    BidiStream,
}

impl Kind {
    /// The value of the label `grpc_type`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Hot | Self::Unary | Self::Blocking => "unary",
            Self::ServerStream => "server_stream",
            Self::BidiStream => "bidi_stream",
        }
    }
}

/// Who can make a call when authentication is on. Writes are checked again when they are applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::api) enum Rule {
    /// Everyone. A token is ignored.
    Anybody,
    /// The call checks permissions for the keys that it touches. An invalid token is rejected first.
    ByContent,
    /// Like `ByContent`, but errors lose their status code. In etcd, the lock and election services are clients of the
    /// other services, and pass on only the text of their errors.
    PassedOn,
    /// Any authenticated user.
    Named,
    /// Users with the root role.
    Root,
}

/// Whether a learner answers a call. It answers all streams and their logins, because the Go client moves only unary
/// calls to another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::api) enum Learner {
    Never,
    /// The RPC's handler decides whether to answer.
    Itself,
}

impl Rule {
    pub(super) fn allows(self, auth: &AuthStore, caller: &Caller) -> Result<(), Refusal> {
        match self {
            Self::Anybody | Self::ByContent | Self::PassedOn => Ok(()),
            Self::Named => auth.of(caller).map(drop),
            Self::Root => auth.root_only(caller),
        }
    }

    /// Whether this rule is the call's only permission check.
    pub(super) fn decides(self) -> bool {
        match self {
            Self::Anybody | Self::Named | Self::Root => true,
            Self::ByContent | Self::PassedOn => false,
        }
    }

    /// Converts an error to the form that calls with this rule return.
    pub(in crate::api) fn convert_error(self, status: Status) -> Status {
        match self {
            Self::PassedOn if is_unserved(&status) => status,
            // Keep the status code. etcd has no `OverQuota` error, so no client expects it to arrive as `Unknown`.
            Self::PassedOn if reason(&status) == Reason::OverQuota => status,
            Self::PassedOn => because(reason(&status), Status::unknown(status.message())),
            Self::Anybody | Self::ByContent | Self::Named | Self::Root => status,
        }
    }
}
