//! The manifest, which describes a backup.

use crate::history::History;
use crate::mvcc::{FeatureLevel, Head};
use base64::prelude::{BASE64_STANDARD, Engine};
use quorate_base::tls::KeptRevocations;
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
    /// The encoded [`History`] of the state, in base64. Older releases don't record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    history: Option<String>,
    /// The feature level that `upgrade hold` kept the cluster from rising to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_level: Option<FeatureLevel>,
    /// The text of the member's [`KeptRevocations`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    revocations: Option<String>,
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
            history: None,
            held_level: None,
            revocations: None,
        }
    }

    pub fn set_history(&mut self, history: &History) {
        self.history = Some(BASE64_STANDARD.encode(history.encode()));
    }

    pub fn set_revocations(&mut self, kept: &KeptRevocations) {
        self.revocations = kept.text();
    }

    pub fn revocations(&self) -> KeptRevocations {
        let mut kept = KeptRevocations::default();
        if let Some(text) = &self.revocations {
            kept.add_text(text.as_bytes());
        }
        kept
    }

    pub fn history(&self) -> Option<History> {
        History::decode(&BASE64_STANDARD.decode(self.history.as_ref()?).ok()?)
    }
}
