//! `/metrics`: uses etcd's metric names, with the same meanings.
//!
//! Values are collected from their components on each request. Metrics that have no meaningful value here are omitted,
//! and `docs/compatibility.md` lists them.
//!
//! | file | what |
//! |---|---|
//! | [`server`] | leadership, proposals, reads, health, versions |
//! | [`storage`] | the log's syncs, the store's commits, keys and revisions |
//! | [`archive`] | how far the archive is behind, and its last proof |
//! | [`restored`] | a restore in the last day |
//! | [`leases`] | leases granted, revoked, renewed, expired |
//! | [`watching`] | watchers and their events |
//! | [`teams`] | the quotas of prefixes, and the busiest users |
//! | [`network`] | peers: bytes, round trips, failures |
//! | [`calls`] | gRPC calls, as in go-grpc-prometheus |
//! | [`memory`] | the memory budget |
//! | [`process`] | the process's resource usage |

mod archive;
mod calls;
mod leases;
mod memory;
mod network;
mod process;
mod repairs;
mod restored;
mod server;
mod storage;
mod teams;
mod watching;

use super::checks::Checks;
use super::health::Health;
use super::response;
use crate::api::{EtcdService, HttpBody};
use http::header::HeaderValue;
use http::{Response, StatusCode};
use quorate_base::telemetry::metrics::Page;
use quorate_diagnosis::Monitor;

pub(super) fn text(
    health: &Health,
    checks: [&Checks; 2],
    service: &EtcdService,
    monitor: &Monitor,
) -> String {
    let mut page = Page::default();
    server::write(&mut page, &health.node);
    server::write_health(&mut page, health, checks);
    storage::write(&mut page, &health.node);
    repairs::write(&mut page, &health.node);
    archive::write(&mut page, &health.node);
    restored::write(&mut page, &health.node);
    leases::write(&mut page, &health.node);
    watching::write(&mut page, &health.node);
    teams::write(&mut page, &health.node, service.has_extensive_metrics());
    network::write(&mut page, &health.node, service.meters());
    calls::write(&mut page, service.meters());
    if let Some(audit) = service.audit() {
        page.counter(
            "quorate_audit_lines_lost_total",
            "Total number of audit log lines that could not be written.",
            audit.lost().value(),
        );
    }
    monitor.write_metrics(&mut page);
    memory::write(&mut page, &health.node.replica.memory);
    process::write(&mut page);
    page.into_text()
}

pub(super) fn response(text: String) -> Response<HttpBody> {
    let content_type = HeaderValue::from_static(Page::CONTENT_TYPE);
    response::whole(StatusCode::OK, content_type, text)
}
