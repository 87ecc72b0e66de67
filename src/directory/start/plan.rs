//! What the members of an automatic restore agree on.

use crate::{InitialCluster, NewCluster};
use anyhow::{Context, ensure};
use quorate_archive::revisions::REVISION_MAX;
use quorate_base::types::Revision;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;

/// A member, as the old cluster, the flags or a plan list it. Only its peer URLs identify it, because its ID changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    pub name: String,
    pub urls: Vec<String>,
}

impl Peer {
    pub fn new(name: &str, urls: &[String]) -> Self {
        Self {
            name: name.to_owned(),
            urls: urls.to_vec(),
        }
    }

    /// The members of the list, except for this one.
    pub fn others_in(initial: &InitialCluster) -> Vec<Self> {
        let others = initial.members.iter().filter(|it| it.0 != initial.name);
        others.map(|(name, urls)| Self::new(name, urls)).collect()
    }

    pub fn is(&self, other: &Self) -> bool {
        self.urls.iter().any(|url| other.urls.contains(url))
    }

    pub fn is_among(&self, peers: &[Self]) -> bool {
        peers.iter().any(|peer| peer.is(self))
    }
}

impl fmt::Display for Peer {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match self.name.as_str() {
            "" => "the member",
            name => name,
        };
        write!(out, "{name} at {}", self.urls.join(","))
    }
}

/// The timeline that a restore would choose, and the last entry that its listing shows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tip {
    pub timeline: String,
    pub end: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    pub tip: Tip,
    /// The last restored entry.
    pub entry: u64,
    pub bump: Revision,
    /// Whether the first leader raises the revision further. It can't if a member runs 0.2.0.
    #[serde(default)]
    pub is_provisional: bool,
    /// The new cluster's members. The picker is the first.
    pub members: Vec<Peer>,
    /// The new cluster's token. It is random, which gives each restore its own cluster ID. The configured token isn't
    /// part of it, because any caller on the peer port can read a plan.
    pub token: String,
}

impl Plan {
    pub fn is_picked_by(&self, peer: &Peer) -> bool {
        self.members.first().is_some_and(|picker| picker.is(peer))
    }

    /// The planned cluster as `me` starts it. Fails if the plan is invalid or doesn't include `me`.
    pub fn new_cluster(&self, me: &Peer) -> anyhow::Result<NewCluster> {
        let own = self.members.iter().find(|member| *member == me);
        let own = own.context("the other members are restoring a cluster without this one")?;
        let names: BTreeSet<_> = self.members.iter().map(|member| &member.name).collect();
        ensure!(
            names.len() == self.members.len(),
            "two members have the same --name"
        );
        ensure!(
            (1..REVISION_MAX).contains(&self.bump),
            "the planned revision bump is out of range"
        );
        let members = self.members.iter().cloned();
        NewCluster::of(&InitialCluster {
            members: members.map(|member| (member.name, member.urls)).collect(),
            token: self.token.clone(),
            name: own.name.clone(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    fn plan() -> Plan {
        let peer = |name: &str| Peer {
            name: name.to_owned(),
            urls: vec![format!("http://{name}:2380")],
        };
        Plan {
            tip: Tip {
                timeline: "t".to_owned(),
                end: 9,
            },
            entry: 9,
            bump: 1000,
            is_provisional: true,
            members: vec![peer("a"), peer("b")],
            token: "one".to_owned(),
        }
    }

    #[test]
    fn members_derive_the_same_cluster_unless_their_names_collide() {
        let mut plan = plan();
        let [a, b] = [0, 1].map(|number| plan.new_cluster(&plan.members[number]).unwrap());
        assert_eq!(a.cluster, b.cluster);
        assert_ne!(a.node, b.node);
        plan.members[1].name = "a".to_owned();
        plan.new_cluster(&plan.members[1]).unwrap_err();
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_damaged_plan_is_rejected_or_includes_this_member(at: prop::sample::Index, byte: u8) {
            let mut json = serde_json::to_vec(&plan()).unwrap();
            *at.get_mut(&mut json) = byte;
            if let Ok(damaged) = serde_json::from_slice::<Plan>(&json)
                && let Ok(cluster) = damaged.new_cluster(&plan().members[0])
            {
                prop_assert!(cluster.members.contains_key(&cluster.node));
            }
        }
    }
}
