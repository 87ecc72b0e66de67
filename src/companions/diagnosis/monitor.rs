//! Diagnoses the cluster once a second while its reports change, and whenever `quorate doctor` asks.

use super::advice::{self, Advice};
use super::archive::ArchiveState;
use super::events::{Event, EventDetector};
use super::findings::{REPORT_AGE_MS_MAX, assess, not_reporting};
use super::frame::{Frame, id_text};
use super::frames::Frames;
use super::journal::{Change, Journal, log_elections};
use super::old_authority;
use super::proxies::ProxyCheck;
use super::report::Report;
use super::reports::Reports;
use super::restored;
use super::self_check::{Certificates, Process, SelfCheck};
use super::settings;
use super::verdict::{self, KINDS};
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use quorate_base::commit;
use quorate_base::config::{Config, QUORATE_VERSION};
use quorate_base::env::Env;
use quorate_base::telemetry::metrics::{Kind, Page};
use quorate_base::telemetry::time_text;
use quorate_node::{Member, Node};
use quorate_proto::peer::{CertificateUse, Condition, RevocationRecord};
use quorate_store::mvcc::Quota;
use serde_json::json;
use std::collections::VecDeque;
use std::future::pending;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until};

pub const TICK: Duration = Duration::from_secs(1);
/// Limits the work that any number of clients can cause.
const GAP_MIN: Duration = Duration::from_millis(100);
/// Members start one after another, so the first one doesn't log the others' absence right away.
const STARTUP_GRACE: Duration = Duration::from_secs(10);
/// The time between frames while no report changes. Some findings depend only on the time, or on the archive.
const STILL_INTERVAL_MS: u64 = 5_000;
const EVENTS_MAX: usize = 256;

pub struct Monitor {
    node: Arc<Node>,
    own: SelfCheck,
    proxies: ProxyCheck,
    config: Config,
    addresses: Vec<String>,
    latest: watch::Sender<Latest>,
    wanted: Notify,
    journal: Mutex<Journal>,
    /// Recent events and findings, for a bug report.
    history: Mutex<VecDeque<String>>,
}

#[derive(Default)]
struct Latest {
    report: Report,
    /// When the poll for `report` began, if there was one.
    asked: Option<Instant>,
    /// Every member has answered a poll since this time, or is known to be silent. `None` while the verdict has an
    /// `Unconfirmed` finding.
    confirmed: Option<Instant>,
}

impl Latest {
    fn new(report: Report, frame: &Frame, asked: Instant, is_polled: bool) -> Self {
        let responding = frame.of.iter().filter(|it| it.silent == 0);
        let age = responding
            .map(|it| frame.t.saturating_sub(it.evidence.reported))
            .max();
        let confirmed = asked.checked_sub(Duration::from_millis(age.unwrap_or(0)));
        let is_sure = frame
            .verdict
            .findings
            .iter()
            .all(|it| it.kind != verdict::Kind::Unconfirmed.name());
        Self {
            report,
            asked: is_polled.then_some(asked),
            confirmed: confirmed.filter(|_| is_sure && is_polled),
        }
    }
}

impl Monitor {
    pub fn new(
        node: Arc<Node>,
        certificates: Certificates,
        process: Process,
        config: &Config,
        env: &Env,
    ) -> io::Result<Self> {
        let peer_network = match &certificates.for_peers {
            Some((_, calls)) => calls.over(env.network.clone()),
            None => env.network.clone(),
        };
        Ok(Self {
            node,
            own: SelfCheck::new(certificates, process, config, env)?,
            proxies: ProxyCheck::new(peer_network),
            config: config.clone(),
            addresses: [&config.advertise_client_urls[..], &config.listen_client].concat(),
            latest: watch::Sender::default(),
            wanted: Notify::new(),
            journal: Mutex::default(),
            history: Mutex::default(),
        })
    }

    /// Runs until it is dropped. `publish` gets the members, the new events, and one frame per tick.
    /// While `is_watched` holds, every frame comes from a poll.
    pub async fn run(
        &self,
        is_watched: impl Fn() -> bool,
        publish: impl Fn(&[Member], &[Event], Option<&Frame>),
    ) {
        tokio::join!(
            self.own.follow_certificates(&self.node),
            log_elections(&self.node.replica),
            self.sample(is_watched, publish),
        );
    }

