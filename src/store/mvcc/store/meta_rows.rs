//! Iterates over `meta` rows whose keys are a shared prefix plus an ID ([`keys::of`](crate::storage::keys::of)).

use crate::mvcc::Error;
use crate::storage::{Bounds, Family, Scan, View};

/// Receives a row's key, without the prefix, and its value.
pub(in crate::mvcc) type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> Result<(), Error> + 'a;

/// Visits the rows whose keys begin with `prefix`, in order.
pub(in crate::mvcc) fn each_under(
    view: &View<'_>,
    prefix: &[u8],
    visit: &mut Visit<'_>,
) -> Result<(), Error> {
    let bounds = Bounds {
        lower: prefix.to_vec(),
        upper: None,
    };
    let mut rows = view.cursor(Family::Meta, bounds, Scan::Short)?;
    while let Some((key, row)) = rows.row() {
        let Some(whose) = key.strip_prefix(prefix) else {
            break;
        };
        visit(whose, row)?;
        rows.advance()?;
    }
    Ok(())
}
