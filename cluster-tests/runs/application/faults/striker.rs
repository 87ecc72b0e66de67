//! Injects the faults that hit the program, and adds them to the transcript.

use super::super::copies::{Copies, Undo};
use super::super::log::{Caught, Fate, Log};
use super::super::tap::{RESPONSE_TIMEOUT, Taps};
use super::super::traffic::Span;
use super::super::transcript::{Exchange, Strike, StrikeKind};
use super::super::truth::Follower;
use super::habits::{Claim, Target, Write, is_applied, shape_of, span_of};
use super::pick::{Aim, aim, draw, pick};
use super::{Order, ProgramFaults};
use crate::caller::Caller;
use crate::cluster::link_state::Cut;
use crate::member_client::MemberClient;
use crate::workload::client::failure;
use crate::workload::observer;
use crate::workload::wire::perform_in_time;
use anyhow::{Context as _, Result, bail};
use futures_util::future::join_all;
use lab_judges::record::call::Call;
use lab_judges::record::operation::{Operation, Outcome};
use lab_judges::record::recorder::Recorder;
use lab_judges::report::figures::SECOND;
use lab_judges::schedule::seconds;
use lab_judges::schedule::written::{CALM_MS, LENGTH_MS};
use lab_judges::workload::{DEADLINE, Workload};
use parking_lot::Mutex;
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse};
use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

const POLL: Duration = Duration::from_millis(20);
const READ_POLL: Duration = Duration::from_millis(100);
/// How long the run watches the program before it picks the first fault.
const STUDY: Duration = Duration::from_secs(3);
/// How long a trap waits for the write that it is aimed at, in microseconds. Then it takes any write.
const PATIENCE: u64 = 2 * SECOND;
/// How long a picked fault, and a written one, waits for its chance.
const PICKED_WAIT: Duration = Duration::from_secs(4);
const WRITTEN_WAIT: Duration = Duration::from_secs(20);
/// How long a write is held back for another copy to overtake it.
const OVERTAKE: Duration = Duration::from_secs(2);
/// How long a watcher is cut off for its keys to change. It is longer than a short lease, because the watcher can be the
/// leader, and then nothing changes until another copy takes over.
const CHANGE_WAIT: Duration = Duration::from_secs(7);
/// How much later than its TTL a lease can expire, for example because of an election.
const EXPIRY_SLACK: Duration = Duration::from_secs(15);
/// How often a picked kind is tried before the run ends without it.
const ATTEMPTS: usize = 3;

pub(in super::super) struct Striker<'a> {
    faults: &'a ProgramFaults,
    copies: &'a Copies<'a>,
    taps: &'a Taps,
    truth: &'a Follower,
    recorder: &'a Recorder,
    members: Vec<(usize, MemberClient)>,
    seed: u64,
    done: Mutex<Vec<Aim>>,
    /// Whether every kind that had a target has had its turn.
    has_picked_all: Cell<bool>,
    /// The kinds that have missed their chance while the program's calls were failing.
    thwarted: Mutex<BTreeSet<StrikeKind>>,
}

/// One fault to inject.
struct Job {
    aim: Aim,
    /// The copy to hit, or `None` for any.
    copy: Option<usize>,
    length: Option<Duration>,
    /// When to stop waiting for a chance.
    limit: Instant,
    /// Decides what is left to chance.
    random: u64,
}

