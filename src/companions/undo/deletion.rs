//! Limits an undo to the keys of one deletion.
//!
//! A key belongs to a deletion until it is written again. So the undo leaves out keys that other deletions have removed,
//! and keys that came back and were deleted once more, whose value at the target is outdated.

use super::cluster::{Cluster, key_of};
use super::plan::{Deletion, Plan};
use bytes::Bytes;
use futures_util::TryStreamExt;
use quorate_base::types::Revision;
use quorate_client::ClientError;
use quorate_proto::quorate::{ChangesRequest, DeletionsRequest};
use std::collections::BTreeSet;
use tonic::Status;

/// Limits the memory for the keys of other deletions.
const OTHERS_BYTES_MAX: usize = 64 << 20;
/// What a key costs in addition to its length.
const ENTRY_BYTES: usize = 64;

impl Plan {
    /// Limits the plan to restoring the deletion that ends at `last_revision`. That joins the same user's earlier requests
    /// since the target, if there are any. Call it before the other stages.
    pub async fn limit_to_deletion(
        &mut self,
        cluster: &dyn Cluster,
        last_revision: Revision,
    ) -> Result<(), ClientError> {
        if last_revision <= self.target {
            let text = format!("the deletion must end after revision {}", self.target);
            return Err(Status::invalid_argument(text).into());
        }
        let search = DeletionsRequest {
            key: self.key.clone(),
            range_end: self.range_end.clone(),
            keys_min: 1,
            after: last_revision - 1,
            until: last_revision,
            limit: 1,
        };
        let Some(found) = cluster.deletions(search).await?.deletions.pop() else {
            // If the deletion has been compacted, this fails and says so.
            cluster
                .differences(self.keys_until(self.seen))
                .try_next()
                .await?;
            let text = format!("revision {last_revision} deleted none of these keys");
            return Err(Status::not_found(text).into());
        };
        let mut deletion = Deletion {
            last_revision,
            requests: 1,
            prefix: match found.burst {
                Some(burst) if last_revision > self.target + 1 => burst.prefix,
                _ => found.prefix,
            },
            user: found.user,
            others: BTreeSet::new(),
        };
        self.read_deletes(cluster, &mut deletion).await?;
        (self.missing_only, self.deletion) = (true, Some(deletion));
        Ok(())
    }

    /// Counts the deletion's requests, and collects the keys of other deletions.
    async fn read_deletes(
        &self,
        cluster: &dyn Cluster,
        deletion: &mut Deletion,
    ) -> Result<(), ClientError> {
        let mut request = self.deletes_until_seen();
        // Look for other users' deletes after `floor`. If the deletion is a single revision, skip that revision,
        // because all of its deletes come from one user.
        let floor = match deletion.last_revision == self.target + 1 {
            true => deletion.last_revision,
            false => self.target,
        };
        let (mut oldest, mut bytes) = (deletion.last_revision, 0);
        loop {
            let page = cluster.changes(request.clone()).await?;
            for change in page
                .changes
                .iter()
                .filter(|it| it.deleted && it.revision > floor)
            {
                if !change.key.starts_with(&deletion.prefix) {
                    continue;
                }
                if deletion.has_made(change) {
                    deletion.requests += u64::from(change.revision < oldest);
                    oldest = change.revision;
                // Copy the key, so that the rest of the response can be freed.
                } else if deletion.others.insert(Bytes::copy_from_slice(&change.key)) {
                    bytes += change.key.len() + ENTRY_BYTES;
                }
            }
            if bytes > OTHERS_BYTES_MAX {
                let text = "too many other keys have been deleted since: undo a narrower prefix, or restore all deleted keys";
                return Err(Status::resource_exhausted(text).into());
            }
            if page.next <= floor {
                return Ok(());
            }
            (request.before, request.before_part) = (page.next, page.next_part);
        }
    }

    /// The first key that is still missing because of `deletion`, or `None` if that has been undone. Unlike a preview,
    /// this doesn't read all the changes since.
    pub async fn first_missing(
        &self,
        cluster: &dyn Cluster,
        deletion: &Deletion,
    ) -> Result<Option<Bytes>, ClientError> {
        let mut differences = cluster.differences(self.keys_until(self.seen));
        while let Some(difference) = differences.try_next().await? {
            let key = key_of(&difference);
            if difference.now.is_some() || !deletion.includes(key) {
                continue;
            }
            let newest = ChangesRequest {
                key: key.clone(),
                range_end: Bytes::new(),
                limit: 1,
                ..self.deletes_until_seen()
            };
            // The page can be empty if the member reached its work limit first. The key then counts as missing.
            let page = cluster.changes(newest).await?;
            if page.changes.first().is_none_or(|it| deletion.has_made(it)) {
                return Ok(Some(key.clone()));
            }
        }
        Ok(None)
    }
}
