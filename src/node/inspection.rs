//! Collects what this member and the others report about themselves, for the diagnosis and the web page.

use super::availability::{Availability, AvailabilityWatch};
use super::conflict;
use super::leases::Leases;
use super::lifecycle::Running;
use super::replica::Replica;
use futures_util::future::{BoxFuture, join_all};
use quorate_base::commit;
use quorate_base::config::QUORATE_VERSION;
use quorate_base::env::tasks::TaskSet;
use quorate_base::tls::KeptRevocations;
use quorate_base::types::NodeId;
use quorate_proto::peer::condition::Service;
use quorate_proto::peer::{
    BundlePartRequest, CertificateUse, ClientUseRequest, ClientUseResponse, Condition,
    DroppedHistory, HistoryConflict, InspectRequest, InspectResponse, RevocationRecord,
};
use quorate_raft::{
    Client, DiskSpace, InspectSource, Links, RepairStatus, Report, position_to_proto,
};
use quorate_store::watch::Hub;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use tonic::Status;

/// The reports that the server adds.
pub trait Reporter: Send + Sync {
    /// Health facts from the server crate, such as certificates and restarts.
    fn condition(&self) -> Condition;
    /// A new diagnosis, as JSON. It names clients only to the root role.
    fn diagnosis(&self, is_root: bool) -> BoxFuture<'_, String>;
    /// This member's part of a bug report, as JSON.
    fn bundle_part(&self) -> String;
    /// The certificates that this member's clients have presented.
    fn certificate_uses(&self) -> Vec<CertificateUse>;
    /// The revocations that this member's ports keep.
    fn revocation_records(&self) -> Vec<RevocationRecord>;
    /// Completes once those records have more entries than at the time of this call.
    fn next_revocation(&self) -> BoxFuture<'static, ()>;
}

/// The unanswered calls of [`Inspector::ask_others`], at most one per member.
#[derive(Default)]
pub struct PendingInspections {
    calls: TaskSet<(NodeId, Option<Report>)>,
    members: BTreeSet<NodeId>,
}

/// An observation of one member's status at one moment.
#[derive(Clone, Debug)]
pub struct Observation {
    pub member: NodeId,
    /// Its response time, or `None` if it does not respond.
    pub round_trip: Option<Duration>,
    /// The member's response. If it wasn't asked, this holds what is known locally, without an incarnation or counters.
    pub response: Option<InspectResponse>,
    /// A lower bound on how far its clock is ahead of this member's. A slow answer can only lower this value.
    pub clock_offset_ms: Option<i64>,
}

pub struct Inspector {
    replica: Arc<Replica>,
    leases: Arc<Leases>,
    hub: Arc<Hub>,
    availability: Arc<AvailabilityWatch>,
    /// Separate connections for reports, so that a large report on a bad link can't delay a request or cause a
    /// handover.
    links: Links,
    reporter: OnceLock<Weak<dyn Reporter>>,
    /// In milliseconds since 1970.
    started_ms: u64,
    pub repairs: RepairStatus,
}

impl InspectSource for Inspector {
    fn fill_inspection(&self, answer: &mut InspectResponse) {
        let meters = &self.replica.meters;
        answer.reads = self.replica.store_meters().ranges.value();
        answer.turned_away = meters.rejected.value();
        answer.failed_requests = meters.failed_requests.value();
        answer.write_latencies = meters.writes.counts();
        answer.quota_bytes = self.replica.quota_bytes.unwrap_or(0);
        answer.watchers = self.hub.counts().watchers;
        answer.leases = self.leases.kept() as u64;
        answer.free_bytes = meters.free_bytes.value();
        answer.missing_bytes = Some(meters.missing_bytes.value());
        answer.dropped_history = self.dropped_history();
        answer.repairs = Some(self.repairs.lock().clone());
        answer.disk_full = self.replica.consensus.disk_space() != DiskSpace::Enough;
        QUORATE_VERSION.clone_into(&mut answer.version);
        commit::known()
            .unwrap_or_default()
            .clone_into(&mut answer.commit);
        answer.started_ms = self.started_ms;
        if let Some(restoration) = self.replica.restoration() {
            answer.restoration = restoration.encode().into();
            answer.restored_peers = self.replica.peer_hashes();
        }
        answer.condition = self.condition();
    }

