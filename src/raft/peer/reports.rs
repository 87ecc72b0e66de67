//! Carries the members' full reports, for the diagnosis. No election or timeout depends on them.
//!
//! A probe's response has only the version of its sender's report. A report that has changed is then fetched with
//! `Inspect`, on a separate connection, because on a link that loses large packets it would block the heartbeats.
//!
//! Only the leader watches the members without a vote, so it passes their reports on with its own.

use super::links::Links;
use super::meters::PeerTable;
use quorate_base::types::NodeId;
use quorate_proto::peer::{InspectRequest, InspectResponse, SharedReport};
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tonic::Request;
use tonic::metadata::MetadataMap;

/// A header on an `Inspect` call that asks for the shared reports. It holds the version that the caller has.
const SHARED_SINCE: &str = "quorate-shared-since";
/// How long to wait for a member's report. It is generous because a late report is still useful.
pub(super) const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the reports that a leader has passed on stay valid without it. That covers an election.
const RELAYED_LIFETIME: Duration = Duration::from_secs(5);

/// A member's report on itself.
#[derive(Clone, Debug)]
pub struct Report {
    response: InspectResponse,
    arrived: Instant,
    /// How long it took to get here. The time on the member's clock is uncertain by this much.
    pub took: Duration,
}

impl Report {
    fn new(response: InspectResponse, took: Duration) -> Self {
        Self {
            response,
            arrived: Instant::now(),
            took,
        }
    }

    /// The report as it arrived.
    pub fn as_received(&self) -> &InspectResponse {
        &self.response
    }

    /// The report, with the member's clock advanced to the present.
    pub fn response(&self) -> InspectResponse {
        let mut response = self.response.clone();
        if let Some(it) = response.condition.as_mut().filter(|it| it.clock_ms > 0) {
            let age = u64::try_from(self.arrived.elapsed().as_millis()).unwrap_or(u64::MAX);
            it.clock_ms = it.clock_ms.saturating_add(age);
        }
        response
    }
}

/// The report that this member holds of one member.
#[derive(Debug, Default)]
pub(super) struct Held {
    /// `None` while the member is silent.
    report: Option<Report>,
    /// The value of [`PeerTable::news`] when `report` last changed.
    version: u64,
    /// Whether this member passes the report on.
    is_passed_on: bool,
    /// The member's process and version when the report was last fetched.
    fetched: (u64, u64),
}

impl Held {
    fn shared(&self, member: NodeId) -> SharedReport {
        let took = self.report.as_ref().map_or(0, |it| it.took.as_micros());
        SharedReport {
            member,
            report: self.report.as_ref().map(Report::response),
            took_us: u64::try_from(took).unwrap_or(u64::MAX),
        }
    }
}

impl PeerTable {
    /// Replaces the report that the other members get from this one.
    pub fn share(&self, report: InspectResponse) {
        let mut own = self.own_report.lock();
        own.report = Some(Report::new(report, Duration::ZERO));
        own.version = self.add_news();
    }

    /// A peer's last report, unless that peer has fallen silent.
    pub fn report_of(&self, node: NodeId) -> Option<Report> {
        self.of(node).state.lock().held.report.clone()
    }

    pub(super) fn hold(&self, node: NodeId, report: Option<Report>) {
        let peer = self.of(node);
        let held = &mut peer.state.lock().held;
        if report.is_some() || held.report.is_some() {
            (held.report, held.version) = (report, self.add_news());
        }
        if held.report.is_none() {
            held.fetched = (0, 0);
        }
    }

    /// Call this after each probe of `node`. `is_confirmed` says that a leader has just shown the reports that it passes on
    /// to be current. Without that they expire, because their members can have died since.
    pub(super) fn review_relayed(&self, node: NodeId, is_confirmed: bool) {
        let mut relayed_at = self.relayed_at.lock();
        if is_confirmed {
            if relayed_at.replace(Instant::now()).is_none() {
                self.of(node).state.lock().held.fetched = (0, 0);
            }
        } else if relayed_at
            .take_if(|it| it.elapsed() > RELAYED_LIFETIME)
            .is_some()
        {
            let unwatched = self.all().into_iter().filter(|it| !self.is_watched(it.0));
            unwatched.for_each(|(node, _)| self.hold(node, None));
        }
    }

    /// Sets whose reports this member passes on. Everything is fetched again, because it can come from another source.
    pub(super) fn pass_on(&self, is_passed_on: impl Fn(NodeId) -> bool) {
        for (node, peer) in self.all() {
            let held = &mut peer.state.lock().held;
            (held.is_passed_on, held.fetched) = (is_passed_on(node), (0, 0));
            held.version = self.add_news();
        }
    }

    /// The version of all that [`Self::shared`] returns, or 0 until this member has shared a report.
    pub(super) fn reports_version(&self) -> u64 {
        let own = self.own_report.lock().version;
        let passed_on = self.all().into_iter().filter_map(|(_, peer)| {
            let held = &peer.state.lock().held;
            (held.is_passed_on && own > 0).then_some(held.version)
        });
        passed_on.fold(own, u64::max)
    }

