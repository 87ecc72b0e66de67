//! The target of a downgrade in progress. Members only replicate and report it, because no version of etcd can read
//! Quorate's files.

use crate::mvcc::Error;
use crate::storage::{Batch, Family, View, keys};
use std::sync::Arc;

/// The target version in etcd's notation, such as `3.5.0`.
pub type DowngradeTarget = Option<Arc<str>>;

pub(in crate::mvcc) fn put_change(
    before: &DowngradeTarget,
    now: &DowngradeTarget,
    batch: &mut Batch<'_>,
) {
    if before == now {
        return;
    }
    match now {
        Some(version) => batch.put(Family::Meta, keys::DOWNGRADE, version.as_bytes()),
        None => batch.delete(Family::Meta, keys::DOWNGRADE),
    }
}

pub(in crate::mvcc) fn read(view: &View<'_>) -> Result<DowngradeTarget, Error> {
    let Some(row) = view.get(Family::Meta, keys::DOWNGRADE)? else {
        return Ok(None);
    };
    let version = std::str::from_utf8(&row).map_err(|_| Error::Corrupt {
        what: "meta/downgrade",
    })?;
    Ok(Some(version.into()))
}
