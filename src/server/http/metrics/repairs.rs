//! Damaged files, and their repairs.

use quorate_base::telemetry::metrics::Page;
use quorate_node::Node;

pub(super) fn write(page: &mut Page, node: &Node) {
    let report = node.inspector.repairs.lock();
    page.counter(
        "quorate_repairs_total",
        "Repairs of damaged files in this member's data directory.",
        report.total,
    );
    page.counter(
        "quorate_scrubs_total",
        "How often this member has verified all its files since it started.",
        report.scrubs,
    );
}
