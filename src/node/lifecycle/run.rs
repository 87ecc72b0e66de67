//! A member's whole life on Raft's side, in order: open the directory and the state, make sure that it
//! may vote, start consensus, run until something ends it, close.

use super::beginning::Beginning;
use super::data_dir::DataDir;
use super::end::End;
use super::progress::Progress;
use super::{commit_mark, force_new_cluster, initial_check, lost_quorum, open_files, peer_port};
use crate::config::Config;
use crate::env::{Env, Listener, Worker, process};
use crate::node::membership::{PeerCalls, PodAdmission, Reconfigurer, Rules};
use crate::node::replica::Identity;
use crate::node::upkeep::{Compactor, Housekeeping, LogLimits, raise_when_known};
use crate::raft::log::{LogOptions, SegmentedLog};
use crate::raft::{
    AddressBook, Applier, Consensus, FatalError, LinkTimes, Links, Locator, Parts, PeerService,
    Pins, SelfIdentity, SnapshotReceiver, Snapshots, StateDir, Timers, Workers, last_membership,
    members_of, probe,
};
use crate::state_machine::{StateMachine, StateOptions};
use crate::storage::BackgroundWork;
use crate::types::Position;
use crate::watch::Hub;
use anyhow::Context;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// What each of the two steps of closing may take: stopping with a flush, and giving the directory
/// back. What is not flushed by then the log replays. With what clients are given before (`api`), it is less than the
/// process has for its end (`server`).
const CLOSE_TIMEOUT: Duration = Duration::from_secs(8);
const DISK_HANGS: &str = "timed out while closing: the disk is not responding";
const STATE_IN_USE: &str =
    "timed out closing the state: it is still in use, or the disk is not responding";

/// What [`crate::node::Node`] is made of, once consensus runs.
pub struct Running {
    pub identity: Identity,
    pub consensus: Consensus,
    pub links: Links,
    pub hub: Arc<Hub>,
    /// The peer port, for calls that the API's side answers.
    pub peers: PeerService,
    pub compactor: Compactor,
    pub reconfigurer: Reconfigurer,
    pub snapshots: Snapshots,
    /// Turns true when consensus is over. The API's side then lets go of everything that it has from
    /// here: the data directory is given back, and [`run`] returns, once the state is not in use.
    pub over: watch::Receiver<bool>,
}

/// Runs consensus on the current runtime until `stop` turns true or something fatal happens.
/// `running` hears when it runs, `progress` of the way there.
///
/// # Errors
/// One sentence why the member cannot start, or had to stop.
pub async fn run(
    config: Config,
    env: Env,
    beginning: Beginning,
    listeners: Vec<Box<dyn Listener>>,
    progress: Progress,
    running: oneshot::Sender<Running>,
    stop: watch::Receiver<bool>,
) -> anyhow::Result<()> {
    let (member, mut data_dir) = Member::open(config, env, beginning, progress, stop)?;
    let (log, closer) = (member.log.clone(), member.closer.clone());
    let (in_use, over) = (watch::Sender::default(), watch::Sender::new(false));
    let lived = member
        .live(&mut data_dir, listeners, running, in_use.clone(), &over)
        .await;
    // However it ended: the directory is given back only when the log's threads write no more, and
    // when the state is closed, which its last user does: a reader, a hash, a copy or a compaction.
    over.send_replace(true);
    let close_log = timeout(CLOSE_TIMEOUT, closer.run(move || log.close()));
    let let_go = timeout(CLOSE_TIMEOUT, in_use.closed());
    let (closed, let_go) = tokio::join!(close_log, let_go);
    drop(data_dir);
    lived?;
    closed
        .context(DISK_HANGS)??
        .context("cannot close the Raft log")?;
    let_go.context(STATE_IN_USE)
}

