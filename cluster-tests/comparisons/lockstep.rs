//! The runner: sends each step to both Quorate and etcd, and compares the responses.

use super::call::{Answer, Call};
use super::exceptions;
use super::members::{Members, Target};
use super::step::{STREAMS, Step, WatchStep};
use super::watch::log::Log;
use super::watch::pair::{Creation, Pair};
use super::{differ, difference, erase, unimplemented};
use anyhow::{Context, Result};
use lab_runs::cluster::program::Program;
use lab_runs::wait::{Attempt, until};
use quorate_proto::etcdserverpb::{AlarmRequest, HashKvRequest};
use quorate_proto::v3lockpb::LockResponse;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long the reference etcd can take to deliver a write's events.
const EVENT_TIMEOUT: Duration = Duration::from_secs(20);
/// How long etcd can take to remove compacted data. If the store is otherwise empty, etcd's hash covers that data until
/// it is removed, so a comparison of hashes is retried for this long.
const REMOVAL: Duration = Duration::from_secs(5);

/// Both clusters, and the watch streams to them.
#[derive(Debug)]
pub struct Lockstep {
    /// The cluster that is compared with etcd.
    subject: Members,
    reference: Members,
    /// Each pair of watch streams, with the member of the cluster under test that it is connected to.
    streams: Vec<(usize, Pair)>,
    log: Log,
    stores: Stores,
    dir: PathBuf,
}

/// The current state of both stores.
#[derive(Clone, Debug, Default)]
pub struct Stores {
    pub revision: i64,
    pub compacted: i64,
    /// Whether the last compaction removed events at the compacted revision itself, because a key changed twice in it.
    pub compaction_lost: bool,
    /// The active alarms.
    pub alarms: Vec<AlarmRequest>,
    /// The watchers that a compaction has canceled, by stream and ID.
    pub ended_by_compaction: BTreeSet<(usize, i64)>,
}

