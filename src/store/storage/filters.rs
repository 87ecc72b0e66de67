//! Compaction filters, which choose the rows that RocksDB drops when it rewrites a file. Those rows disappear even from
//! open views.

use super::keys::{EventKey, Family};
use parking_lot::RwLock;
use rocksdb::Options;
use rocksdb::compaction_filter::Decision;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

/// Marks all events in `keys` as dead, except those in `kept`.
#[derive(Debug, Default)]
pub struct Sieve {
    pub keys: Range<Vec<u8>>,
    /// In order.
    pub kept: Vec<EventKey>,
}

#[derive(Default)]
pub(super) struct Filters {
    /// The versions that ended at or before this revision are dead.
    pub(super) history_floor: AtomicI64,
    pub(super) events: RwLock<Sieve>,
}

impl Filters {
    pub(super) fn install(self: &Arc<Self>, family: Family, options: &mut Options) {
        let filters = Arc::clone(self);
        let remove_if = |is_dead| {
            if is_dead {
                Decision::Remove
            } else {
                Decision::Keep
            }
        };
        match family {
            Family::History => {
                options.set_compaction_filter(c"ended versions", move |_, _, row| {
                    // A row begins with the revision at which the version ended. A filter can't report errors, so a row that
                    // is too short is kept, and the next read of it reports the corruption.
                    let floor = filters.history_floor.load(Ordering::Acquire);
                    remove_if(
                        row.first_chunk()
                            .is_some_and(|ended| i64::from_be_bytes(*ended) <= floor),
                    )
                });
            }
            Family::Events => options.set_compaction_filter(c"dead events", move |_, key, _| {
                let Sieve { keys, kept } = &*filters.events.read();
                let is_inside = (&keys.start[..]..&keys.end[..]).contains(&key);
                remove_if(is_inside && kept.binary_search_by(|it| it[..].cmp(key)).is_err())
            }),
            Family::Current | Family::Lease | Family::Meta => {}
        }
    }
}
