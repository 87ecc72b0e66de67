//! A member's lifecycle, in order: open the directory and the state, check that it can vote, start
//! consensus, run until stopped, and close.

use super::candidate::{self, Candidate};
use super::chores::{Chores, CommitNotes};
use super::damage::{self, Damaged, Journal};
use super::dir_watch::DirWatch;
use super::end::{End, Ended};
use super::newer_data::{ArchiveCheck, Files, Lookout};
use super::peer_port::PeerPort;
use super::peers::{Listening, Peers};
use super::progress::Progress;
use super::recovery::Recovery;
use super::repair::Repair;
use super::scrub::Scrubber;
use super::startup::Startup;
use super::state::{State, state_dir};
use super::{
    archive_repair, evacuation, file_system, force_new_cluster, initial_check, new_address,
};
use crate::availability::Relayed;
use crate::compactor::Compactor;
use crate::disk_budget::DiskBudget;
use crate::membership::{Admission, PeerCalls, Reconfigurer, Rules};
use crate::replica::MemberIdentity;
use anyhow::Context;
use quorate_base::config::Config;
use quorate_base::env::tasks::TaskSet;
use quorate_base::env::{Env, Worker, allocator};
use quorate_base::layout::Layout;
use quorate_base::memory::{Budget, Memory};
use quorate_base::types::{HexId, Position};
use quorate_directory::data_dir::DataDir;
use quorate_directory::start::{Needed, StartMode};
use quorate_directory::upgrade_notes::UpgradeNotes;
use quorate_directory::{NewCluster, commit_mark, own_history};
use quorate_raft::log::{LogOptions, SegmentedLog, Vote};
use quorate_raft::{
    Applier, Consensus, FatalError, Handlers, Links, Locator, Parts, PeerService, SelfIdentity,
    Snapshots, Timers, Workers, last_membership, members_of, probe, supported_level,
};
use quorate_store::state_machine::StateMachine;
use quorate_store::storage::{Ballast, Failure};
use quorate_store::watch::Hub;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::error::Elapsed;
use tokio::time::{Instant, sleep, timeout};

/// The timeout of each of the two closing steps: stopping with a flush, and releasing the directory. Anything not
/// flushed by then is replayed from the log. Together with the clients' grace period (`api`), this must be less than
/// the process's shutdown deadline (`server`). The archive's last uploads have their own limit.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(8);
/// The archive limits its last uploads itself. This limit applies if its thread hangs.
const LAST_CALL_TIMEOUT: Duration = Duration::from_secs(11);
/// How long a stopping member looks for lost files, so that a hung disk doesn't hold it up.
const LAST_CHECK_TIMEOUT: Duration = Duration::from_secs(2);
const STALL_BEFORE_REPAIR_MAX: Duration = Duration::from_secs(300);
/// How often a waiting `--force-new-cluster` checks whether the other members have returned.
const FORCE_RETRY: Duration = Duration::from_secs(1);
const DISK_HANGS: &str = "timed out while closing: the disk is not responding";
const STATE_IN_USE: &str =
    "timed out closing the state: it is still in use, or the disk is not responding";

/// The parts from which [`crate::Node`] is built once consensus is running.
pub struct Running {
    pub identity: MemberIdentity,
    pub consensus: Consensus,
    pub links: Links,
    /// Separate connections for the members' reports.
    pub report_links: Links,
    pub hub: Arc<Hub>,
    pub memory: Arc<Memory>,
    /// The peer port, for calls that the node answers.
    pub peers: PeerService,
    pub compactor: Compactor,
    pub reconfigurer: Reconfigurer,
    pub snapshots: Snapshots,
    /// Becomes true when consensus has stopped. The API must then drop everything that it got from this struct. Until
    /// the state is no longer in use, the data directory stays locked and [`run`] doesn't return.
    pub over: watch::Receiver<bool>,
    /// Becomes true after the last entry is applied, if the archive should upload the rest. The log and the state stay
    /// open until all subscribers have dropped their receivers.
    pub(crate) last_call: watch::Sender<bool>,
    pub(crate) chores: Chores,
    pub(crate) archive_check: ArchiveCheck,
    pub(crate) relayed: watch::Sender<Relayed>,
    pub(crate) upgrade_notes: Arc<UpgradeNotes>,
}

