//! Faults that use the API: membership changes, leadership transfers, slow consumers and large values.

use super::machines::{self, Destruction};
use super::overload;
use super::target_cluster::TargetCluster;
use crate::cluster::local::CLUSTER_TIMEOUT;
use crate::member_client::MemberClient;
use crate::workload::client::{ClientContext, Members};
use anyhow::{Context as _, Result, bail, ensure};
use lab_judges::namespace;
use lab_judges::record::recorder::Recorder;
use lab_judges::record::timeline::Life;
use lab_judges::schedule::fault::{Change, Fault};
use lab_judges::schedule::roles::Roles;
use lab_judges::workload::DEADLINE;
use parking_lot::Mutex;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    DefragmentRequest, Member, MemberAddRequest, MemberListRequest, MemberPromoteRequest,
    MemberRemoveRequest, MoveLeaderRequest, WatchCreateRequest, WatchRequest,
};
use rand::SeedableRng;
use rand::distr::{Alphanumeric, SampleString};
use rand::rngs::StdRng;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

/// The capacity of the queue of newly joined members.
const JOINED_MAX: usize = 16;
/// The delay between retries.
const PAUSE: Duration = Duration::from_millis(100);

/// State that all API faults share.
#[derive(Clone, Debug)]
pub(super) struct Shared {
    target: Arc<TargetCluster>,
    members: Members,
    /// Members that were removed or are about to be, so their exit is expected.
    leaving: Arc<Mutex<BTreeSet<usize>>>,
    /// Members that are prepared but not yet added. They must not be started when a fault ends, because each would
    /// bootstrap a cluster of its own.
    spare: Arc<Mutex<BTreeSet<usize>>>,
    joined: mpsc::Sender<usize>,
    newcomer: Arc<Mutex<Option<usize>>>,
}

/// Starts API faults, and tracks which members join and leave.
#[derive(Debug)]
pub struct ApiFaults {
    shared: Shared,
    context: ClientContext,
    joined: mpsc::Receiver<usize>,
}

/// An API fault in progress.
#[derive(Debug)]
pub struct ApiFault {
    task: JoinHandle<Result<()>>,
    /// Whether the fault finishes on its own. Such a fault must not be aborted.
    finite: bool,
}

impl ApiFault {
    /// Whether the run must still wait for the fault to finish.
    pub fn is_awaited(&self) -> bool {
        self.finite && !self.task.is_finished()
    }

    /// Whether the fault's window can end now.
    pub fn may_end(&self) -> bool {
        !self.is_awaited()
    }