/// What `work` makes; `None` if the member is asked to stop before.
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
struct Member {
    config: Config,
    env: Env,
    beginning: Beginning,
    me: SelfIdentity,
    pins: Pins,
    links: Links,
    timers: Timers,
    log: SegmentedLog,
    closer: Worker,
    progress: Progress,
    stop: watch::Receiver<bool>,
}

/// What a member holds on disk besides its log.
struct State {
    dir: StateDir,
    machine: StateMachine,
    snapshots: Snapshots,
}

impl Member {
    fn open(
        config: Config,
        env: Env,
        beginning: Beginning,
        progress: Progress,
        stop: watch::Receiver<bool>,
    ) -> anyhow::Result<(Self, DataDir)> {
        progress.is_at("opening the data directory");
        let disk = env.disk.clone();
        let (cluster, node) = beginning.identity();
        let mut data_dir = DataDir::open(
            &config.data_dir,
            disk.clone(),
            env.randomness.as_ref(),
            cluster,
            node,
        )?;
        let me = SelfIdentity {
            cluster,
            node,
            incarnation: data_dir.identity.incarnation,
        };
        let pins = Pins::open(
            me,
            beginning.founders(),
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
        let log = SegmentedLog::open(&log_dir, &disk, &env.threads, LogOptions::default())
            .context("cannot open the Raft log")?;
        data_dir.give_to(cluster, node, !log.is_pristine())?;
        let member = Self {
            config,
            env,
            beginning,
            me,
            pins,
            links,
            timers,
            log,
            closer,
            progress,
            stop,
        };
        Ok((member, data_dir))
    }

    /// Starts consensus, runs it to its end, and stops it. The log stays open.
    async fn live(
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
        let times = LinkTimes::from_election_timeout(self.timers.election);
        for listener in listeners {
            tasks.spawn(peer_port::serve(listener, peers.clone(), times));
        }
        let checked = Box::pin(self.make_sure_it_may_vote(data_dir, &state, &locator));
        let Some(must_force) = unless_stopped(&self.stop, checked).await else {
            return Ok(());
        };
        if must_force? {
            force_new_cluster::apply(&self.config, data_dir, &self.log, &state.machine).await?;
        }

        self.progress.is_at("replaying the log");
        let hub = Arc::new(Hub::default());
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
        let reconfigurer = self.reconfigurer(&consensus, &peers);
        let compactor =
            self.start_tasks(&mut tasks, &consensus, &reconfigurer, &snapshots, halt)?;
        tasks.spawn(probe(consensus.clone(), self.links.clone(), locator));
        let member = Running {
            identity: Identity {
                cluster_id: self.me.cluster,
                member_id: self.me.node,
                name: self.config.name.clone(),
            },
            consensus: consensus.clone(),
            links: self.links.clone(),
            hub: hub.clone(),
            peers,
            compactor,
            reconfigurer,
            snapshots,
            over: over.subscribe(),
        };
        // If the start was given up meanwhile, `stop` says so too.
        running.send(member).ok();

        let end = End::wait(&consensus, &self.links, halted, self.stop.clone()).await;
        end.prepare(&self.config, data_dir, &consensus).await;
        hub.close();
        let closed = self.close(tasks, &consensus).await;
        match end {
            End::Halted(halt) => anyhow::bail!("this member had to stop: {halt}"),
            End::Duplicate(reason) => anyhow::bail!("this member had to stop: {reason}"),
            End::Fatal(reason) => anyhow::bail!("consensus had to stop: {reason}"),
            End::Asked | End::Removed => closed,
        }
    }

    fn open_state(&self, data_dir: &DataDir, in_use: watch::Sender<()>) -> anyhow::Result<State> {
        let (env, member_dir) = (&self.env, &data_dir.member_dir);
        let mut options = StateOptions {
            hash_seed: env.randomness.next_u64(),
            in_use,
            ..StateOptions::default()
        };
        if env.threads.is_inline() {
            options.engine.background = BackgroundWork::Awaited;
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
        Ok(State {
            dir,
            machine,
            snapshots,
        })
    }

    /// What answers the calls of other members. `halt` takes a reason why this one must stop.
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

    /// Checks that the log is complete, that no other directory has this member's ID, and, if the flags ask for it, that
    /// the data matches the other members'. Returns whether `--force-new-cluster` must be applied.
    async fn make_sure_it_may_vote(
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
        };
        let must_force =
            force_new_cluster::is_due(&self.config, data_dir, &others, &self.progress).await?;
        // A member on its own can continue with an incomplete log, because no other member counts its votes.
        if !must_force {
            self.check_log_is_complete(data_dir, &state.machine)?;
        }
        if !data_dir.identity.bootstrapped {
            let time_limit = self.timers.election;
            self.beginning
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
        // A restored state has the founding entry applied, and nothing else.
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
            let mended = self.log.give_way_to(applied);
            mended.context("cannot repair the Raft log")?;
        }
        let workers = Workers {
            apply: self.env.threads.worker("apply")?,
            keys: self.env.threads.worker("keys")?,
        };
        let applier = Applier::new(machine, dir, snapshots, workers, hub)
            .with_slow_apply(self.config.warning_apply_duration);
        applier.reconcile(&self.log.state());
        let parts = Parts {
            log: self.log.clone(),
            applier,
            committed,
            pins: self.pins.clone(),
            links: self.links.clone(),
            timers: self.timers,
            snapshot_entries: self.config.snapshot_count,
        };
        Consensus::start(parts)
            .await
            .context("cannot start consensus")
    }

    /// On the first start: writes a founder's first entry, then marks the directory. In this order,
    /// because a marked directory with an empty log has lost it. After a crash in between the log says
    /// that the founders have been asked. No other member can ask this one for its vote before it is
    /// marked.
    async fn mark_bootstrapped(
        &self,
        data_dir: &mut DataDir,
        consensus: &Consensus,
    ) -> anyhow::Result<()> {
        if data_dir.identity.bootstrapped {
            return Ok(());
        }
        if let Beginning::Found(founding) = &self.beginning {
            let founded = consensus.found(founding.members.clone()).await;
            founded.context("cannot bootstrap the cluster")?;
            // The entry has only been queued. An empty append is done once everything before it is on disk.
            let (done, durable) = oneshot::channel();
            let done = Box::new(move |result| drop(done.send(result)));
            self.log.append(Vec::new(), done)?;
            durable.await?.context("cannot write the first entry")?;
        }
        data_dir
            .mark_bootstrapped()
            .context("cannot mark the data directory as bootstrapped")
    }

    /// Makes the leader's side of membership changes, and opens the peer port for consensus.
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
        let sends = snapshots.transfers().clone();
        let snapshot_entries = self.config.snapshot_count;
        let capacity = self.env.disk.capacity_bytes(&self.config.data_dir)?;
        let log_limits = LogLimits::on_disk_of(capacity);
        let housekeeping =
            Housekeeping::new(consensus.clone(), sends, snapshot_entries, log_limits, halt);
        tasks.spawn(housekeeping.run());
        let (links, is_pod) = (self.links.clone(), self.config.stateful_set.is_some());
        tasks.spawn(lost_quorum::tell(consensus.clone(), links, is_pod));
        tasks.spawn(raise_when_known(consensus.clone()));
        let worker = self.env.threads.worker("compactor")?;
        let compactor = Compactor::new(consensus.store().clone(), worker);
        tasks.spawn(compactor.clone().run());
        Ok(compactor)
    }

    /// Ends the tasks and consensus, and flushes the state.
    async fn close(&self, mut tasks: JoinSet<()>, consensus: &Consensus) -> anyhow::Result<()> {
        let stopped = timeout(CLOSE_TIMEOUT, async {
            tasks.shutdown().await;
            consensus.shutdown().await;
            let store = consensus.store().load_full();
            self.closer.run(move || store.finish()).await
        });
        stopped
            .await
            .context(DISK_HANGS)??
            .context("cannot flush the state")
    }
}
