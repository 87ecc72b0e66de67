//! Compares a range at two revisions, one page at a time. Reversing each difference undoes the changes between them.

use super::range::check_since;
use super::read_view::ReadView;
use super::state_cursor::{At, Found, StateCursor};
use crate::mvcc::{Change, Error, RequestError};
use crate::storage::Scan;
use bytes::Bytes;
use quorate_base::types::{KeyRange, KeyValue, RangeEnd, Revision};
use std::cmp::Ordering;
use std::collections::BTreeSet;

/// A page ends once it has read this many bytes of keys and values.
const BYTES_MAX: usize = 4 << 20;

/// A key that has different values or leases at the two revisions, or exists at only one.
#[derive(Debug)]
pub struct Difference {
    pub then: Option<KeyValue>,
    pub now: Option<KeyValue>,
    /// Whether the older pair, `then`, had a lease that has since expired or been revoked.
    pub lease_ended: bool,
    /// Whether only the lease differs.
    pub same_value: bool,
}

#[derive(Debug, Default)]
pub struct DiffPage {
    pub from: Revision,
    pub to: Revision,
    /// The differences, in key order. The list can be empty even if more pages follow.
    pub differences: Vec<Difference>,
    /// The key at which the next page starts.
    pub next: Option<Bytes>,
    bytes_read: usize,
}

impl ReadView<'_> {
    /// Compares at most `keys_max` keys from the start of `range`. Revision 0 means the latest.
    ///
    /// A revision that is in the future or no longer retained is refused.
    pub fn diff(
        &self,
        range: &KeyRange,
        (from, to): (Revision, Revision),
        keys_max: usize,
    ) -> Result<DiffPage, RequestError> {
        let resolve = |revision| {
            check_since(self.head().oldest(), self.head(), revision).map(|()| match revision {
                ..=0 => self.revision(),
                revision => revision,
            })
        };
        let (from, to) = (resolve(from)?, resolve(to)?);
        let mut page = DiffPage {
            from,
            to,
            ..DiffPage::default()
        };
        let (_, Some(rest)) = self.first_keys(range, keys_max)? else {
            self.compare(range, &mut page)?;
            return Ok(page);
        };
        // If only a few keys of a large range changed, finding them in the events is cheaper than scanning the range.
        if let Some(keys) = self.changed_keys(range, from.min(to), from.max(to), keys_max)? {
            for key in keys {
                self.compare(&KeyRange::single(key), &mut page)?;
                if page.next.is_some() {
                    break;
                }
            }
            return Ok(page);
        }
        // End the range at `rest`. After a mass deletion, the cursor would otherwise scan all the deleted keys beyond
        // `rest` in search of a live one, and do so again for every page.
        let window = KeyRange {
            start: range.start.clone(),
            end: RangeEnd::Before(rest.clone()),
        };
        self.compare(&window, &mut page)?;
        page.next.get_or_insert(rest);
        Ok(page)
    }

    /// The keys of `range` that changed in `(after, until]`, or `None` if there are too many events to read.
    fn changed_keys(
        &self,
        range: &KeyRange,
        after: Revision,
        until: Revision,
        events_max: usize,
    ) -> Result<Option<BTreeSet<Bytes>>, Error> {
        let mut events = self.events(after.saturating_add(1))?;
        let (mut keys, mut count, mut bytes) = (BTreeSet::new(), 0, 0);
        while let Some((revision, event)) = events.event()?
            && revision <= until
        {
            if count == events_max || bytes >= BYTES_MAX {
                return Ok(None);
            }
            count += 1;
            bytes += event.key.len();
            if let Change::Put { value, .. } = event.change {
                bytes += value.len();
            }
            if range.contains(event.key) {
                keys.insert(Bytes::copy_from_slice(event.key));
            }
            events.advance()?;
        }
        Ok(Some(keys))
    }

    /// Adds the differences in `range` to `page`. Sets `page.next` if they don't all fit.
    fn compare(&self, range: &KeyRange, page: &mut DiffPage) -> Result<(), Error> {
        let source = self.source();
        let cursor = |revision| StateCursor::new(source, range, At::Revision(revision), Scan::List);
        let (mut old_keys, mut new_keys) = (cursor(page.from)?, cursor(page.to)?);
        let read = |found: Option<Found<'_>>| -> Result<Option<KeyValue>, Error> {
            let Some(found) = found else { return Ok(None) };
            let value = source.with_value(&found, Bytes::copy_from_slice)?;
            let key = Bytes::copy_from_slice(found.key);
            Ok(Some(found.meta.key_value(key, value)))
        };
        let (mut old, mut new) = (read(old_keys.next_live()?)?, read(new_keys.next_live()?)?);
        loop {
            let (order, key) = match (&old, &new) {
                (None, None) => return Ok(()),
                (Some(old), None) => (Ordering::Less, &old.key),
                (None, Some(new)) => (Ordering::Greater, &new.key),
                (Some(old), Some(new)) => (old.key.cmp(&new.key), (&old.key).min(&new.key)),
            };
            if page.bytes_read >= BYTES_MAX {
                page.next = Some(key.clone());
                return Ok(());
            }
            let (mut then, mut now) = (None, None);
            if order.is_le() {
                then = std::mem::replace(&mut old, read(old_keys.next_live()?)?);
            }
            if order.is_ge() {
                now = std::mem::replace(&mut new, read(new_keys.next_live()?)?);
            }
            for pair in then.iter().chain(&now) {
                page.bytes_read += pair.key.len() + pair.value.len();
            }
            let same_value = then.as_ref().map(|it| &it.value) == now.as_ref().map(|it| &it.value);
            let lease = then.as_ref().map_or(0, |pair| pair.lease);
            if !same_value || lease != now.as_ref().map_or(0, |pair| pair.lease) {
                page.differences.push(Difference {
                    then,
                    now,
                    lease_ended: lease != 0 && self.lease(lease)?.is_none(),
                    same_value,
                });
            }
        }
    }
}
