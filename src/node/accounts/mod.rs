//! What each client uses of this member. `quorate top`, `doctor` and the queues all read these accounts.
//!
//! * [`recent`]: calls and bytes in the last seconds, and who floods the member with reads.
//! * [`holdings`]: watchers and leases.

mod holdings;
mod recent;

pub use holdings::{CountedWatcher, Holdings};
pub use recent::{Client, ConnectionAccount, Load, Recent, WINDOW_SECONDS, host};

use quorate_proto::peer::{ClientUse, ClientUseResponse};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::Instant;

pub struct Accounts {
    pub recent: Recent,
    pub holdings: Arc<Holdings>,
}

impl Accounts {
    pub(crate) fn new() -> Self {
        Self {
            recent: Recent::new(Instant::now()),
            holdings: Arc::default(),
        }
    }

    /// One row for each user, and one for each address without a user.
    pub fn report(&self) -> ClientUseResponse {
        fn row<'r>(
            rows: &'r mut BTreeMap<Client, ClientUse>,
            client: &Client,
        ) -> &'r mut ClientUse {
            let (address, user) = client.clone();
            let address = if user.is_empty() {
                address
            } else {
                String::new()
            };
            let entry = rows.entry((address.clone(), user.clone()));
            entry.or_insert_with(|| ClientUse {
                address,
                user,
                ..ClientUse::default()
            })
        }
        let (mut rows, now) = (BTreeMap::new(), Instant::now());
        let seconds = self.recent.window(now).as_secs_f64();
        for (client, load) in self.recent.busiest(usize::MAX, Load::cost, now) {
            let row = row(&mut rows, &client);
            row.calls += load.calls as f64 / seconds;
            row.written_bytes += load.written_bytes as f64 / seconds;
            row.returned_bytes += load.returned_bytes as f64 / seconds;
        }
        for (client, watchers) in self.holdings.watchers() {
            row(&mut rows, &client).watchers += watchers;
        }
        for (lease, client) in self.holdings.leases(now) {
            row(&mut rows, &client).leases.push(lease);
        }
        ClientUseResponse {
            certificates: Vec::new(),
            clients: rows.into_values().collect(),
        }
    }
}
