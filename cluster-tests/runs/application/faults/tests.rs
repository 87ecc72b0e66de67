use super::super::transcript::{Exchange, Origin, Request, Response, StrikeKind};
use super::habits::{Habits, Write};
use super::pick::{Aim, pick};
use super::{KINDS, ProgramFaults};
use crate::application::traffic::Span;
use lab_judges::report::figures::SECOND;
use quorate_proto::etcdserverpb::{
    Compare, LeaseGrantRequest, LeaseGrantResponse, PutRequest, PutResponse, RangeRequest,
    RangeResponse, RequestOp, ResponseHeader, ResponseOp, TxnRequest, TxnResponse, request_op,
    response_op,
};

/// A program whose copy N has the lease N, with a TTL of 5 s.
#[derive(Default)]
struct Program {
    habits: Habits,
    revision: i64,
}

impl Program {
    fn call(&mut self, copy: usize, request: Request, response: Response) {
        self.habits.observe(&Exchange {
            origin: Origin {
                copy,
                process: copy,
                ..Origin::default()
            },
            request,
            sent: 0,
            response: Some((0, response)),
            seen: Some(0),
            failed: None,
        });
    }

    fn write(&mut self, copy: usize, key: &str, lease: i64, compared: &[&str]) {
        self.revision += 1;
        let put = PutRequest {
            key: key.to_owned().into(),
            lease,
            ..PutRequest::default()
        };
        let compare = |key: &&str| Compare {
            key: (*key).to_owned().into(),
            ..Compare::default()
        };
        let request = Some(request_op::Request::RequestPut(put));
        let txn = TxnRequest {
            compare: compared.iter().map(compare).collect(),
            success: vec![RequestOp { request }],
            ..TxnRequest::default()
        };
        let response = Some(response_op::Response::ResponsePut(PutResponse::default()));
        let done = TxnResponse {
            header: Some(ResponseHeader {
                revision: self.revision,
                ..ResponseHeader::default()
            }),
            succeeded: true,
            responses: vec![ResponseOp { response }],
        };
        self.call(copy, Request::Txn(txn), Response::Txn(done));
    }

    fn campaign(&mut self, copy: usize) {
        let id = i64::try_from(copy).unwrap();
        let granted = LeaseGrantResponse {
            id,
            ttl: 5,
            ..LeaseGrantResponse::default()
        };
        let request = Request::LeaseGrant(LeaseGrantRequest::default());
        self.call(copy, request, Response::LeaseGrant(granted));
        let key = format!("leader/{id:x}");
        self.write(copy, &key, id, &[&key]);
    }

    fn read(&mut self, copy: usize, key: &'static str) {
        let range = RangeRequest {
            key: key.into(),
            ..RangeRequest::default()
        };
        let response = Response::Range(RangeResponse::default());
        self.call(copy, Request::Range(range), response);
    }

    fn plan(&self, seed: u64, watched: &[Span], length: usize) -> Vec<Aim> {
        let choices = KINDS.map(|(kind, _)| (kind, self.habits.targets(kind, watched, SECOND)));
        let mut done = Vec::new();
        for _ in 0..length {
            done.push(pick(seed, &choices, &done).unwrap());
        }
        done
    }
}

fn scheduler() -> Program {
    let mut program = Program::default();
    program.campaign(2);
    program.campaign(1);
    program.write(2, "state", 0, &["leader/2"]);
    program.write(2, "jobs/17", 0, &["jobs/17"]);
    program.read(1, "total");
    program.write(1, "total", 0, &["other"]);
    program.write(1, "log/3f9a", 0, &[]);
    program
}

#[test]
fn first_faults_are_aimed_at_the_riskiest_calls() {
    let watched = [
        Span::new(b"config/", b"config0"),
        Span::new(b"jobs/", b"jobs0"),
    ];
    for seed in 0..50 {
        let mut plan = scheduler().plan(seed, &watched, 4);
        plan.sort_by_key(|it| it.kind);
        let expected = [
            (StrikeKind::FreezeHolder, "jobs/# if jobs/#"),
            (StrikeKind::LoseResponse, "log/# if "),
            (StrikeKind::DelayWrite, "total if other"),
            (StrikeKind::CompactWatch, "jobs/…"),
        ];
        let aims = plan.iter().map(|it| (it.kind, it.shape.as_str()));
        assert_eq!(Vec::from_iter(aims), expected);
    }
}

