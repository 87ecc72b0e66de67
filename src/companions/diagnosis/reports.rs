//! Decides when a member shares its report, and when the diagnosis has a cause to run.
//!
//! Members fetch each other's reports only after a change, so a frame normally needs no call. Such reports are up to a few
//! seconds old. When that isn't good enough, the member polls the others.

use super::frames::{REPORT_WAIT, SHARED_AGE_MAX};
use quorate_base::types::NodeId;
use quorate_node::{Inspector, Observation, PendingInspections};
use quorate_proto::peer::InspectResponse;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// How often a report is shared while only its counters and positions move. That is every second tick.
const COUNTERS_INTERVAL: Duration = Duration::from_millis(1900);
/// How often a report is shared if nothing has changed, or only a little.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// Above this many entries between two frames, an old report would make its member seem far behind.
const ENTRIES_MAX: u64 = 1_000;
/// Unanswered polls are forgotten if no frame has waited for them for this long.
const POLLS_KEPT: Duration = Duration::from_secs(2);

pub(super) struct Reports<'a> {
    inspector: &'a Inspector,
    /// The last report that was shared, without its noise.
    shared: Option<(Instant, InspectResponse)>,
    news: u64,
    /// When any member's report last changed.
    changed: Instant,
    committed: u64,
    is_busy: bool,
    pending: PendingInspections,
    /// When the last poll ended, and the reports that it returned.
    polled: (Instant, BTreeMap<NodeId, InspectResponse>),
}

impl<'a> Reports<'a> {
    pub(super) fn new(inspector: &'a Inspector) -> Self {
        Self {
            inspector,
            shared: None,
            news: 0,
            changed: Instant::now(),
            committed: 0,
            is_busy: false,
            pending: PendingInspections::default(),
            polled: (Instant::now(), BTreeMap::new()),
        }
    }

    /// Observes this member, and shares its report if that is due.
    pub(super) fn own(&mut self) -> Observation {
        let (own, now) = (self.inspector.observe_self(), Instant::now());
        let news = self.inspector.news();
        if std::mem::replace(&mut self.news, news) != news {
            self.changed = now;
        }
        if let Some(report) = &own.response {
            let committed = report.committed.map_or(0, |it| it.index);
            self.is_busy = committed.abs_diff(self.committed) > ENTRIES_MAX;
            self.committed = committed;
            let plain = without_noise(report.clone());
            let shared = self.shared.as_ref();
            if shared.is_none_or(|(at, shared)| is_due(shared, &plain, now - *at)) {
                (self.shared, self.changed) = (Some((now, plain)), now);
                self.inspector.share(report.clone());
            }
        }
        own
    }

    /// Whether no report has changed for so long that all rates are zero.
    pub(super) fn are_still(&self) -> bool {
        self.changed.elapsed() > SHARED_AGE_MAX + REPORT_WAIT
    }

    /// Whether the log grows so fast that only a poll can compare the members.
    pub(super) fn are_outdated(&self) -> bool {
        self.is_busy
    }

    pub(super) async fn poll(&mut self) -> Vec<Observation> {
        if self.polled.0.elapsed() > POLLS_KEPT {
            self.pending = PendingInspections::default();
        }
        let seen = (self.inspector)
            .ask_others(&mut self.pending, REPORT_WAIT)
            .await;
        let reports = seen
            .iter()
            .filter_map(|it| Some((it.member, it.response.clone()?)));
        self.polled = (Instant::now(), reports.collect());
        seen
    }

    /// The others' shared reports. A recent poll's answer replaces an older one, so that no member seems to go backward.
    pub(super) fn shared(&mut self) -> Vec<Observation> {
        if self.polled.0.elapsed() > SHARED_AGE_MAX {
            self.polled.1.clear();
        }
        let mut seen = self.inspector.observe_others();
        for it in &mut seen {
            if let (Some(shared), Some(polled)) = (&mut it.response, self.polled.1.get(&it.member))
                && is_older(shared, polled)
            {
                shared.clone_from(polled);
            }
        }
        seen
    }
}

/// The clock alone can't tell, because a shared report carries the time at which it was fetched.
fn is_older(report: &InspectResponse, other: &InspectResponse) -> bool {
    let counters = |it: &InspectResponse| {
        let clock = it.condition.as_ref().map_or(0, |it| it.clock_ms);
        let applied = it.applied.map_or(0, |it| it.index);
        [
            clock,
            applied,
            it.term,
            it.log_entries_appended,
            it.log_fsyncs,
            it.reads,
        ]
    };
    report.started_ms != 0
        && report.started_ms == other.started_ms
        && std::iter::zip(counters(report), counters(other)).any(|(own, others)| own < others)
}

/// Whether to share `report`, if `shared` was shared `age` ago.
fn is_due(shared: &InspectResponse, report: &InspectResponse, age: Duration) -> bool {
    age >= REFRESH_INTERVAL
        || (shared != report
            && (age >= COUNTERS_INTERVAL || without_counters(shared) != without_counters(report)))
}

/// Leaves out the clock, and rounds the free space to about 1%, because other programs change it.
fn without_noise(mut report: InspectResponse) -> InspectResponse {
    report.free_bytes &= u64::MAX << report.free_bytes.max(1).ilog2().saturating_sub(7);
    if let Some(condition) = &mut report.condition {
        condition.clock_ms = 0;
    }
    report
}

/// Leaves out what ordinary requests change.
fn without_counters(report: &InspectResponse) -> InspectResponse {
    InspectResponse {
        last_log: None,
        committed: None,
        applied: None,
        term_ends: Vec::new(),
        revision: 0,
        log_fsyncs: 0,
        log_bytes: 0,
        log_entries_appended: 0,
        log_latencies: Vec::new(),
        log_pending_ms: 0,
        write_latencies: Vec::new(),
        reads: 0,
        keys: 0,
        bytes_in_use: 0,
        history_bytes: 0,
        watchers: 0,
        leases: 0,
        free_bytes: 0,
        ..report.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::peer::Condition;

    fn condition(report: &mut InspectResponse) -> &mut Condition {
        report.condition.get_or_insert_default()
    }

    #[test]
    fn trouble_is_shared_at_once_and_counters_later_and_noise_rarely() {
        let seconds_until_shared = |change: fn(&mut InspectResponse)| {
            let mut report = InspectResponse {
                free_bytes: 100 << 30,
                condition: Some(Condition::default()),
                ..InspectResponse::default()
            };
            let shared = without_noise(report.clone());
            change(&mut report);
            let report = without_noise(report);
            (0..100).find(|it| is_due(&shared, &report, Duration::from_secs(*it)))
        };
        assert_eq!(seconds_until_shared(|it| it.disk_full = true), Some(0));
        assert_eq!(seconds_until_shared(|it| it.leader = 7), Some(0));
        assert_eq!(
            seconds_until_shared(|it| condition(it).paused_ms = 200),
            Some(0)
        );
        assert_eq!(seconds_until_shared(|it| it.revision += 1), Some(2));
        assert_eq!(seconds_until_shared(|it| it.free_bytes /= 2), Some(2));
        assert_eq!(seconds_until_shared(|it| it.free_bytes += 4096), Some(60));
        assert_eq!(
            seconds_until_shared(|it| condition(it).clock_ms = 1),
            Some(60)
        );
    }
}
