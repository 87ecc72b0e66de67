//! Leadership, proposals, reads, health, versions.

use super::super::checks::Checks;
use super::super::health::Health;
use quorate_base::commit;
use quorate_base::config::{ETCD_API_VERSION, ETCD_VERSION, QUORATE_VERSION};
use quorate_base::telemetry::metrics::{Kind, Page};
use quorate_base::types::HexId;
use quorate_node::Node;

pub(super) fn write(page: &mut Page, node: &Node) {
    let status = node.replica.status();
    let meters = &node.replica.meters;
    let mut flag = |name, help, on: bool| page.gauge(name, help, u8::from(on));
    flag(
        "etcd_server_has_leader",
        "Whether or not a leader exists. 1 is existence, 0 is not.",
        status.leader != 0,
    );
    flag(
        "etcd_server_is_leader",
        "Whether or not this member is a leader. 1 if is, 0 otherwise.",
        status.leader == node.replica.identity.member_id,
    );
    flag(
        "etcd_server_is_learner",
        "Whether or not this member is a learner. 1 if is, 0 otherwise.",
        status.is_learner,
    );
    write_voters(page, node);
    page.counter(
        "etcd_server_leader_changes_seen_total",
        "The number of leader changes seen.",
        &meters.leader_changes,
    );
    page.gauge(
        "etcd_server_proposals_committed_total",
        "The total number of consensus proposals committed.",
        status.committed_index,
    );
    page.gauge(
        "etcd_server_proposals_applied_total",
        "The total number of consensus proposals applied.",
        status.applied_index,
    );
    page.gauge(
        "etcd_server_proposals_pending",
        "The current number of pending proposals to commit.",
        meters.proposals_pending.value(),
    );
    page.counter(
        "etcd_server_proposals_failed_total",
        "The total number of failed proposals seen.",
        &meters.proposals_failed,
    );
    page.counter(
        "etcd_server_read_indexes_failed_total",
        "The total number of failed read indexes seen.",
        &meters.read_indexes_failed,
    );
    page.counter(
        "etcd_server_slow_read_indexes_total",
        "The total number of pending read indexes not in sync with leader's or timed out read \
         index requests.",
        &meters.slow_read_indexes,
    );
    page.counter(
        "etcd_server_slow_apply_total",
        "The total number of slow apply requests (likely overloaded from slow disk).",
        node.replica.slow_applies(),
    );
    page.gauge(
        "etcd_debugging_auth_revision",
        "The current revision of auth store.",
        node.replica.auth().state().revision,
    );
    write_queues(page, node);
    write_alarms(page, node);
    let peers = node.peer_meters().all();
    let failures = peers
        .iter()
        .map(|(_, peer)| peer.heartbeat_failures.value());
    page.counter(
        "etcd_server_heartbeat_send_failures_total",
        "The total number of leader heartbeat send failures.",
        failures.sum::<u64>(),
    );
    write_versions(page, node);
    write_upgrade(page, node);
}

fn write_voters(page: &mut Page, node: &Node) {
    let members = node.replica.members();
    page.gauge(
        "quorate_voters",
        "The number of voting members, as this member knows it.",
        members.iter().filter(|it| !it.is_learner).count(),
    );
    page.gauge(
        "quorate_replicas",
        "The number of replicas, as this member knows it.",
        members.iter().filter(|it| it.is_replica).count(),
    );
    let me = node.replica.identity.member_id;
    page.gauge(
        "quorate_is_voter",
        "1 if this member votes, and 0 if it is a replica or a learner.",
        u8::from(members.iter().any(|it| it.id == me && !it.is_learner)),
    );
}

fn write_upgrade(page: &mut Page, node: &Node) {
    let name = "quorate_build_info";
    page.family(name, Kind::Gauge, "1 for this member's version and commit.");
    page.sample(
        name,
        &[("version", QUORATE_VERSION), ("commit", commit::get())],
        1,
    );
    let status = node.upgrade.status();
    page.gauge(
        "quorate_feature_level",
        "The cluster's feature level.",
        u64::from(status.level),
    );
    page.gauge(
        "quorate_feature_level_supported",
        "The highest feature level that this member supports.",
        u64::from(status.supported_level),
    );
    page.gauge(
        "quorate_feature_level_held",
        "1 if the feature level stays until `quorate upgrade finish`.",
        u64::from(status.is_held),
    );
    page.gauge(
        "quorate_feature_level_rise_timestamp_seconds",
        "When the feature level will rise, or 0 if that isn't scheduled.",
        status.rises_at_ms.unwrap_or(0) / 1000,
    );
}

