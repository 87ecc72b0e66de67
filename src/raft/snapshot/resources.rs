//! The resources that all of a member's snapshots share.

use super::transfers::SnapshotTransfers;
use quorate_base::env::{Disk, Worker};
use std::sync::Arc;
use tokio::runtime::Handle;

#[derive(Clone)]
pub(super) struct Resources {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) worker: Worker,
    pub(super) transfers: SnapshotTransfers,
    /// Runs the gradual deletion of large snapshots.
    pub(super) runtime: Handle,
}