/// How the task that runs consensus reaches the rest of the member.
pub struct Wiring {
    pub port: PeerPort,
    /// Gets a member that needs confirmation before its first vote. It is dropped for any other.
    pub candidate: oneshot::Sender<Candidate>,
    pub running: oneshot::Sender<Running>,
}

/// Runs consensus on the current runtime until it is halted or a fatal error occurs.
pub async fn run(
    config: Config,
    env: Env,
    startup: Startup,
    wiring: Wiring,
) -> anyhow::Result<Ended> {
    let (disk, data_dir) = (env.disk.clone(), config.data_dir.clone());
    let ended = Box::pin(run_member(config, env, startup, wiring)).await;
    if ended.as_ref().is_err_and(damage::is_full_disk) {
        DiskBudget::new(disk, &data_dir).prepare_start_after_full_disk(&data_dir);
    }
    ended
}

async fn run_member(
    config: Config,
    mut env: Env,
    startup: Startup,
    wiring: Wiring,
) -> anyhow::Result<Ended> {
    startup.progress.set_stage("opening the data directory");
    let (mut data_dir, peers) = open_directory(&config, &env, &startup.mode)?;
    let journal = Journal::new(&env, &data_dir);
    journal.mend_small_files(&data_dir, &peers.pins);
    if data_dir.identity.damage.is_some() {
        let repair = Repair {
            config: &config,
            env: &env,
            data_dir,
            peers: &peers,
            startup: &startup,
            journal: &journal,
            progress: &startup.progress,
        };
        return Box::pin(repair.run(wiring.port)).await;
    }
    respect_quota(&mut env, &data_dir);
    let recovery = Recovery {
        journal,
        env: env.clone(),
        progress: startup.progress.clone(),
        stop: startup.stop.clone(),
    };
    let member = match OpenMember::open(config, env, startup, &mut data_dir, peers) {
        Ok(member) => member,
        Err(error) => return recovery.after(error, &mut data_dir).await,
    };
    let (log, closer) = (member.log.clone(), member.closer.clone());
    let (in_use, over) = (watch::Sender::default(), watch::Sender::new(false));
    let outcome = member
        .run_consensus(&mut data_dir, wiring, in_use.clone(), &over)
        .await;
    // However the member ended, release the directory only after the log's threads have stopped writing and the state
    // is closed. The state closes when its last user drops it: a reader, a hash, a copy or a compaction.
    over.send_replace(true);
    if outcome
        .as_ref()
        .is_err_and(|it| damage::behind(it).is_some_and(Failure::is_damage))
    {
        // Wait longer for the log before a repair, because a failing disk often stalls too. Exiting wouldn't end the
        // stall, and there may be no supervisor to restart this process.
        let log = log.clone();
        timeout(STALL_BEFORE_REPAIR_MAX, closer.run(move || log.close()))
            .await
            .ok();
    }
    let close_log = timeout(CLOSE_TIMEOUT, closer.run(move || log.close()));
    let released = timeout(CLOSE_TIMEOUT, in_use.closed());
    let (closed, released) = tokio::join!(close_log, released);
    let outcome = match (outcome, &closed) {
        (Err(error), Ok(_)) => recovery.after(error, &mut data_dir).await,
        (outcome, _) => outcome,
    };
    drop(data_dir);
    match outcome? {
        // The state is still in use, so only a new process can open it.
        Ended::StartAgain(why) if released.is_err() => {
            anyhow::bail!("this member must start again: {why}")
        }
        Ended::Stopped => {}
        ended => return Ok(ended),
    }
    closed
        .context(DISK_HANGS)??
        .context("cannot close the Raft log")?;
    released.context(STATE_IN_USE)?;
    Ok(Ended::Stopped)
}

fn respect_quota(env: &mut Env, data_dir: &DataDir) {
    if let Some(disk) = quorate_base::env::disk_quota::respecting(&env.disk, &data_dir.member_dir) {
        let free = disk.free_bytes(&data_dir.member_dir).ok();
        tracing::warn!(
            free,
            "a quota of the file system limits this member's disk space"
        );
        Ballast::new(disk.clone(), &data_dir.member_dir).release_if_full();
        env.disk = disk;
    }
}

