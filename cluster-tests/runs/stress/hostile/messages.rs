//! Calls to the client port that no generated client would send, with the responses that etcd 3.4 gives.

use crate::cluster::program::Program;
use crate::raw::{field, is_from_server, number};
use anyhow::{Result, ensure};
use bytes::Bytes;
use rand::Rng;
use rand::rngs::StdRng;
use tonic::{Code, Status};

const RANGE: &str = "/etcdserverpb.KV/Range";
const PUT: &str = "/etcdserverpb.KV/Put";
const DELETE: &str = "/etcdserverpb.KV/DeleteRange";
const TXN: &str = "/etcdserverpb.KV/Txn";
const COMPACT: &str = "/etcdserverpb.KV/Compact";

/// `--max-request-bytes` plus 512 KiB.
const MESSAGE_MAX: usize = 2_097_152;

/// One call.
pub struct Message {
    pub name: String,
    pub path: &'static str,
    pub bytes: Bytes,
    pub expected: Expected,
}

/// The expected response.
#[derive(Clone)]
pub enum Expected {
    /// A response that ends with these bytes.
    Answer(Vec<u8>),
    /// An error with this code and message.
    Refusal(Code, String),
    /// An error with this code.
    Code(Code),
    /// Any error.
    Error,
}

impl Expected {
    pub fn check(&self, answer: &Result<Bytes, Status>) -> Result<()> {
        if let Err(status) = answer {
            ensure!(is_from_server(status), "the server didn't respond");
        }
        let fine = match (self, answer) {
            (Self::Answer(end), Ok(answer)) => answer.ends_with(end),
            (Self::Refusal(code, text), Err(status)) => {
                status.code() == *code && status.message() == text
            }
            (Self::Code(code), Err(status)) => status.code() == *code,
            (Self::Error, Err(_)) => true,
            _ => false,
        };
        ensure!(fine, "unexpected response");
        Ok(())
    }
}

