//! Metrics that announce a restore. They return to 0 after a day.

use quorate_base::telemetry::metrics::Page;
use quorate_node::Node;

pub(super) fn write(page: &mut Page, node: &Node) {
    let restoration = node.replica.recent_restoration().unwrap_or_default();
    page.gauge(
        "quorate_restored_timestamp_seconds",
        "When the cluster was restored from a backup, if that was in the last day, or 0.",
        restoration.at_ms / 1000,
    );
    page.gauge(
        "quorate_restored_revision",
        "The revision of the backup that was restored in the last day, or 0.",
        restoration.revision,
    );
    page.gauge(
        "quorate_restored_moment_timestamp_seconds",
        "The moment that was restored from the archive in the last day, or 0.",
        restoration.as_of_ms.unwrap_or(0) / 1000,
    );
}
