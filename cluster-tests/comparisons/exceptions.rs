//! Known differences between Quorate and the reference etcd, as listed in `docs/compatibility.md`.
//!
//! When the reference is upgraded, update [`ETCD`] and recheck every entry.

use super::call::{Answer, Call};
use super::lockstep::Stores;
use super::step::{Step, WatchStep};
use super::ties;
use lab_runs::cluster::program::Program;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{RangeRequest, TxnRequest, TxnResponse, WatchCreateRequest};
use tonic::Code;

/// The etcd release that these exceptions apply to. It matches `cluster-tests/go.mod`.
pub const ETCD: &str = "3.7.5";

/// When the key "s" is put with a value of exactly this length, whether etcd returns `request is too large` depends on
/// the request ID. The ID is a varint of nine or ten bytes, and the entry is within the limit only with nine. Quorate
/// always counts ten.
pub const AMBIGUOUS_VALUE_BYTES: usize = 1_572_840;

/// Whether two different responses to a call are a known exception.
type Differs = fn(&Call, &Answer, &Answer) -> bool;
/// Whether a step must be skipped, given the state of the stores.
type IsLeftOut = fn(&Step, &Stores) -> bool;

/// Calls to which etcd responds differently.
const KNOWN_DIFFERENCES: &[(&str, Differs)] = &[
    (
        "too long a lease, with an alarm raised: refused for the alarm, by Quorate for its time",
        |_, ours, theirs| {
            let is_refused = is_error(ours, Code::OutOfRange, "etcdserver: too large lease TTL");
            let for_the_alarm = [Code::ResourceExhausted, Code::DataLoss];
            is_refused && matches!(theirs, Answer::Error(code, _) if for_the_alarm.contains(code))
        },
    ),
    (
        "pairs that sort equal: in any order (Go's sort is not stable), by Quorate in that of their keys",
        |call, ours, theirs| ties::without(call, ours) == ties::without(call, theirs),
    ),
    (
        "invalid JSON: refused in the words of the JSON library",
        |call, ours, theirs| match (call, ours, theirs) {
            (Call::Http(request), Answer::Http(ours), Answer::Http(theirs)) => {
                !request.is_valid && ours.lines().next() == theirs.lines().next()
            }
            _ => false,
        },
    ),
    (
        "keys alone: Quorate includes their leases",
        |call, ours, theirs| {
            let mut ours = ours.clone();
            ranges(call).any(|range| range.keys_only) && {
                forget_leases(&mut ours);
                let mut theirs = theirs.clone();
                forget_leases(&mut theirs);
                ours == theirs
            }
        },
    ),
    (
        "Defragment and MoveLeader: Quorate's responses have a header",
        |call, ours, theirs| match (call, ours, theirs) {
            (_, Answer::Defragment(_), Answer::Defragment(theirs)) => theirs.header.is_none(),
            (_, Answer::MoveLeader(_), Answer::MoveLeader(theirs)) => theirs.header.is_none(),
            (Call::Http(request), Answer::Http(ours), Answer::Http(theirs)) => {
                request.path == "/v3/maintenance/defragment"
                    && ours.starts_with(r#"200 {"header":{"#)
                    && theirs.trim_end() == "200 {}"
            }
            _ => false,
        },
    ),
];

/// Steps that are not compared, each with Quorate's behavior.
const LEFT_OUT: &[(&str, IsLeftOut)] = &[
    (
        "a watch from the very revision of a compaction, if that holds a key twice: Quorate sends both events",
        |step, stores| {
            let start = creates(step).map(|create| create.start_revision);
            stores.compaction_lost && start == Some(stores.compacted)
        },
    ),
    (
        "the id of a watcher that a compaction has ended: Quorate frees it at once",
        |step, stores| match step {
            Step::Watch { stream, what } => {
                let id = match what {
                    WatchStep::Create(create) if create.watch_id != 0 => create.watch_id,
                    WatchStep::Cancel(id) => *id,
                    _ => return false,
                };
                let ends_at_once = creates(step)
                    .is_some_and(|create| (1..stores.compacted).contains(&create.start_revision));
                ends_at_once || stores.ended_by_compaction.contains(&(*stream, id))
            }
            Step::Call(_) => false,
        },
    ),
    (
        "a nested transaction with an alarm raised: Quorate refuses its puts",
        |step, stores| {
            let is_nested = |request: &&Request| matches!(request, Request::RequestTxn(_));
            !stores.alarms.is_empty() && operations(step).iter().any(is_nested)
        },
    ),
    (
        "a put that keeps a value or a lease, beside an open-ended deletion: Quorate refuses it if the key is gone (trap 20)",
        |step, _| {
            let operations = operations(step);
            let deletes = operations.iter().any(|request| {
                matches!(request, Request::RequestDeleteRange(delete) if delete.range_end == "\0")
            });
            let keeps = operations.iter().any(|request| {
                matches!(request, Request::RequestPut(put) if put.ignore_value || put.ignore_lease)
            });
            deletes && keeps
        },
    ),
    (
        "a put of the one size that depends on the request's id: Quorate refuses it",
        |step, _| match step {
            Step::Call(Call::Put(put)) => put.value.len() == AMBIGUOUS_VALUE_BYTES,
            _ => false,
        },
    ),
];

/// The reason why `Pair::progress` skips a request.
pub(super) const PROGRESS: &str = "progress while a watcher waits for a revision to come, still reads the \
    past, or is not there: Quorate does not answer";

/// Returns the known exception that explains two different responses, if any.
pub(super) fn excuse(
    subject: Program,
    call: &Call,
    ours: &Answer,
    theirs: &Answer,
) -> Option<&'static str> {
    match (subject, call) {
        (Program::Etcd, _) => return None,
        (Program::Other, Call::LeaseGrantAndRevoke(_))
            if !ours.is_error() && !theirs.is_error() =>
        {
            return Some("the shortest lease depends on the election timeout");
        }
        _ => {}
    }
    let known = KNOWN_DIFFERENCES
        .iter()
        .find(|(_, differs)| differs(call, ours, theirs));
    known.map(|(why, _)| *why)
}