    fn bundle_part(&self) -> Option<String> {
        Some(self.reporter()?.bundle_part())
    }

    fn revocation_records(&self) -> Option<Vec<RevocationRecord>> {
        Some(self.reporter()?.revocation_records())
    }

    fn client_uses(&self) -> Option<ClientUseResponse> {
        Some(ClientUseResponse {
            certificates: self
                .reporter()
                .map(|it| it.certificate_uses())
                .unwrap_or_default(),
            ..self.replica.accounts.report()
        })
    }
}

impl Inspector {
    pub(super) fn new(
        running: &Running,
        availability: &Arc<AvailabilityWatch>,
        leases: &Arc<Leases>,
    ) -> Self {
        Self {
            replica: availability.replica.clone(),
            leases: leases.clone(),
            hub: running.hub.clone(),
            availability: availability.clone(),
            links: running.report_links.clone(),
            reporter: OnceLock::new(),
            repairs: running.peers.donor().status.clone(),
            started_ms: availability.replica.unix_ms(),
        }
    }

    /// Only the first call has an effect.
    pub fn set_reporter(&self, reporter: Weak<dyn Reporter>) {
        self.reporter.get_or_init(|| reporter);
    }

    pub fn reporter(&self) -> Option<Arc<dyn Reporter>> {
        self.reporter.get()?.upgrade()
    }

    pub(super) fn kept_revocations(&self) -> KeptRevocations {
        let mut kept = KeptRevocations::default();
        for record in self.revocation_records().unwrap_or_default() {
            kept.add_record(&record.port, &record.text);
        }
        kept
    }

    fn dropped_history(&self) -> Option<DroppedHistory> {
        let past = self.replica.store().past()?;
        past.shortage.map(|shortage| DroppedHistory {
            at_ms: shortage.at_ms,
            for_disk: shortage.of_disk,
            oldest_revision: past.since,
            retention_ms: past.retention_ms,
        })
    }

    /// Describes the conflict if other members have a different history from this member's.
    pub fn history_conflict(&self) -> Option<HistoryConflict> {
        let (found, replica) = (self.links.conflict()?, &self.replica);
        let (me, members) = (replica.identity.member_id, replica.members());
        let is_ally = |node: &_| {
            *node == me
                || (self.links.peers().is_responding(*node) && !found.members.contains(node))
        };
        Some(conflict::explain(
            &found,
            &members,
            &Vec::from_iter(members.iter().map(|it| it.id).filter(is_ally)),
        ))
    }

    fn condition(&self) -> Option<Condition> {
        let heartbeat = self.replica.consensus.timers().heartbeat;
        let mut peers = self.links.peers().all();
        peers.retain(|(id, _)| self.links.peers().is_watched(*id));
        let links = peers.iter();
        let links = links.filter_map(|(id, peer)| peer.link_condition(*id, heartbeat));
        let service = match self.availability.now() {
            Availability::Serving => Service::Serving,
            Availability::Starting | Availability::Stranded => Service::Starting,
            Availability::Relaying => Service::Relaying,
            Availability::CutOff => Service::CutOff,
        };
        let losing = peers.iter().filter(|(_, it)| it.large_packets().are_lost());
        Some(Condition {
            history_conflict: self.history_conflict(),
            clock_ms: self.replica.unix_ms(),
            leader_priority: self.replica.consensus.leader_priority(),
            losing_large_packets: losing.map(|(id, _)| *id).collect(),
            service: service.into(),
            is_starved: self.availability.is_starved(),
            links: links.collect(),
            ..self.reporter()?.condition()
        })
    }

