//! The archive's status in a frame, as one member sees it.

use quorate_node::Node;
use serde::Serialize;
use std::time::Duration;

/// The archive's status. Times are Unix milliseconds.
#[derive(Clone, Debug, Default, Serialize)]
pub struct ArchiveState {
    /// How far the archive lags, in milliseconds.
    pub(super) behind: u64,
    /// The member's `--archive-interval`, in milliseconds.
    #[serde(skip)]
    pub(super) interval: u64,
    /// Whether the newest moment can't be restored until a new base is uploaded.
    #[serde(skip)]
    pub(super) needs_base: bool,
    /// How long the member's checks of the bucket have been failing, in milliseconds.
    #[serde(skip)]
    pub(super) unreachable: u64,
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
        let ms = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        Some(Self {
            behind: ms(status.behind),
            interval: ms(status.interval),
            needs_base: status.needs_base,
            unreachable: ms(status.unreachable_for),
            configured: status.is_configured,
            started: node.replica.archive_started_ms(),
            proven: status.proven_ms,
            failed: status.has_failed_proof,
            oldest: status.oldest_ms,
            error: status.error,
        })
    }
}