    pub async fn end(self) -> Result<()> {
        if !self.finite {
            self.task.abort();
        }
        match self.task.await {
            Ok(outcome) => outcome,
            Err(error) if error.is_cancelled() => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

impl ApiFaults {
    pub fn new(target: &Arc<TargetCluster>, context: &ClientContext) -> Self {
        let (sender, joined) = mpsc::channel(JOINED_MAX);
        Self {
            shared: Shared {
                target: Arc::clone(target),
                members: context.members.clone(),
                leaving: Arc::default(),
                spare: Arc::default(),
                joined: sender,
                newcomer: Arc::default(),
            },
            context: context.clone(),
            joined,
        }
    }

    /// Whether the member is expected to keep running.
    pub fn expects(&self, node: usize) -> bool {
        let leaving = self.shared.leaving.lock();
        !leaving.contains(&node)
    }

    /// Whether the node still waits to be added, and must not be started.
    pub fn is_spare(&self, node: usize) -> bool {
        self.shared.spare.lock().contains(&node)
    }

    /// Stops expecting the member to run, because it will be replaced.
    pub fn give_up(&self, node: usize) {
        self.shared.expect_end_of(node);
    }

    /// Returns the next member that has newly joined, if any.
    pub fn next_joined(&mut self) -> Option<usize> {
        self.joined.try_recv().ok()
    }

    /// The member that the latest membership change started, or `None` if it hasn't started one yet.
    pub fn newcomer(&self) -> Option<usize> {
        *self.shared.newcomer.lock()
    }

    /// Starts the fault if it is an API fault.
    pub fn begin(&self, fault: &Fault, roles: &Roles) -> Option<ApiFault> {
        let shared = self.shared.clone();
        let (leader, follower) = (roles.first(), roles.follower());
        match *fault {
            Fault::Members { change } => {
                *shared.newcomer.lock() = None;
                Some(ApiFault {
                    task: tokio::spawn(shared.change(change, leader, follower)),
                    finite: true,
                })
            }
            Fault::Destroy {
                machines,
                cuts_power,
            } => {
                *shared.newcomer.lock() = None;
                let destruction = Destruction {
                    shared,
                    recorder: self.context.recorder.clone(),
                    victims: [roles.quorum(), roles.rest()].concat(),
                    cuts_power,
                };
                Some(ApiFault {
                    task: tokio::spawn(destruction.run(machines)),
                    finite: true,
                })
            }
            Fault::Transfer { every_ms } => Some(ApiFault {
                task: tokio::spawn(shared.transfer(Duration::from_millis(every_ms), None)),
                finite: false,
            }),
            Fault::Bounce { delay_ms } => Some(ApiFault {
                task: tokio::spawn(
                    shared.transfer(Duration::from_millis(delay_ms / 2), Some(follower)),
                ),
                finite: false,
            }),
            Fault::SlowConsumers { watchers } => Some(ApiFault {
                task: tokio::spawn(shared.consume_slowly(watchers)),
                finite: false,
            }),
            Fault::OverQuota => Some(ApiFault {
                task: tokio::spawn(overload::exceed_quota(self.context.clone())),
                finite: true,
            }),
            Fault::Greedy => Some(ApiFault {
                task: tokio::spawn(overload::be_greedy(self.context.clone())),
                finite: false,
            }),
            Fault::Defragment => Some(ApiFault {
                task: tokio::spawn(shared.defragment()),
                finite: false,
            }),
            Fault::LargeValues { bytes, .. } => Some(ApiFault {
                task: tokio::spawn(shared.put_large_values(
                    bytes,
                    fault.large_puts_ms(),
                    [leader, follower],
                )),
                finite: false,
            }),
            _ => None,
        }
    }
}

impl Shared {
    /// Sends large puts to the two members in turn. Failures are ignored, because the test is about the effect on other
    /// clients.
    async fn put_large_values(
        self,
        bytes: u64,
        times_ms: impl Iterator<Item = u64>,
        nodes: [usize; 2],
    ) -> Result<()> {
        let begun = Instant::now();
        // Use random bytes, so that compression can't shrink the value.
        let mut random = StdRng::seed_from_u64(bytes);
        let mut puts = JoinSet::new();
        for (at_ms, node) in times_ms.zip(nodes.into_iter().cycle()) {
            sleep_until(begun + Duration::from_millis(at_ms)).await;
            let Some(url) = self.members.url(node) else {
                continue;
            };
            let mut member_client = MemberClient::open(&url, CLUSTER_TIMEOUT)?;
            let value = Alphanumeric.sample_string(&mut random, usize::try_from(bytes)?);
            puts.spawn(async move { member_client.put("large/value", value).await });
        }
        Ok(())
    }

    async fn change(self, change: Change, leader: usize, follower: usize) -> Result<()> {
        match change {
            Change::GrowAndShrink => {
                let node = self.join().await?;
                self.leave(node, false).await
            }
            Change::Replace => {
                self.leave(follower, true).await?;
                self.join().await.map(drop)
            }
            Change::RemoveLeader => {
                self.leave(leader, false).await?;
                self.join().await.map(drop)
            }
        }
    }

    /// Adds a learner, and promotes it as soon as it has caught up.
    async fn join(&self) -> Result<usize> {
        let (node, url, client_url) = {
            let mut cluster = self.target.ours().await.context("not our cluster")?;
            let node = cluster.prepare_member().await?;
            self.spare.lock().insert(node);
            (node, cluster.peer_url(node), cluster.client_url(node))
        };
        let members = self.ask(MembershipRequest::Add(url.clone())).await?;
        {
            let mut cluster = self.target.ours().await.context("not our cluster")?;
            let urls = members.into_iter().flat_map(|member| member.peer_ur_ls);
            cluster.set_initial_cluster(node, &urls.collect::<Vec<_>>())?;
            cluster.start(node).await?;
            self.spare.lock().remove(&node);
            *self.newcomer.lock() = Some(node);
        }
        let id = self.member_id(&url).await?;
        self.ask(MembershipRequest::Promote(id)).await?;
        self.announce(node, client_url).await?;
        Ok(node)
    }

    /// Makes a new member known to the clients and the runner.
    async fn announce(&self, node: usize, client_url: String) -> Result<()> {
        self.members.add(node, client_url);
        let sent = self.joined.send(node).await;
        sent.context("nobody asks who joined")
    }

    /// Removes a member permanently. If `lost` is set, its process is killed first.
    async fn leave(&self, node: usize, lost: bool) -> Result<()> {
        self.expect_end_of(node);
        let url = {
            let mut cluster = self.target.ours().await.context("not our cluster")?;
            if lost {
                cluster.kill(node).await?;
            }
            cluster.peer_url(node)
        };
        self.members.remove(node);
        let id = self.member_id(&url).await?;
        self.ask(MembershipRequest::Remove(id)).await?;
        let mut cluster = self.target.ours().await.context("not our cluster")?;
        cluster.retire(node).await
    }

    fn expect_end_of(&self, node: usize) {
        self.leaving.lock().insert(node);
    }

    async fn member_id(&self, peer_url: &str) -> Result<u64> {
        let members = self.ask(MembershipRequest::List).await?;
        let member = members
            .iter()
            .find(|member| member.peer_ur_ls.iter().any(|url| url == peer_url));
        Ok(member
            .with_context(|| format!("{peer_url} is no member's"))?
            .id)
    }

    /// Tries the members in turn until one succeeds. A member may be down, have no leader, or reject the change as too
    /// early.
    async fn ask(&self, request: MembershipRequest) -> Result<Vec<Member>> {
        let deadline = Instant::now() + CLUSTER_TIMEOUT;
        for turn in 0_usize.. {
            let members = self.members.all();
            let (_, url) = members
                .get(turn % members.len().max(1))
                .context("no members")?;
            let mut member_client = MemberClient::open(url, DEADLINE)?;
            match request.ask(&mut member_client).await {
                Ok(members) => return Ok(members),
                Err(status) if is_retryable(&status) && Instant::now() < deadline => {
                    sleep(PAUSE).await;
                }
                Err(status) => return Err(status).with_context(|| request.to_string()),
            }
        }
        bail!("{request}: nobody was asked")
    }

    /// Transfers leadership repeatedly, rotating through the members.
    async fn transfer(self, every: Duration, except: Option<usize>) -> Result<()> {
        for turn in 0..usize::MAX {
            sleep(every).await;
            // A newly elected leader may refuse. The next attempt comes soon.
            drop(self.transfer_once(turn, except).await);
        }
        Ok(())
    }

    async fn transfer_once(&self, turn: usize, except: Option<usize>) -> Result<()> {
        let members = self.members.all();
        let mut ids = Vec::new();
        let mut leading = None;
        for (node, url) in &members {
            let mut member_client = MemberClient::open(url, DEADLINE)?;
            let Ok(status) = member_client.status().await else {
                continue;
            };
            let id = status.header.as_ref().map_or(0, |header| header.member_id);
            if status.leader == id {
                leading = Some((*node, member_client));
            } else if Some(*node) != except && !status.is_learner {
                ids.push(id);
            }
        }
        let (_, mut member_client) = leading.context("nobody leads")?;
        ensure!(!ids.is_empty(), "nobody follows");
        let Some(target_id) = ids.get(turn % ids.len()).copied() else {
            bail!("nobody follows");
        };
        member_client
            .maintenance
            .move_leader(MoveLeaderRequest { target_id })
            .await?;
        Ok(())
    }

    /// Defragments each member in turn. Failures are ignored, because another fault may have hit the member.
    async fn defragment(self) -> Result<()> {
        for (_, url) in self.members.all() {
            let mut client = MemberClient::open(&url, CLUSTER_TIMEOUT)?;
            drop(client.maintenance.defragment(DefragmentRequest {}).await);
            sleep(PAUSE).await;
        }
        Ok(())
    }

    /// Opens watches on all keys and never reads them.
    async fn consume_slowly(self, watchers: usize) -> Result<()> {
        let mut open = JoinSet::new();
        let members = self.members.all();
        for number in 0..watchers {
            let Some((_, url)) = members.get(number % members.len().max(1)) else {
                break;
            };
            let mut member_client = MemberClient::open(url, Duration::from_secs(3600))?;
            open.spawn(async move {
                let create = WatchCreateRequest {
                    key: namespace::key("\0"),
                    range_end: namespace::range_end("\0"),
                    start_revision: namespace::start_revision(1),
                    prev_kv: true,
                    ..WatchCreateRequest::default()
                };
                let (requests, queue) = mpsc::channel(1);
                let request = WatchRequest {
                    request_union: Some(RequestUnion::CreateRequest(create)),
                };
                let asked = requests.send(request).await;
                let stream = member_client.watch.watch(ReceiverStream::new(queue)).await;
                // Keep the stream open without ever reading it.
                std::future::pending::<()>().await;
                drop((asked, stream, requests));
            });
        }
        std::future::pending::<()>().await;
        drop(open);
        Ok(())
    }

    /// Destroys a machine. Clients stop calling it, but it stays in the member list.
    pub(super) async fn destroy(
        &self,
        node: usize,
        cuts_power: bool,
        recorder: &Recorder,
    ) -> Result<()> {
        let mut cluster = self.target.ours().await.context("not our cluster")?;
        if cuts_power && cluster.unplug(node).await? {
            recorder.life(node, Life::PowerCut);
        }
        recorder.life(node, Life::Gone);
        self.members.remove(node);
        cluster.retire(node).await
    }

    /// Starts an empty machine, and waits until it has joined and serves.
    pub(super) async fn add_machine(&self) -> Result<()> {
        let (node, url) = {
            let mut cluster = self.target.ours().await.context("not our cluster")?;
            let node = machines::start_empty(cluster.as_mut()).await?;
            (node, cluster.client_url(node))
        };
        *self.newcomer.lock() = Some(node);
        let mut client = MemberClient::open(&url, DEADLINE)?;
        let deadline = Instant::now() + CLUSTER_TIMEOUT;
        while let Err(status) = client.get("/health").await {
            ensure!(Instant::now() < deadline, "n{node} did not join: {status}");
            sleep(PAUSE).await;
        }
        self.announce(node, url).await
    }
}

/// A membership request.
#[derive(Debug)]
enum MembershipRequest {
    List,
    /// Adds a learner with this peer URL.
    Add(String),
    Promote(u64),
    Remove(u64),
}

impl fmt::Display for MembershipRequest {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::List => formatter.write_str("list the members"),
            Self::Add(url) => write!(formatter, "add {url}"),
            Self::Promote(id) => write!(formatter, "promote {id:x}"),
            Self::Remove(id) => write!(formatter, "remove {id:x}"),
        }
    }
}

impl MembershipRequest {
    /// Sends the request and returns the member list. Also succeeds if an earlier attempt took effect but its response
    /// was lost.
    async fn ask(&self, member_client: &mut MemberClient) -> Result<Vec<Member>, Status> {
        let cluster = &mut member_client.cluster;
        let answer = match self {
            Self::List => {
                let list = MemberListRequest { linearizable: true };
                cluster
                    .member_list(list)
                    .await
                    .map(|answer| answer.into_inner().members)
            }
            Self::Add(url) => {
                let request = MemberAddRequest {
                    peer_ur_ls: vec![url.clone()],
                    is_learner: true,
                };
                cluster
                    .member_add(request)
                    .await
                    .map(|answer| answer.into_inner().members)
            }
            Self::Promote(id) => {
                let request = MemberPromoteRequest { id: *id };
                cluster
                    .member_promote(request)
                    .await
                    .map(|answer| answer.into_inner().members)
            }
            Self::Remove(id) => {
                let request = MemberRemoveRequest { id: *id };
                cluster
                    .member_remove(request)
                    .await
                    .map(|answer| answer.into_inner().members)
            }
        };
        match (self, answer) {
            // Check whether the member is there anyway. If an earlier attempt added it, this one can fail with "too
            // many learners".
            (Self::Add(url), Err(status)) => {
                let list = MemberListRequest { linearizable: true };
                let members = cluster.member_list(list).await?.into_inner().members;
                let added = members.iter().any(|member| member.peer_ur_ls.contains(url));
                if added { Ok(members) } else { Err(status) }
            }
            (Self::Promote(_), Err(status))
                if status
                    .message()
                    .ends_with("can only promote a learner member") =>
            {
                Ok(Vec::new())
            }
            (Self::Remove(_), Err(status)) if status.code() == Code::NotFound => Ok(Vec::new()),
            (_, answer) => answer,
        }
    }
}

/// Whether the error is transient, as during an election or a membership change.
fn is_retryable(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::Unavailable
            | Code::DeadlineExceeded
            | Code::Cancelled
            | Code::Unknown
            | Code::Internal
    ) || status.message().contains("learner")
        || status.message().contains("leader")
        || status.message().contains("unhealthy")
}
