//! The decoded calls of each copy of the program, and the faults that hit it. The findings are proved from this.
//!
//! gRPC and the JSON gateway yield the same messages. Times are microseconds since the run began.

use quorate_proto::etcdserverpb as pb;
use quorate_proto::v3electionpb as election;
use quorate_proto::v3lockpb as lock;

#[derive(Debug, Default)]
pub(super) struct Transcript {
    /// In the order in which they started. A copy that is restarted has several.
    pub(super) processes: Vec<Process>,
    /// In the order in which they were sent.
    pub(super) exchanges: Vec<Exchange>,
    /// In the order in which they were requested.
    pub(super) subscriptions: Vec<Subscription>,
    /// In the order in which they began.
    pub(super) strikes: Vec<Strike>,
    /// Whether some traffic couldn't be decoded. If so, the program may have made calls that aren't here.
    pub(super) is_incomplete: bool,
}

/// One life of a copy, including its child processes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Process {
    /// Counts from 1.
    pub(super) copy: usize,
    pub(super) started: u64,
    /// When it exited, was killed or was told to stop.
    pub(super) ended: Option<u64>,
}

/// Where a call came from, and where it went.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Origin {
    /// Counts from 1.
    pub(super) copy: usize,
    /// The index in `Transcript::processes`.
    pub(super) process: usize,
    /// The index in `Traffic::connections`.
    pub(super) connection: usize,
    pub(super) node: usize,
}

/// A unary call, or one renewal of a lease.
#[derive(Clone, Debug)]
pub(super) struct Exchange {
    pub(super) origin: Origin,
    pub(super) request: Request,
    /// When the program sent it. A fault can deliver it to the member much later.
    pub(super) sent: u64,
    /// The member's successful response and its time, whether or not the program got it. It is missing if a link dropped it.
    pub(super) response: Option<(u64, Response)>,
    /// When the response was passed to the program, which was still waiting for it. A frozen copy reads it later.
    pub(super) seen: Option<u64>,
    /// When the call failed for the program, and how. A call with neither this nor `seen` was open at the end.
    pub(super) failed: Option<(u64, super::traffic::Error)>,
}

/// Defines the requests and responses that are decoded. The variants are named after the gRPC methods.
macro_rules! messages {
    ($($method:ident($request:ty, $response:ty),)*) => {
        #[derive(Clone, Debug, PartialEq)]
        pub(super) enum Request {
            $($method($request),)*
        }

        #[derive(Clone, Debug, PartialEq)]
        pub(super) enum Response {
            $($method($response),)*
        }

        impl Request {
            /// Returns `None` for a method that isn't recorded.
            pub(super) fn decode(method: &str, bytes: &[u8]) -> Option<Result<Self, prost::DecodeError>> {
                match method {
                    $(stringify!($method) => Some(prost::Message::decode(bytes).map(Self::$method)),)*
                    _ => None,
                }
            }

            pub(super) fn method(&self) -> &'static str {
                match self {
                    $(Self::$method(_) => stringify!($method),)*
                }
            }

            pub(super) fn decode_response(&self, bytes: &[u8]) -> Result<Response, prost::DecodeError> {
                match self {
                    $(Self::$method(_) => prost::Message::decode(bytes).map(Response::$method),)*
                }
            }
        }
    };
}

messages! {
    Range(pb::RangeRequest, pb::RangeResponse),
    Put(pb::PutRequest, pb::PutResponse),
    DeleteRange(pb::DeleteRangeRequest, pb::DeleteRangeResponse),
    Txn(pb::TxnRequest, pb::TxnResponse),
    Compact(pb::CompactionRequest, pb::CompactionResponse),
    LeaseGrant(pb::LeaseGrantRequest, pb::LeaseGrantResponse),
    LeaseRevoke(pb::LeaseRevokeRequest, pb::LeaseRevokeResponse),
    LeaseKeepAlive(pb::LeaseKeepAliveRequest, pb::LeaseKeepAliveResponse),
    LeaseTimeToLive(pb::LeaseTimeToLiveRequest, pb::LeaseTimeToLiveResponse),
    Lock(lock::LockRequest, lock::LockResponse),
    Unlock(lock::UnlockRequest, lock::UnlockResponse),
    Campaign(election::CampaignRequest, election::CampaignResponse),
    Proclaim(election::ProclaimRequest, election::ProclaimResponse),
    Leader(election::LeaderRequest, election::LeaderResponse),
    Resign(election::ResignRequest, election::ResignResponse),
}

/// One watcher.
#[derive(Clone, Debug, Default)]
pub(super) struct Subscription {
    pub(super) origin: Origin,
    pub(super) request: pb::WatchCreateRequest,
    pub(super) sent: u64,
    /// Each response that was passed to the program, from the confirmation to the cancellation, with its time.
    pub(super) responses: Vec<(u64, pb::WatchResponse)>,
    /// When it was canceled by either side, or its stream ended.
    pub(super) ended: Option<u64>,
    /// Whether it ended with an error or a closed connection, rather than being canceled by the program.
    pub(super) is_broken: bool,
}

/// A fault that hit a copy.
#[derive(Clone, Debug)]
pub(super) struct Strike {
    pub(super) kind: StrikeKind,
    pub(super) copy: usize,
    pub(super) began: u64,
    pub(super) ended: u64,
    /// What happened, such as "froze copy 2 while it held sched/leader".
    pub(super) text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum StrikeKind {
    FreezeCopy,
    KillCopy,
    IsolateCopy,
    FreezeHolder,
    LoseResponse,
    DelayWrite,
    CompactWatch,
}

impl StrikeKind {
    /// Its name after `--fault`.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::FreezeCopy => "freeze-copy",
            Self::KillCopy => "kill-copy",
            Self::IsolateCopy => "isolate-copy",
            Self::FreezeHolder => "freeze-holder",
            Self::LoseResponse => "lose-response",
            Self::DelayWrite => "delay-write",
            Self::CompactWatch => "compact-watch",
        }
    }
}
