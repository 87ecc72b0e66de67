//! Changes the rows of [waiters](crate::mvcc::waiters).

use super::WriteTxn;
use crate::mvcc::waiters::{Host, Join, Waiter, WaiterChange, WaiterStep};
use crate::mvcc::{Error, Refusal, RequestError};
use crate::storage::{Family, keys};

impl WriteTxn<'_> {
    /// Call this after the transaction's operations.
    pub fn record_join(&mut self, join: &Join) -> Result<(), Error> {
        let written = self.main();
        let Some(own) = self.meta(&join.key)?.filter(|it| it.modified == written) else {
            return Ok(());
        };
        // Every other key is older than a new one, so a first join reads at most two keys, however long the queue is.
        let mut is_first = true;
        self.visit(&join.queue, false, |other, _| {
            is_first = other.create >= own.create;
            is_first
        })?;
        if !is_first {
            let waiter = Waiter {
                written,
                lease: own.lease,
                host: join.host,
            };
            self.set_row(keys::of(keys::WAITER_PREFIX, &join.key), Some(waiter.row()));
        }
        Ok(())
    }

    pub fn change_waiter(&mut self, change: &WaiterChange) -> Result<(), RequestError> {
        let (key, written) = (keys::of(keys::WAITER_PREFIX, &change.key), change.written);
        let unchanged = self.meta(&change.key)?.filter(|it| it.modified == written);
        let row = self.waiter(&key)?.filter(|it| it.written == written);
        let host = match (change.step, row.map(|it| it.host), unchanged) {
            (WaiterStep::Wait(host), None, Some(_)) => Some(host),
            (WaiterStep::Win, host, Some(_)) if host != Some(Host::NONE) => None,
            (WaiterStep::Abandon, Some(_), _) => Some(Host::NONE),
            _ => return Err(Refusal::KeyNotFound.into()),
        };
        let waiter = host.zip(unchanged).map(|(host, meta)| Waiter {
            written,
            lease: meta.lease,
            host,
        });
        self.set_row(key, waiter.map(Waiter::row));
        Ok(())
    }

    fn waiter(&self, key: &[u8]) -> Result<Option<Waiter>, Error> {
        if let Some(row) = self.changes.meta_rows.get(key) {
            return row.as_deref().map(Waiter::read).transpose();
        }
        let view = self.view();
        let row = view.get(Family::Meta, key)?;
        row.map(|row| Waiter::read(&row)).transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::{StoreOptions, Writer};
    use WaiterStep::{Abandon, Wait, Win};
    use quorate_base::types::Position;

    const HOST: Host = Host {
        member: 161,
        run: 7,
    };

    #[test]
    fn sample_row_keeps_its_bytes() {
        let sample = include_bytes!("../../../../../tests/data/level-16/waiter.row");
        let waiter = Waiter {
            written: 2,
            lease: 3,
            host: HOST,
        };
        assert_eq!(Waiter::read(sample).unwrap(), waiter);
        assert_eq!(waiter.row(), sample);
    }

    #[test]
    fn winning_and_abandoning_exclude_each_other_however_entries_are_batched() {
        // `None` rewrites the key. Each step has whether it succeeds, and each case the host that remains.
        let wait = (Some(Wait(HOST)), true);
        let [win, abandon] = [Win, Abandon].map(Some);
        let cases = [
            (vec![wait], Some(HOST)),
            (vec![(abandon, false), (win, true)], None),
            (vec![wait, (win, true), (abandon, false)], None),
            (vec![wait, (abandon, true), (win, false)], Some(Host::NONE)),
            (
                vec![wait, (abandon, true), (wait.0, false)],
                Some(Host::NONE),
            ),
            (
                vec![wait, (None, true), (win, false), (abandon, true)],
                None,
            ),
            (vec![(None, true), (wait.0, false)], None),
        ];
        for ((steps, left), is_batched) in cases.iter().flat_map(|it| [(it, true), (it, false)]) {
            let dir = tempfile::tempdir().unwrap();
            let mut writer = Writer::open(dir.path(), &StoreOptions::default()).unwrap();
            let mut txn = writer.begin();
            for (index, &(step, succeeds)) in (1..).zip([(None, true)].iter().chain(steps)) {
                txn.begin_entry(Position { term: 1, index }).unwrap();
                let (key, written) = ("l/1".into(), 2);
                let is_ok = match step {
                    Some(step) => (txn.change_waiter(&WaiterChange { key, written, step })).is_ok(),
                    None => txn.put(key, "".into(), 0, false).is_ok(),
                };
                assert_eq!(is_ok, succeeds, "step {index} of {steps:?}");
                txn.finish_command();
                if !is_batched {
                    txn.commit().unwrap();
                    txn = writer.begin();
                }
            }
            txn.commit().unwrap();
            let rows = writer.store().view().unwrap().waiters().unwrap();
            assert_eq!(rows.first().map(|it| it.1.host), *left, "{steps:?}");
        }
    }
}
