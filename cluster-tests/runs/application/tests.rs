use super::frames::PREFACE;
use super::gaps::{Gap, gaps};
use super::hints::hints;
use super::log::Log;
use super::traffic::{Call, Side, Span, Traffic, Watcher};
use super::transcript::{Request, Response};
use super::truth::Event;
use lab_judges::report::figures::SECOND;
use prost::Message;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    PutRequest, PutResponse, WatchCreateRequest, WatchRequest, WatchResponse,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// The bytes of one connection, with their senders and times in seconds.
#[derive(Default)]
struct Talk(Vec<(u64, Side, Vec<u8>)>);

impl Talk {
    fn frame(
        &mut self,
        (at, side): (u64, Side),
        (kind, flags): (u8, u8),
        stream: u32,
        payload: &[u8],
    ) {
        let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
        let frame = [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat();
        self.0.push((at, side, frame));
    }

    fn headers(&mut self, sent: (u64, Side), stream: u32, fields: &[(&str, &str)]) {
        let fields = fields
            .iter()
            .map(|(name, value)| (name.as_bytes(), value.as_bytes()));
        let block = loona_hpack::Encoder::new().encode(fields);
        let (first, rest) = block.split_at(1);
        self.frame(sent, (1, 0), stream, first);
        self.frame(sent, (9, 4), stream, rest);
    }

    fn message(&mut self, sent: (u64, Side), stream: u32, message: &impl Message) {
        let length = u32::try_from(message.encoded_len()).unwrap().to_be_bytes();
        let padded = [&[2, 0][..], &length, &message.encode_to_vec(), &[0, 0]].concat();
        self.frame(sent, (0, 8), stream, &padded);
    }

    fn put(&mut self, at: u64, stream: u32) {
        self.headers(
            (at, Side::Program),
            stream,
            &[(":path", "/etcdserverpb.KV/Put")],
        );
        let put = PutRequest {
            key: "k".into(),
            ..PutRequest::default()
        };
        self.message((at, Side::Program), stream, &put);
    }

    fn watch(&mut self, requires_leader: &str) {
        let fields = [
            (":path", "/etcdserverpb.Watch/Watch"),
            ("hasleader", requires_leader),
        ];
        self.headers((0, Side::Program), 1, &fields);
        let request_union = Some(RequestUnion::CreateRequest(WatchCreateRequest::default()));
        self.message((0, Side::Program), 1, &WatchRequest { request_union });
        let created = WatchResponse {
            created: true,
            ..WatchResponse::default()
        };
        self.message((0, Side::Member), 1, &created);
    }

    fn read(&self, piece: usize, end: u64) -> Traffic {
        let mut log = Log::default();
        let connection = log.open(1, 2);
        log.read(connection, Side::Program, PREFACE, 0);
        for (at, side, bytes) in &self.0 {
            for piece in bytes.chunks(piece) {
                log.read(connection, *side, piece, at * SECOND);
            }
        }
        log.close(connection, Some(Side::Member), end * SECOND);
        log.end(end * SECOND)
    }
}

fn five_puts() -> Talk {
    let mut talk = Talk::default();
    (0..5).for_each(|number| talk.put(1, 1 + 2 * number));
    talk.headers((2, Side::Member), 1, &[("grpc-status", "0")]);
    let denied = [
        ("grpc-status", "7"),
        ("grpc-message", "permission%20denied"),
    ];
    talk.headers((3, Side::Member), 3, &denied);
    talk.frame((4, Side::Program), (3, 0), 5, &8_u32.to_be_bytes());
    talk.frame((5, Side::Member), (3, 0), 7, &7_u32.to_be_bytes());
    talk
}

#[test]
fn write_is_unknown_unless_it_was_answered_or_refused_however_the_bytes_are_split() {
    for piece in [1, 7, 1000] {
        let calls = five_puts().read(piece, 6).calls;
        let seen = calls
            .iter()
            .map(|it| (it.ended / SECOND, it.error.is_some(), it.is_unknown_write()));
        let expected = [
            (2, false, false),
            (3, true, false),
            (4, true, true),
            (5, true, false),
            (6, true, true),
        ];
        assert_eq!(Vec::from_iter(seen), expected);
        assert_eq!(
            calls[1].error.as_ref().unwrap().kind,
            "PermissionDenied: permission denied"
        );
        assert!(calls.iter().all(|it| it.key == "k" && it.node == 2));
    }
}

#[test]
fn damaged_bytes_cause_no_panic() {
    let mut random = StdRng::seed_from_u64(1);
    let mut unreadable = 0;
    for _ in 0..3000 {
        let mut talk = five_puts();
        talk.watch("true");
        for _ in 0..3 {
            let at = random.random_range(0..talk.0.len());
            let bytes = &mut talk.0[at].2;
            let at = random.random_range(2..bytes.len());
            bytes[at] = random.random();
        }
        unreadable += usize::from(talk.read(50, 9).connections[0].is_unreadable);
    }
    assert!((1..3000).contains(&unreadable), "{unreadable}");
}

#[test]
fn response_to_a_canceled_call_is_recorded_as_unseen() {
    let mut talk = Talk::default();
    talk.put(1, 1);
    talk.put(1, 3);
    talk.frame((2, Side::Program), (3, 0), 1, &8_u32.to_be_bytes());
    for stream in [1, 3] {
        talk.message((3, Side::Member), stream, &PutResponse::default());
        talk.headers((3, Side::Member), stream, &[("grpc-status", "0")]);
    }
    let traffic = talk.read(7, 4);
    let exchanges = traffic.transcript.exchanges.iter();
    let fates = exchanges.map(|it| (it.response.is_some(), it.seen, it.failed.is_some()));
    let expected = [(true, None, true), (true, Some(3 * SECOND), false)];
    assert_eq!(Vec::from_iter(fates), expected);
    assert_eq!(traffic.calls.len(), 2);
}

fn post(path: &str, body: &str) -> (Side, String) {
    let head = format!("POST /v3/{path} HTTP/1.1\r\ncontent-length: {}", body.len());
    (Side::Program, format!("{head}\r\n\r\n{body}"))
}

/// A chunked response. An empty chunk ends it.
fn respond(status: u16, chunks: &[&str]) -> (Side, String) {
    let chunks = chunks
        .iter()
        .map(|it| format!("{:x}\r\n{it}\r\n", it.len()));
    let head = format!("HTTP/1.1 {status} X\r\nTransfer-Encoding: chunked\r\n\r\n");
    (Side::Member, head + &chunks.collect::<String>())
}

fn gateway_talk() -> Vec<(Side, String)> {
    vec![
        post(
            "kv/put",
            r#"{"key":"aw==","value":"dg==","lease":"7","new":1}"#,
        ),
        (Side::Member, "HTTP/1.1 100 Continue\r\n\r\n".to_owned()),
        respond(200, &[r#"{"header":{"revi"#, r#"sion":"5"}}"#, ""]),
        post("kv/put", r#"{"key":"aw=="}"#),
        respond(
            503,
            &[
                r#"{"code":14,"message":"etcdserver: request timed out"}"#,
                "",
            ],
        ),
        post("lease/keepalive", r#"{"ID":7}"#),
        respond(200, &[r#"{"result":{"ID":"7","TTL":"5"}}"#, ""]),
        post("watch", r#"{"create_request":{"key":"aw=="}}"#),
        respond(
            200,
            &[
                "{\"result\":{\"created\":true}}\n{\"result\":{\"events\":[{\"kv\":{}",
                "}]}}\n",
            ],
        ),
    ]
}

fn read_gateway(talk: &[(Side, String)], piece: usize) -> Traffic {
    let mut log = Log::default();
    let connection = log.open(2, 1);
    for (side, text) in talk {
        for piece in text.as_bytes().chunks(piece) {
            log.read(connection, *side, piece, 1);
        }
    }
    log.end(2)
}

#[test]
fn gateway_calls_are_decoded_however_the_bytes_are_split() {
    for piece in [1, 7, 1000] {
        let traffic = read_gateway(&gateway_talk(), piece);
        let unknown = traffic.calls.iter().map(Call::is_unknown_write);
        assert_eq!(Vec::from_iter(unknown), [false, true, false]);
        let transcript = &traffic.transcript;
        let [put, timed_out, renewal] = &transcript.exchanges[..] else {
            panic!("{transcript:?}");
        };
        assert!(matches!(&put.request, Request::Put(it) if it.value == "v" && it.lease == 7));
        assert!(
            matches!(&put.response, Some((_, Response::Put(it))) if it.header.unwrap().revision == 5)
        );
        let error = &timed_out.failed.as_ref().unwrap().1;
        assert!(error.kind.ends_with("request timed out"));
        assert!(
            matches!(&renewal.response, Some((_, Response::LeaseKeepAlive(it))) if it.ttl == 5)
        );
        let responses = transcript.subscriptions[0].responses.iter();
        assert_eq!(
            Vec::from_iter(responses.map(|it| it.1.events.len())),
            [0, 1]
        );
        assert!(!transcript.is_incomplete && put.origin.copy == 2 && put.seen.is_some());
    }
}

#[test]
fn damaged_gateway_traffic_causes_no_panic() {
    let mut random = StdRng::seed_from_u64(1);
    let mut incomplete = 0;
    for _ in 0..300 {
        let mut talk = gateway_talk();
        let at = random.random_range(0..talk.len());
        let text = &mut talk[at].1;
        text.remove(random.random_range(0..text.len()));
        incomplete += usize::from(read_gateway(&talk, 50).transcript.is_incomplete);
    }
    assert!((1..300).contains(&incomplete), "{incomplete}");
}

#[test]
fn hints_need_evidence() {
    for (requires_leader, ping_at, end, expected) in [
        (
            "false",
            None,
            15,
            &["one-endpoint", "no-keep-alive", "no-require-leader"][..],
        ),
        // This ping only measures the bandwidth.
        ("true", Some(0), 15, &["one-endpoint", "no-keep-alive"]),
        ("true", None, 10, &["one-endpoint", "keep-alive-unseen"]),
        ("true", Some(10), 15, &["one-endpoint"]),
    ] {
        let mut talk = Talk::default();
        talk.watch(requires_leader);
        if let Some(at) = ping_at {
            talk.frame((at, Side::Program), (6, 0), 0, &[0; 8]);
        }
        let names = hints(&talk.read(100, end), 3).into_iter().map(|it| it.name);
        assert_eq!(Vec::from_iter(names), expected);
    }
}

/// Revision N is written at second N. Returns each gap's seconds, and its late and missed events.
fn gaps_of(watchers: Vec<Watcher>, calls: Vec<Call>) -> Vec<(u64, u64, u64, u64)> {
    let event = |second: u64| Event {
        at: second * SECOND,
        revision: second.cast_signed(),
        key: "k".into(),
        ..Event::default()
    };
    let traffic = Traffic {
        watchers,
        calls,
        ..Traffic::default()
    };
    let found = gaps(&traffic, &[2, 4, 5, 9].map(event), 20 * SECOND);
    let figures = |it: &Gap| (it.from / SECOND, it.to / SECOND, it.late, it.missed);
    found.iter().map(figures).collect()
}

fn watcher(start: i64, (opened, closed): (u64, u64), deliveries: &[(u64, i64)]) -> Watcher {
    Watcher {
        span: Span::new(b"k", b""),
        start,
        opened: opened * SECOND,
        closed: Some(closed * SECOND),
        deliveries: deliveries.iter().map(|it| (it.0 * SECOND, it.1)).collect(),
        ..Watcher::default()
    }
}

#[test]
fn gap_lasts_until_the_program_learns_of_the_change() {
    let prompt = watcher(1, (0, 20), &[(2, 2), (4, 4), (5, 5), (9, 9)]);
    assert_eq!(gaps_of(vec![prompt], vec![]), []);
    let stalled = watcher(1, (0, 20), &[(2, 2), (8, 5), (9, 9)]);
    assert_eq!(gaps_of(vec![stalled], vec![]), [(4, 8, 2, 0)]);
    let canceled = watcher(1, (0, 3), &[(2, 2)]);
    assert_eq!(gaps_of(vec![canceled.clone()], vec![]), []);

    let broken = Watcher {
        is_broken: true,
        ..canceled
    };
    let resumed = watcher(3, (7, 20), &[(7, 5), (9, 9)]);
    assert_eq!(
        gaps_of(vec![broken.clone(), resumed], vec![]),
        [(4, 7, 2, 0)]
    );
    let afresh = vec![broken, watcher(6, (7, 20), &[(9, 9)])];
    assert_eq!(gaps_of(afresh.clone(), vec![]), [(4, 7, 0, 2)]);
    let list = Call {
        ended: 7 * SECOND,
        reads: vec![Span::new(b"a", b"z")],
        ..Call::default()
    };
    assert_eq!(gaps_of(afresh, vec![list]), [(4, 7, 2, 0)]);
}