    pub fn observe_self(&self) -> Observation {
        let identity = &self.replica.identity;
        let mut response = InspectResponse {
            cluster_id: identity.cluster_id,
            member_id: identity.member_id,
            name: identity.name.clone(),
            incarnation: self.links.me().incarnation,
            ..InspectResponse::default()
        };
        self.replica.consensus.fill_inspection(&mut response);
        self.fill_inspection(&mut response);
        Observation {
            member: identity.member_id,
            round_trip: Some(Duration::ZERO),
            clock_offset_ms: Some(0),
            response: Some(response),
        }
    }

    /// Gives the other members a new report of this one. They fetch it within a second.
    pub fn share(&self, report: InspectResponse) {
        self.links.peers().share(report);
    }

    /// A counter that rises when a report is shared or arrives, or a member starts or stops responding.
    pub fn news(&self) -> u64 {
        self.links.peers().news()
    }

    /// The other members' last reports, without any call. A member has none while it is silent.
    pub fn observe_others(&self) -> Vec<Observation> {
        let complete = |probed: Observation| match self.links.peers().report_of(probed.member) {
            Some(report) => Observation {
                round_trip: probed.round_trip.or(Some(report.took)),
                ..self.observation(probed.member, &report)
            },
            None => probed,
        };
        self.probed().into_iter().map(complete).collect()
    }

    fn observation(&self, member: NodeId, report: &Report) -> Observation {
        let (response, now_ms) = (report.response(), self.replica.unix_ms());
        let took_ms = u64::try_from(report.took.as_millis() + 1).unwrap_or(u64::MAX);
        let own = |theirs: u64| theirs.clamp(now_ms.saturating_sub(took_ms), now_ms);
        let clock = response.condition.as_ref().map(|it| it.clock_ms);
        Observation {
            member,
            round_trip: Some(report.took),
            clock_offset_ms: (clock.filter(|it| *it > 0))
                .and_then(|it| it.checked_signed_diff(own(it))),
            response: Some(report.as_received().clone()),
        }
    }

    /// What is known about the other members from the probes that run every second.
    fn probed(&self) -> Vec<Observation> {
        let status = self.replica.consensus.status();
        let leader = status.leader.unwrap_or(0);
        let peers = self.replica.consensus.peers();
        let seen = self.replica.others().into_iter().map(|(id, member)| {
            let last_probe = self.links.peers().of(id).last_probe();
            let role = if id == leader {
                "leader"
            } else if member.votes {
                "follower"
            } else {
                "learner"
            };
            // The leader's replication progress is more exact than the probe.
            let matched = status.matched.get(&id).copied().flatten();
            let matched = matched.map(position_to_proto);
            let last_log = last_probe.as_ref().and_then(|probe| probe.last_log);
            let ends = [last_log, matched].into_iter().flatten();
            let last_log = ends.max_by_key(|end| (end.term, end.index));
            Observation {
                member: id,
                clock_offset_ms: None,
                round_trip: match peers.is_watched(id) {
                    true => last_probe.as_ref().and_then(|probe| probe.round_trip),
                    false => peers.report_of(id).map(|it| it.took),
                },
                response: Some(InspectResponse {
                    member_id: id,
                    name: member.name,
                    role: role.to_owned(),
                    term: status.term,
                    last_log,
                    term_ends: last_log.into_iter().collect(),
                    disk_full: peers.is_responding(id) && !peers.has_disk_space(id),
                    ..InspectResponse::default()
                }),
            }
        });
        seen.collect()
    }

