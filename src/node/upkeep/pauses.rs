//! Measures how long this process was paused, for its report.

use crate::schedule::{Check, Facts};
use quorate_base::telemetry::metrics::Gauge;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// The process counts as paused if a check is later than this.
const LATENESS_MAX: Duration = Duration::from_millis(100);
const KEPT: Duration = Duration::from_secs(30);

pub(super) struct Pauses<'a> {
    /// When each recent pause ended, and its length.
    recent: VecDeque<(Instant, Duration)>,
    total_ms: &'a Gauge,
}

impl<'a> Pauses<'a> {
    pub(super) fn new(total_ms: &'a Gauge) -> Self {
        let recent = VecDeque::new();
        Self { recent, total_ms }
    }
}

impl Check for Pauses<'_> {
    async fn check(&mut self, facts: &Facts) {
        self.recent.retain(|(at, _)| at.elapsed() < KEPT);
        if facts.late > LATENESS_MAX {
            self.recent.push_back((Instant::now(), facts.late));
        }
        let total: Duration = self.recent.iter().map(|it| it.1).sum();
        self.total_ms
            .set(u64::try_from(total.as_millis()).unwrap_or(u64::MAX));
    }

    fn patience(&self) -> Duration {
        self.recent.back().map_or(Duration::MAX, |_| Duration::ZERO)
    }
}
