//! The `lease` column family: leases and their attached keys.
//!
//! A worked example: lease 7 was granted by log entry 5 for 120 seconds, and key `a` was put with it.
//!
//! ```text
//! lease    (0, 7)         version 1, ttl 120, remaining 0, granted by entry 5
//! lease    (1, 7, a)      empty: the row's existence records the attachment
//! ```
//!
//! The second row duplicates the lease ID in the key's `current` row, so that a revoke can find its keys without
//! scanning all keys. Both are written in the same batch, so they cannot disagree and nothing has to be rebuilt at
//! startup. Attachments stay on disk, even if there are millions.

use crate::mvcc::Error;
use crate::storage::varint::{Input, Malformed, put_i64, put_u64};
use crate::storage::{Bounds, Family, Scan, View, keys};
use quorate_base::types::{Lease, LeaseId};

/// Format version of a lease row.
const LEASE_VERSION: u8 = 1;

pub fn lease_row(lease: &Lease) -> Vec<u8> {
    let mut row = vec![LEASE_VERSION];
    put_i64(&mut row, lease.ttl);
    put_i64(&mut row, lease.remaining);
    put_u64(&mut row, lease.granted_at);
    row
}

fn read_row(id: LeaseId, row: &[u8]) -> Result<Lease, Error> {
    if row.first().is_some_and(|&version| version > LEASE_VERSION) {
        return Err(Error::NewerFormat {
            what: "lease",
            found: row[0],
            supported: LEASE_VERSION,
        });
    }
    let read = || {
        let mut input = Input::new(row);
        if input.u8()? != LEASE_VERSION {
            return Err(Malformed);
        }
        let lease = Lease {
            id,
            ttl: input.i64()?,
            remaining: input.i64()?,
            granted_at: input.u64()?,
        };
        if input.is_empty() {
            Ok(lease)
        } else {
            Err(Malformed)
        }
    };
    read().map_err(|_| Error::Corrupt { what: "lease" })
}

pub(in crate::mvcc) fn lease(view: &View<'_>, id: LeaseId) -> Result<Option<Lease>, Error> {
    let row = view.get(Family::Lease, &keys::lease(id))?;
    row.map(|row| read_row(id, &row)).transpose()
}

/// All leases in ID order, with negative IDs last.
pub(in crate::mvcc) fn leases(view: &View<'_>) -> Result<Vec<Lease>, Error> {
    let bounds = Bounds {
        lower: vec![keys::LEASE_TAG],
        upper: Some(vec![keys::LEASE_TAG + 1]),
    };
    let mut rows = view.cursor(Family::Lease, bounds, Scan::List)?;
    let mut leases = Vec::new();
    while let Some((key, row)) = rows.row() {
        let id = keys::split_lease(key).ok_or(Error::Corrupt {
            what: "lease: invalid key",
        })?;
        leases.push(read_row(id, row)?);
        rows.advance()?;
    }
    Ok(leases)
}

/// Visits the keys attached to a lease, in order and starting at `from`, until `visit` returns false.
pub(in crate::mvcc) fn visit_keys(
    view: &View<'_>,
    id: LeaseId,
    from: &[u8],
    mut visit: impl FnMut(&[u8]) -> bool,
) -> Result<(), Error> {
    let prefix = keys::attached_prefix(id);
    // The upper bound keeps the cursor from scanning the tombstones of later leases, which can be many.
    let bounds = Bounds {
        lower: keys::attached(id, from),
        upper: Some(keys::attached_end(id).to_vec()),
    };
    let mut rows = view.cursor(Family::Lease, bounds, Scan::Short)?;
    while let Some(key) = rows.key().and_then(|key| key.strip_prefix(&prefix[..])) {
        if !visit(key) {
            break;
        }
        rows.advance()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn lease_rows_round_trip(
            id in any::<i64>(), ttl in any::<i64>(), remaining in any::<i64>(),
            granted_at in any::<u64>(), garbage in any::<Vec<u8>>(),
        ) {
            let lease = Lease { id, ttl, remaining, granted_at };
            prop_assert_eq!(read_row(id, &lease_row(&lease)).unwrap(), lease);
            read_row(id, &garbage).ok();
        }
    }

    #[test]
    fn newer_lease_row_is_reported_as_a_newer_format() {
        let newer = read_row(7, &[9]);
        assert!(matches!(newer, Err(Error::NewerFormat { found: 9, .. })));
    }
}