    /// Asks the other members for their reports.
    ///
    /// For a member that doesn't answer within `time_limit`, this returns the result of the last regular probe. Its
    /// request stays in `pending`, so that a later call can return the answer.
    pub async fn ask_others(
        &self,
        pending: &mut PendingInspections,
        time_limit: Duration,
    ) -> Vec<Observation> {
        let mut answers = BTreeMap::new();
        while let Some(Ok((member, late))) = pending.calls.try_join_next() {
            pending.members.remove(&member);
            answers.insert(member, late);
        }
        for (member, _) in self.replica.others() {
            if pending.members.insert(member) {
                let links = self.links.clone();
                let call = async move { (member, links.inspect(member).await) };
                pending.calls.spawn(call);
            }
        }
        let deadline = Instant::now() + time_limit;
        while let Ok(Some(Ok((member, answer)))) =
            timeout_at(deadline, pending.calls.join_next()).await
        {
            pending.members.remove(&member);
            answers.insert(member, answer);
        }
        let peers = self.links.peers();
        let complete = |probed: Observation| match answers.get(&probed.member) {
            Some(Some(report)) => self.observation(probed.member, report),
            // The other connections to the member have failed too, so report the failure before the next probe does.
            Some(None) if !peers.of(probed.member).is_reachable() => Observation {
                round_trip: None,
                response: None,
                ..probed
            },
            Some(None) | None => probed,
        };
        self.probed().into_iter().map(complete).collect()
    }

    /// Each member's part of a bug report, or why it is missing.
    pub async fn bundle_parts(&self, deadline: Instant) -> Vec<(NodeId, Result<String, String>)> {
        let ask = |mut client: Client| async move {
            Ok(client
                .bundle_part(BundlePartRequest {})
                .await?
                .into_inner()
                .json)
        };
        self.ask_all(ask, || self.bundle_part(), deadline).await
    }

    /// The version and the commit of each member that responds. They are empty if the member is starting, and the commit
    /// also if the member doesn't know it.
    pub async fn builds(&self, deadline: Instant) -> BTreeMap<NodeId, (String, String)> {
        let ask = |mut client: Client| async move {
            let answer = client.inspect(InspectRequest::default()).await?;
            let answer = answer.into_inner();
            Ok((answer.member_id, (answer.version, answer.commit)))
        };
        let own = || {
            let commit = commit::known().unwrap_or_default().to_owned();
            let build = (QUORATE_VERSION.to_owned(), commit);
            Some((self.replica.identity.member_id, build))
        };
        let answers = self.ask_all(ask, own, deadline).await.into_iter();
        // `Inspect` verifies no identities, so check who answered.
        answers
            .filter_map(|(asked, answer)| answer.ok().filter(|it| it.0 == asked))
            .collect()
    }

    /// Each member's report on its clients and their certificates, or why the report is missing.
    pub async fn client_uses(
        &self,
        deadline: Instant,
    ) -> Vec<(NodeId, Result<ClientUseResponse, String>)> {
        let ask = |mut client: Client| async move {
            Ok(client.client_uses(ClientUseRequest {}).await?.into_inner())
        };
        self.ask_all(ask, || InspectSource::client_uses(self), deadline)
            .await
    }

    async fn ask_all<T, Asking: Future<Output = Result<T, Status>>>(
        &self,
        ask: impl Fn(Client) -> Asking,
        own: impl FnOnce() -> Option<T>,
        deadline: Instant,
    ) -> Vec<(NodeId, Result<T, String>)> {
        let asking = self.replica.others().into_iter().map(|(member, address)| {
            let links = self.links.to(member, &address);
            let asking = links
                .map(|it| ask(it.control))
                .map_err(|error| error.to_string());
            async move {
                let answer = async {
                    match timeout_at(deadline, asking?).await {
                        Ok(Ok(answer)) => Ok(answer),
                        Ok(Err(status)) => Err(status.message().to_owned()),
                        Err(_) => Err("it didn't respond in time".to_owned()),
                    }
                };
                (member, answer.await)
            }
        });
        let asking = Vec::from_iter(asking);
        let mut answers = join_all(asking).await;
        let own = own().ok_or_else(|| "it is stopping".to_owned());
        answers.push((self.replica.identity.member_id, own));
        answers
    }
}
