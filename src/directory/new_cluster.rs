//! Derives the ids of a new cluster and its initial members as etcd does, so that the same flags give the same ids.

use anyhow::Context;
use quorate_base::config::Config;
use quorate_base::types::{ClusterId, NodeId};
use quorate_raft::MemberNode;
use serde::{Deserialize, Serialize};
use sha1::{Digest, Sha1};
use std::collections::BTreeMap;

/// etcd's default `--initial-cluster-token`.
pub const DEFAULT_TOKEN: &str = "etcd-cluster";

/// The members of a cluster, as the flags, discovery or a StatefulSet list them.
#[derive(Clone, Debug)]
pub struct InitialCluster {
    /// Names and peer URLs.
    pub members: Vec<(String, Vec<String>)>,
    pub token: String,
    /// This member's name in the list.
    pub name: String,
}

impl InitialCluster {
    pub fn of(config: &Config) -> Self {
        Self {
            members: config.initial_cluster.clone(),
            token: config.initial_cluster_token.clone(),
            name: config.name.clone(),
        }
    }

    /// Whether this is the default single-member cluster, which results when no cluster flags are set.
    pub fn is_default(&self) -> bool {
        self.members.len() == 1 && self.token == DEFAULT_TOKEN
    }

    /// This member's peer URLs.
    pub fn own_urls(&self) -> anyhow::Result<&[String]> {
        let own = self.members.iter().find(|(name, _)| *name == self.name);
        let own = own.with_context(|| format!("{:?} is not in --initial-cluster", self.name))?;
        Ok(&own.1)
    }
}

/// The flags that the cluster and member IDs are derived from. A restore saves them in the data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewClusterFlags {
    initial_cluster: Vec<(String, Vec<String>)>,
    token: String,
}

/// A new cluster, and this member's id in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewCluster {
    pub cluster: ClusterId,
    pub node: NodeId,
    pub members: BTreeMap<NodeId, MemberNode>,
    pub flags: NewClusterFlags,
}

impl NewCluster {
    /// Fails if this member is not in the initial cluster.
    pub fn of(initial: &InitialCluster) -> anyhow::Result<Self> {
        let flags = NewClusterFlags {
            initial_cluster: initial.members.clone(),
            token: initial.token.clone(),
        };
        Ok(Self::new(
            flags,
            member_id(initial.own_urls()?, &initial.token),
        ))
    }

    pub(crate) fn new(flags: NewClusterFlags, node: NodeId) -> Self {
        let members = flags.initial_cluster.iter().map(|(name, urls)| {
            let member = MemberNode {
                name: name.clone(),
                peer_urls: urls.clone(),
                votes: true,
                ..MemberNode::default()
            };
            (member_id(urls, &flags.token), member)
        });
        let members: BTreeMap<NodeId, MemberNode> = members.collect();
        let mut hash = Sha1::new();
        for id in members.keys() {
            hash.update(id.to_be_bytes());
        }
        Self {
            cluster: first_eight(&hash.finalize()),
            node,
            members,
            flags,
        }
    }
}

/// etcd's formula: the first eight bytes of the SHA-1 of the sorted peer URLs, followed by the cluster token.
fn member_id(peer_urls: &[String], token: &str) -> NodeId {
    let mut urls = peer_urls.to_vec();
    urls.sort();
    let mut hash = Sha1::new();
    for url in &urls {
        hash.update(url);
    }
    hash.update(token);
    first_eight(&hash.finalize())
}

/// The first eight bytes of a hash, as an ID.
pub fn first_eight(digest: &[u8]) -> u64 {
    digest
        .iter()
        .take(8)
        .fold(0, |id, byte| (id << 8) | u64::from(*byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_and_member_ids_match_etcd() {
        // `etcd --name default` with no other flags reports member 8e9e05c52164694d and cluster cdf818194e3a8c32.
        let new_cluster = NewCluster::of(&InitialCluster::of(&Config::default())).unwrap();
        assert_eq!(new_cluster.cluster, 0xcdf8_1819_4e3a_8c32);
        assert_eq!(new_cluster.node, 0x8e9e_05c5_2164_694d);
    }
}