fn write_versions(page: &mut Page, node: &Node) {
    let mut version = |name, help, label, value: &str| {
        page.family(name, Kind::Gauge, help);
        page.sample(name, &[(label, value)], 1);
    };
    version(
        "etcd_server_version",
        "Which version is running. 1 for 'server_version' label with current version.",
        "server_version",
        ETCD_VERSION,
    );
    version(
        "etcd_cluster_version",
        "Which version is running. 1 for 'cluster_version' label with current cluster version",
        "cluster_version",
        ETCD_API_VERSION,
    );
    version(
        "etcd_server_id",
        "Server or member ID in hexadecimal format. 1 for 'server_id' label with current ID.",
        "server_id",
        &HexId(node.replica.identity.member_id).to_string(),
    );
}

/// The lengths and limits of the queues that requests wait in.
fn write_queues(page: &mut Page, node: &Node) {
    let meters = &node.replica.meters;
    page.gauge(
        "quorate_proposals_queued_bytes",
        "Size in bytes of the proposals waiting to be batched.",
        node.writes.queued_bytes(),
    );
    let queues = node.queues();
    let name = "quorate_queue_length";
    page.family(name, Kind::Gauge, "Current length of each queue.");
    for queue in &queues {
        page.sample(name, &[("queue", queue.name)], queue.waiting);
    }
    let name = "quorate_queue_limit";
    page.family(
        name,
        Kind::Gauge,
        "Capacity of each queue. Further requests are rejected with 'too many requests'.",
    );
    for queue in &queues {
        page.sample(name, &[("queue", queue.name)], queue.limit);
    }
    page.gauge(
        "quorate_reads_pending",
        "Number of linearizable reads waiting for confirmation from a quorum.",
        meters.reads_pending.value(),
    );
    page.gauge(
        "quorate_long_reads_pending",
        "Number of large range reads that are queued or running.",
        meters.long_reads_pending.value(),
    );
    page.counter(
        "quorate_requests_rejected_total",
        "Total number of requests that this member rejected with 'too many requests'.",
        &meters.rejected,
    );
}

fn write_alarms(page: &mut Page, node: &Node) {
    let name = "etcd_debugging_server_alarms";
    page.family(
        name,
        Kind::Gauge,
        "1 for each active alarm, by its type and the member that it concerns",
    );
    for alarm in node.replica.alarms().iter() {
        let member = HexId(alarm.member).to_string();
        let labels = [
            ("server_id", member.as_str()),
            ("alarm_type", alarm.kind.name()),
        ];
        page.sample(name, &labels, 1);
    }
}

pub(super) fn write_health(page: &mut Page, health: &Health, checks: [&Checks; 2]) {
    page.counter(
        "etcd_server_health_success",
        "The total number of successful health checks",
        &health.succeeded,
    );
    page.counter(
        "etcd_server_health_failures",
        "The total number of failed health checks",
        &health.failed,
    );
    // Skip checks that have never run.
    let tallies = || checks.iter().flat_map(|checks| checks.tallies());
    let asked = || tallies().filter(|tally| tally.succeeded + tally.failed > 0);
    let name = "etcd_server_healthcheck";
    page.family(name, Kind::Gauge, "The result of each kind of healthcheck.");
    for tally in asked() {
        let labels = [("type", tally.kind), ("name", tally.name)];
        page.sample(name, &labels, u8::from(tally.last_succeeded));
    }
    let name = "etcd_server_healthchecks_total";
    page.family(
        name,
        Kind::Counter,
        "The total number of each kind of healthcheck.",
    );
    for tally in asked() {
        for (status, count) in [("success", tally.succeeded), ("error", tally.failed)] {
            let labels = [
                ("type", tally.kind),
                ("name", tally.name),
                ("status", status),
            ];
            page.sample(name, &labels, count);
        }
    }
}
