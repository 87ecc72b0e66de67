//! `/livez` and `/readyz`: lists of individual health checks. A member is live if it can read its own data, and ready
//! if clients can be sent to it.

use super::health::Health;
use super::query::Query;
use super::response;
use crate::api::HttpBody;
use http::{Response, StatusCode};
use quorate_base::telemetry::metrics::Counter;
use quorate_store::mvcc::AlarmKind;
use std::sync::atomic::{AtomicBool, Ordering};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Check {
    /// No corruption alarm is active.
    DataCorruption,
    /// This member can read its own state.
    SerializableRead,
    /// This member can read with confirmation from a quorum.
    LinearizableRead,
    /// This member is a voter, so it serves all calls.
    NonLearner,
}

impl Check {
    fn name(self) -> &'static str {
        match self {
            Self::DataCorruption => "data_corruption",
            Self::SerializableRead => "serializable_read",
            Self::LinearizableRead => "linearizable_read",
            Self::NonLearner => "non_learner",
        }
    }

    async fn run(self, health: &Health, shows_advice: bool) -> Result<(), String> {
        let etcds = |error| format!("etcdserver: {error}");
        match self {
            Self::DataCorruption if health.node.replica.alarms().any(AlarmKind::Corrupt) => {
                Err("alarm activated: CORRUPT".to_owned())
            }
            Self::DataCorruption => Ok(()),
            Self::SerializableRead => health.read(true).await.map_err(etcds),
            Self::LinearizableRead if !shows_advice => health.read(false).await.map_err(etcds),
            Self::LinearizableRead => {
                let read = health.read(false).await;
                read.map_err(|error| etcds(error) + health.advice.lock().as_str())
            }
            Self::NonLearner if health.node.replica.is_learner() => {
                Err("not supported for learner".to_owned())
            }
            Self::NonLearner => Ok(()),
        }
    }
}

/// A check and its success and failure counts.
struct Counted {
    check: Check,
    succeeded: Counter,
    failed: Counter,
    last_succeeded: AtomicBool,
}

/// A snapshot of one check's counters.
pub(super) struct Tally {
    /// `livez` or `readyz`.
    pub(super) kind: &'static str,
    pub(super) name: &'static str,
    pub(super) succeeded: u64,
    pub(super) failed: u64,
    pub(super) last_succeeded: bool,
}

/// The checks of one endpoint.
pub(super) struct Checks {
    /// `livez` or `readyz`.
    name: &'static str,
    list: Vec<Counted>,
}

impl Checks {
    pub(super) fn livez() -> Self {
        Self::new("livez", &[Check::SerializableRead])
    }

    pub(super) fn readyz() -> Self {
        let list = [
            Check::DataCorruption,
            Check::SerializableRead,
            Check::LinearizableRead,
            Check::NonLearner,
        ];
        Self::new("readyz", &list)
    }

    fn new(name: &'static str, list: &[Check]) -> Self {
        let counted = |check: &Check| Counted {
            check: *check,
            succeeded: Counter::default(),
            failed: Counter::default(),
            last_succeeded: AtomicBool::default(),
        };
        Self {
            name,
            list: list.iter().map(counted).collect(),
        }
    }

    /// The results of each check so far.
    pub(super) fn tallies(&self) -> impl Iterator<Item = Tally> {
        self.list.iter().map(|counted| Tally {
            kind: self.name,
            name: counted.check.name(),
            succeeded: counted.succeeded.value(),
            failed: counted.failed.value(),
            last_succeeded: counted.last_succeeded.load(Ordering::Relaxed),
        })
    }

    /// Serves `/livez` (`rest` is empty) or `/livez/<check>`, and likewise `/readyz`. `?exclude=<check>` skips a check,
    /// and ignores unknown names. `?verbose` lists the checks even if all of them pass.
    pub(super) async fn answer(
        &self,
        rest: &str,
        query: &Query,
        health: &Health,
        shows_advice: bool,
    ) -> Response<HttpBody> {
        let chosen: Vec<&Counted> = match rest.strip_prefix('/') {
            None if !rest.is_empty() => return response::not_found(),
            None => {
                let excluded = |counted: &&Counted| query.holds("exclude", counted.check.name());
                self.list.iter().filter(|check| !excluded(check)).collect()
            }
            Some(name) => {
                let named = |counted: &&Counted| counted.check.name() == name;
                match self.list.iter().find(named) {
                    Some(check) => vec![check],
                    None => return response::not_found(),
                }
            }
        };
        let (mut report, mut all_passed) = (String::new(), true);
        for counted in chosen {
            let name = counted.check.name();
            let outcome = counted.check.run(health, shows_advice).await;
            counted
                .last_succeeded
                .store(outcome.is_ok(), Ordering::Relaxed);
            match outcome {
                Ok(()) => {
                    counted.succeeded.increment();
                    report.push_str(&format!("[+]{name} ok\n"));
                }
                Err(reason) => {
                    counted.failed.increment();
                    all_passed = false;
                    report.push_str(&format!("[-]{name} failed: {reason}\n"));
                }
            }
        }
        if !all_passed {
            tracing::warn!(kind = self.name, report, "Health check error");
            return response::error(StatusCode::SERVICE_UNAVAILABLE, &report);
        }
        if !query.has("verbose") {
            report.clear();
        }
        response::plain_text(StatusCode::OK, report + "ok\n")
    }
}