fn open_directory(
    config: &Config,
    env: &Env,
    start_mode: &StartMode,
) -> anyhow::Result<(DataDir, Peers)> {
    Ballast::new(env.disk.clone(), &config.data_dir.join(Layout::Member)).release_if_full();
    let (cluster, node) = start_mode.identity();
    let data_dir = DataDir::open(
        &config.data_dir,
        env.disk.clone(),
        env.randomness.as_ref(),
        cluster,
        node,
    )?;
    if !data_dir.identity.bootstrapped {
        file_system::check(env.disk.as_ref(), &data_dir.member_dir)?;
    }
    let me = SelfIdentity {
        cluster,
        node,
        incarnation: data_dir.identity.incarnation,
    };
    let peers = Peers::open(
        config,
        env,
        &data_dir,
        me,
        start_mode.members().into_keys().collect(),
    )?;
    (peers.pins).set_may_found(start_mode.needed() == Some(Needed::Majority));
    Ok((data_dir, peers))
}

/// Saves a vote for no member, which is lower than any real vote.
async fn save_first_vote(log: &SegmentedLog) -> std::io::Result<()> {
    let (durable, waiting) = oneshot::channel();
    let lowest = Vote {
        term: 0,
        node: 0,
        committed: false,
    };
    let done = Box::new(move |result| {
        // The start may have been canceled.
        durable.send(result).ok();
    });
    log.save_vote(lowest, done)?;
    let writer_is_gone = |_| std::io::Error::other("the log writer has stopped");
    waiting.await.map_err(writer_is_gone)?
}

/// A member whose data directory and log are open.
struct OpenMember {
    config: Config,
    env: Env,
    startup: Startup,
    me: SelfIdentity,
    peers: Peers,
    memory: Arc<Memory>,
    log: SegmentedLog,
    closer: Worker,
    progress: Progress,
    last_call: watch::Sender<bool>,
}

impl OpenMember {
    fn open(
        config: Config,
        env: Env,
        startup: Startup,
        data_dir: &mut DataDir,
        peers: Peers,
    ) -> anyhow::Result<Self> {
        let me = peers.pins.me();
        let closer = env.threads.worker("close")?;
        let log_dir = data_dir.member_dir.join(Layout::Log);
        let budget = Budget::of(&config, &env);
        if let Some(bytes) = budget.limit {
            tracing::info!(bytes, "sizing caches and queues for the memory limit");
            allocator::keep_within(bytes)?;
        }
        let mut log_options = LogOptions::default();
        log_options.cache_bytes = budget.buffer(log_options.cache_bytes);
        let log = SegmentedLog::open(&log_dir, &env.disk, &env.threads, log_options)
            .context("cannot open the Raft log")?;
        data_dir.reassign(me.cluster, me.node, !log.is_pristine())?;
        if log.is_pristine() && data_dir.identity.bootstrapped {
            // Without this mark, the new, empty log would be mistaken for a complete one.
            data_dir.mark_lost("the Raft log is missing")?;
        }
        if let Err(error) = log.start_sealing() {
            tracing::warn!(%error, "cannot create the seal, so damage at the log's end will look like a torn write");
        }
        Ok(Self {
            config,
            env,
            progress: startup.progress.clone(),
            startup,
            me,
            peers,
            memory: Memory::new(budget),
            log,
            closer,
            last_call: watch::Sender::new(false),
        })
    }