    async fn sample(
        &self,
        is_watched: impl Fn() -> bool,
        publish: impl Fn(&[Member], &[Event], Option<&Frame>),
    ) {
        let (node, started) = (&self.node, Instant::now());
        let (mut frames, mut detector) = (Frames::default(), EventDetector::default());
        let mut reports = Reports::new(&node.inspector);
        let mut last: Option<(u64, Frame)> = None;
        let mut leaders = node.replica.leader_watch();
        let mut ticks = node.replica.ticker().interval(TICK);
        restored::log(node);
        loop {
            leaders.hint();
            let is_due = tokio::select! {
                biased;
                _ = ticks.tick() => true,
                () = self.wanted.notified() => false,
                () = leaders.changed(10 * TICK) => false,
            };
            let (asked, now) = (Instant::now(), node.replica.unix_ms());
            // Observe this member before waiting for the others, so that it doesn't seem to be ahead of those that
            // answer quickly.
            let mut seen = vec![reports.own()];
            // `doctor` subscribes to `latest` while it waits. A finding is logged only if polls confirm it.
            let polls = !is_due
                || self.latest.receiver_count() > 0
                || is_watched()
                || reports.are_outdated()
                || self.journal.lock().has_suspicion();
            if let Some((built, frame)) = &mut last
                && !polls
                && reports.are_still()
                && self.journal.lock().is_empty()
                && now.abs_diff(*built) < STILL_INTERVAL_MS
            {
                // Repeat the frame, for the charts of a page that is opened later.
                (frame.t, frame.measured) = (now, if frame.measured == 0 { 0 } else { now });
                publish(frames.members(), &[], Some(frame));
                continue;
            }
            seen.extend(match polls {
                true => reports.poll().await,
                false => reports.shared(),
            });
            self.own.note_certificates(&seen);
            frames.set_members(node.replica.members());
            let mut frame = frames.next(now, &seen);
            let members = frames.members();
            self.complete(&mut frame, members);
            let events = detector.read(&frame, members);
            for event in &events {
                self.remember(now, &event.text, &event.detail);
            }
            if node.availability.now().has_started() || started.elapsed() > STARTUP_GRACE {
                self.log_findings(&frame, members);
            }
            publish(members, &events, is_due.then_some(&frame));
            let advice = advice::on_setup(&self.config, &frame, node.replica.is_auth_enabled());
            let report = Report::new(
                &frame,
                members,
                &node.replica.identity,
                &self.addresses,
                advice,
            );
            let latest = Latest::new(report, &frame, asked, polls);
            self.latest.send_replace(latest);
            last = Some((now, frame));
            if polls {
                sleep_until(asked + GAP_MIN).await;
            }
        }
    }

    /// Adds what only this member knows, and the verdict.
    fn complete(&self, frame: &mut Frame, members: &[Member]) {
        let node = &self.node;
        frame.archive = ArchiveState::of(node);
        frame.full_prefixes = node.replica.with_quotas(|quotas| {
            let full = || quotas.iter().filter(|it| it.is_nearly_full());
            Some((full().count(), full().map(Quota::percent).max()?))
        });
        frame.upgrade = Some(node.upgrade.status());
        frame.origin = node.replica.history_root().map(id_text);
        assess(frame, members);
        restored::announce(node, &mut frame.verdict);
    }

    fn log_findings(&self, frame: &Frame, members: &[Member]) {
        let silent = not_reporting(frame, members);
        let changes = self
            .journal
            .lock()
            .update(&frame.verdict.findings, &silent, Instant::now());
        for change in changes {
            change.log();
            match change {
                Change::Began(it) => self.remember(frame.t, &it.headline, &it.evidence),
                Change::Ended(it, _) => self.remember(frame.t, "Ended:", &it.headline),
            }
        }
    }

    fn remember(&self, t: u64, text: &str, detail: &str) {
        let mut history = self.history.lock();
        if history.len() >= EVENTS_MAX {
            history.pop_front();
        }
        let line = format!("{}  {text}  {detail}", time_text(t));
        history.push_back(line.trim_end().to_owned());
    }

    pub fn condition(&self) -> Condition {
        Condition {
            paused_ms: self.node.replica.meters.paused_ms.value(),
            ..self.own.condition(self.node.replica.unix_ms())
        }
    }

    /// A [`Report`] as JSON. It counts a member as healthy only if that member answers after this call has begun, so a
    /// script that has just stopped one sees that.
    pub async fn diagnosis(&self, is_root: bool) -> String {
        let mut peers = self.node.replica.members();
        peers.retain(|it| it.id != self.node.replica.identity.member_id);
        let (mut report, proxy) = tokio::join!(self.fresh_report(), self.proxies.advice(&peers));
        report.advice.extend(proxy);
        report
            .advice
            .extend(self.old_authority(&peers, is_root).await);
        match is_root {
            true => json!(report.for_root()).to_string(),
            false => json!(report).to_string(),
        }
    }

