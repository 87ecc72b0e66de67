//! Whether the archive works. A cluster without one has none of these series.

use crate::node::Node;
use crate::telemetry::metrics::Page;

pub(super) fn write(page: &mut Page, node: &Node) {
    let Some(status) = node.archive.status() else {
        return;
    };
    page.gauge(
        "quorate_archive_behind_seconds",
        "Age of the oldest change that is not known to be restorable from the archive.",
        status.behind.as_secs_f64(),
    );
    if !status.is_configured {
        return;
    }
    let seconds = |unix_ms: Option<u64>| unix_ms.unwrap_or(0) / 1000;
    page.gauge(
        "quorate_archive_proven_timestamp_seconds",
        "When `quorate archive verify` last restored the current line, or 0.",
        seconds(status.proven_ms),
    );
    page.gauge(
        "quorate_archive_proof_failed",
        "1 if the latest `quorate archive verify` found the archive damaged.",
        u8::from(status.has_failed_proof),
    );
    page.gauge(
        "quorate_archive_oldest_timestamp_seconds",
        "The oldest moment that can be restored from the archive, or 0.",
        seconds(status.oldest_ms),
    );
    page.gauge(
        "quorate_archive_reachable",
        "0 if this member's last request to the bucket failed.",
        u8::from(status.error.is_none()),
    );
}
