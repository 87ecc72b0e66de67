//! A member's lifecycle on Raft's runtime, in order: open the directory and the state, check that it can vote, start
//! consensus, run until stopped, and close.

use super::data_dir::DataDir;
use super::dir_watch::DirWatch;
use super::end::End;
use super::progress::Progress;
use super::start_mode::StartMode;
use super::{
    commit_mark, file_system, force_new_cluster, initial_check, lost_quorum, migration, open_files,
    peer_port, rescue,
};
use crate::membership::{PeerCalls, PodAdmission, Reconfigurer, Rules};
use crate::replica::MemberIdentity;
use crate::upkeep::{Ballast, Compactor, Housekeeping, LogLimits, raise_when_supported};
use anyhow::Context;
use quorate_base::config::Config;
use quorate_base::env::{Env, Listener, Worker, allocator, process};
use quorate_base::memory::{Budget, Memory};
use quorate_base::types::Position;
use quorate_raft::log::{LogOptions, SegmentedLog};
use quorate_raft::{
    AddressBook, Applier, Consensus, FatalError, Lane, LinkTimes, Links, Locator, Parts,
    PeerService, Pins, SelfIdentity, SnapshotReceiver, Snapshots, StateDir, Timers, Workers,
    last_membership, members_of, probe,
};
use quorate_store::state_machine::{StateMachine, StateOptions};
use quorate_store::storage::{BackgroundWork, COMPACTION_BYTES_MAX};
use quorate_store::watch::Hub;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout};

/// The timeout of each of the two closing steps: stopping with a flush, and releasing the directory. Anything not
/// flushed by then is replayed from the log. Together with the clients' grace period (`api`), this must be less than
/// the process's shutdown deadline (`server`). The archive's last uploads have their own limit.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(8);
/// Minimum timeout of a new member's first calls. It is generous because no round trip has been measured yet, and the
/// peers write the member's identity to disk before they respond.
const FIRST_CALL_TIMEOUT_MIN: Duration = Duration::from_secs(2);
/// The archive limits its last uploads itself. This limit applies if its thread hangs.
const LAST_CALL_TIMEOUT: Duration = Duration::from_secs(11);
/// How long a stopping member looks for lost files, so that a hung disk doesn't hold it up.
const LAST_CHECK_TIMEOUT: Duration = Duration::from_secs(2);
const DISK_HANGS: &str = "timed out while closing: the disk is not responding";
const STATE_IN_USE: &str =
    "timed out closing the state: it is still in use, or the disk is not responding";

/// The parts from which [`crate::Node`] is built once consensus is running.
pub struct Running {
    pub identity: MemberIdentity,
    pub consensus: Consensus,
    pub links: Links,
    pub hub: Arc<Hub>,
    pub memory: Arc<Memory>,
    /// The peer port, for calls that the API's side answers.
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
}

/// Runs consensus on the current runtime until `stop` becomes true or a fatal error occurs. Reports the stages of
/// startup to `progress`, and sends on `running` once consensus has started.
pub async fn run(
    config: Config,
    env: Env,
    start_mode: StartMode,
    listeners: Vec<Box<dyn Listener>>,
    progress: Progress,
    running: oneshot::Sender<Running>,
    stop: watch::Receiver<bool>,
) -> anyhow::Result<()> {
    let (member, mut data_dir) = OpenMember::open(config, env, start_mode, progress, stop)?;
    let (log, closer) = (member.log.clone(), member.closer.clone());
    let (in_use, over) = (watch::Sender::default(), watch::Sender::new(false));
    let outcome = member
        .run_consensus(&mut data_dir, listeners, running, in_use.clone(), &over)
        .await;
    // However the member ended, release the directory only after the log's threads have stopped writing and the state
    // is closed. The state closes when its last user drops it: a reader, a hash, a copy or a compaction.
    over.send_replace(true);
    let close_log = timeout(CLOSE_TIMEOUT, closer.run(move || log.close()));
    let released = timeout(CLOSE_TIMEOUT, in_use.closed());
    let (closed, released) = tokio::join!(close_log, released);
    drop(data_dir);
    outcome?;
    closed
        .context(DISK_HANGS)??
        .context("cannot close the Raft log")?;
    released.context(STATE_IN_USE)
}