impl<'a> Striker<'a> {
    pub(in super::super) fn new(
        (faults, seed): (&'a ProgramFaults, u64),
        copies: &'a Copies<'a>,
        (taps, truth, recorder): (&'a Taps, &'a Follower, &'a Recorder),
        members: &[(usize, String)],
    ) -> Result<Self> {
        let open = |(node, url): &(usize, String)| {
            let client = MemberClient::open(url, DEADLINE)?;
            anyhow::Ok((*node, client.with_caller(Caller::unconfined())))
        };
        Ok(Self {
            faults,
            copies,
            taps,
            truth,
            recorder,
            members: members.iter().map(open).collect::<Result<_>>()?,
            seed,
            done: Mutex::default(),
            has_picked_all: Cell::new(false),
            thwarted: Mutex::default(),
        })
    }

    /// Injects all faults, and waits for the calm after them. Picked faults end about [`CALM_MS`] before `ends_ms`.
    pub(in super::super) async fn run(&self, ends_ms: u64) {
        if self.faults.is_empty() {
            return;
        }
        let chains = self.faults.orders.chunk_by(|_, next| next.follows);
        join_all(chains.map(|it| self.follow(it))).await;
        if self.faults.picks() {
            self.improvise(ends_ms.saturating_sub(CALM_MS) * 1000).await;
        }
        sleep(Duration::from_millis(CALM_MS)).await;
    }

    /// When each fault that the run owes the program began, and how many it owes.
    ///
    /// It owes every written fault. Of the picked ones, it owes the first of each kind, unless the program ran
    /// undisturbed and gave that kind no chance.
    pub(in super::super) fn owed(&self) -> (Vec<u64>, usize) {
        let choices = self.choices();
        let (log, done) = (self.taps.log.lock(), self.done.lock());
        let strikes = || log.traffic.transcript.strikes.iter();
        if !self.faults.picks() {
            let began = strikes().map(|it| it.began);
            return (began.collect(), self.faults.orders.len());
        }
        let first = |kind: &StrikeKind| strikes().find(|it| it.kind == *kind);
        let began = self.faults.picked.iter().filter_map(first);
        let began = Vec::from_iter(began.map(|it| it.began));
        let missing = choices.iter().filter(|(kind, targets)| {
            let is_untried = !targets.is_empty() && done.iter().all(|it| it.kind != *kind);
            let is_due = is_untried && !self.has_picked_all.get();
            first(kind).is_none() && (is_due || self.thwarted.lock().contains(kind))
        });
        let owed = (began.len() + missing.count()).max(1);
        (began, owed)
    }

    async fn follow(&self, orders: &[Order]) {
        let mut earliest = 0;
        for order in orders {
            let at = earliest.max(order.at_ms * 1000);
            sleep(Duration::from_micros(
                at.saturating_sub(self.recorder.now()),
            ))
            .await;
            let targets = self.targets(order.kind);
            let aim = aim(self.seed, order.kind, &targets, &self.done.lock());
            let usual = is_blunt(order.kind).then_some(Duration::from_millis(LENGTH_MS));
            let length = order.length.or(usual);
            self.inject(aim, order.copy, length, WRITTEN_WAIT).await;
            earliest = self.recorder.now() + CALM_MS * 1000;
        }
    }

    /// Picks faults until the time `until`, and until every kind has struck or is given up.
    async fn improvise(&self, until: u64) {
        let is_working = |log: &Log, copy: &usize| {
            let (mut calls, mut watchers) = (log.traffic.calls.iter(), log.traffic.watchers.iter());
            calls.any(|it| it.copy == *copy && it.error.is_none())
                || watchers.any(|it| it.copy == *copy)
        };
        let any_works = |log: &Log| self.copies.running().iter().any(|it| is_working(log, it));
        let all_work = |log: &Log| self.copies.running().iter().all(|it| is_working(log, it));
        let rest = Duration::from_micros(until.saturating_sub(self.recorder.now()));
        if !self.until(Instant::now() + rest, any_works).await {
            return;
        }
        // Many programs rightly give up if they can't reach the cluster when they start.
        self.until(Instant::now() + PICKED_WAIT, all_work).await;
        sleep(STUDY).await;
        loop {
            let mut choices = self.choices();
            let is_late = self.recorder.now() >= until;
            let done = self.done.lock().clone();
            choices.retain(|(kind, _)| {
                let attempts = done.iter().filter(|it| it.kind == *kind).count();
                let log = self.taps.log.lock();
                let mut strikes = log.traffic.transcript.strikes.iter();
                !is_late || (attempts < ATTEMPTS && strikes.all(|it| it.kind != *kind))
            });
            match pick(self.seed, &choices, &done) {
                Some(aim) => {
                    // The time to react before the next fault. A watcher first has to reconnect.
                    let is_watch = aim.kind == StrikeKind::CompactWatch;
                    let pause = Duration::from_secs(if is_watch { 3 } else { 1 });
                    self.inject(aim, None, None, PICKED_WAIT).await;
                    sleep(pause).await;
                }
                None if is_late => return self.has_picked_all.set(true),
                None => sleep(READ_POLL).await,
            }
        }
    }

    fn choices(&self) -> Vec<(StrikeKind, Vec<Target>)> {
        let kinds = self.faults.picked.iter();
        kinds.map(|it| (*it, self.targets(*it))).collect()
    }

    fn targets(&self, kind: StrikeKind) -> Vec<Target> {
        let log = self.taps.log.lock();
        let watched = Vec::from_iter(watches(&log).map(|it| it.1));
        log.habits.targets(kind, &watched, self.recorder.now())
    }

    async fn inject(
        &self,
        aim: Aim,
        copy: Option<usize>,
        length: Option<Duration>,
        wait: Duration,
    ) {
        let (kind, began) = (aim.kind, self.recorder.now());
        let random = draw(self.seed, self.done.lock().len());
        self.done.lock().push(aim.clone());
        let job = Job {
            aim,
            copy,
            length,
            limit: Instant::now() + wait,
            random,
        };
        let outcome = match kind {
            StrikeKind::FreezeHolder => Box::pin(self.freeze_holder(&job)).await,
            StrikeKind::LoseResponse => self.lose_response(&job).await,
            StrikeKind::DelayWrite => self.delay_write(&job).await,
            StrikeKind::CompactWatch => Box::pin(self.compact_watch(&job)).await,
            StrikeKind::FreezeCopy | StrikeKind::KillCopy | StrikeKind::IsolateCopy => {
                self.hit_copy(&job).await
            }
        };
        if let Err(why) = outcome {
            say(self.recorder.now(), kind, &format!("skipped: {why:#}"));
            let log = self.taps.log.lock();
            let mut calls = log.traffic.calls.iter();
            if calls.any(|it| it.sent >= began && it.error.is_some()) {
                self.thwarted.lock().insert(kind);
            }
        }
    }

    /// Records a fault that began at `began`. It ends when the result is dropped.
    fn record(&self, job: &Job, copy: usize, began: u64, text: String) -> Undo<impl FnMut()> {
        say(began, job.aim.kind, &text);
        let mut log = self.taps.log.lock();
        let strikes = &mut log.traffic.transcript.strikes;
        let number = strikes.len();
        strikes.push(Strike {
            kind: job.aim.kind,
            copy,
            began,
            ended: began,
            text,
        });
        Undo(move || {
            self.taps.log.lock().traffic.transcript.strikes[number].ended = self.recorder.now();
        })
    }

    async fn hit_copy(&self, job: &Job) -> Result<()> {
        let mut running = self.copies.running();
        running.retain(|it| job.copy.is_none_or(|copy| copy == *it));
        let copy = running.into_iter().min_by_key(|it| draw(job.random, it));
        let copy = copy.context("the copy is not running")?;
        let usual = Duration::from_millis(1000 + job.random % 1500);
        let record = |text| self.record(job, copy, self.recorder.now(), text);
        let pause = sleep(job.length.unwrap_or(usual));
        match job.aim.kind {
            StrikeKind::FreezeCopy => {
                let _fault = (
                    self.copies.freeze(copy),
                    record(format!("froze copy {copy}")),
                );
                pause.await;
            }
            StrikeKind::KillCopy => {
                let _fault = (
                    self.copies.kill(copy),
                    record(format!("killed copy {copy}")),
                );
                pause.await;
            }
            _ => {
                let cut = self.taps.cut(copy, Cut::Drop);
                let _fault = (cut, record(format!("cut copy {copy} off")));
                pause.await;
            }
        }
        Ok(())
    }

    /// Waits for a write that the job is aimed at, and has its tap hold it back.
    async fn catch(&self, job: &Job, limit: Instant) -> Option<(Caught, Exchange)> {
        let (Aim { kind, shape }, copy) = (job.aim.clone(), job.copy);
        let patient_until = self.recorder.now() + PATIENCE;
        let trap = self.taps.log.lock().set_trap(Box::new(move |call, habits| {
            let Some(write) = Write::of(&call.request) else {
                return false;
            };
            let takes_any = shape.is_empty() || call.sent > patient_until;
            let holds = || !habits.held_by(call.origin.process, call.sent).is_empty();
            copy.is_none_or(|it| it == call.origin.copy)
                && (write.shape() == shape || (takes_any && !habits.is_about_lock(&write)))
                && (kind != StrikeKind::FreezeHolder || holds())
        }));
        let caught = timeout_at(limit, trap).await.ok()?.ok()?;
        let call = self.taps.log.lock().traffic.transcript.exchanges[caught.exchange].clone();
        Some((caught, call))
    }

    /// Lets a write go on, and waits for the member's response. Returns whether the write was applied.
    async fn release(&self, caught: Caught, fate: Fate) -> bool {
        let exchange = caught.exchange;
        caught.fate.send(fate).unwrap_or_default();
        let limit = Instant::now() + RESPONSE_TIMEOUT;
        self.until(limit, |log| !log.awaits_response(exchange))
            .await;
        is_applied(&self.taps.log.lock().traffic.transcript.exchanges[exchange])
    }

    /// Waits until another copy has written one of the keys of a write that is held back.
    async fn overtaken(&self, caught: &Caught, call: &Exchange) {
        let keys = Write::of(&call.request).unwrap_or_default().keys;
        let is_rival = |it: &Exchange| {
            let shares_key = |write: Write| write.keys.iter().any(|it| keys.contains(it));
            it.origin.copy != call.origin.copy
                && is_applied(it)
                && Write::of(&it.request).is_some_and(shares_key)
        };
        self.until(Instant::now() + OVERTAKE, |log| {
            let later = &log.traffic.transcript.exchanges[caught.exchange..];
            later.iter().any(is_rival)
        })
        .await;
    }

    async fn lose_response(&self, job: &Job) -> Result<()> {
        while let Some((caught, call)) = self.catch(job, job.limit).await {
            if self.release(caught, Fate::LoseResponse).await {
                let text = format!("lost the response to {}", describe(&call));
                drop(self.record(job, call.origin.copy, call.sent, text));
                return Ok(());
            }
        }
        bail!("no write of the program was applied in time")
    }

    async fn delay_write(&self, job: &Job) -> Result<()> {
        let caught = self.catch(job, job.limit).await;
        let (caught, call) = caught.context("the program did not write in time")?;
        let text = format!("held back {}", describe(&call));
        let _strike = self.record(job, call.origin.copy, call.sent, text);
        match job.length {
            Some(length) => sleep(length).await,
            None => self.overtaken(&caught, &call).await,
        }
        self.release(caught, Fate::Deliver).await;
        Ok(())
    }

    /// Freezes a holder as it writes, and delivers that write once the lock is lost. No check in the program can prevent
    /// that, so only a fence keeps the write out. A holder that doesn't write is frozen anyway.
    async fn freeze_holder(&self, job: &Job) -> Result<()> {
        let (caught, claims) = loop {
            let limit = job.limit.min(Instant::now() + PICKED_WAIT);
            let caught = self.catch(job, limit).await;
            let mut claims = self.taps.log.lock().habits.holders(self.recorder.now());
            let copy = caught.as_ref().map(|it| it.1.origin.copy).or(job.copy);
            let any = claims.iter().min_by_key(|it| draw(job.random, it.copy));
            let copy = copy.or(any.map(|it| it.copy));
            claims.retain(|it| Some(it.copy) == copy);
            if !claims.is_empty() {
                break (caught, claims);
            }
            if Instant::now() >= job.limit {
                bail!("no copy held a lock");
            }
        };
        let (copy, began) = (claims[0].copy, Instant::now());
        let _frozen = self.copies.freeze(copy);
        let names = Vec::from_iter(claims.iter().map(|it| it.name.escape_ascii().to_string()));
        let text = format!("froze copy {copy} while it held {}", names.join(" and "));
        let _strike = self.record(job, copy, self.recorder.now(), text);
        for claim in &claims {
            let ttl = Duration::from_secs(self.taps.log.lock().habits.ttl(claim.lease));
            while began.elapsed() < ttl + EXPIRY_SLACK && !self.has_expired(claim).await {
                sleep(READ_POLL).await;
            }
        }
        match &caught {
            Some((caught, call)) => self.overtaken(caught, call).await,
            None => sleep(OVERTAKE).await,
        }
        let length = job.length.unwrap_or_default();
        sleep(length.saturating_sub(began.elapsed())).await;
        if let Some((caught, _)) = caught {
            self.release(caught, Fate::Deliver).await;
        }
        Ok(())
    }

    async fn has_expired(&self, claim: &Claim) -> bool {
        let found = self.read(&Span::new(&claim.key, b"")).await;
        found.is_some_and(|it| it.kvs.iter().all(|it| it.lease != claim.lease))
    }

    /// Disconnects a watcher, waits for its keys to change, and compacts that change before the watcher is back.
    async fn compact_watch(&self, job: &Job) -> Result<()> {
        let choose = |log: &Log| {
            let own = watches(log).filter(|it| job.copy.is_none_or(|copy| copy == it.0));
            // The keys don't change while the copy that writes them is cut off.
            own.min_by_key(|(copy, span)| {
                let written = log.habits.writers(span).filter(|it| it == copy).count();
                let is_other = shape_of(span) != job.aim.shape;
                (is_other, written, draw(job.random, copy))
            })
        };
        self.until(job.limit, |log| choose(log).is_some()).await;
        let chosen = choose(&self.taps.log.lock());
        let (copy, span) = chosen.context("the program had no watch")?;
        let (began, _cut) = (self.recorder.now(), self.taps.cut(copy, Cut::Reset));
        let text = format!("disconnected copy {copy}, and compacted under its watch of {span}");
        let is_written = self.taps.log.lock().habits.writers(&span).count() > 0;
        let wait = if is_written { CHANGE_WAIT } else { OVERTAKE };
        let limit = Instant::now() + job.length.unwrap_or(wait);
        let before = self.read(&span).await.context("no member responded")?;
        let mut after = before.clone();
        while Instant::now() < limit && (job.length.is_some() || after.kvs == before.kvs) {
            sleep(READ_POLL).await;
            after = self.read(&span).await.unwrap_or(after);
        }
        // A watch can still resume at the compacted revision, so go one past the change.
        let revision = after.header.map_or(0, |it| it.revision) + 1;
        self.compact(revision).await?;
        // A member has applied the compaction once it has answered a linearizable read.
        let everywhere = self.members.iter().map(|it| read_at(&it.1, &span));
        join_all(everywhere).await;
        drop(self.record(job, copy, began, text));
        Ok(())
    }

    /// Compacts once the laboratory's own watchers have seen `revision`, and records the call for the cluster's judges.
    async fn compact(&self, revision: i64) -> Result<()> {
        let is_seen = |node| self.recorder.watcher_revision(&observer(node).name) >= revision;
        let limit = Instant::now() + WRITTEN_WAIT;
        let (node, client) = loop {
            let ready = self.members.iter().find(|it| is_seen(it.0));
            match ready.filter(|_| self.truth.revision() >= revision) {
                Some(member) => break member,
                None if Instant::now() < limit => sleep(POLL).await,
                None => bail!("the cluster did not reach revision {revision}"),
            }
        };
        let (call, invoked) = (Call::Compact { revision }, self.recorder.now());
        let answered = perform_in_time(&mut client.clone(), &call).await;
        let outcome = match answered.clone() {
            Ok((header, answer)) => Outcome::Ok { header, answer },
            Err(status) => failure(&status),
        };
        self.recorder.operation(Operation {
            client: format!("compaction.{revision}"),
            workload: Workload::Compaction.name().to_owned(),
            node: *node,
            invoked,
            completed: self.recorder.now(),
            token: None,
            call,
            outcome,
        });
        answered.map(drop).context("cannot compact")
    }

    /// Reads a span from the first member that responds.
    async fn read(&self, span: &Span) -> Option<RangeResponse> {
        for (_, client) in &self.members {
            if let Some(response) = read_at(client, span).await {
                return Some(response);
            }
        }
        None
    }

    /// Returns whether the condition came true in time.
    async fn until(&self, limit: Instant, condition: impl Fn(&Log) -> bool) -> bool {
        loop {
            let is_true = condition(&self.taps.log.lock());
            if is_true || Instant::now() >= limit {
                return is_true;
            }
            sleep(POLL).await;
        }
    }
}

fn is_blunt(kind: StrikeKind) -> bool {
    use StrikeKind::{FreezeCopy, IsolateCopy, KillCopy};
    matches!(kind, FreezeCopy | KillCopy | IsolateCopy)
}

/// The open watches, with their copies.
fn watches(log: &Log) -> impl Iterator<Item = (usize, Span)> {
    let all = log.traffic.transcript.subscriptions.iter();
    let open = all.filter(|it| it.ended.is_none() && !it.responses.is_empty());
    open.map(|it| (it.origin.copy, span_of(it)))
}

async fn read_at(client: &MemberClient, span: &Span) -> Option<RangeResponse> {
    let request = RangeRequest {
        key: span.key.clone(),
        range_end: span.end.clone(),
        // A single key is read whole, because its lease is needed.
        keys_only: !span.end.is_empty(),
        ..RangeRequest::default()
    };
    let mut kv = client.kv.clone();
    let response = tokio::time::timeout(DEADLINE, kv.range(request)).await;
    Some(response.ok()?.ok()?.into_inner())
}

/// Such as "copy 2's Put of jobs/7".
fn describe(call: &Exchange) -> String {
    let keys = Write::of(&call.request).unwrap_or_default().keys;
    let key = keys.first().map(|it| it.escape_ascii().to_string());
    let (copy, method) = (call.origin.copy, call.request.method());
    format!("copy {copy}'s {method} of {}", key.unwrap_or_default())
}

/// Prints a line like those for the cluster's faults.
fn say(at: u64, kind: StrikeKind, text: &str) {
    println!("{:>7}  {}: {text}", seconds(at / 1000), kind.name());
}