    pub fn certificate_uses(&self) -> Vec<CertificateUse> {
        old_authority::uses(&self.own.tls, &self.node.replica.identity.name)
    }

    pub fn revocation_records(&self) -> Vec<RevocationRecord> {
        let records = self.own.tls.trusts().map(|(port, trust)| RevocationRecord {
            port: port.to_owned(),
            text: trust.record().text().into(),
        });
        records.collect()
    }

    /// Completes once a port keeps more revocations than at the time of this call.
    pub fn next_revocation(&self) -> BoxFuture<'static, ()> {
        let ports = self.own.tls.trusts().map(|it| it.1.next_revocation());
        let mut ports = FuturesUnordered::from_iter(ports);
        Box::pin(async move {
            if ports.next().await.is_none() {
                pending::<()>().await;
            }
        })
    }

    async fn old_authority(&self, peers: &[Member], is_root: bool) -> Option<Advice> {
        let tls = &self.own.tls;
        tls.trusts().find_map(|it| it.1.succession())?;
        let (mut uses, mut silent) = (Vec::new(), Vec::new());
        for (member, answer) in self.node.inspector.client_uses(Instant::now() + TICK).await {
            let reported = answer.map(|it| it.certificates).unwrap_or_default();
            // Members of 0.2.0 report only their CAs' names, which prove nothing.
            match reported.iter().any(|it| it.is_for_peers.is_some()) {
                true => uses.extend(reported),
                false => silent.extend(peers.iter().find(|it| it.id == member).map(Member::label)),
            }
        }
        let is_old = |it: &CertificateUse| old_authority::is_old(tls, it);
        let locked_out = old_authority::locked_out(is_old, &uses, &silent, is_root);
        Some(old_authority::advice(tls, locked_out, &uses))
    }

    async fn fresh_report(&self) -> Report {
        // There is no need to wait beyond this time, because a missing report has become a finding by then.
        let overdue = Instant::now() + Duration::from_millis(REPORT_AGE_MS_MAX);
        self.own.refresh().await;
        let (now, mut updates) = (Instant::now(), self.latest.subscribe());
        loop {
            self.wanted.notify_one();
            // The sender lives as long as `self`.
            updates.changed().await.ok();
            let latest = updates.borrow_and_update();
            if latest.confirmed >= Some(now) || latest.asked > Some(overdue) {
                return latest.report.clone();
            }
        }
    }

    pub fn bundle_part(&self, metrics: &str) -> String {
        let settings = settings::without_secrets(&self.config);
        // Leave out the team metrics, because their labels contain prefixes and user names.
        let is_shared = |line: &&str| !line.starts_with('#') && !line.starts_with("quorate_team_");
        let samples = metrics.lines().filter(is_shared);
        json!({
            "version": QUORATE_VERSION,
            "commit": commit::get(),
            "architecture": std::env::consts::ARCH,
            "diagnosis": self.latest.borrow().report.for_root(),
            "events": *self.history.lock(),
            "settings": Vec::from_iter(settings.lines()),
            "metrics": Vec::from_iter(samples),
        })
        .to_string()
    }

    pub fn write_metrics(&self, page: &mut Page) {
        let name = "quorate_finding";
        let help =
            "The severity of each kind of finding: 0 none, 1 warning, 2 degraded, 3 critical.";
        page.family(name, Kind::Gauge, help);
        for kind in KINDS {
            let severity = self.journal.lock().severity(kind);
            page.sample(
                name,
                &[("kind", kind)],
                severity.map_or(0, |it| it as u8 + 1),
            );
        }
        let can_lose = self.latest.borrow().report.can_lose.unwrap_or_default();
        page.gauge(
            "quorate_tolerated_failures_at_once",
            "How many more voters can fail at the same time without stopping writes.",
            can_lose.at_once,
        );
        page.gauge(
            "quorate_tolerated_failures_in_turn",
            "How many more voters can fail one after another, if a replica takes each vote in between.",
            can_lose.in_turn,
        );
        let name = "quorate_certificate_expiry_timestamp_seconds";
        let certificates = self.own.certificates();
        if !certificates.is_empty() {
            page.family(name, Kind::Gauge, "When each certificate in use expires.");
        }
        for it in certificates {
            let port = if it.is_for_peers { "peer" } else { "client" };
            page.sample(
                name,
                &[("port", port), ("file", &it.file)],
                it.expires_ms / 1000,
            );
        }
    }
}
