//! Records which clients have connected with a certificate, so that an operator can see which ones the removal of a CA
//! would lock out.

use super::chain::Chain;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How many holders without a connection are remembered.
const CLOSED_MAX: usize = 1024;
/// How long the holder of a certificate is remembered after it disconnects. It is over a day, so that a nightly job
/// stays listed.
const REMEMBERED: Duration = Duration::from_hours(25);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Holder {
    pub(super) chain: Arc<Chain>,
    /// Empty if the certificate has none.
    pub(super) common_name: String,
    pub(super) host: String,
}

#[derive(Clone, Copy, Debug)]
pub struct Usage {
    /// The open connections.
    pub open: usize,
    pub last_opened: Instant,
    pub last_closed: Instant,
}

#[derive(Default)]
struct Table {
    holders: HashMap<Holder, Usage>,
    /// The size after the last clean-up.
    kept: usize,
}

#[derive(Clone, Default)]
pub(super) struct Admitted(Arc<Mutex<Table>>);

/// Counts a connection as open until it is dropped.
pub(super) struct Visit {
    admitted: Admitted,
    holder: Holder,
}

impl Admitted {
    pub(super) fn enter(&self, holder: Holder) -> Visit {
        let (mut table, now) = (self.0.lock(), Instant::now());
        let usage = table.holders.entry(holder.clone()).or_insert(Usage {
            open: 0,
            last_opened: now,
            last_closed: now,
        });
        (usage.open, usage.last_opened) = (usage.open + 1, now);
        if table.holders.len() > 2 * table.kept.max(CLOSED_MAX) {
            let mut closed = Vec::from_iter(table.holders.extract_if(|_, it| it.open == 0));
            closed.sort_unstable_by_key(|it| it.1.last_closed);
            table
                .holders
                .extend(closed.into_iter().rev().take(CLOSED_MAX));
            table.kept = table.holders.len();
        }
        Visit {
            admitted: self.clone(),
            holder,
        }
    }

    pub(super) fn recent(&self) -> Vec<(Holder, Usage)> {
        let table = self.0.lock();
        let recent = table
            .holders
            .iter()
            .filter(|(_, it)| it.open > 0 || it.last_closed.elapsed() < REMEMBERED);
        recent
            .map(|(holder, usage)| (holder.clone(), *usage))
            .collect()
    }
}

impl Drop for Visit {
    fn drop(&mut self) {
        if let Some(usage) = self.admitted.0.lock().holders.get_mut(&self.holder) {
            (usage.open, usage.last_closed) = (usage.open - 1, Instant::now());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_passing_hosts_take_bounded_memory_and_hide_no_open_connection() {
        let holder = |host: usize| Holder {
            chain: Arc::default(),
            common_name: String::new(),
            host: host.to_string(),
        };
        let admitted = Admitted::default();
        let _open = admitted.enter(holder(0));
        (0..20 * CLOSED_MAX).for_each(|it| drop(admitted.enter(holder(it))));
        let recent = HashMap::<_, _>::from_iter(admitted.recent());
        assert!(recent.len() < 3 * CLOSED_MAX);
        assert_eq!(
            [0, 20 * CLOSED_MAX - 1].map(|it| recent[&holder(it)].open),
            [1, 0]
        );
    }
}