/// Runs `work`. Returns `None` if the member is asked to stop first.
async fn unless_stopped<T>(
    stop: &watch::Receiver<bool>,
    work: impl Future<Output = T>,
) -> Option<T> {
    let mut stop = stop.clone();
    tokio::select! {
        done = work => Some(done),
        _ = stop.wait_for(|stop| *stop) => None,
    }
}

/// A member whose data directory and log are open.
struct OpenMember {
    config: Config,
    env: Env,
    start_mode: StartMode,
    me: SelfIdentity,
    pins: Pins,
    links: Links,
    timers: Timers,
    memory: Arc<Memory>,
    log: SegmentedLog,
    closer: Worker,
    progress: Progress,
    stop: watch::Receiver<bool>,
    last_call: watch::Sender<bool>,
}

/// What a member holds on disk besides its log.
struct State {
    dir: StateDir,
    machine: StateMachine,
    snapshots: Snapshots,
}

impl OpenMember {
    fn open(
        config: Config,
        env: Env,
        start_mode: StartMode,
        progress: Progress,
        stop: watch::Receiver<bool>,
    ) -> anyhow::Result<(Self, DataDir)> {
        progress.set_stage("opening the data directory");
        let disk = env.disk.clone();
        Ballast::new(disk.clone(), &config.data_dir).release_if_full();
        let (cluster, node) = start_mode.identity();
        let mut data_dir = DataDir::open(
            &config.data_dir,
            disk.clone(),
            env.randomness.as_ref(),
            cluster,
            node,
        )?;
        // The simulated disk knows only the member's usual files.
        if !data_dir.identity.bootstrapped && !env.threads.is_inline() {
            file_system::check(disk.as_ref(), &data_dir.member_dir)?;
        }
        let me = SelfIdentity {
            cluster,
            node,
            incarnation: data_dir.identity.incarnation,
        };
        let pins = Pins::open(
            me,
            start_mode.initial_members(),
            disk.clone(),
            data_dir.member_dir.join("peers.json"),
            env.threads.worker("files")?,
        )?;
        pins.set_origin(data_dir.identity.origin);
        pins.set_process(env.randomness.next_u64().max(1));
        let timers = Timers {
            heartbeat: config.heartbeat_interval,
            election: config.election_timeout,
        };
        let times = LinkTimes::from_election_timeout(timers.election);
        let addresses = AddressBook::new(config.peer_dial.clone());
        let links = Links::new(pins.clone(), env.network.clone(), addresses, times);
        let closer = env.threads.worker("close")?;
        let log_dir = data_dir.member_dir.join("log");
        let budget = Budget::of(&config, &env);
        if let Some(bytes) = budget.limit {
            tracing::info!(bytes, "sizing caches and queues for the memory limit");
            allocator::keep_within(bytes)?;
        }
        let mut log_options = LogOptions::default();
        log_options.cache_bytes = budget.buffer(log_options.cache_bytes);
        let log = SegmentedLog::open(&log_dir, &disk, &env.threads, log_options)
            .context("cannot open the Raft log")?;
        data_dir.reassign(cluster, node, !log.is_pristine())?;
        let member = Self {
            config,
            env,
            start_mode,
            me,
            pins,
            links,
            timers,
            memory: Memory::new(budget),
            log,
            closer,
            progress,
            stop,
            last_call: watch::Sender::new(false),
        };
        Ok((member, data_dir))
    }

