//! Reads the archive.

use super::workspace::Workspace;
use crate::start::Start;
use anyhow::{Context, ensure};
use quorate_archive::notices::Notices;
use quorate_archive::requests::Reason;
use quorate_archive::revisions::Restorer;
use quorate_archive::{ArchiveLine, Bucket, Goal, Keys, Point};
use quorate_base::config::ArchiveSettings;
use quorate_base::env::Env;
use quorate_base::env::network::BoxFuture;
use quorate_base::types::{HexId, Revision};
use quorate_directory::from_archive::{self, Reached};
use quorate_directory::staging::Filled;
use quorate_directory::start::{Peer, Record, Tip};
use quorate_raft::{members_of, voters_of};
use quorate_store::state_machine::{StateMachine, StateOptions};
use quorate_store::storage::BackgroundWork;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

/// A member doesn't poll the other members while it lists the timelines, so a stalled bucket must not block it for
/// long.
const LIST_TIMEOUT: Duration = Duration::from_secs(20);
/// A member whose cluster is running must be able to join it while the bucket is down.
const NOTICES_TIMEOUT: Duration = Duration::from_secs(2);
/// A leader gets this many upload intervals to answer a request for a base, but at least `PROBE_MIN` and at most
/// `PROBE_MAX`.
///
/// A leader polls for requests every ten intervals, and at least every ten seconds (`src/node/archive/archiver.rs`).
const PROBE_INTERVALS: u32 = 15;
const PROBE_MIN: Duration = Duration::from_secs(3);
const PROBE_MAX: Duration = Duration::from_secs(15);
const PROBE_PAUSE: Duration = Duration::from_secs(1);

/// The archive's newest state, in the staging directory.
pub(super) struct Rebuilt {
    pub tip: Tip,
    pub state: PathBuf,
    pub filled: Filled<Reached>,
}

pub(in crate::start) struct Source<'a> {
    pub start: &'a Start<'a>,
    pub archive: &'a ArchiveSettings,
}

