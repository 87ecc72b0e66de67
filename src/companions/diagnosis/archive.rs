//! The archive's status in a frame, as one member sees it.

use quorate_node::Node;
use serde::Serialize;

/// The archive's status. Times are Unix milliseconds.
#[derive(Clone, Debug, Default, Serialize)]
pub struct ArchiveState {
    /// How far the archive lags, in milliseconds.
    pub(super) behind: u64,
    /// Whether this member was started with `--archive`. Without that flag, the member doesn't read the bucket.
    pub(super) configured: bool,
    /// When the current timeline began. A new timeline may not have been verified yet.
    pub(super) started: Option<u64>,
    pub(super) proven: Option<u64>,
    /// Whether the latest verification of the archive failed.
    pub(super) failed: bool,
    pub(super) oldest: Option<u64>,
    /// The error message, which can contain arbitrary text from the object store.
    pub(super) error: Option<String>,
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
