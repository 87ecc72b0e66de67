//! The open loop: each kind of work arrives at its own rate, however long earlier requests take.

use super::api_server::ApiServer;
use super::cache::Cache;
use super::limits::{Latencies, Measure};
use super::requests::{self, API_SERVERS, Resource};
use crate::connection::Connection;
use anyhow::{Context as _, Result, ensure};
use parking_lot::Mutex;
use quorate_proto::etcdserverpb::{CompactionRequest, LeaseGrantRequest, RangeRequest};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

const SECOND: Duration = Duration::from_secs(1);
const POD_UPDATES: u32 = 5;
const EVENTS_PER_POD: u32 = 4;
/// Events share a lease until it has this many, or until it is a minute old.
const EVENTS_PER_LEASE: u32 = 1000;
/// A prime. Multiplying by it modulo the pod count picks each old pod once, but not in the order they were written.
const SHUFFLE: u64 = 2_654_435_761;

#[derive(Clone, Copy, Debug)]
pub(super) enum Work {
    /// Updates every object of a resource once in this many seconds.
    Update(Resource, u32),
    ReplacePod,
    CreateEvent,
    GetNode,
    CountEvents,
    Compact,
}

impl Work {
    pub(super) const ALL: [Self; 8] = [
        Self::Update(Resource::Leases, 10),
        Self::Update(Resource::Nodes, 300),
        Self::Update(Resource::ConfigMaps, 10),
        Self::ReplacePod,
        Self::CreateEvent,
        Self::GetNode,
        Self::CountEvents,
        Self::Compact,
    ];
}

pub(super) struct Traffic {
    pub(super) nodes: u32,
    pub(super) api_servers: Vec<ApiServer>,
    pub(super) start: Instant,
    pub(super) end: Instant,
    /// The time between compactions, which is also the lifetime of events.
    pub(super) period: Duration,
    pub(super) state: Mutex<State>,
    pub(super) event_leases: [tokio::sync::Mutex<EventLease>; API_SERVERS as usize],
}

#[derive(Default)]
pub(super) struct State {
    pub(super) latencies: Latencies,
    /// By resource, the revision of each object that existed at the start.
    pub(super) revisions: [Vec<i64>; 5],
    /// By resource, the number of acknowledged writes.
    pub(super) writes: [u64; 5],
    pub(super) revision: i64,
    pub(super) term: u64,
    next_compaction: i64,
}

#[derive(Default)]
pub(super) struct EventLease {
    id: i64,
    events: u32,
    used_until: Option<Instant>,
}

impl Traffic {
    /// Starts `work` at its rate until the end. Returns once all of it is done, or at the first error.
    pub(super) async fn run(self: Arc<Self>, work: Work) -> Result<()> {
        let interval = match work {
            Work::Update(resource, seconds) => SECOND * seconds / resource.count(self.nodes),
            Work::ReplacePod => SECOND * 200 / self.nodes,
            Work::CreateEvent => SECOND * 200 / (self.nodes * EVENTS_PER_POD),
            Work::GetNode => SECOND / (10 * API_SERVERS),
            Work::CountEvents => SECOND * 60 / API_SERVERS,
            Work::Compact => self.period,
        };
        let mut running = JoinSet::new();
        for number in 0.. {
            // Without the jitter, different kinds of work would always arrive together, and share their log entries.
            let jitter = interval.min(SECOND).mul_f64(rand::random());
            let due = self.start + interval * number + jitter;
            if due >= self.end {
                break;
            }
            sleep_until(due).await;
            running.spawn(self.clone().perform(work, number, due));
            while let Some(done) = running.try_join_next() {
                done?.with_context(|| format!("{work:?}"))?;
            }
        }
        running.join_all().await.into_iter().collect()
    }

    async fn perform(self: Arc<Self>, work: Work, number: u32, due: Instant) -> Result<()> {
        match work {
            Work::Update(resource, _) => {
                let object = number % resource.count(self.nodes);
                let known = self.state.lock().revisions[resource as usize][object as usize];
                let written = self.write(resource, object, known, Some(0), due).await?;
                self.state.lock().revisions[resource as usize][object as usize] = written;
            }
            Work::ReplacePod => Box::pin(self.replace_pod(number, due)).await?,
            Work::CreateEvent => {
                let lease = self.event_lease(number).await?;
                self.write(Resource::Events, number, 0, Some(lease), due)
                    .await?;
            }
            Work::GetNode => self.get(Resource::Nodes, number, due).await?,
            Work::CountEvents => {
                let count = RangeRequest {
                    count_only: true,
                    ..requests::list(Resource::Events.folder())
                };
                self.connection(Resource::Events, number)
                    .kv()
                    .range(count)
                    .await?;
            }
            Work::Compact => {
                let latest = self.state.lock().revision;
                let revision = std::mem::replace(&mut self.state.lock().next_compaction, latest);
                if revision > 0 {
                    let request = CompactionRequest {
                        revision,
                        physical: false,
                    };
                    self.connection(Resource::ConfigMaps, 0)
                        .kv()
                        .compact(request)
                        .await?;
                }
            }
        }
        Ok(())
    }