/// The outcome of a step on which both stores agreed.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// etcd's response. If the other store's response differs, also the known exception that explains it.
    Answered(Box<Answer>, Option<&'static str>),
    Created(Creation),
    /// How many revisions the watchers received and compared.
    Received(usize),
    /// The step was skipped for this reason.
    LeftOut(&'static str),
}

/// Sends the same call to both stores at once. The futures are boxed because they are large: each must be able to hold
/// the state of any of about forty calls.
async fn both(
    call: &Call,
    ours: &mut Target,
    theirs: &mut Target,
) -> (Result<Answer>, Result<Answer>) {
    tokio::join!(
        Box::pin(call.clone().send(ours)),
        Box::pin(call.clone().send(theirs))
    )
}

impl Lockstep {
    /// Starts `nodes` members of `subject` and one of etcd in `dir`, which is deleted first.
    pub async fn start(
        subject: Program,
        nodes: usize,
        dir: &Path,
        timers: &[&str],
    ) -> Result<Self> {
        erase(dir)?;
        let subject = Box::pin(Members::start(
            &subject.into(),
            nodes,
            dir.join("subject"),
            timers,
        ))
        .await?;
        let etcd = Program::Etcd.into();
        let reference = Box::pin(Members::start(&etcd, 1, dir.join("reference"), timers)).await?;
        Self::between(subject, reference, dir).await
    }

    /// Compares two new clusters whose data is in `dir`.
    pub(super) async fn between(subject: Members, reference: Members, dir: &Path) -> Result<Self> {
        let nodes = subject.count();
        let log = Log::open(reference.listener(1)?).await?;
        let mut lockstep = Self {
            subject,
            reference,
            streams: Vec::new(),
            log,
            stores: Stores::default(),
            dir: dir.to_owned(),
        };
        lockstep.stores.revision = 1;
        for stream in 0..STREAMS {
            let member = stream % nodes + 1;
            let pair = lockstep.pair(member)?;
            lockstep.streams.push((member, pair));
        }
        Ok(lockstep)
    }

    fn pair(&self, member: usize) -> Result<Pair> {
        let (ours, theirs) = (self.subject.listener(member)?, self.reference.listener(1)?);
        Ok(Pair::open(ours, theirs))
    }

    pub fn stores(&self) -> &Stores {
        &self.stores
    }

    /// Executes a step on both stores, through `member` if possible. If they differ, the error is a `Difference`.
    pub async fn execute(&mut self, step: &Step, member: usize) -> Result<Outcome> {
        if let Some(why) = exceptions::left_out(step, &self.stores) {
            return Ok(Outcome::LeftOut(why));
        }
        match step {
            Step::Call(call) => self.call(call, member).await,
            Step::Watch { stream, what } => self.watch(*stream, what, member).await,
        }
    }

    async fn call(&mut self, call: &Call, member: usize) -> Result<Outcome> {
        let member = match call {
            Call::MoveLeader(_) => self.subject.leader(),
            _ => member,
        };
        if call.is_local() {
            self.subject.bring_up_to_date(member).await?;
        }
        let mut theirs = self.reference.target(1)?;
        if call.would_wait(&mut theirs.client).await? {
            return Ok(Outcome::LeftOut("it would wait for a lock"));
        }
        if matches!(call, Call::Compact(_)) {
            let now = self.read_log().await?;
            for (member, pair) in &mut self.streams {
                self.subject.bring_up_to_date(*member).await?;
                pair.cancel_unsynced_watchers(&self.log, now).await?;
            }
        }
        let mut ours = self.subject.target(member)?;
        let adopted = match self.subject.program() {
            Program::Quorate => call.adopted_key(&mut theirs.client).await?,
            _ => None,
        };
        let (our_answer, answer) = both(call, &mut ours, &mut theirs).await;
        let (our_answer, mut answer) = (our_answer?, answer?);
        if let Some(rewrite) = adopted.filter(|_| !answer.is_error()) {
            // Quorate rewrites the key on a repeated Lock or Campaign. Send etcd the same put, so that the revisions
            // stay equal.
            let put = theirs.client.kv.put(rewrite).await.context("the rewrite")?;
            if let Answer::Lock(LockResponse {
                header: Some(header),
                ..
            }) = &mut answer
            {
                header.revision = put.into_inner().header.map_or(0, |it| it.revision);
            }
        }
        let mut excuse = None;
        if our_answer != answer {
            excuse = exceptions::excuse(self.subject.program(), call, &our_answer, &answer);
            if self.subject.program() == Program::Other {
                unimplemented(&our_answer)?;
            }
            if excuse.is_none() {
                // Include any process that has exited, because that is the likeliest cause.
                differ!(
                    "{} and etcd differ in {call:?}\n{}{}{}",
                    self.subject.describe(member),
                    difference(&answer, &our_answer),
                    self.subject.ended()?,
                    self.reference.ended()?
                );
            }
        }
        self.subject.note(member, call, &our_answer);
        self.learn(call, &answer).await?;
        Ok(Outcome::Answered(Box::new(answer), excuse))
    }

    /// Updates the state of the stores from a response.
    async fn learn(&mut self, call: &Call, answer: &Answer) -> Result<()> {
        let mut revision = answer.revision().unwrap_or_default();
        // Lock and election calls can write more than their responses show.
        if call.is_lock() {
            (revision, _) = self.reference.target(1)?.client.get("s").await?;
        }
        let stores = &mut self.stores;
        stores.revision = stores.revision.max(revision);
        match (call, answer) {
            (Call::Compact(compact), Answer::Compact(_)) => {
                stores.compacted = compact.revision;
                stores.compaction_lost = self.log.loses_by_compaction(compact.revision);
            }
            (Call::Alarm(alarm), Answer::Alarm(_)) if alarm.action > 0 => {
                let id = |alarm: &AlarmRequest| (alarm.alarm, alarm.member_id);
                stores.alarms.retain(|raised| id(raised) != id(alarm));
                if alarm.action == 1 {
                    stores.alarms.push(*alarm);
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Reads the reference's events up to the current revision, and returns that revision.
    async fn read_log(&mut self) -> Result<i64> {
        let now = self.stores.revision;
        self.log.read_until(now, EVENT_TIMEOUT).await?;
        Ok(now)
    }

    async fn watch(&mut self, stream: usize, what: &WatchStep, member: usize) -> Result<Outcome> {
        let now = self.read_log().await?;
        let (log, compacted) = (&self.log, self.stores.compacted);
        let (to, pair) = self.streams.get_mut(stream).context("no such stream")?;
        self.subject.bring_up_to_date(*to).await?;
        let mut received = 0;
        match what {
            WatchStep::Create(create) => {
                let created = pair.create(create.clone(), now, compacted).await?;
                if let Creation::Compacted(id) = created {
                    self.stores.ended_by_compaction.insert((stream, id));
                }
                return Ok(Outcome::Created(created));
            }
            WatchStep::Cancel(id) => pair.cancel(*id, log, now).await?,
            WatchStep::Progress => {
                if !pair.progress(log, now).await? {
                    return Ok(Outcome::LeftOut(exceptions::PROGRESS));
                }
            }
            WatchStep::Compare => received = pair.sync(log, now).await?,
            WatchStep::Close => {
                received = pair.sync(log, now).await?;
                let new = (member, self.pair(member)?);
                self.streams.splice(stream..=stream, [new]);
                let ended = &mut self.stores.ended_by_compaction;
                ended.retain(|(of, _)| *of != stream);
            }
        }
        Ok(Outcome::Received(received))
    }

    /// Compares the remaining events of every watch stream, and checks that the members of the cluster under test have
    /// the same state. Returns how many revisions the watchers received.
    pub async fn finish(&mut self) -> Result<usize> {
        let received = self.finish_streams().await?;
        self.subject.agree().await?;
        Ok(received)
    }

    pub(super) async fn finish_streams(&mut self) -> Result<usize> {
        let now = self.read_log().await?;
        let mut received = 0;
        for (_, pair) in &mut self.streams {
            received += pair.sync(&self.log, now).await?;
        }
        Ok(received)
    }

    /// One member of the cluster under test, followed by the reference etcd.
    pub fn targets(&self) -> Result<[Target; 2]> {
        Ok([self.subject.target(1)?, self.reference.target(1)?])
    }

    /// Stops both clusters and deletes their data.
    pub fn close(self) -> Result<()> {
        let dir = self.dir.clone();
        drop(self);
        erase(&dir)
    }

    /// Compares the `HashKV` of `member` and of the reference, which covers the bytes and order of every record up to
    /// `revision`. Returns whether that revision could be hashed.
    pub async fn compare_hash(&mut self, revision: i64, member: usize) -> Result<bool> {
        self.subject.bring_up_to_date(member).await?;
        let (mut ours, mut theirs) = (self.subject.target(member)?, self.reference.target(1)?);
        // After a compaction at revision 0, etcd takes 0 literally instead of as "latest", so pass the actual revision.
        let revision = match revision {
            0 => self.stores.revision,
            revision => revision,
        };
        let call = Call::HashKv(HashKvRequest { revision });
        // A store keeps the hash of a revision at which it compacted. But it lacks that hash if the next compaction ran
        // before it was computed. So accept an error for revisions before the latest compaction.
        let may_be_lost = revision < self.stores.compacted;
        let who = self.subject.describe(member);
        let what = format!("{who} to hash revision {revision} as etcd does");
        let equal = until(what, REMOVAL, async || {
            match both(&call, &mut ours, &mut theirs).await {
                (Ok(ours), Ok(theirs)) if ours == theirs => Attempt::Ready(!ours.is_error()),
                (Ok(ours), Ok(_)) if may_be_lost && ours.is_error() => Attempt::Ready(false),
                (Ok(ours), Ok(theirs)) => Attempt::NotYet(difference(&theirs, &ours)),
                failed => Attempt::NotYet(format!("{failed:?}")),
            }
        });
        equal.await
    }
}