/// Returns the reason to skip a step, if any.
pub(super) fn left_out(step: &Step, stores: &Stores) -> Option<&'static str> {
    let known = LEFT_OUT.iter().find(|(_, is_so)| is_so(step, stores));
    known.map(|(why, _)| *why)
}

/// Command lines whose exit codes differ from the old `etcdctl`'s. Our client returns the child's code, like etcdctl
/// 3.5.
pub(super) const EXIT_CODES: &[&str] = &[
    "lock jobs -- sh -c 'exit 7'",
    "lock jobs -- sh -c 'kill -9 $$'",
];

fn forget_leases(answer: &mut Answer) {
    match answer {
        Answer::Range(range) => range.kvs.iter_mut().for_each(|pair| pair.lease = 0),
        Answer::Txn(txn) => forget_leases_inside(txn),
        _ => {}
    }
}

fn forget_leases_inside(txn: &mut TxnResponse) {
    for response in &mut txn.responses {
        match &mut response.response {
            Some(Response::ResponseRange(range)) => {
                range.kvs.iter_mut().for_each(|pair| pair.lease = 0);
            }
            Some(Response::ResponseTxn(txn)) => forget_leases_inside(txn),
            _ => {}
        }
    }
}

fn is_error(answer: &Answer, code: Code, text: &str) -> bool {
    *answer == Answer::Error(code, text.to_owned())
}

fn creates(step: &Step) -> Option<&WatchCreateRequest> {
    match step {
        Step::Watch {
            what: WatchStep::Create(create),
            ..
        } => Some(create),
        _ => None,
    }
}

/// All operations of a transaction, in both branches and at any depth.
fn operations(step: &Step) -> Vec<&Request> {
    match step {
        Step::Call(Call::Txn(txn)) => inside(txn),
        _ => Vec::new(),
    }
}

fn inside(txn: &TxnRequest) -> Vec<&Request> {
    let mut all = Vec::new();
    for operation in txn.success.iter().chain(&txn.failure) {
        all.extend(&operation.request);
        if let Some(Request::RequestTxn(nested)) = &operation.request {
            all.extend(inside(nested));
        }
    }
    all
}

/// Every range of a call.
fn ranges(call: &Call) -> impl Iterator<Item = &RangeRequest> {
    let (alone, within) = match call {
        Call::Range(range) => (Some(range), Vec::new()),
        Call::Txn(txn) => (None, inside(txn)),
        _ => (None, Vec::new()),
    };
    let within = within.into_iter().filter_map(|request| match request {
        Request::RequestRange(range) => Some(range),
        _ => None,
    });
    alone.into_iter().chain(within)
}
