//! Decides what an undo does to each key. The preview, the writes and the check all ask the same function.

use super::cluster::{Cluster, key_of};
use super::locks::may_be_lock;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{TryStreamExt, future};
use quorate_base::types::Revision;
use quorate_client::ClientError;
use quorate_proto::quorate::{Change, ChangesRequest, DiffRequest, Difference};
use std::collections::BTreeSet;
use xxhash_rust::xxh3::xxh3_64;

#[derive(Clone, Debug, Default)]
pub struct Plan {
    pub job: Job,
    /// As in a `RangeRequest`.
    pub key: Bytes,
    pub range_end: Bytes,
    /// The revision to go back to.
    pub target: Revision,
    /// The revision that the user saw in the preview. A key that has changed since then is never overwritten.
    pub seen: Revision,
    /// Restore deleted keys, and leave changed and new keys alone.
    pub missing_only: bool,
    /// Restore only the keys of this deletion. [`Plan::limit_to_deletion`] sets it.
    pub deletion: Option<Deletion>,
    /// Also restore keys whose lease is gone. They never expire then, so a restored lock would be held forever.
    pub without_lease: bool,
    /// Also revert keys that may be locks or elections.
    pub include_locks: bool,
    /// The keys that the user has deselected.
    pub except: BTreeSet<Bytes>,
    /// The deleted keys that had a lease, but are not released locks. [`Plan::find_swept`] finds them.
    pub swept: BTreeSet<Bytes>,
    /// The keys that the user saw listed as possible locks. They stay locks even if their lease ends after the preview,
    /// or [`Plan::without_lease`] would restore them unannounced.
    pub listed_locks: BTreeSet<Bytes>,
    /// Revert only these keys. [`Plan::limit_to_written`] sets it.
    pub only: Option<KeyHashes>,
    /// The keys that have changed since the attempt that this plan continues or takes back.
    pub overtaken: KeyHashes,
}

/// Only an undo may use a quota's reserve.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Job {
    #[default]
    Undo,
    Import,
}

impl Job {
    pub fn verb(self) -> &'static str {
        match self {
            Self::Undo => "revert",
            Self::Import => "import",
        }
    }

    pub(super) fn noun(self) -> &'static str {
        match self {
            Self::Undo => "undo",
            Self::Import => "import",
        }
    }
}

/// A set of keys, as hashes to save memory.
#[derive(Clone, Debug, Default)]
pub struct KeyHashes(BTreeSet<u64>);

impl KeyHashes {
    pub(super) fn insert(&mut self, key: &[u8]) {
        self.0.insert(xxh3_64(key));
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.0.contains(&xxh3_64(key))
    }
}

/// One request that deleted keys, or several that the user has joined. It begins after the plan's target.
#[derive(Clone, Debug, Default)]
pub struct Deletion {
    pub last_revision: Revision,
    pub requests: u64,
    /// The folder that contains all its keys.
    pub prefix: Bytes,
    pub user: String,
    /// The keys in that folder that other deletions have removed since the target.
    pub others: BTreeSet<Bytes>,
}

impl Deletion {
    pub(super) fn includes(&self, key: &Bytes) -> bool {
        key.starts_with(&self.prefix) && !self.others.contains(key)
    }

    pub(super) fn has_made(&self, change: &Change) -> bool {
        change.revision <= self.last_revision && change.user == self.user
    }
}

/// What has happened to a key since the target revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Deleted,
    Changed,
    Created,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Reverted,
    /// The key exists although the user only asked for missing keys, or is outside the deletion or the earlier undo that
    /// the plan is limited to, or has already been restored without its lease.
    Ignored,
    Overtaken,
    Deselected,
    Lock,
    LeaseGone,
}

/// A number of keys of each [`Kind`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    pub deleted: u64,
    pub changed: u64,
    pub created: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    pub key: Bytes,
    pub kind: Kind,
    /// The revision of the key's last change, or 0 if it is deleted.
    pub mod_revision: Revision,
    /// Whether the undo writes or deletes the key. If not, the next three fields say why.
    pub is_reverted: bool,
    pub is_overtaken: bool,
    pub may_be_lock: bool,
    pub is_lease_gone: bool,
    /// Whether it will be listed in [`Written::to_check`](super::Written::to_check).
    pub needs_check: bool,
}

#[derive(Debug, Default)]
pub struct Preview {
    /// All keys that differ, including those that the undo leaves alone.
    pub differing: Tally,
    /// The number of keys that the undo writes or deletes. `rows` lists the first ones.
    pub reverted: Tally,
    pub rows: Vec<Row>,
    /// The number of keys whose lease is gone. The next field lists the first ones. They are reverted only with
    /// [`Plan::without_lease`].
    pub lease_gone: u64,
    pub lease_gone_rows: Vec<Row>,
    /// The number of keys that may be locks. The next field lists the first ones. They are reverted only with
    /// [`Plan::include_locks`].
    pub locks: u64,
    pub lock_rows: Vec<Row>,
    /// The number of keys that will be listed in [`Written::to_check`](super::Written::to_check).
    pub to_check: u64,
    /// The number of keys in [`Plan::overtaken`] that would otherwise be reverted. The next field lists the first ones.
    pub overtaken: u64,
    pub overtaken_rows: Vec<Row>,
}

