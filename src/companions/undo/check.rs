//! Compares the result of an undo with its target.

use super::cluster::{Cluster, key_of};
use super::plan::{Fate, Kind, Plan, Tally};
use super::write::Written;
use futures_util::{StreamExt, TryStreamExt};
use quorate_base::types::Revision;
use quorate_client::ClientError;
use quorate_proto::quorate::DeletionsRequest;
use tonic::Code;

/// The check looks for an earlier mass deletion in this many revisions before the target.
const LOOK_BACK: Revision = 100_000;

/// The keys that still differ from the target. With [`Plan::missing_only`], only missing keys count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Checked {
    pub differing: Tally,
    /// The differing keys that the undo left out on purpose, by reason.
    pub lease_gone: u64,
    pub locks: u64,
    pub deselected: u64,
    pub overtaken: u64,
    /// The differing keys that the undo should have reverted. Any other differing keys matched the target in the
    /// preview, and have been changed since.
    pub failed: u64,
    pub earlier: Option<Earlier>,
}

/// Keys that are still missing, because a mass deletion removed them before the target. A slow or interrupted deletion
/// is reported in several parts, and undoing the last part must not look like the end of the job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Earlier {
    /// The number of keys that an undo of that deletion would restore.
    pub keys: u64,
    /// The revision before the deletion, and its last one.
    pub target: Revision,
    pub last_revision: Revision,
}

impl Checked {
    /// Whether the undo has delivered all of the `announced` keys.
    pub fn is_complete(&self, announced: u64, written: &Written) -> bool {
        self.failed == 0 && written.keys >= announced
    }
}

impl Plan {
    pub async fn check(&self, cluster: &dyn Cluster) -> Result<Checked, ClientError> {
        let mut checked = Checked::default();
        let mut remaining = cluster.differences(self.keys_until(0));
        // This is only read if a key still differs.
        let mut planned = cluster.differences(self.keys_until(self.seen)).fuse();
        let mut next_planned = None;
        while let Some(difference) = remaining.try_next().await? {
            match self.fate(&difference) {
                Fate::Ignored => continue,
                Fate::Deselected => checked.deselected += 1,
                Fate::Overtaken => checked.overtaken += 1,
                Fate::Lock => checked.locks += 1,
                Fate::LeaseGone => checked.lease_gone += 1,
                Fate::Reverted => {
                    let key = key_of(&difference);
                    while next_planned.as_ref().is_none_or(|it| key_of(it) < key) {
                        next_planned = planned.try_next().await?;
                        if next_planned.is_none() {
                            break;
                        }
                    }
                    let same = next_planned.as_ref().filter(|it| key_of(it) == key);
                    let was_planned = same.is_some_and(|it| self.fate(it) == Fate::Reverted);
                    checked.failed += u64::from(was_planned);
                }
            }
            checked.differing.add(Kind::of(&difference));
        }
        if self.missing_only && !self.range_end.is_empty() && checked.failed == 0 {
            checked.earlier = match self.earlier(cluster).await {
                // etcd can't search for deletions, and compacted values can't be restored.
                Err(ClientError::Status(status))
                    if matches!(status.code(), Code::Unimplemented | Code::OutOfRange) =>
                {
                    None
                }
                found => found?,
            };
        }
        Ok(checked)
    }

    async fn earlier(&self, cluster: &dyn Cluster) -> Result<Option<Earlier>, ClientError> {
        let search = DeletionsRequest {
            key: self.key.clone(),
            range_end: self.range_end.clone(),
            keys_min: 0,
            after: self.target.saturating_sub(LOOK_BACK).max(0),
            until: self.target,
            limit: 1,
        };
        let found = cluster.deletions(search).await?.deletions;
        let Some(deletion) = found.first() else {
            return Ok(None);
        };
        let mut wider = Self {
            target: deletion.revision.saturating_sub(1),
            seen: 0,
            ..self.clone()
        };
        let last_revision = deletion.last_revision;
        wider.limit_to_deletion(cluster, last_revision).await?;
        wider.find_swept(cluster).await?;
        let keys = wider.preview(cluster, 0).await?.reverted.deleted;
        let target = wider.target;
        Ok((keys > 0).then_some(Earlier {
            keys,
            target,
            last_revision,
        }))
    }
}