    /// Starts consensus, runs it to its end, and stops it. The log stays open.
    async fn run_consensus(
        self,
        data_dir: &mut DataDir,
        listeners: Vec<Box<dyn Listener>>,
        running: oneshot::Sender<Running>,
        in_use: watch::Sender<()>,
        over: &watch::Sender<bool>,
    ) -> anyhow::Result<()> {
        let state = self.open_state(data_dir, in_use)?;
        let (halt, halted) = mpsc::channel(1);
        let mut tasks = JoinSet::new();
        let listed = self.config.initial_cluster.iter();
        let listed = listed.map(|(_, urls)| urls.clone()).collect();
        let (locator, locating) = Locator::new(self.links.clone(), listed);
        tasks.spawn(locating);
        let peers = self.peer_service(&state.snapshots, &locator, halt.clone())?;
        for listener in listeners {
            tasks.spawn(peer_port::serve(listener, peers.clone()));
        }
        let checked = Box::pin(self.check_can_vote(data_dir, &state, &locator));
        let Some(must_force) = unless_stopped(&self.stop, checked).await else {
            return Ok(());
        };
        if must_force? {
            force_new_cluster::apply(&self.config, data_dir, &self.log, &state.machine).await?;
        }

        self.progress.set_stage("replaying the log");
        let hub = Arc::new(Hub::within(&self.memory));
        let snapshots = state.snapshots.clone();
        let (disk, mark) = (
            self.env.disk.clone(),
            data_dir.member_dir.join(commit_mark::FILE),
        );
        let committed = commit_mark::read(disk.as_ref(), &mark);
        let consensus = self.start_consensus(state, committed, hub.clone()).await?;
        tasks.spawn(commit_mark::keep(
            consensus.clone(),
            disk,
            mark,
            self.closer.clone(),
        ));
        self.mark_bootstrapped(data_dir, &consensus).await?;
        tasks.spawn(migration::run(
            consensus.clone(),
            data_dir.clone(),
            self.closer.clone(),
        ));
        let reconfigurer = self.reconfigurer(&consensus, &peers);
        let compactor =
            self.start_tasks(&mut tasks, &consensus, &reconfigurer, &snapshots, halt)?;
        tasks.spawn(probe(consensus.clone(), self.links.clone(), locator));
        let watch = self.watch_directory(data_dir, &consensus);
        let member = Running {
            identity: MemberIdentity {
                cluster_id: self.me.cluster,
                member_id: self.me.node,
                name: self.config.name.clone(),
            },
            consensus: consensus.clone(),
            links: self.links.clone(),
            hub: hub.clone(),
            memory: self.memory.clone(),
            peers,
            compactor,
            reconfigurer,
            snapshots: snapshots.clone(),
            over: over.subscribe(),
            last_call: self.last_call.clone(),
        };
        // Sending fails if the start was canceled meanwhile. That can be ignored, because `stop` reports it too.
        running.send(member).ok();

        let loss = DirWatch::until_loss(watch.as_ref(), &snapshots, &self.closer);
        let end = End::wait(&consensus, &self.links, halted, self.stop.clone(), loss).await;
        end.prepare(&self.config, data_dir, &consensus, &self.links)
            .await;
        hub.close();
        let closed = self.close(tasks, &consensus, end.uploads_rest()).await;
        over.send_replace(true);
        self.rescue(watch, data_dir, &end, &closed).await?;
        end.outcome(closed)
    }

    fn watch_directory(&self, data_dir: &DataDir, consensus: &Consensus) -> Option<DirWatch> {
        let (disk, dir) = (self.env.disk.clone(), data_dir.member_dir.clone());
        DirWatch::new(disk, dir, consensus.clone(), self.pins.clone())
    }

    async fn rescue(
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
        let threads = self.env.threads.clone();
        rescue::run(watch, data_dir.clone(), threads, &self.closer, patience).await
    }