    /// Starts consensus, runs it to its end, and stops it. The log stays open.
    async fn run_consensus(
        self,
        data_dir: &mut DataDir,
        wiring: Wiring,
        in_use: watch::Sender<()>,
        over: &watch::Sender<bool>,
    ) -> anyhow::Result<Ended> {
        let (halt, halted) = mpsc::channel(1);
        let (state, port) = self.open_state(data_dir, wiring.port, in_use, halt.clone())?;
        let (peers, locator, mut tasks) = (port.service, port.locator, port.tasks);
        let checked = Box::pin(self.check_can_vote(data_dir, &state, &locator, wiring.candidate));
        let mut stop = self.startup.halt.clone();
        let (must_force, lookout) = tokio::select! {
            checked = checked => checked?,
            _ = stop.wait_for(|stop| *stop) => return Ok(Ended::Stopped),
        };
        if must_force {
            let (config, log, keeps) = (&self.config, &self.log, self.startup.keeps_revisions);
            force_new_cluster::apply(config, &self.env, keeps, data_dir, log, &state.machine)
                .await?;
        }
        // Start keeping a second copy of the vote only now, because repairs trust that copy. Before the checks above,
        // the vote could be a guess by a repair that accepted data loss.
        self.log.start_copying_vote();

        self.progress.set_stage("replaying the log");
        let hub = Arc::new(Hub::within(&self.memory));
        let snapshots = state.snapshots.clone();
        let mark = data_dir.member_dir.join(Layout::Committed);
        // With a damaged state, ignore the commit mark, so that the log is replayed only after startup. Only then can
        // the member pause at an entry that it can't apply, and keep running.
        let committed = commit_mark::read(self.env.disk.as_ref(), &mark)
            .filter(|_| must_force || !self.progress.lacks_copy());
        let consensus = self.start_consensus(state, committed, hub.clone()).await?;
        let commit_notes = self.commit_notes(data_dir, &consensus);
        self.mark_bootstrapped(data_dir, &consensus).await?;
        let upgrade_notes = self.upgrade_notes(data_dir);
        let (reconfigurer, admission) = self.attach(&consensus, &peers, &upgrade_notes);
        let scrubber = self.scrubber(data_dir, &consensus, &snapshots, &peers, halt)?;
        let compactor = self.start_tasks(&mut tasks, &consensus, &reconfigurer, &snapshots)?;
        let report_links = self.peers.links.separate();
        tasks.spawn(probe(consensus.clone(), report_links.clone(), locator));
        let watch = self.watch_directory(data_dir, &consensus);
        let (lost, losses) = mpsc::channel(1);
        let member = Running {
            chores: Chores {
                scrubber,
                commit_notes,
                admission,
                directory: watch.clone(),
                lost,
            },
            identity: MemberIdentity {
                cluster_id: self.me.cluster,
                member_id: self.me.node,
                name: self.config.name.clone(),
            },
            consensus: consensus.clone(),
            links: self.peers.links.clone(),
            report_links,
            hub: hub.clone(),
            memory: self.memory.clone(),
            upgrade_notes,
            peers,
            compactor,
            reconfigurer,
            snapshots,
            over: over.subscribe(),
            last_call: self.last_call.clone(),
            archive_check: lookout.archive.clone(),
            relayed: self.progress.relayed.clone(),
        };
        // Sending fails if the start was canceled meanwhile. That can be ignored, because `stop` reports it too.
        wiring.running.send(member).ok();

        let superseded = Box::pin(lookout.until_superseded(&consensus, &self.progress));
        let links = &self.peers.links;
        let end = End::wait(&consensus, links, halted, stop, losses, superseded).await;
        end.prepare(&self.config, data_dir, &consensus, links).await;
        hub.close();
        let closed = self.close(tasks, &consensus, end.uploads_rest()).await;
        over.send_replace(true);
        self.evacuate(watch, data_dir, &end, &closed).await?;
        end.outcome(closed)
    }

    fn commit_notes(&self, data_dir: &DataDir, consensus: &Consensus) -> CommitNotes {
        CommitNotes {
            consensus: consensus.clone(),
            disk: self.env.disk.clone(),
            member_dir: data_dir.member_dir.clone(),
            worker: self.closer.clone(),
            marked: consensus.store().load().applied(),
            written: None,
            writing: Weak::new(),
        }
    }

    fn upgrade_notes(&self, data_dir: &DataDir) -> Arc<UpgradeNotes> {
        Arc::new(UpgradeNotes::open(
            &data_dir.member_dir,
            data_dir.identity.founded_at_level == Some(supported_level()),
            self.startup.upgraded_ms,
            &self.env,
            self.closer.clone(),
        ))
    }

    fn watch_directory(&self, data_dir: &DataDir, consensus: &Consensus) -> Option<DirWatch> {
        let (disk, dir) = (self.env.disk.clone(), data_dir.member_dir.clone());
        DirWatch::new(disk, dir, consensus.clone(), self.peers.pins.clone())
    }

    async fn evacuate(
        &self,
        watch: Option<DirWatch>,
        data_dir: &DataDir,
        end: &End,
        closed: &anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let Some(watch) = watch.filter(|_| end.keeps_directory()) else {
            return Ok(());
        };
        let patience = match (end, closed) {
            // Exiting would lose the data, however slow the disk is.
            (End::Lost(_), _) => Duration::MAX,
            (_, Err(error)) if error.is::<Elapsed>() => return Ok(()),
            _ => LAST_CHECK_TIMEOUT,
        };
        evacuation::run(watch, data_dir.clone(), &self.closer, patience).await
    }

