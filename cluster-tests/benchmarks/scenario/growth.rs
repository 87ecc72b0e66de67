//! Measures how puts, gets, lists and memory use scale with the number of keys, on one member.

use crate::figures::{Figures, Unit};
use crate::load::{Call, Keys, KvCaller, closed_loop};
use crate::setup::Setup;
use crate::system::System;
use anyhow::Result;

/// Key counts and their labels. etcd runs only the first three.
const SIZES: [(u64, &str); 4] = [
    (10_000, "10k"),
    (100_000, "100k"),
    (1_000_000, "1M"),
    (10_000_000, "10M"),
];
const CALLS: [(Call, usize); 3] = [(Call::Put, 64), (Call::Get, 64), (Call::List(1000), 1)];

pub(super) async fn measure(setup: &Setup) -> Result<Figures> {
    let mut figures = Figures::default();
    let mut servers = setup
        .start(1, &["--quota-backend-bytes=17179869184"])
        .await?;
    let up_to = if setup.system == System::Quorate {
        4
    } else {
        3
    };
    let mut filled = 0;
    for (count, size) in SIZES.into_iter().take(up_to) {
        let keys = Keys::new(count);
        servers.fill(keys, filled).await?;
        servers.wait_until_idle().await?;
        filled = count;
        for (call, clients) in CALLS {
            let connections = servers.connections(&[1], clients).await?;
            let callers = KvCaller::many(&connections, call, keys, clients);
            let (callers, _) = closed_loop(callers, Setup::WARM_UP).await?;
            let (_, measured) = servers.measured(callers, setup.duration).await?;
            let name = format!("{} with {size} keys", call.name());
            figures.add(name, Unit::Micros, measured.servers_us);
        }
        let memory = servers.resident_mb(1)?;
        figures.add(format!("memory with {size} keys"), Unit::Megabytes, memory);
    }
    Ok(figures)
}
