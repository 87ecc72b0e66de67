//! The runner: tells Quorate and etcd the same, step by step, and compares what they say.

use super::call::{Answer, Call};
use super::exceptions;
use super::members::{Members, Target};
use super::step::{STREAMS, Step, WatchStep};
use super::watch::log::Log;
use super::watch::pair::{Creation, Pair};
use super::{differ, difference, erase, unimplemented};
use crate::cluster::program::Program;
use crate::wait::{Look, until};
use anyhow::{Context, Result};
use quorate_proto::etcdserverpb::{AlarmRequest, HashKvRequest};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long the reference may need to tell of a write.
const PATIENCE: Duration = Duration::from_secs(20);
/// Within this etcd has removed what it compacted: until then its hash of a store in which no key
/// is left covers what is about to go.
const REMOVAL: Duration = Duration::from_secs(5);

/// Both clusters, and the watch streams to them.
#[derive(Debug)]
pub struct Lockstep {
    /// What is compared with etcd.
    subject: Members,
    reference: Members,
    /// Each with the member of the subject that it goes to.
    streams: Vec<(usize, Pair)>,
    log: Log,
    stores: Stores,
    dir: PathBuf,
}

/// Where both stores are.
#[derive(Clone, Debug, Default)]
pub struct Stores {
    pub revision: i64,
    pub compacted: i64,
    /// Whether the last compaction left less of its own revision than that had.
    pub compaction_lost: bool,
    /// Those that are raised.
    pub alarms: Vec<AlarmRequest>,
    /// Watchers, by stream and id.
    pub ended_by_compaction: BTreeSet<(usize, i64)>,
}

/// What became of a step in which both agreed.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// The reference's answer, and why the subject's is another one, if it is.
    Answered(Box<Answer>, Option<&'static str>),
    Created(Creation),
    /// Revisions that watchers heard of, compared.
    Heard(usize),
    /// Not carried out, and why.
    LeftOut(&'static str),
}

/// Sends both the same call at once. On the heap: a call is any of forty, and as large as the largest.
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
    /// Starts `nodes` members of `subject` and one of etcd, in `dir`, of which nothing stays.
    ///
    /// # Errors
    /// They do not come up.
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

    /// Of two new clusters, whose data is in `dir`.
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

    /// Carries a step out on both, by this `member` if it can, and compares.
    ///
    /// # Errors
    /// A [`Difference`](super::Difference), or trouble.
    pub async fn carry_out(&mut self, step: &Step, member: usize) -> Result<Outcome> {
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
        if call.would_wait(&mut theirs.door).await? {
            return Ok(Outcome::LeftOut("it would wait for a lock"));
        }
        if matches!(call, Call::Compact(_)) {
            let now = self.read_log().await?;
            for (member, pair) in &mut self.streams {
                self.subject.bring_up_to_date(*member).await?;
                pair.cancel_readers_of_the_past(&self.log, now).await?;
            }
        }
        let mut ours = self.subject.target(member)?;
        let (our_answer, answer) = both(call, &mut ours, &mut theirs).await;
        let (our_answer, answer) = (our_answer?, answer?);
        let mut excuse = None;
        if our_answer != answer {
            excuse = exceptions::excuse(self.subject.program(), call, &our_answer, &answer);
            if self.subject.program() == Program::Other {
                unimplemented(&our_answer)?;
            }
            if excuse.is_none() {
                // A process that has ended is what to look at first.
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

    /// Notes where the stores are.
    async fn learn(&mut self, call: &Call, answer: &Answer) -> Result<()> {
        let mut revision = answer.revision().unwrap_or_default();
        // What these write is more than what their answers tell.
        if call.is_lock() {
            (revision, _) = self.reference.target(1)?.door.get("s").await?;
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

    /// Reads it until now.
    async fn read_log(&mut self) -> Result<i64> {
        let now = self.stores.revision;
        self.log.read_until(now, PATIENCE).await?;
        Ok(now)
    }

    async fn watch(&mut self, stream: usize, what: &WatchStep, member: usize) -> Result<Outcome> {
        let now = self.read_log().await?;
        let (log, compacted) = (&self.log, self.stores.compacted);
        let (to, pair) = self.streams.get_mut(stream).context("no such stream")?;
        self.subject.bring_up_to_date(*to).await?;
        let mut heard = 0;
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
            WatchStep::Compare => heard = pair.sync(log, now).await?,
            WatchStep::Close => {
                heard = pair.sync(log, now).await?;
                let new = (member, self.pair(member)?);
                self.streams.splice(stream..=stream, [new]);
                let ended = &mut self.stores.ended_by_compaction;
                ended.retain(|(of, _)| *of != stream);
            }
        }
        Ok(Outcome::Heard(heard))
    }

    /// Compares every stream to its end, and the members of the subject with each other; how many
    /// revisions were heard.
    ///
    /// # Errors
    /// A difference.
    pub async fn finish(&mut self) -> Result<usize> {
        let heard = self.finish_streams().await?;
        self.subject.agree().await?;
        Ok(heard)
    }

    pub(super) async fn finish_streams(&mut self) -> Result<usize> {
        let now = self.read_log().await?;
        let mut heard = 0;
        for (_, pair) in &mut self.streams {
            heard += pair.sync(&self.log, now).await?;
        }
        Ok(heard)
    }

    /// A member of the subject, and the reference.
    ///
    /// # Errors
    /// There is none.
    pub fn targets(&self) -> Result<[Target; 2]> {
        Ok([self.subject.target(1)?, self.reference.target(1)?])
    }

    /// Ends both; the data goes.
    ///
    /// # Errors
    /// It cannot be erased.
    pub fn close(self) -> Result<()> {
        let dir = self.dir.clone();
        drop(self);
        erase(&dir)
    }

    /// Compares `HashKV` of `member` and of the reference: every record of the history until a
    /// revision, its bytes and its order. Whether there was such a revision.
    ///
    /// # Errors
    /// A hash, or a refusal, differs.
    pub async fn compare_hash(&mut self, revision: i64, member: usize) -> Result<bool> {
        self.subject.bring_up_to_date(member).await?;
        let (mut ours, mut theirs) = (self.subject.target(member)?, self.reference.target(1)?);
        // After a compaction to 0 etcd takes 0 for that revision, not for the latest.
        let revision = match revision {
            0 => self.stores.revision,
            revision => revision,
        };
        let call = Call::HashKv(HashKvRequest { revision });
        // The hash of a revision that was compacted is kept, unless another compaction came before it was made.
        let may_be_lost = revision < self.stores.compacted;
        let who = self.subject.describe(member);
        let what = format!("{who} to hash revision {revision} as etcd does");
        let equal = until(what, REMOVAL, async || {
            match both(&call, &mut ours, &mut theirs).await {
                (Ok(ours), Ok(theirs)) if ours == theirs => Look::Ready(!ours.is_error()),
                (Ok(ours), Ok(_)) if may_be_lost && ours.is_error() => Look::Ready(false),
                (Ok(ours), Ok(theirs)) => Look::NotYet(difference(&theirs, &ours)),
                failed => Look::NotYet(format!("{failed:?}")),
            }
        });
        equal.await
    }
}
