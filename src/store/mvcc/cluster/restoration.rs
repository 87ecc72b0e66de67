//! The restore that this cluster began with.
//!
//! As with [`restored_from`](super::restored_from), no hash covers this row, but it is part of the state, so members
//! that join later get it too.

use crate::mvcc::{Error, Store};
use crate::storage::{Family, View, keys};
use quorate_base::telemetry::time_text;
use quorate_base::types::Revision;
use serde::{Deserialize, Serialize};
use std::fmt;

const ANNOUNCED_MS: u64 = 24 * 3600 * 1000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restoration {
    /// The same on all members. It depends on the backup, the first revision and the cluster ID.
    pub id: u64,
    /// When the restore ran. Each initial member has its own time.
    pub at_ms: u64,
    /// The backup's revision, before any bump.
    pub revision: Revision,
    /// When the old cluster had that revision. A snapshot file doesn't record it.
    pub as_of_ms: Option<u64>,
    /// The [ordering time](Self::order_ms) of the last restore before this one, as far as the backup or its archive
    /// records it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_ms: Option<u64>,
}

impl Restoration {
    /// A time for ordering restores. It is after everything in the backup, even if this machine's clock was behind.
    pub fn order_ms(self) -> u64 {
        let known = self.as_of_ms.max(self.previous_ms).unwrap_or(0);
        self.at_ms.max(known.saturating_add(1))
    }

    pub fn of(store: &Store) -> Result<Option<Self>, Error> {
        Self::read(&store.engine.latest())
    }

    pub(in crate::mvcc) fn read(view: &View<'_>) -> Result<Option<Self>, Error> {
        let row = view.get(Family::Meta, keys::RESTORATION)?;
        Ok(row.and_then(|row| Self::decode(&row)))
    }

    pub fn encode(self) -> Vec<u8> {
        // Numbers always serialize.
        serde_json::to_vec(&self).unwrap_or_default()
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }

    /// Whether the restore is recent enough for members to announce it. `at_ms` can be in the future, if the restore
    /// ran on a machine whose clock is ahead.
    pub fn is_recent(self, now_ms: u64) -> bool {
        now_ms.abs_diff(self.at_ms) < ANNOUNCED_MS
    }
}

impl fmt::Display for Restoration {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "restored at {} from a backup of revision {}",
            time_text(self.at_ms),
            self.revision
        )?;
        match self.as_of_ms {
            Some(time) => write!(out, " (as of {})", time_text(time)),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_restoration_is_announced_for_a_day() {
        let sample = include_bytes!("../../../../tests/data/origin/restoration.json");
        let restoration = Restoration::decode(sample).unwrap();
        assert_eq!(restoration.encode(), sample.trim_ascii_end());
        assert!(restoration.is_recent(restoration.at_ms + ANNOUNCED_MS - 1));
        assert!(!restoration.is_recent(restoration.at_ms + ANNOUNCED_MS));
    }
}
