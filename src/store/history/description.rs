//! What a data directory, a backup or a peer says about its history.

use crate::mvcc::{CheckpointInfo, Lineage, Parent, Restoration, Store};
use crate::storage::varint::{Input, Malformed, put_bytes, put_i64, put_u64};
use quorate_base::types::{ClusterId, Position, Revision};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

/// The runs in a [brief](History::brief) description. They cover the last two elections.
const BRIEF_RUNS: usize = 4;
/// The runs in a [recent](History::recent) description: eight elections, in a few hundred bytes.
const RECENT_RUNS: usize = 16;
const VERSION: u8 = 1;

/// Describes a history. A field that is `None` or 0 is unknown, and never counts as a difference.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    pub cluster: ClusterId,
    /// The restore that the cluster began with.
    pub restoration: Option<Restoration>,
    /// The random ID of the attempt that created this cluster, because an operator can run the same restore several
    /// times. Set only for a manual restore.
    pub attempt: u64,
    pub lineage: Arc<Lineage>,
    /// The last entry. `None` for a member that has received nothing yet.
    pub end: Option<Position>,
    /// The revision at that entry.
    pub revision: Revision,
}

/// A member's histories.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Account {
    /// The history up to the last entry that the member knows to be committed.
    pub committed: History,
    /// The history up to the end of the member's log.
    pub logged: History,
    /// An upper bound on the term in which the member learned that `committed` is committed.
    pub term: u64,
}

impl History {
    pub fn of(store: &Store) -> Self {
        let (lineage, restoration, end, revision) = store.descent();
        Self {
            restoration,
            lineage,
            end,
            revision,
            ..Self::default()
        }
    }

    pub fn of_checkpoint(info: &CheckpointInfo) -> Self {
        Self {
            restoration: info.restoration,
            lineage: info.lineage.clone(),
            end: info.applied,
            revision: info.head.revision,
            ..Self::default()
        }
    }

    /// A history of which only the source is known, as for a backup in etcd's format.
    pub fn descending_from(parent: Option<Parent>, revision: Revision) -> Self {
        let lineage = Lineage {
            parent,
            ..Lineage::default()
        };
        Self {
            lineage: Arc::new(lineage),
            revision,
            ..Self::default()
        }
    }

    /// A history of which only one entry is known.
    pub fn ending_at(end: Position) -> Self {
        Self {
            end: Some(end),
            ..Self::default()
        }
    }

    /// A description with only the newest runs of log entries, and the last entry. It is small enough to send with
    /// every call between members.
    pub fn brief(&self) -> Option<Self> {
        self.newest(BRIEF_RUNS)
    }

    /// Like [`Self::brief`], but also conclusive for a member that has missed several elections.
    pub fn recent(&self) -> Option<Self> {
        self.newest(RECENT_RUNS)
    }

    fn newest(&self, count: usize) -> Option<Self> {
        let runs = &self.lineage.runs;
        let end = self.end.filter(|_| !runs.is_empty())?;
        let lineage = Lineage {
            root: self.lineage.root,
            parent: None,
            runs: runs[runs.len().saturating_sub(count)..].to_vec(),
        };
        Some(Self {
            lineage: Arc::new(lineage),
            ..Self::ending_at(end)
        })
    }

    /// Whether this history was restored from a backup of `other`.
    pub fn descends_from(&self, other: &Self) -> bool {
        let parent = self.lineage.parent;
        parent.is_some_and(|it| Some(it.root) == other.lineage.root)
    }

    /// Ends in a checksum, because a data directory keeps a copy in a file.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![VERSION];
        put_u64(&mut out, self.cluster);
        put_u64(&mut out, self.attempt);
        let restoration = self.restoration.map(Restoration::encode);
        put_bytes(&mut out, &restoration.unwrap_or_default());
        put_bytes(&mut out, &self.lineage.encode());
        put_i64(&mut out, self.revision);
        if let Some(end) = self.end {
            put_u64(&mut out, end.term);
            put_u64(&mut out, end.index);
        }
        out.extend(xxh3_64(&out).to_be_bytes());
        out
    }

    /// Returns `None` if the bytes are damaged or too new.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (body, sum) = bytes.split_last_chunk()?;
        let parsed = Self::parse(Input::new(body)).ok();
        parsed.filter(|_| xxh3_64(body).to_be_bytes() == *sum)
    }

    fn parse(mut input: Input<'_>) -> Result<Self, Malformed> {
        if input.u8()? != VERSION {
            return Err(Malformed);
        }
        Ok(Self {
            cluster: input.u64()?,
            attempt: input.u64()?,
            restoration: Restoration::decode(input.bytes()?),
            lineage: Arc::new(Lineage::decode(input.bytes()?).ok_or(Malformed)?),
            revision: input.i64()?,
            end: match input.is_empty() {
                true => None,
                false => Some(Position {
                    term: input.u64()?,
                    index: input.u64()?,
                }),
            },
        })
    }
}

impl Account {
    /// Adds the cluster ID and the restore attempt, which are stored in the data directory but not in the state.
    #[must_use]
    pub fn in_cluster(mut self, cluster: ClusterId, attempt: u64) -> Self {
        for history in [&mut self.committed, &mut self.logged] {
            (history.cluster, history.attempt) = (cluster, attempt);
        }
        self
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_u64(&mut out, self.term);
        put_bytes(&mut out, &self.committed.encode());
        put_bytes(&mut out, &self.logged.encode());
        out
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut input = Input::new(bytes);
        Some(Self {
            term: input.u64().ok()?,
            committed: History::decode(input.bytes().ok()?)?,
            logged: History::decode(input.bytes().ok()?)?,
        })
    }
}