impl Source<'_> {
    fn open(&self) -> anyhow::Result<Bucket> {
        let archive = self.archive;
        Bucket::open(&archive.url, archive.uses_machine_role, self.start.env)
    }

    /// Reads the key file each time, so that a member notices when the operator adds an older key to it.
    fn with_keys(&self, bucket: Bucket) -> anyhow::Result<Bucket> {
        if let Some(file) = &self.start.config.archive_key_file {
            bucket.set_keys(Keys::from_file(file, self.start.env)?);
        }
        Ok(bucket)
    }

    pub(super) async fn has_timelines(&self) -> anyhow::Result<bool> {
        let bucket = self.open()?;
        let listed = timeout(LIST_TIMEOUT, Box::pin(bucket.lines())).await;
        let listed = listed
            .ok()
            .context("cannot read the archive: no response")?;
        Ok(!listed.context("cannot read the archive")?.is_empty())
    }

    /// The archive's notices, if the bucket answers at once.
    pub(in crate::start) async fn notices_if_quick(&self) -> Option<Notices> {
        let read = async { self.open().ok()?.notices().await.ok() };
        let read = timeout(NOTICES_TIMEOUT, Box::pin(read)).await;
        read.ok().flatten()
    }

    /// Fails unless exactly one timeline is the newest.
    pub(super) async fn tip(&self) -> anyhow::Result<(ArchiveLine, Tip)> {
        let bucket = self.with_keys(self.open()?.patient())?;
        let line = Box::pin(from_archive::choose_line(&bucket, None, Goal::Newest)).await?;
        let span = Box::pin(bucket.span(line)).await;
        let span = span.context("cannot read the archive")?;
        let span = span.with_context(|| format!("timeline {line} has no base"))?;
        let tip = Tip {
            timeline: line.to_string(),
            end: span.to.index,
        };
        Ok((line, tip))
    }

    /// Tests whether a cluster still writes to the archive, by requesting a new base. Even an idle cluster uploads one.
    ///
    /// Waits until the archive changes or a leader has had time to answer. Returns the tip from before the request.
    pub(super) async fn probe(&self) -> anyhow::Result<Tip> {
        let (line, tip) = self.tip().await?;
        let bucket = self.open()?.patient();
        let random = self.start.env.randomness.next_u64();
        let timeline = Box::pin(bucket.timeline(line)).await;
        let timeline = timeline.context("cannot read the archive")?;
        let timeline = timeline.with_context(|| format!("timeline {line} has disappeared"))?;
        let request = Box::pin(bucket.request_base(&timeline, Reason::OtherTimeline, random)).await;
        request.context("cannot write to the archive")?;
        let limit = (self.archive.interval * PROBE_INTERVALS).clamp(PROBE_MIN, PROBE_MAX);
        let until = Instant::now() + limit;
        while Instant::now() < until {
            sleep(PROBE_PAUSE).await;
            // The caller reads the tip again, and reports any error.
            if self.tip().await.is_ok_and(|(_, now)| now != tip) {
                break;
            }
        }
        Ok(tip)
    }

    /// Chooses the first revision of a cluster that is restored to `point`, and reserves it in the bucket. Returns the
    /// revision bump: that first revision minus `point.revision`.
    pub(super) async fn reserve(&self, point: Point) -> anyhow::Result<Revision> {
        let bucket = self.open()?.patient();
        let used = Box::pin(bucket.used_revisions()).await;
        let used = used.context("cannot read the archive")?;
        let (restorer, now_ms) = (Restorer::Automatic, self.start.env.clock.unix_ms());
        let first = used.continue_at(point.revision, restorer, now_ms);
        let reserved = Box::pin(bucket.reserve(first, restorer)).await;
        reserved.context("cannot write to the archive")?;
        Ok(first.saturating_sub(point.revision))
    }

    pub(super) async fn rebuild(
        &self,
        line: ArchiveLine,
        tip: Tip,
        workspace: &mut Workspace,
    ) -> anyhow::Result<(Rebuilt, Record)> {
        let bucket = self.with_keys(self.open()?.patient())?;
        let state = workspace.begin().await?;
        let (lock, env) = (workspace.lock()?, self.start.env.clone());
        let stage = self.start.progress.clone();
        let report = move |progress: from_archive::Progress| {
            stage.set_stage(&format!(
                "restoring timeline {line} from the archive: {progress}"
            ));
        };
        let work = async move {
            let _lock = lock;
            let filled = from_archive::fill(&bucket, line, Goal::Newest, &state, &env, &report);
            let filled = Box::pin(filled).await?;
            let notices = Box::pin(bucket.notices()).await;
            let record = Record {
                notices: notices.context("cannot read the archive")?,
                cluster: filled.what.cluster,
                tip: Some(tip.clone()),
                ..membership(&state, &env)?
            };
            Ok((Rebuilt { tip, state, filled }, record))
        };
        self.on_own_thread(Box::pin(work)).await
    }

    /// Runs a rebuild on a separate thread, because it blocks on the disk between its requests. On the current thread,
    /// it would stall the peer port, the health checks and shutdown. Dropping the returned future cancels the work.
    async fn on_own_thread<T: Send + 'static>(
        &self,
        work: BoxFuture<'static, anyhow::Result<T>>,
    ) -> anyhow::Result<T> {
        let threads = &self.start.env.threads;
        if threads.is_inline() {
            return work.await;
        }
        let (mut sender, receiver) = oneshot::channel();
        let (running, ended) = mpsc::channel::<()>();
        let work = async move {
            let _running = running;
            let result = tokio::select! {
                result = work => result,
                () = sender.closed() => return,
            };
            // The member may have been stopped meanwhile.
            sender.send(result).ok();
        };
        threads.runtime("restore", Box::pin(work))?;
        // A stopping member waits briefly for its worker. Block the worker until the rebuild ends, so that the member
        // also waits for the rebuild to close its files.
        self.start
            .worker
            .post(move || ended.recv().unwrap_or_default());
        receiver.await.context("the restore thread has exited")?
    }
}

/// The members of a rebuilt state. Blocking.
fn membership(state: &Path, env: &Env) -> anyhow::Result<Record> {
    let mut options = StateOptions::default();
    if env.threads.is_inline() {
        options.engine.background = BackgroundWork::Awaited;
    }
    let machine = StateMachine::open(state, &options)?;
    let voter_ids = voters_of(&machine)?;
    let (mut voters, mut learners, mut replicas) = (Vec::new(), Vec::new(), Vec::new());
    let roster = machine.store().members();
    let mut ids = roster.removed().clone();
    for (id, member) in members_of(&machine)? {
        ids.insert(id);
        // Only founders have a name in Raft's membership, and a member that has never started has none at all.
        let name = roster
            .attributes(id)
            .map_or(member.name, |it| it.name.clone());
        let peer = Peer {
            name: if name.is_empty() {
                HexId(id).to_string()
            } else {
                name
            },
            urls: member.peer_urls,
        };
        replicas.extend(member.is_replica.then(|| peer.clone()));
        // A member that is added as a voter becomes a Raft voter only after it has caught up. The archive may lack the
        // entry that promoted it, so count it as a voter already.
        match member.votes || voter_ids.contains(&id) {
            true => voters.push(peer),
            false => learners.push(peer),
        }
    }
    ensure!(!voters.is_empty(), "the archive names no voters");
    voters.sort_by(|one, other| one.urls.cmp(&other.urls));
    Ok(Record {
        voters,
        learners,
        replicas,
        ids,
        ..Record::default()
    })
}
