//! Distinguishes leased keys that were deleted by accident from locks that their holders released.
//!
//! A lock with a fixed name looks like any other leased key, so only its deletion can tell. A holder deletes its lock
//! alone, or with a few keys of its own. A *sweep* is a mass deletion, or one revision that empties a folder with keys
//! of several leases. A deleted key gets its lease back only if a sweep has removed that very version, and nobody has
//! deleted it again.

use super::cluster::Cluster;
use super::locks::lost_its_lease_by_deletion;
use super::plan::Plan;
use bytes::Bytes;
use futures_util::TryStreamExt;
use quorate_base::types::{LeaseId, Revision, prefix_end};
use quorate_client::ClientError;
use quorate_proto::quorate::{Change, PastRequest};
use std::collections::{BTreeMap, BTreeSet};
use tonic::Code;

/// A revision that deletes this many keys counts as a sweep, even if it doesn't empty their folder.
const MASS_DELETION_KEYS: u64 = 100;
/// Limits the memory for leased keys. Any further ones count as possible locks.
const SUSPECT_BYTES_MAX: usize = 64 << 20;
/// What a key costs in addition to its length.
const ENTRY_BYTES: usize = 96;

/// The deletions of one revision.
#[derive(Default)]
struct Deletion {
    revision: Revision,
    keys: u64,
    /// The longest common prefix of its keys.
    prefix: Bytes,
    /// The leased keys that it deleted while they still had their version from the target revision.
    leased: Vec<Bytes>,
    leases: BTreeSet<LeaseId>,
}

impl Deletion {
    fn add(&mut self, change: &Change) {
        if self.keys == 0 {
            (self.revision, self.prefix) = (change.revision, change.key.clone());
        }
        let shared = self
            .prefix
            .iter()
            .zip(&change.key)
            .take_while(|(a, b)| a == b)
            .count();
        self.prefix.truncate(shared);
        self.keys += 1;
    }
}

impl Plan {
    /// Fills in [`Plan::swept`]. Call it before the other stages.
    pub async fn find_swept(&mut self, cluster: &dyn Cluster) -> Result<(), ClientError> {
        self.swept.clear();
        let mut suspects = self.suspects(cluster).await?;
        let mut request = self.deletes_until_seen();
        let mut deletion = Deletion::default();
        // Keep reading while `deletion` has leased keys, because it is complete only once a page has gone past it.
        let mut has_more = true;
        while has_more && !(suspects.is_empty() && deletion.leased.is_empty()) {
            let page = match cluster.changes(request.clone()).await {
                // etcd can't list deletions, so all of these keys stay possible locks.
                Err(ClientError::Status(status)) if status.code() == Code::Unimplemented => {
                    return Ok(());
                }
                page => page?,
            };
            let target = self.target;
            for change in page
                .changes
                .iter()
                .filter(|it| it.deleted && it.revision > target)
            {
                if change.revision != deletion.revision {
                    self.record(cluster, std::mem::take(&mut deletion)).await?;
                }
                deletion.add(change);
                // The newest deletion of a key comes first.
                let suspect = suspects.remove_entry(&change.key);
                if let Some((key, (version, lease))) = suspect
                    && version == change.previous
                {
                    deletion.leased.push(key);
                    deletion.leases.insert(lease);
                }
            }
            has_more = page.next > target;
            (request.before, request.before_part) = (page.next, page.next_part);
        }
        self.record(cluster, deletion).await
    }

    /// The leased keys that have been deleted since the target, and their mod revisions and leases at that time.
    async fn suspects(
        &self,
        cluster: &dyn Cluster,
    ) -> Result<BTreeMap<Bytes, (Revision, LeaseId)>, ClientError> {
        let (mut suspects, mut bytes) = (BTreeMap::new(), 0);
        let mut differences = cluster.differences(self.keys_until(self.seen));
        while bytes < SUSPECT_BYTES_MAX
            && let Some(mut difference) = differences.try_next().await?
        {
            // Include keys whose lease has ended. Otherwise, if a lease expired between the preview and the writes, a
            // sweep could be left with too few leases to count as a sweep.
            difference.lease_ended = false;
            if lost_its_lease_by_deletion(&difference, self.target)
                && let Some(then) = difference.then
            {
                bytes += then.key.len() + ENTRY_BYTES;
                // Copy the key, so that the rest of the response can be freed.
                suspects.insert(
                    Bytes::copy_from_slice(&then.key),
                    (then.mod_revision, then.lease),
                );
            }
        }
        Ok(suspects)
    }

    async fn record(
        &mut self,
        cluster: &dyn Cluster,
        deletion: Deletion,
    ) -> Result<(), ClientError> {
        let is_mass = deletion.keys >= MASS_DELETION_KEYS;
        if !is_mass && deletion.leases.len() < 2 {
            return Ok(());
        }
        let slash = deletion.prefix.iter().rposition(|byte| *byte == b'/');
        let folder = deletion.prefix.slice(..slash.map_or(0, |at| at + 1));
        // The user may not be allowed to read beyond the plan's range.
        let (key, range_end) = match folder > self.key {
            true => (folder.clone(), prefix_end(&folder)),
            false => (self.key.clone(), self.range_end.clone()),
        };
        let survivors = PastRequest {
            key,
            range_end,
            revision: deletion.revision,
            limit: 1,
        };
        if is_mass || cluster.past(survivors).await?.pairs.is_empty() {
            self.swept.extend(deletion.leased);
        }
        Ok(())
    }
}
