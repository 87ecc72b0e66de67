//! `/health`: checks for alarms, then for a leader, and then tries a minimal read.

use super::query::Query;
use super::response;
use crate::api::HttpBody;
use bytes::Bytes;
use http::{Response, StatusCode};
use parking_lot::Mutex;
use quorate_base::telemetry::metrics::Counter;
use quorate_base::types::{KeyRange, RangeQuery};
use quorate_node::{Availability, Node, NodeError, ReadLimits};
use quorate_store::state_machine::Caller;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const PROGRESS_INTERVAL: Duration = Duration::from_millis(400);

/// Checks a member's health.
pub(super) struct Health {
    pub(super) node: Arc<Node>,
    /// The timeout for a read, which is the same as for any request.
    pub(super) read_timeout: Duration,
    pub(super) succeeded: Counter,
    pub(super) failed: Counter,
    /// The likely reason why this member has no quorum, or empty.
    pub(super) advice: Mutex<String>,
}

impl Health {
    pub(super) fn new(node: Arc<Node>, read_timeout: Duration) -> Self {
        Self {
            node,
            read_timeout,
            succeeded: Counter::default(),
            failed: Counter::default(),
            advice: Mutex::default(),
        }
    }

    /// `?exclude=NOSPACE` ignores that alarm. `?serializable=true` checks only this member, without a quorum.
    pub(super) async fn answer(&self, query: &Query) -> Response<HttpBody> {
        match self.reason(query).await {
            None => {
                self.succeeded.increment();
                let body = r#"{"health":"true","reason":""}"#;
                response::whole(StatusCode::OK, response::TEXT, body)
            }
            Some(reason) => {
                self.failed.increment();
                tracing::warn!(reason, "serving /health false");
                let body = serde_json::json!({"health": "false", "reason": reason});
                response::error(StatusCode::SERVICE_UNAVAILABLE, &body.to_string())
            }
        }
    }

    /// Why this member is unhealthy, or `None` if it is healthy.
    async fn reason(&self, query: &Query) -> Option<String> {
        let alarms = self.node.replica.alarms();
        let mut names = alarms.iter().map(|alarm| alarm.kind.name());
        if let Some(name) = names.find(|name| !query.holds("exclude", name)) {
            return Some(format!("ALARM {name}"));
        }
        let serializable = query.is_true("serializable");
        if !serializable && !self.node.replica.has_leader() {
            return Some("RAFT NO LEADER".to_owned());
        }
        let read = self.read(serializable).await;
        read.err()
            .map(|error| format!("RANGE ERROR:etcdserver: {error}"))
    }

    /// The cheapest possible read: one key, without its value. A linearizable check also fails if this member's writes
    /// get no response.
    pub(super) async fn read(&self, serializable: bool) -> Result<(), String> {
        if !serializable && let Some(reason) = self.node.availability.write_fault() {
            return Err(reason.to_owned());
        }
        let query = RangeQuery {
            limit: 1,
            keys_only: true,
            ..RangeQuery::latest(KeyRange::single(Bytes::new()))
        };
        let deadline = Instant::now() + self.read_timeout;
        let read = self.node.reads.range(
            &Caller::Member,
            query,
            serializable,
            ReadLimits::until(deadline),
        );
        let read = tokio::select! {
            biased;
            read = read => read.map(drop),
            () = self.works_on_long_entry(), if !serializable => Ok(()),
        };
        match read {
            // A rejection from the store also shows that it is readable.
            Ok(()) | Err(NodeError::Refused(_)) => Ok(()),
            // The member hasn't caught up yet, or is waiting for a repair. A restart would not help.
            Err(
                NodeError::DiskFull | NodeError::Behind | NodeError::NoQuorum | NodeError::Corrupt,
            ) if serializable => Ok(()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Returns once this member is seen making progress on a huge delete. All members apply such a delete at the same
    /// time, so it must not make them unready.
    async fn works_on_long_entry(&self) {
        let in_hand = || self.node.replica.applying_bytes();
        loop {
            let before = in_hand();
            sleep(PROGRESS_INTERVAL).await;
            let is_serving = self.node.availability.now() == Availability::Serving;
            if is_serving && (1..in_hand()).contains(&before) {
                return;
            }
        }
    }
}