    /// The response to an `Inspect` call that asks for the shared reports: this member's, with those that it passes on
    /// and that have changed.
    pub(super) fn shared(&self, headers: &MetadataMap) -> Option<InspectResponse> {
        let since: u64 = headers.get(SHARED_SINCE)?.to_str().ok()?.parse().ok()?;
        let mut response = self.own_report.lock().report.as_ref()?.response();
        for (node, peer) in self.all() {
            let held = &peer.state.lock().held;
            if held.is_passed_on && held.version > since {
                response.passed_on.push(held.shared(node));
            }
        }
        Some(response)
    }
}

impl Links {
    /// Asks a member for a new report. It answers even while it starts, repairs its files or rejects other calls.
    pub async fn inspect(&self, node: NodeId) -> Option<Report> {
        self.inspect_since(node, None).await
    }

    async fn inspect_since(&self, node: NodeId, since: Option<u64>) -> Option<Report> {
        let (mut client, begun) = (self.to_member(node)?.control, Instant::now());
        let mut request = Request::new(InspectRequest::default());
        if let Some(since) = since {
            request.metadata_mut().insert(SHARED_SINCE, since.into());
        }
        let response = timeout(FETCH_TIMEOUT, client.inspect(request)).await;
        let response = response.ok()?.ok()?.into_inner();
        // `Inspect` verifies no identities, so any process at the member's address can answer it.
        let is_member = (response.cluster_id, response.member_id) == (self.me().cluster, node);
        is_member.then(|| Report::new(response, begun.elapsed()))
    }

    /// Updates the reports from a peer. `offered` is the process and the version in the response to the last probe.
    /// Returns whether the peer has answered, or `None` if no call was needed.
    pub(super) async fn fetch(&self, node: NodeId, offered: Option<(u64, u64)>) -> Option<bool> {
        let (peers, peer) = (self.peers(), self.peers().of(node));
        let (process, version) = offered.unwrap_or_default();
        // Note the version before the call, so that a demand to fetch again isn't lost if it comes meanwhile.
        let known = std::mem::replace(&mut peer.state.lock().held.fetched, (process, version));
        let since = (version > 0).then_some(if known.0 == process { known.1 } else { 0 });
        if since >= Some(version) {
            return None;
        }
        let Some(mut report) = self.inspect_since(node, since).await else {
            peers.hold(node, None);
            return Some(false);
        };
        let members = self.member_ids();
        for shared in std::mem::take(&mut report.response.passed_on) {
            let member = shared.member;
            if member != self.me().node && !peers.is_watched(member) && members.contains(&member) {
                let took = Duration::from_micros(shared.took_us).saturating_add(report.took);
                peers.hold(member, shared.report.map(|it| Report::new(it, took)));
            }
        }
        peers.hold(node, Some(report));
        Some(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changes_of_its_own_and_the_passed_on_reports_are_offered() {
        let peers = PeerTable::default();
        let report = || Some(Report::new(InspectResponse::default(), Duration::ZERO));
        let sent = |since: u64| {
            let mut headers = MetadataMap::new();
            assert_eq!(
                peers.shared(&headers),
                None,
                "the caller wants a new report"
            );
            headers.insert(SHARED_SINCE, since.into());
            let reports = peers.shared(&headers).unwrap().passed_on.into_iter();
            Vec::from_iter(reports.map(|it| (it.member, it.report.is_some())))
        };
        [2, 3, 4]
            .into_iter()
            .for_each(|it| peers.hold(it, report()));
        peers.pass_on(|node| node > 2);
        assert_eq!(peers.reports_version(), 0, "it must still be polled");
        peers.share(InspectResponse::default());
        assert_eq!(sent(0), [(3, true), (4, true)]);

        let version = peers.reports_version();
        peers.hold(2, report());
        assert_eq!(peers.reports_version(), version);
        peers.hold(4, None);
        assert!(peers.reports_version() > version);
        assert_eq!(sent(version), [(4, false)]);
    }

    #[tokio::test(start_paused = true)]
    async fn relayed_reports_expire_without_a_leader_and_are_fetched_again() {
        let (peers, leader, replica) = (PeerTable::default(), 2, 4);
        peers.of(leader).state.lock().set_watched(true);
        for node in [leader, replica] {
            peers.hold(
                node,
                Some(Report::new(InspectResponse::default(), Duration::ZERO)),
            );
        }
        peers.review_relayed(leader, true);
        peers.of(leader).state.lock().held.fetched = (7, 7);
        for is_kept in [true, false] {
            tokio::time::advance(RELAYED_LIFETIME).await;
            peers.review_relayed(leader, false);
            assert_eq!(peers.report_of(replica).is_some(), is_kept);
        }
        assert!(peers.report_of(leader).is_some());
        peers.review_relayed(leader, true);
        assert_eq!(peers.of(leader).state.lock().held.fetched, (0, 0));
    }
}