    fn scrubber(
        &self,
        data_dir: &DataDir,
        consensus: &Consensus,
        snapshots: &Snapshots,
        service: &PeerService,
        halt: mpsc::Sender<FatalError>,
    ) -> anyhow::Result<Scrubber> {
        let scrubber = Scrubber {
            consensus: consensus.clone(),
            snapshots: snapshots.clone(),
            data_dir: data_dir.clone(),
            disk: self.env.disk.clone(),
            pins: self.peers.pins.clone(),
            links: self.peers.links.clone(),
            journal: Journal::new(&self.env, data_dir),
            status: service.donor().status.clone(),
            progress: self.progress.clone(),
            archive: archive_repair::source(&self.config, &self.startup),
            worker: self.env.threads.worker("scrub")?,
            halt,
        };
        scrubber.recall_divergence();
        Ok(scrubber)
    }

    /// Opens the state, and then the peer port, which sends fatal errors to `halt`.
    fn open_state(
        &self,
        data_dir: &DataDir,
        peer_port: PeerPort,
        in_use: watch::Sender<()>,
        halt: mpsc::Sender<FatalError>,
    ) -> anyhow::Result<(State, Listening)> {
        let (env, journal) = (&self.env, Journal::new(&self.env, data_dir));
        let dir = state_dir(env, data_dir, self.memory.budget(), in_use);
        let state = State::open(env, &data_dir.member_dir, dir, &self.log, &journal)?;
        let account = own_history::of_open(
            env.disk.as_ref(),
            &data_dir.member_dir,
            &self.log,
            &state.machine,
        );
        self.peers.pins.set_account(account);
        let end = self.log.state().last.or(self.log.state().purged);
        let port =
            (self.peers).listen(&self.config, env, peer_port, &state.snapshots, end, halt)?;
        journal.publish(&port.service.donor().status);
        Ok((state, port))
    }

    /// Checks that the log is complete, that no other directory has this member's ID, and, if the flags ask for it,
    /// that the data matches the other members'. Waits if the data was superseded. Returns whether
    /// `--force-new-cluster` must be applied, and the lookout for answers that come later.
    async fn check_can_vote(
        &self,
        data_dir: &mut DataDir,
        state: &State,
        locator: &Locator,
        to_loop: oneshot::Sender<Candidate>,
    ) -> anyhow::Result<(bool, Lookout)> {
        let membership =
            last_membership(&self.log, &state.machine).context("cannot read the membership")?;
        let files = Files {
            data_dir,
            log: &self.log,
            machine: &state.machine,
            membership: &membership,
            pins: &self.peers.pins,
        };
        let mut lookout =
            Lookout::start(&self.config, &self.env, &self.startup.bucket_env, &files)?;
        lookout
            .wait_while_superseded(&self.config, &self.progress)
            .await;
        let unannounced = new_address::locate(&self.config, data_dir, locator, &membership).await?;
        let others = force_new_cluster::Others {
            membership: &membership,
            machine: Some(&state.machine),
            links: &self.peers.links,
            pins: &self.peers.pins,
            pods: self.startup.pods.as_ref(),
        };
        let mut must_force =
            force_new_cluster::is_due(&self.config, data_dir, &others, &self.progress).await?;
        while must_force && let Some(objection) = lookout.objection_to_forcing(&self.config).await {
            self.progress.set_stage(&objection);
            sleep(FORCE_RETRY).await;
            // Use a throwaway `Progress`, so that the real one keeps showing the objection.
            let unseen = Progress::default();
            must_force =
                force_new_cluster::is_due(&self.config, data_dir, &others, &unseen).await?;
        }
        match unannounced {
            Some(_) if must_force => new_address::record_token(&self.config, data_dir),
            Some(it) => {
                it.wait_for_registration(&self.config, data_dir, locator, &self.progress)
                    .await;
            }
            None => {}
        }
        // Skip the check if a new cluster is forced. Its only member can continue with an incomplete log, because no
        // other member counts its votes.
        if !must_force {
            self.check_log_is_complete(data_dir, &state.machine)?;
        }
        if !data_dir.identity.bootstrapped {
            Box::pin(self.await_confirmation(to_loop)).await?;
        }
        if self.config.initial_corrupt_check {
            let members = members_of(&state.machine).context("cannot read the membership")?;
            let hasher = self.env.threads.worker("hasher")?;
            let store = state.machine.store().clone();
            initial_check::check(store, &members, &self.peers.links, &hasher).await?;
        }
        Ok((must_force, lookout))
    }

