//! The manifest, which describes a backup.

use crate::mvcc::Head;
use quorate_base::types::{ClusterId, NodeId, Revision};
use serde::{Deserialize, Serialize};

/// One file in a backup. The manifest lists files in the order in which they are stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileEntry {
    /// The file name, without any directory.
    pub name: String,
    pub bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The version of the build that wrote the backup.
    pub quorate_version: String,
    /// The etcd storage version that the member reported to clients.
    pub storage_version: String,
    pub cluster: ClusterId,
    pub member: NodeId,
    pub revision: Revision,
    /// The compacted revision, or -1 if the store was never compacted.
    pub compact_revision: Revision,
    pub live_keys: u64,
    /// The term and index of the last log entry that the backup includes.
    pub applied: Option<(u64, u64)>,
    pub files: Vec<FileEntry>,
}

impl Manifest {
    pub fn new(cluster: ClusterId, member: NodeId, head: &Head, files: Vec<FileEntry>) -> Self {
        Self {
            quorate_version: quorate_base::config::QUORATE_VERSION.to_owned(),
            storage_version: quorate_base::config::ETCD_STORAGE_VERSION.to_owned(),
            cluster,
            member,
            revision: head.revision,
            compact_revision: head.compacted,
            live_keys: head.digest.keys,
            applied: head.applied.map(|last| (last.term, last.index)),
            files,
        }
    }
}