    fn open_state(&self, data_dir: &DataDir, in_use: watch::Sender<()>) -> anyhow::Result<State> {
        let (env, member_dir) = (&self.env, &data_dir.member_dir);
        let mut options = StateOptions {
            hash_seed: env.randomness.next_u64(),
            in_use,
            ..StateOptions::default().within(self.memory.budget)
        };
        if env.threads.is_inline() {
            options.engine.background = BackgroundWork::Awaited;
        } else {
            // The disk's monitor resumes them once it knows that they fit.
            let free = env.disk.free_bytes(member_dir);
            options.engine.starts_paused = free.is_ok_and(|free| free < 2 * COMPACTION_BYTES_MAX);
        }
        options.engine.stagger_flushes(self.me.node);
        let dir = StateDir::new(member_dir.clone(), env.disk.clone(), options);
        let tables = dir.tables().context("cannot inspect the state")?;
        open_files::check(tables, process::open_files_max())?;
        let machine = dir.open().context("cannot open the state")?;
        let snapshots = Snapshots::open(
            member_dir.join("snapshot"),
            env.disk.clone(),
            env.randomness.clone(),
            env.threads.worker("snapshot")?,
        )
        .context("cannot open snapshots")?;
        if !env.threads.is_inline() && !file_system::has_hard_links(env.disk.as_ref(), member_dir) {
            snapshots.set_copied();
        }
        Ok(State {
            dir,
            machine,
            snapshots,
        })
    }

    /// Creates the service that handles calls from other members. It sends fatal errors to `halt`.
    fn peer_service(
        &self,
        snapshots: &Snapshots,
        locator: &Locator,
        halt: mpsc::Sender<FatalError>,
    ) -> anyhow::Result<PeerService> {
        Ok(PeerService::new(
            self.config.name.clone(),
            self.pins.clone(),
            locator.clone(),
            SnapshotReceiver::new(snapshots.clone()),
            self.links.meters().clone(),
            self.env.threads.worker("inspect")?,
            halt,
        ))
    }

    /// Checks that the log is complete, that no other directory has this member's ID, and, if the flags ask for it,
    /// that the data matches the other members'. Returns whether `--force-new-cluster` must be applied.
    async fn check_can_vote(
        &self,
        data_dir: &mut DataDir,
        state: &State,
        locator: &Locator,
    ) -> anyhow::Result<bool> {
        let membership =
            last_membership(&self.log, &state.machine).context("cannot read the membership")?;
        let located = locator.locate_self(&membership, &self.config.advertise_peer_urls);
        if let Err(duplicate) = located.await {
            anyhow::bail!("{}", duplicate.message());
        }
        let others = force_new_cluster::Others {
            membership: &membership,
            machine: &state.machine,
            links: &self.links,
            pins: &self.pins,
            pods: self.start_mode.pod_check(),
        };
        let must_force =
            force_new_cluster::is_due(&self.config, data_dir, &others, &self.progress).await?;
        // A member on its own can continue with an incomplete log, because no other member counts its votes.
        if !must_force {
            self.check_log_is_complete(data_dir, &state.machine)?;
        }
        if !data_dir.identity.bootstrapped {
            let time_limit = self.timers.election.max(FIRST_CALL_TIMEOUT_MIN);
            self.start_mode
                .prepare(
                    &self.links,
                    &self.pins,
                    &self.log,
                    time_limit,
                    self.config.stateful_set.is_some(),
                    &self.progress,
                )
                .await?;
        }
        if self.config.initial_corrupt_check {
            let members = members_of(&state.machine).context("cannot read the membership")?;
            let hasher = self.env.threads.worker("hasher")?;
            let store = state.machine.store().clone();
            initial_check::check(store, &members, &self.links, &hasher).await?;
        }
        Ok(must_force)
    }