    /// Waits until the loop of the start has checked that no other data directory has this member's ID.
    async fn await_confirmation(&self, to_loop: oneshot::Sender<Candidate>) -> anyhow::Result<()> {
        // With a used log, the previous start was confirmed, and crashed before it marked the directory as bootstrapped.
        if let Some(needed) = self
            .startup
            .mode
            .needed()
            .filter(|_| self.log.is_pristine())
        {
            tracing::info!(member = %HexId(self.me.node), cluster = %HexId(self.me.cluster), "first start");
            candidate::stand((&self.config, &self.startup), &self.peers, needed, to_loop).await?;
            if self.first_entry().is_none() {
                // Save a vote, so that this new log can be distinguished from an empty log that replaced a lost one.
                (save_first_vote(&self.log).await).context("cannot initialize the Raft log")?;
            }
        }
        self.peers.pins.set_may_found(false);
        Ok(())
    }

    /// What to put into the first log entry, if this member writes that entry itself.
    ///
    /// `None` for a member that joins a restored cluster late and without the backup. The first entry stands for
    /// the restored data, so by writing it, the member would claim to have that data.
    fn first_entry(&self) -> Option<&NewCluster> {
        let pins = &self.peers.pins;
        match &self.startup.mode {
            StartMode::Found(new, _) if pins.attempt().is_none() || pins.origin() != 0 => Some(new),
            _ => None,
        }
    }

    fn check_log_is_complete(
        &self,
        data_dir: &DataDir,
        machine: &StateMachine,
    ) -> anyhow::Result<()> {
        let identity = &data_dir.identity;
        if let Some(reason) = &identity.lost {
            anyhow::bail!(Damaged(reason.clone()));
        }
        // A restored state has applied only the bootstrap entry.
        let restored = (identity.origin != 0).then_some(0);
        let is_new = !identity.bootstrapped && machine.applied().map(|last| last.index) == restored;
        anyhow::ensure!(
            !self.log.is_pristine() || is_new,
            "the Raft log in {} is missing: this member has voted in elections and cannot safely \
             vote again without it; restore the log or replace the member",
            data_dir.member_dir.join(Layout::Log).display()
        );
        Ok(())
    }

    async fn start_consensus(
        &self,
        state: State,
        committed: Option<Position>,
        hub: Arc<Hub>,
    ) -> anyhow::Result<Consensus> {
        let State {
            dir,
            machine,
            snapshots,
        } = state;
        if let Some(applied) = machine.applied() {
            let mended = self.log.discard_if_conflicting(applied);
            mended.context("cannot repair the Raft log")?;
        }
        let workers = Workers {
            apply: self.env.threads.worker("apply")?,
            keys: self.env.threads.worker("keys")?,
        };
        let applier = Applier::new(self.log.clone(), machine, dir, snapshots, workers, hub)
            .with_slow_apply(self.config.warning_apply_duration);
        let parts = Parts {
            leader_priority: self.config.leader_priority,
            log: self.log.clone(),
            log_reader: self.env.threads.worker("raft-log-read")?,
            applier,
            committed,
            pins: self.peers.pins.clone(),
            links: self.peers.links.clone(),
            timers: Timers {
                heartbeat: self.config.heartbeat_interval,
                election: self.config.election_timeout,
            },
            randomness: self.env.randomness.clone(),
            snapshot_entries: self.config.snapshot_count,
        };
        Consensus::start(parts)
            .await
            .context("cannot start consensus")
    }