#[test]
fn seed_decides_the_plan_and_every_possible_kind_gets_its_turn() {
    let plan = |seed| scheduler().plan(seed, &[], 9);
    assert_eq!(plan(1), plan(1));
    assert!((2..10).any(|seed| plan(seed) != plan(1)));
    for (kind, _) in KINDS {
        let is_picked = plan(1).iter().any(|it| it.kind == kind);
        assert_eq!(is_picked, kind != StrikeKind::CompactWatch, "{kind:?}");
    }
    let idle = Program::default().plan(1, &[], 6);
    assert!(idle.iter().all(|it| it.kind.name().ends_with("-copy")));
}

#[test]
fn oldest_claim_holds_until_its_lease_runs_out() {
    let mut program = scheduler();
    program.write(2, "leader/2", 2, &["leader/2"]);
    let holders = |now| Vec::from_iter(program.habits.holders(now).into_iter().map(|it| it.copy));
    assert_eq!(holders(4 * SECOND), [2]);
    assert!(holders(5 * SECOND).is_empty());
}

#[test]
fn write_with_a_leased_receipt_is_not_about_a_lock() {
    let is_about_lock = |puts: &[(&'static str, i64)]| {
        let put = |(key, lease): &(&'static str, i64)| RequestOp {
            request: Some(request_op::Request::RequestPut(PutRequest {
                key: (*key).into(),
                lease: *lease,
                ..PutRequest::default()
            })),
        };
        let txn = TxnRequest {
            success: puts.iter().map(put).collect(),
            ..TxnRequest::default()
        };
        Habits::default().is_about_lock(&Write::of(&Request::Txn(txn)).unwrap())
    };
    assert!(is_about_lock(&[("receipts/7", 7)]));
    assert!(!is_about_lock(&[("receipts/7", 7), ("total", 0)]));
}

type Words = Vec<String>;

fn take(
    faults: &[&str],
    nemeses: &[&str],
    copies: Option<usize>,
) -> anyhow::Result<(ProgramFaults, Words, Words)> {
    let words = |all: &[&str]| Vec::from_iter(all.iter().map(ToString::to_string));
    let (mut faults, mut nemeses) = (words(faults), words(nemeses));
    let own = ProgramFaults::take(&mut faults, &mut nemeses, copies)?;
    Ok((own, faults, nemeses))
}

#[test]
fn faults_are_picked_with_copies_unless_the_user_chooses() {
    for (nemeses, copies, picked, left) in [
        (&[][..], None, 0, &[][..]),
        (&[], Some(3), KINDS.len(), &["none"]),
        (&["none"], Some(3), 0, &["none"]),
        (&["kill-leader"], Some(3), KINDS.len(), &["kill-leader"]),
        (&["kill-leader", "kill-copy"], None, 1, &["kill-leader"]),
    ] {
        let (own, _, nemeses) = take(&[], nemeses, copies).unwrap();
        assert_eq!(own.picked.len(), picked);
        assert_eq!(nemeses, left);
    }
    assert!(!take(&["kill-leader"], &[], Some(3)).unwrap().0.picks());
}

#[test]
fn written_faults_of_both_sorts_follow_each_other() {
    let faults = [
        "kill-leader for 1s",
        "freeze-copy 2 for 3s",
        "bridge",
        "lose-response at 1s",
    ];
    let (own, left, _) = take(&faults, &[], Some(2)).unwrap();
    assert_eq!(left, ["kill-leader for 1s", "bridge at 19000ms"]);
    let orders = own.orders.iter().map(|it| (it.copy, it.at_ms, it.follows));
    let expected = [(Some(2), 11_000, true), (None, 1000, false)];
    assert_eq!(Vec::from_iter(orders), expected);
}

#[test]
fn mistakes_are_named() {
    for (text, words) in [
        ("freeze", "freeze-holder"),
        ("kill-copy 0", "no copy 0"),
        ("kill-copy 3", "--copies is 2"),
        ("kill-copy 99999999999999999999999", "too large"),
        ("kill-copy at", "must follow"),
        ("kill-copy at 1s at 2s", "\"at\" is unexpected"),
        ("kill-copy for 0s", "must last"),
        ("lose-response for 5s", "one response"),
    ] {
        let error = format!("{:#}", take(&[text], &[], Some(2)).unwrap_err());
        assert!(error.contains(words), "{text}: {error}");
    }
}