    fn check_log_is_complete(
        &self,
        data_dir: &DataDir,
        machine: &StateMachine,
    ) -> anyhow::Result<()> {
        let identity = &data_dir.identity;
        if let Some(reason) = &identity.lost {
            let shown = self.config.data_dir.display();
            anyhow::bail!("data directory {shown} is incomplete: {reason}");
        }
        // A restored state has applied only the bootstrap entry.
        let restored = (identity.origin != 0).then_some(0);
        let is_new = !identity.bootstrapped && machine.applied().map(|last| last.index) == restored;
        anyhow::ensure!(
            !self.log.is_pristine() || is_new,
            "the Raft log in {} is missing: this member has voted in elections and cannot safely \
             vote again without it; restore the log or replace the member",
            data_dir.member_dir.join("log").display()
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
            log: self.log.clone(),
            applier,
            committed,
            pins: self.pins.clone(),
            links: self.links.clone(),
            timers: self.timers,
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
        if let StartMode::Bootstrap(new_cluster) = &self.start_mode {
            let bootstrapped = consensus.bootstrap(new_cluster.members.clone()).await;
            bootstrapped.context("cannot bootstrap the cluster")?;
        }
        data_dir
            .mark_bootstrapped()
            .context("cannot mark the data directory as bootstrapped")
    }

    /// Creates the leader's side of membership changes, and enables consensus calls on the peer port.
    fn reconfigurer(&self, consensus: &Consensus, peers: &PeerService) -> Reconfigurer {
        self.pins.set_registry(consensus.downgrade());
        let rules = Rules {
            is_strict: self.config.strict_reconfig_check,
            learners_max: self.config.max_learners,
        };
        let reconfigurer = Reconfigurer::new(consensus.clone(), self.me.node, rules);
        let calls = PeerCalls {
            reconfigurer: reconfigurer.clone(),
            pods: PodAdmission::of(&self.config, self.env.clock.clone()),
        };
        peers.set_consensus(consensus.clone(), Arc::new(calls));
        reconfigurer
    }

    fn start_tasks(
        &self,
        tasks: &mut JoinSet<()>,
        consensus: &Consensus,
        reconfigurer: &Reconfigurer,
        snapshots: &Snapshots,
        halt: mpsc::Sender<FatalError>,
    ) -> anyhow::Result<Compactor> {
        tasks.spawn(reconfigurer.clone().promote_when_ready());
        let snapshot_entries = self.config.snapshot_count;
        let capacity = self.env.disk.capacity_bytes(&self.config.data_dir);
        let log_limits = LogLimits::on_disk_of(capacity.unwrap_or(u64::MAX));
        let housekeeping = Housekeeping::new(
            consensus.clone(),
            snapshots.clone(),
            snapshot_entries,
            log_limits,
            halt,
        );
        tasks.spawn(housekeeping.run());
        let (links, is_pod) = (self.links.clone(), self.config.stateful_set.is_some());
        tasks.spawn(lost_quorum::log_when_lost(consensus.clone(), links, is_pod));
        let lanes = &[Lane::Control, Lane::Entries];
        tasks.spawn(self.links.clone().keep_open(lanes));
        tasks.spawn(raise_when_supported(consensus.clone()));
        let worker = self.env.threads.worker("compactor")?;
        let ballast = Ballast::new(self.env.disk.clone(), &self.config.data_dir);
        let compactor = Compactor::new(
            consensus.store().clone(),
            snapshots.clone(),
            worker,
            ballast,
        );
        tasks.spawn(compactor.clone().run());
        Ok(compactor)
    }

    /// Ends the tasks and consensus, lets the archive upload the rest, and flushes the state.
    async fn close(
        &self,
        mut tasks: JoinSet<()>,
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
        // This comes before the last flush, because the state can't be copied for a base after that.
        self.last_call.send_replace(uploads_rest);
        if uploads_rest && (timeout(LAST_CALL_TIMEOUT, self.last_call.closed()).await).is_err() {
            tracing::error!(
                "stopping, but the newest writes may be missing from the archive: its thread is not responding"
            );
        }
        let store = consensus.store().load_full();
        timeout(time_left, self.closer.run(move || store.finish()))
            .await
            .context(DISK_HANGS)??
            .context("cannot flush the state")
    }
}
