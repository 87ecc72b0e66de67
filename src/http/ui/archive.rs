//! What the page shows of the archive. It is the view of the member that serves the page.

use crate::node::Node;
use serde::Serialize;

/// Times are milliseconds since 1970.
#[derive(Clone, Debug, Serialize)]
pub struct ArchiveState {
    /// In milliseconds.
    behind: u64,
    /// Whether this member has `--archive`. Without it, it doesn't read the bucket.
    configured: bool,
    /// When the current line began. A new one has had no time for a proof.
    started: Option<u64>,
    proven: Option<u64>,
    /// Whether the latest proof failed.
    failed: bool,
    oldest: Option<u64>,
    /// Can contain any text that the store sent.
    error: Option<String>,
}

impl ArchiveState {
    pub(super) fn of(node: &Node) -> Option<Self> {
        let status = node.archive.status()?;
        Some(Self {
            behind: u64::try_from(status.behind.as_millis()).unwrap_or(u64::MAX),
            configured: status.is_configured,
            started: node.replica.archive_started_ms(),
            proven: status.proven_ms,
            failed: status.has_failed_proof,
            oldest: status.oldest_ms,
            error: status.error,
        })
    }
}