/// All messages that apply to this program.
#[expect(clippy::too_many_lines, reason = "a table")]
pub fn all(program: Program, random: &mut StdRng) -> Vec<Message> {
    let fine = Expected::Answer(Vec::new());
    let refused = |text: &str| Expected::Refusal(Code::InvalidArgument, text.to_owned());
    let out_of_range = |text: &str| Expected::Refusal(Code::OutOfRange, text.to_owned());
    let put = |bytes: usize| [field(1, b"hostile"), field(2, &vec![0; bytes])].concat();
    let too_large = |bytes: usize| {
        let length = put(bytes).len();
        let text = format!("grpc: received message larger than max ({length} vs. {MESSAGE_MAX})");
        Expected::Refusal(Code::ResourceExhausted, text)
    };
    let compare = |target: u64, result: u64| {
        let parts = [number(1, result), number(2, target), field(3, b"k")];
        field(1, &parts.concat())
    };
    let sorted =
        |order: u64, target: u64| [field(1, b"k"), number(5, order), number(6, target)].concat();
    let range_in_txn = |range: &[u8]| field(2, &field(1, range));
    let error = Expected::Error;
    let no_key = refused("etcdserver: key is not provided");
    let too_many = refused("etcdserver: too many operations in txn request");

    let mut all = Vec::new();
    let mut add = |name: &str, path, bytes: Vec<u8>, expected: &Expected| {
        all.push(Message {
            name: name.to_owned(),
            path,
            bytes: bytes.into(),
            expected: expected.clone(),
        });
    };
    add("a put that fits", PUT, put(1_572_000), &fine);
    let over_the_request = refused("etcdserver: request is too large");
    add("a put too large", PUT, put(1_572_864), &over_the_request);
    for bytes in [MESSAGE_MAX, 50_000_000] {
        add("a message too large", PUT, put(bytes), &too_large(bytes));
    }

    add("an empty range key", RANGE, Vec::new(), &no_key);
    add("an end without a key", RANGE, field(2, &[0]), &no_key);
    add("an empty put key", PUT, field(2, b"v"), &no_key);
    add("an empty delete key", DELETE, Vec::new(), &no_key);
    add("a compare without a key", TXN, field(1, &[]), &no_key);
    let not_found = refused("etcdserver: key not found");
    add("an operation that is none", TXN, field(2, &[]), &not_found);

    add("an unknown compare target", TXN, compare(99, 0), &fine);
    add("an unknown compare result", TXN, compare(0, 99), &fine);
    let huge = compare(u64::MAX, u64::MAX);
    add("a compare with huge enums", TXN, huge, &fine);
    if program == Program::Quorate {
        // etcd 3.4 crashes on the first of these.
        let no_order = refused("etcdserver: invalid sort option");
        add("an unknown sort target", RANGE, sorted(1, 99), &no_order);
        add("an unknown sort order", RANGE, sorted(99, 0), &no_order);
        let nested = range_in_txn(&sorted(99, 0));
        add("an unknown sort order inside", TXN, nested, &no_order);
    }

    let future = out_of_range("etcdserver: mvcc: required revision is a future revision");
    add("a future compaction", COMPACT, number(1, 1 << 60), &future);
    let past = out_of_range("etcdserver: mvcc: required revision has been compacted");
    add("a negative compaction", COMPACT, number(1, u64::MAX), &past);

    let too_short = vec![0x0a, 0xff, 0x7f, b'k'];
    add("a key that promises too much", PUT, too_short, &error);
    add("a varint without an end", PUT, vec![0xff; 64], &error);
    add("noise", TXN, noise(random, 5_000), &error);
    for path in ["/etcdserverpb.KV/Nothing", "/nobody.Nothing/Call"] {
        let unknown = Expected::Code(Code::Unimplemented);
        add("an unknown method", path, Vec::new(), &unknown);
    }

    let operations = range_in_txn(&field(1, b"k")).repeat(129);
    add("129 operations", TXN, operations, &too_many);
    add("nesting of 200", TXN, nested_txn(200), &too_many);
    add("nesting of 10,000", TXN, nested_txn(10_000), &error);
    // Each level uses one of the 128 allowed operations, except the innermost, which is empty. A put there uses one
    // more.
    let innermost = field(2, &field(2, &put(1)));
    for depth in 126..=131 {
        let within = |budget, answer| {
            if depth <= budget {
                answer
            } else {
                too_many.clone()
            }
        };
        let empty = within(128, Expected::Answer(nested_answer(depth)));
        let name = format!("nesting of {depth}");
        add(&name, TXN, nested_txn(depth), &empty);
        let with_put = within(127, fine.clone());
        let name = format!("a put at depth {depth}");
        add(&name, TXN, nested(depth, innermost.clone()), &with_put);
    }
    all
}

/// Transactions nested `depth` deep. `TxnRequest.success` is field 2, and `RequestOp.request_txn` is field 4.
pub fn nested_txn(depth: usize) -> Vec<u8> {
    nested(depth, Vec::new())
}

/// Wraps `message` in `depth` nested transactions.
fn nested(depth: usize, mut message: Vec<u8>) -> Vec<u8> {
    for _ in 0..depth {
        message = field(2, &field(4, &message));
    }
    message
}

/// The `responses` that [`nested_txn`] should get. A nested `TxnResponse` has an empty header (field 1), `succeeded`
/// (2) and `responses` (3). `ResponseOp.response_txn` is field 4.
fn nested_answer(depth: usize) -> Vec<u8> {
    let mut answer = Vec::new();
    for _ in 0..depth {
        let inner = [field(1, &[]), number(2, 1), answer].concat();
        answer = field(3, &field(4, &inner));
    }
    answer
}

pub fn noise(random: &mut StdRng, length: usize) -> Vec<u8> {
    let mut noise = vec![0; length];
    random.fill_bytes(&mut noise);
    noise
}