    /// On the first start, writes an initial member's first entry and then marks the directory as bootstrapped. The
    /// order matters, because a bootstrapped directory with an empty log is taken to have lost its log. After a crash
    /// between the two steps, the entry shows that the other initial members were already asked. No other member can
    /// request this one's vote before the directory is marked.
    async fn mark_bootstrapped(
        &self,
        data_dir: &mut DataDir,
        consensus: &Consensus,
    ) -> anyhow::Result<()> {
        if data_dir.identity.bootstrapped {
            return Ok(());
        }
        if let Some(new_cluster) = self.first_entry() {
            let bootstrapped = consensus.bootstrap(new_cluster.members.clone()).await;
            bootstrapped.context("cannot bootstrap the cluster")?;
            if data_dir.identity.origin == 0 {
                data_dir.identity.founded_at_level = Some(supported_level());
            }
        }
        data_dir
            .mark_bootstrapped()
            .context("cannot mark the data directory as bootstrapped")
    }

    /// Creates the leader's side of membership changes, and enables consensus calls on the peer port.
    fn attach(
        &self,
        consensus: &Consensus,
        peers: &PeerService,
        upgrade: &Arc<UpgradeNotes>,
    ) -> (Reconfigurer, Arc<Admission>) {
        self.peers.pins.set_registry(consensus.downgrade());
        let rules = Rules {
            is_strict: self.config.strict_reconfig_check,
            learners_max: self.config.max_learners,
        };
        let reconfigurer = Reconfigurer::new(
            consensus.clone(),
            self.me.node,
            rules,
            self.env.clock.clone(),
        );
        let pins = self.peers.pins.clone();
        let admission = Admission::new(reconfigurer.clone(), self.config.clone(), pins);
        let calls = PeerCalls {
            reconfigurer: reconfigurer.clone(),
            admission: admission.clone(),
        };
        peers.attach(Handlers {
            consensus: consensus.clone(),
            membership: Arc::new(calls),
            upgrade: upgrade.clone(),
        });
        (reconfigurer, admission)
    }

    fn start_tasks(
        &self,
        tasks: &mut TaskSet<()>,
        consensus: &Consensus,
        reconfigurer: &Reconfigurer,
        snapshots: &Snapshots,
    ) -> anyhow::Result<Compactor> {
        tasks.spawn(reconfigurer.clone().promote_when_ready());
        tasks.spawn(self.peers.links.clone().keep_open());
        tasks.spawn(consensus.clone().sign_terms());
        let worker = self.env.threads.worker("compactor")?;
        let disk_budget = Arc::new(DiskBudget::new(
            self.env.disk.clone(),
            &self.config.data_dir,
        ));
        Ok(Compactor::new(
            consensus.store().clone(),
            snapshots.clone(),
            worker,
            disk_budget,
        ))
    }

    /// Ends the tasks and consensus, lets the archive upload the rest, and flushes the state.
    async fn close(
        &self,
        mut tasks: TaskSet<()>,
        consensus: &Consensus,
        uploads_rest: bool,
    ) -> anyhow::Result<()> {
        let begun = Instant::now();
        let stopped = timeout(CLOSE_TIMEOUT, async {
            tasks.shutdown().await;
            consensus.shutdown().await;
        });
        stopped.await.context(DISK_HANGS)?;
        let time_left = CLOSE_TIMEOUT.saturating_sub(begun.elapsed());
        // Let the archive upload before the last flush, because the state can't be copied for a base backup after that
        // flush.
        self.last_call.send_replace(uploads_rest);
        if uploads_rest && (timeout(LAST_CALL_TIMEOUT, self.last_call.closed()).await).is_err() {
            tracing::error!(
                "stopping, but the newest writes may be missing from the archive: its thread is not responding"
            );
        }
        let store = consensus.store().load_full();
        let (disk, data_dir) = (self.env.disk.clone(), self.config.data_dir.clone());
        let finish = move || match store.finish().inspect_err(|it| store.record_damage(it)) {
            // Tolerate the error: RocksDB refuses to flush after a compaction has hit damage, and the log still has the
            // unflushed entries.
            Err(error) if store.damage().is_some() => {
                tracing::warn!(%error, "stopping without flushing the damaged state");
                Ok(())
            }
            // The log has those entries if the disk is full, too.
            Err(error) if error.failure() == Some(Failure::FullDisk) => {
                tracing::warn!(%error, "stopping without flushing the state, because the disk is full");
                DiskBudget::new(disk, &data_dir).prepare_start_after_full_disk(&data_dir);
                Ok(())
            }
            flushed => flushed,
        };
        timeout(time_left, self.closer.run(finish))
            .await
            .context(DISK_HANGS)??
            .context("cannot flush the state")
    }
}