impl Preview {
    /// Counts a row. Keeps up to `reverted_max` rows in [`Self::rows`], and up to `flagged_max` in each other list.
    pub fn add(&mut self, row: &Row, reverted_max: usize, flagged_max: usize) {
        if row.is_reverted {
            self.reverted.add(row.kind);
        }
        self.locks += u64::from(row.may_be_lock);
        self.lease_gone += u64::from(row.is_lease_gone);
        self.to_check += u64::from(row.needs_check);
        self.overtaken += u64::from(row.is_overtaken);
        for (belongs, rows, max) in [
            (row.is_reverted, &mut self.rows, reverted_max),
            (row.may_be_lock, &mut self.lock_rows, flagged_max),
            (row.is_lease_gone, &mut self.lease_gone_rows, flagged_max),
            (row.is_overtaken, &mut self.overtaken_rows, flagged_max),
        ] {
            if belongs && rows.len() < max {
                rows.push(row.clone());
            }
        }
    }
}

impl Kind {
    pub(super) fn of(difference: &Difference) -> Self {
        match (&difference.then, &difference.now) {
            (None, _) => Self::Created,
            (_, None) => Self::Deleted,
            _ => Self::Changed,
        }
    }
}

impl Tally {
    pub fn total(&self) -> u64 {
        self.deleted + self.changed + self.created
    }

    pub(super) fn add(&mut self, kind: Kind) {
        match kind {
            Kind::Deleted => self.deleted += 1,
            Kind::Changed => self.changed += 1,
            Kind::Created => self.created += 1,
        }
    }
}

impl Plan {
    /// Counts what the undo would do, and lists up to `rows_max` keys. Changes nothing.
    pub async fn preview(
        &self,
        cluster: &dyn Cluster,
        rows_max: usize,
    ) -> Result<Preview, ClientError> {
        let mut preview = Preview::default();
        let mut differences = cluster.differences(self.keys_until(self.seen));
        while let Some(difference) = differences.try_next().await? {
            preview.differing.add(Kind::of(&difference));
            if let Some(row) = self.row(&difference) {
                preview.add(&row, rows_max, rows_max);
            }
        }
        Ok(preview)
    }

    /// The whole plan, in key order: every key that the undo reverts, and every key that it has to skip.
    pub fn rows<'p>(&'p self, cluster: &'p dyn Cluster) -> BoxStream<'p, Result<Row, ClientError>> {
        let differences = cluster.differences(self.keys_until(self.seen));
        Box::pin(differences.try_filter_map(move |it| future::ok(self.row(&it))))
    }

    fn row(&self, difference: &Difference) -> Option<Row> {
        let fate = self.fate(difference);
        let is_reverted = fate == Fate::Reverted;
        (!matches!(fate, Fate::Ignored | Fate::Deselected)).then(|| Row {
            // Copy the key, so that the rest of the response can be freed.
            key: Bytes::copy_from_slice(key_of(difference)),
            kind: Kind::of(difference),
            mod_revision: difference.now.as_ref().map_or(0, |it| it.mod_revision),
            is_reverted,
            is_overtaken: fate == Fate::Overtaken,
            may_be_lock: fate == Fate::Lock || (is_reverted && self.may_be_lock(difference)),
            is_lease_gone: fate == Fate::LeaseGone || (is_reverted && difference.lease_ended),
            needs_check: is_reverted && self.needs_check(difference),
        })
    }

    pub(super) fn fate(&self, difference: &Difference) -> Fate {
        let is_permanent = difference.now.as_ref().is_some_and(|now| now.lease == 0);
        let lacks_only_lease = difference.same_value && difference.lease_ended && is_permanent;
        let is_unrelated = |deletion: &Deletion| !deletion.includes(key_of(difference));
        let is_foreign = |only: &KeyHashes| !only.contains(key_of(difference));
        if (self.missing_only && difference.now.is_some())
            || self.only.as_ref().is_some_and(is_foreign)
            || self.deletion.as_ref().is_some_and(is_unrelated)
            || (self.without_lease && lacks_only_lease)
        {
            Fate::Ignored
        } else if self.except.contains(key_of(difference)) {
            Fate::Deselected
        } else if self.overtaken.contains(key_of(difference)) {
            Fate::Overtaken
        } else if !self.include_locks && self.may_be_lock(difference) {
            Fate::Lock
        } else if difference.lease_ended && !self.without_lease {
            Fate::LeaseGone
        } else {
            Fate::Reverted
        }
    }

    fn may_be_lock(&self, difference: &Difference) -> bool {
        let key = key_of(difference);
        self.listed_locks.contains(key)
            || may_be_lock(difference, self.target, self.swept.contains(key))
    }

    /// Whether restoring this key can bring back a lock whose holder has finished since the sweep. The holder's own
    /// delete then found nothing, so it left no trace in the history.
    pub(super) fn needs_check(&self, difference: &Difference) -> bool {
        !self.include_locks && !difference.lease_ended && self.swept.contains(key_of(difference))
    }

    /// How many keys of `preview` the undo leaves out, although the user hasn't deselected them.
    pub fn skipped(&self, preview: &Preview) -> u64 {
        u64::from(!self.include_locks) * preview.locks
            + u64::from(!self.without_lease) * preview.lease_gone
            + preview.overtaken
    }

    /// Asks for the deletes up to the preview, newest first.
    pub(super) fn deletes_until_seen(&self) -> ChangesRequest {
        ChangesRequest {
            key: self.key.clone(),
            range_end: self.range_end.clone(),
            before: if self.seen > 0 {
                self.seen.saturating_add(1)
            } else {
                0
            },
            before_part: 0,
            limit: u32::MAX,
            keys_only: true,
            deletes_only: true,
        }
    }

    /// Asks for the keys that differ between the target and `revision`, without their values.
    pub(super) fn keys_until(&self, revision: Revision) -> DiffRequest {
        DiffRequest {
            key: self.key.clone(),
            range_end: self.range_end.clone(),
            from: self.target,
            to: revision,
            keys_only: true,
        }
    }
}
