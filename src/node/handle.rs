//! [`Node`]: holds the parts of a running member, and starts them.

use super::accounts::Accounts;
use super::archive_monitor::ArchiveMonitor;
use super::auth::Authenticator;
use super::availability::AvailabilityWatch;
use super::barrier::Barrier;
use super::compactor::Compactor;
use super::inspection::Inspector;
use super::leases::Leases;
use super::lifecycle::Running;
use super::membership::Membership;
use super::prefix_quotas::PrefixQuotas;
use super::propose::{Proposer, Writes};
use super::read::{Backups, Hashes, Reads};
use super::replica::Replica;
use super::times::Times;
use super::upgrade::Upgrade;
use super::watch::{Watches, distribute};
use quorate_base::config::{Archive, AutoCompaction, Config};
use quorate_base::env::Env;
use quorate_base::env::tasks::TaskSet;
use quorate_etcd_files::Remarks;
use quorate_raft::{FORWARDS_MAX, NodeHandlers, PeerTable, RelayedCall};
use quorate_store::mvcc::waiters::Host;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// A running member, as the API sees it. Each component only depends on the components listed before it.
pub struct Node {
    pub replica: Arc<Replica>,
    pub availability: Arc<AvailabilityWatch>,
    pub reads: Arc<Reads>,
    pub writes: Arc<Writes>,
    pub leases: Arc<Leases>,
    pub watches: Watches,
    pub compactor: Compactor,
    /// The components' tasks, which are aborted when the node is dropped. No task may hold a reference to the node.
    _tasks: TaskSet<()>,
    pub membership: Membership,
    pub auth: Authenticator,
    pub upgrade: Arc<Upgrade>,
    pub hashes: Hashes,
    pub backups: Backups,
    pub quotas: PrefixQuotas,
    pub inspector: Arc<Inspector>,
    pub times: Times,
    pub archive: ArchiveMonitor,
    /// Names this run of the member in the records of its waiting Lock and Campaign calls.
    pub(super) host: Host,
    streams_over: watch::Sender<bool>,
    cleanups_over: watch::Sender<bool>,
}

fn replica_of(running: &Running, config: &Config, env: &Env) -> Replica {
    Replica {
        accounts: Accounts::new(),
        pacing: Arc::default(),
        identity: running.identity.clone(),
        meters: Arc::default(),
        quota_bytes: config.quota_bytes,
        memory: running.memory.clone(),
        consensus: running.consensus.clone(),
        repairs: running.peers.donor().status.clone(),
        clock: env.clock.clone(),
        randomness: env.randomness.clone(),
        restoration: parking_lot::Mutex::default(),
    }
}

impl Node {
    /// What a backup of this member records beside the state.
    pub fn remarks(&self) -> Remarks {
        Remarks {
            is_auth_unknown: false,
            held_level: self.upgrade.held_level(),
            revocations: self.inspector.kept_revocations(),
        }
    }

    /// Starts the parts' tasks on the current runtime, which should be Raft's. The calls that other members relay go to
    /// `relayed`.
    pub fn start(
        running: &Running,
        relayed: mpsc::Sender<RelayedCall>,
        config: &Config,
        env: &Env,
    ) -> io::Result<Arc<Self>> {
        let (consensus, peers) = (&running.consensus, &running.peers);
        // Build the components that a request passes through, starting with the lowest layer.
        let replica = Arc::new(replica_of(running, config, env));
        let (links, meters) = (running.links.clone(), replica.meters.clone());
        let (barrier, rounds) = Barrier::new(consensus.clone(), links.clone(), meters);
        let (availability, recovery) = AvailabilityWatch::new(
            replica.clone(),
            barrier,
            links.clone(),
            running.relayed.clone(),
        );
        let (forward, forwarded) = mpsc::channel(FORWARDS_MAX);
        let (proposer, batcher) = Proposer::new(availability.clone(), links.clone(), forwarded);
        let space = running.compactor.disk_budget.clone();
        let reads = Arc::new(Reads::new(&availability, &*env.threads, space)?);
        let writes = Arc::new(Writes::new(reads.clone(), proposer));

        // Start the background tasks of those components.
        let mut tasks = TaskSet::new();
        let (leases, lease) = Leases::start(writes.clone(), links.clone(), &mut tasks);
        let leases = Arc::new(leases);
        let leader_changes = replica.meters.leader_changes.clone();
        tasks.spawn(consensus.leader_watch().count_changes(leader_changes));
        tasks.spawn(batcher.run());
        tasks.spawn(rounds.run());
        tasks.spawn(distribute(running.hub.clone()));
        let auth = Authenticator::start(writes.clone(), config, env, &mut tasks)?;
        tasks.spawn(recovery);
        tasks.spawn(availability.clone().probe_until_serving());
        tasks.spawn(availability.clone().cover_relayed());
        tasks.spawn(availability.clone().test_detours());
        let upgrade = Upgrade::start(&writes, &links, &running.upgrade_notes, &mut tasks);

        // The parts that have no tasks.
        let hashes = Hashes {
            reads: reads.clone(),
            hasher: env.threads.worker("hasher")?,
        };
        let inspector = Arc::new(Inspector::new(running, &availability, &leases));
        peers.attach_node(NodeHandlers {
            forward,
            lease,
            relayed,
            inspect: Arc::new(Arc::downgrade(&inspector)),
        });
        Ok(Arc::new(Self {
            watches: Watches {
                hub: running.hub.clone(),
                reads: reads.clone(),
            },
            membership: Membership {
                replica: replica.clone(),
                availability: availability.clone(),
                links,
                reconfigurer: running.reconfigurer.clone(),
            },
            backups: Backups::new(&hashes, running.snapshots.clone()),
            quotas: PrefixQuotas {
                writes: writes.clone(),
                hashes: hashes.clone(),
                compacts: config.auto_compaction != AutoCompaction::Off,
            },
            compactor: running.compactor.clone(),
            times: Times::default(),
            archive: ArchiveMonitor::new(replica.clone(), matches!(config.archive, Archive::To(_))),
            host: Host {
                member: running.identity.member_id,
                run: env.randomness.next_u64(),
            },
            streams_over: watch::Sender::new(false),
            cleanups_over: watch::Sender::new(false),
            replica,
            availability,
            reads,
            writes,
            leases,
            auth,
            upgrade,
            hashes,
            inspector,
            _tasks: tasks,
        }))
    }

    pub fn peer_meters(&self) -> &PeerTable {
        self.membership.links.peers()
    }

    /// Ends watches and the other endless streams, because this member is stopping.
    pub fn end_streams(&self) {
        self.streams_over.send_replace(true);
    }

    /// Returns once [`Self::end_streams`] has been called.
    pub async fn streams_end(&self) {
        let mut over = self.streams_over.subscribe();
        // The sender lives as long as this node.
        over.wait_for(|over| *over).await.ok();
    }

    /// For a call that has to undo its writes if it fails. A member that stops waits until this value and its clones are
    /// dropped. The value turns true when the member can't wait any longer.
    pub fn pending_cleanup(&self) -> watch::Receiver<bool> {
        self.cleanups_over.subscribe()
    }

    /// Waits up to `limit` for the [pending cleanups](Self::pending_cleanup), and tells the rest to give up.
    pub async fn finish_cleanups(&self, limit: Duration) {
        let finished = self.cleanups_over.closed();
        tokio::time::timeout(limit, finished).await.ok();
        self.cleanups_over.send_replace(true);
    }
}
