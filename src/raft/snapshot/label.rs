//! A snapshot's metadata: the last applied log position and the membership.

use crate::type_config::{SnapshotMeta, log_id_of, position_of};
use crate::wire::{encode_membership, stored_membership};
use bytes::Bytes;
use quorate_base::types::Position;
use std::io;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Label {
    pub(super) last: Option<Position>,
    /// The last applied membership and its log position. `None` before the first membership entry.
    pub(super) membership: Option<(Position, Bytes)>,
}

impl Label {
    pub(super) fn of(meta: &SnapshotMeta) -> Self {
        let membership = &meta.last_membership;
        Self {
            last: meta.last_log_id.as_ref().map(position_of),
            membership: membership.log_id().as_ref().map(|log_id| {
                let bytes = encode_membership(membership.membership());
                (position_of(log_id), bytes)
            }),
        }
    }

    pub(super) fn to_meta(&self) -> io::Result<SnapshotMeta> {
        Ok(SnapshotMeta {
            last_log_id: self.last.map(log_id_of),
            last_membership: stored_membership(self.membership.as_ref())?,
        })
    }
}
