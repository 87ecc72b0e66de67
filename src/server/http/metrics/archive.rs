//! Metrics for the archive's health. They are omitted if the cluster has no archive.

use quorate_base::telemetry::metrics::Page;
use quorate_node::Node;

pub(super) fn write(page: &mut Page, node: &Node) {
    let Some(status) = node.archive.status() else {
        return;
    };
    page.gauge(
        "quorate_archive_behind_seconds",
        "Age of the oldest change that is not known to be restorable from the archive.",
        status.behind.as_secs_f64(),
    );
    page.gauge(
        "quorate_archive_encrypted",
        "1 if the cluster encrypts its archive.",
        u8::from(status.is_encrypted),
    );
    if !status.is_configured {
        return;
    }
    page.gauge(
        "quorate_archive_interval_seconds",
        "This member's `--archive-interval`.",
        status.interval.as_secs_f64(),
    );
    let seconds = |unix_ms: Option<u64>| unix_ms.unwrap_or(0) / 1000;
    page.gauge(
        "quorate_archive_proven_timestamp_seconds",
        "When `quorate archive verify` last restored the current timeline, or 0.",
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
        "1 if this member's last check of the bucket succeeded, and it has no problem with its uploads or its key.",
        u8::from(status.is_reachable),
    );
    page.gauge(
        "quorate_archive_key_failed",
        "1 if this member's key file is unusable, or the archive is encrypted and this member has no key.",
        u8::from(status.key_error.is_some()),
    );
}
