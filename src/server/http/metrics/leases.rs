//! Lease metrics.

use quorate_base::telemetry::metrics::{Kind, Page};
use quorate_node::Node;

pub(super) fn write(page: &mut Page, node: &Node) {
    let (store, meters) = (node.replica.store_meters(), &node.replica.meters);
    page.counter(
        "etcd_debugging_lease_granted_total",
        "The total number of granted leases.",
        &store.leases_granted,
    );
    page.counter(
        "etcd_debugging_lease_revoked_total",
        "The total number of revoked leases.",
        &store.leases_revoked,
    );
    page.counter(
        "etcd_debugging_lease_renewed_total",
        "The number of renewed leases seen by the leader.",
        &meters.leases_renewed,
    );
    page.counter(
        "etcd_debugging_server_lease_expired_total",
        "The total number of expired leases.",
        &meters.leases_expired,
    );
    let name = "etcd_debugging_lease_ttl_total";
    page.family(name, Kind::Histogram, "Bucketed histogram of lease TTLs.");
    let mut granted = 0;
    for (bound, count) in store.lease_ttls.cumulative() {
        let bound = bound.map_or("+Inf".to_owned(), |seconds| seconds.to_string());
        page.sample(&format!("{name}_bucket"), &[("le", &bound)], count);
        granted = count;
    }
    let seconds = &store.lease_ttls.seconds;
    page.sample(&format!("{name}_sum"), &[], seconds);
    page.sample(&format!("{name}_count"), &[], granted);
}