    /// Deletes an old pod, and creates a new one. The new pod is then updated once a second for a while.
    async fn replace_pod(&self, number: u32, begun: Instant) -> Result<()> {
        let (pods, count) = (Resource::Pods, Resource::Pods.count(self.nodes));
        let (old, new) = (
            u32::try_from(u64::from(number) * SHUFFLE % u64::from(count))?,
            count + number,
        );
        self.get(pods, old, begun).await?;
        let known = self.state.lock().revisions[pods as usize][old as usize];
        self.write(pods, old, known, None, Instant::now()).await?;
        self.write(pods, new, 0, Some(0), Instant::now()).await?;
        for due in (1..=POD_UPDATES).map(|it| begun + SECOND * it) {
            if due >= self.end {
                break;
            }
            sleep_until(due).await;
            self.get(pods, new, due).await?;
            // If the store reported progress before it sent the pod's last event, this is stale and the write fails.
            let known = self.cache(pods, new).mod_revision(&pods.key(new));
            let known = known.context("a watch passed a pod's creation without its event")?;
            self.write(pods, new, known, Some(0), Instant::now())
                .await?;
        }
        Ok(())
    }

    async fn event_lease(&self, number: u32) -> Result<i64> {
        let mut lease = self.event_leases[(number % API_SERVERS) as usize]
            .lock()
            .await;
        if lease.events >= EVENTS_PER_LEASE || lease.used_until < Some(Instant::now()) {
            // Events share a lease for this long, which is a minute in a full-length run.
            let reuse = self.period / 5;
            let request = LeaseGrantRequest {
                ttl: (self.period + reuse).as_secs().try_into()?,
                id: 0,
            };
            let granted = self
                .connection(Resource::Events, number)
                .lease()
                .lease_grant(request)
                .await?;
            *lease = EventLease {
                id: granted.into_inner().id,
                events: 0,
                used_until: Some(Instant::now() + reuse),
            };
        }
        lease.events += 1;
        Ok(lease.id)
    }

    pub(super) fn connection(&self, resource: Resource, object: u32) -> &Connection {
        self.api_servers[(object % API_SERVERS) as usize].connection(resource)
    }

    fn cache(&self, resource: Resource, object: u32) -> &Cache {
        self.api_servers[(object % API_SERVERS) as usize].cache(resource)
    }

    /// A get doesn't read its object from the store. It reads a key that doesn't exist, to learn the current revision,
    /// and waits until the cache has reached that.
    async fn get(&self, resource: Resource, object: u32, due: Instant) -> Result<()> {
        let response = self
            .connection(resource, object)
            .kv()
            .range(requests::get(resource.folder().into()))
            .await?;
        let revision = response.into_inner().header.unwrap_or_default().revision;
        self.cache(resource, object).reach(revision).await?;
        self.state.lock().latencies.record(
            Measure::Get,
            resource,
            due - self.start,
            self.start.elapsed(),
        );
        Ok(())
    }

    /// Puts an object with `lease` (0 for no lease), or deletes the object if `lease` is `None`. Returns the new
    /// revision.
    async fn write(
        &self,
        resource: Resource,
        object: u32,
        known: i64,
        lease: Option<i64>,
        due: Instant,
    ) -> Result<i64> {
        let value = lease.map(|_| resource.value(object, due - self.start));
        let request = requests::guarded(resource.key(object), known, value, lease.unwrap_or(0));
        let response = self
            .connection(resource, object)
            .kv()
            .txn(request)
            .await?
            .into_inner();
        ensure!(
            response.succeeded,
            "a write's guard failed after {:.0?}",
            due.elapsed()
        );
        let (header, mut state) = (response.header.unwrap_or_default(), self.state.lock());
        state.latencies.record(
            Measure::Write,
            resource,
            due - self.start,
            self.start.elapsed(),
        );
        state.writes[resource as usize] += 1;
        state.revision = state.revision.max(header.revision);
        state.term = state.term.max(header.raft_term);
        Ok(header.revision)
    }
}
