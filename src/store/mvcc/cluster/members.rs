//! Replicated information about members that is not in Raft's membership: names, client URLs, data directories and
//! permanently removed IDs.
//!
//! This information is stored in a few `meta` rows, which are all kept in memory:
//!
//! ```text
//! member/<id>    name, client URLs          "published"
//! claim/<id>     incarnation                the first data directory that claimed the id
//! removed/<id>   nothing                    the id was removed and never comes back
//! lapsed/<id>    0 or 1                     1: it is removed only for its silence, so its machine can join again
//! ```
//!
//! Invariant: a removed member has neither of the first two rows.

use crate::mvcc::Error;
use crate::mvcc::store::meta_rows::each_under;
use crate::storage::varint::{Input, put_bytes, put_u64};
use crate::storage::{Batch, Family, View, keys};
use quorate_base::types::NodeId;
use std::collections::{BTreeMap, BTreeSet};

/// The attributes that a member published.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberAttributes {
    pub node: NodeId,
    pub name: String,
    pub client_urls: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    published: BTreeMap<NodeId, MemberAttributes>,
    claims: BTreeMap<NodeId, u64>,
    removed: BTreeSet<NodeId>,
    lapsed: BTreeMap<NodeId, bool>,
}

impl Members {
    /// The published attributes, in ID order.
    pub fn published(&self) -> impl Iterator<Item = &MemberAttributes> {
        self.published.values()
    }

    pub fn attributes(&self, node: NodeId) -> Option<&MemberAttributes> {
        self.published.get(&node)
    }

    /// The incarnation of the member's data directory, if it has claimed its ID.
    pub fn claim(&self, node: NodeId) -> Option<u64> {
        self.claims.get(&node).copied()
    }

    pub fn removed(&self) -> &BTreeSet<NodeId> {
        &self.removed
    }

    pub fn is_removed(&self, node: NodeId) -> bool {
        self.removed.contains(&node)
    }

    /// Whether the member was removed only because it was silent, or is about to be.
    pub fn has_lapsed(&self, node: NodeId) -> bool {
        self.lapsed.get(&node) == Some(&true)
    }

    pub(in crate::mvcc) fn mark_lapsed(&mut self, node: NodeId, has_lapsed: bool) {
        self.lapsed.insert(node, has_lapsed);
    }

    pub(in crate::mvcc) fn publish(&mut self, member: MemberAttributes) {
        assert!(
            !self.is_removed(member.node),
            "a removed member cannot publish"
        );
        self.published.insert(member.node, member);
    }

    /// Permanently binds an ID to a data directory.
    pub(in crate::mvcc) fn bind(&mut self, node: NodeId, incarnation: u64) {
        assert!(
            !self.is_removed(node),
            "a removed member cannot claim its ID"
        );
        let before = self.claims.insert(node, incarnation);
        assert!(before.is_none(), "an ID can be claimed only once");
    }

    pub(in crate::mvcc) fn remove(&mut self, node: NodeId) {
        self.published.remove(&node);
        self.claims.remove(&node);
        self.removed.insert(node);
    }

    pub(in crate::mvcc) fn read(view: &View<'_>) -> Result<Self, Error> {
        let mut members = Self::default();
        each_under(view, keys::MEMBER_PREFIX, &mut |key, row| {
            let member = read_attributes(id(key)?, row)?;
            members.published.insert(member.node, member);
            Ok(())
        })?;
        each_under(view, keys::CLAIM_PREFIX, &mut |key, row| {
            let incarnation = Input::new(row).u64().map_err(|_| corrupt())?;
            members.claims.insert(id(key)?, incarnation);
            Ok(())
        })?;
        each_under(view, keys::REMOVED_PREFIX, &mut |key, _| {
            members.removed.insert(id(key)?);
            Ok(())
        })?;
        each_under(view, keys::LAPSED_PREFIX, &mut |key, row| {
            members.lapsed.insert(id(key)?, row == [1]);
            Ok(())
        })?;
        Ok(members)
    }

    /// Rewrites all rows. There are few, and they change only when a member starts, joins or leaves.
    pub(in crate::mvcc) fn write(&self, batch: &mut Batch<'_>) {
        for node in &self.removed {
            batch.delete(Family::Meta, &keys::member(*node));
            batch.delete(Family::Meta, &keys::claim(*node));
        }
        self.each(|key, row| batch.put(Family::Meta, key, row));
    }

    /// Visits every row.
    pub(in crate::mvcc) fn each(&self, mut visit: impl FnMut(&[u8], &[u8])) {
        for (node, member) in &self.published {
            visit(&keys::member(*node), &attributes_row(member));
        }
        for (node, incarnation) in &self.claims {
            let mut row = Vec::new();
            put_u64(&mut row, *incarnation);
            visit(&keys::claim(*node), &row);
        }
        for node in &self.removed {
            visit(&keys::removed(*node), &[]);
        }
        for (node, has_lapsed) in &self.lapsed {
            visit(&keys::lapsed(*node), &[u8::from(*has_lapsed)]);
        }
    }
}

fn corrupt() -> Error {
    Error::Corrupt {
        what: "meta: invalid member list",
    }
}

fn attributes_row(member: &MemberAttributes) -> Vec<u8> {
    let mut row = Vec::new();
    put_bytes(&mut row, member.name.as_bytes());
    for url in &member.client_urls {
        put_bytes(&mut row, url.as_bytes());
    }
    row
}

fn read_attributes(node: NodeId, row: &[u8]) -> Result<MemberAttributes, Error> {
    let mut input = Input::new(row);
    let mut text = || -> Result<String, Error> {
        let bytes = input.bytes().map_err(|_| corrupt())?;
        String::from_utf8(bytes.to_vec()).map_err(|_| corrupt())
    };
    let name = text()?;
    let mut client_urls = Vec::new();
    while !input.is_empty() {
        let bytes = input.bytes().map_err(|_| corrupt())?;
        client_urls.push(String::from_utf8(bytes.to_vec()).map_err(|_| corrupt())?);
    }
    Ok(MemberAttributes {
        node,
        name,
        client_urls,
    })
}

fn id(key: &[u8]) -> Result<NodeId, Error> {
    let id = key.try_into().map_err(|_| corrupt())?;
    Ok(NodeId::from_be_bytes(id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removing_a_member_leaves_only_the_record_of_its_removal() {
        let mut members = Members::default();
        members.bind(7, 70);
        members.publish(MemberAttributes {
            node: 7,
            name: "seven".into(),
            client_urls: vec!["http://seven:2379".into()],
        });
        members.remove(7);
        assert!(members.is_removed(7));
        assert_eq!((members.claim(7), members.attributes(7)), (None, None));
        let mut keys = Vec::new();
        members.each(|key, _| keys.push(key.to_vec()));
        assert_eq!(keys, [keys::removed(7)]);
    }
}
