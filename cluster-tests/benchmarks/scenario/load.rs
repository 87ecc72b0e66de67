//! Rows 1 to 7 in `goals.rs`: one kind of call at a time in a closed loop, with connections spread over three
//! members.

use crate::figures::{Figures, Unit};
use crate::load::{Call, Keys, KvCaller, approximate, closed_loop};
use crate::setup::{Running, Setup};
use crate::system::System;
use anyhow::{Context as _, Result, bail};
use std::fs::File;
use std::io::{Seek as _, SeekFrom, Write as _};
use std::path::Path;
use std::time::{Duration, Instant};

const KEYS: Keys = Keys::new(10_000);

/// Each load: a call and its number of clients.
const CELLS: &[(Call, usize)] = &[
    (Call::Put, 1),
    (Call::Put, 64),
    (Call::Put, 256),
    (Call::Put, 1000),
    (Call::Get, 1),
    (Call::Get, 64),
    (Call::Get, 256),
    (Call::GetStale, 256),
    (Call::ComparePut, 256),
];

pub(super) async fn measure(setup: &Setup) -> Result<Figures> {
    let cells = asked(&setup.loads)?;
    let mut figures = Figures::default();
    let mut servers = setup.start(3, &[]).await?;
    if setup.system != System::Empty {
        idle_memory(&mut servers, &mut figures).await?;
        servers.fill(KEYS, 0).await?;
    }
    for (call, clients) in cells {
        // The empty handler's response is the same for every call, so a put and a get are enough.
        let is_new = setup.system != System::Empty || matches!(call, Call::Put | Call::Get);
        if is_new {
            cell(setup, &mut servers, &mut figures, call, clients).await?;
        }
    }
    if setup.system == System::Quorate {
        let fsync = fsync(&setup.dir)?;
        figures.add("one fsync", Unit::Micros, fsync.as_secs_f64() * 1e6);
    }
    Ok(figures)
}

/// The named loads, in the order of [`CELLS`]. Returns all of them if `names` is empty.
fn asked(names: &[String]) -> Result<Vec<(Call, usize)>> {
    let name = |(call, clients): &(Call, usize)| format!("{}:{clients}", call.name());
    if let Some(unknown) = names
        .iter()
        .find(|asked| !CELLS.iter().any(|cell| name(cell) == **asked))
    {
        let all: Vec<String> = CELLS.iter().map(name).collect();
        bail!("there is no load {unknown}; there are {}", all.join(", "));
    }
    let mut cells = CELLS.to_vec();
    cells.retain(|cell| names.is_empty() || names.contains(&name(cell)));
    Ok(cells)
}

/// Measures the members' memory use before the first request.
async fn idle_memory(servers: &mut Running, figures: &mut Figures) -> Result<()> {
    const SETTLED: Duration = Duration::from_secs(3);
    tokio::time::sleep(SETTLED).await;
    let nodes = servers.nodes();
    let mut sum = 0.0;
    for node in &nodes {
        sum += servers.resident_mb(*node)?;
    }
    let count = u32::try_from(nodes.len()).context("few members")?;
    figures.add("memory idle", Unit::Megabytes, sum / f64::from(count));
    Ok(())
}

async fn cell(
    setup: &Setup,
    servers: &mut Running,
    figures: &mut Figures,
    call: Call,
    clients: usize,
) -> Result<()> {
    let connections = servers
        .connections(&servers.leader_first(), clients)
        .await?;
    let callers = KvCaller::many(&connections, call, KEYS, clients);
    let (callers, _) = closed_loop(callers, Setup::WARM_UP).await?;
    let fsyncs = servers.fsyncs().await?;
    let name = format!("{} c={clients}", call.name());
    let measured = servers.measured(callers, setup.duration).await;
    let (_, measured) = measured.with_context(|| name.clone())?;
    let fsyncs = servers.fsyncs().await? - fsyncs;
    let outcome = measured.outcome;
    let mut add = |what: &str, unit, value| figures.add(format!("{name}, {what}"), unit, value);
    add("rate", Unit::PerSecond, outcome.per_second());
    add("p50", Unit::Millis, outcome.quantile_ms(0.5));
    add("p99", Unit::Millis, outcome.quantile_ms(0.99));
    add("servers", Unit::Micros, measured.servers_us);
    add("client", Unit::Micros, measured.client_us);
    if call == Call::Put && setup.system != System::Empty {
        let fsyncs = approximate(fsyncs) / outcome.count();
        add("fsyncs of all members", Unit::Ratio, fsyncs);
    }
    Ok(())
}

/// The median time to overwrite 512 bytes of a preallocated file and `fdatasync` it.
fn fsync(dir: &Path) -> Result<Duration> {
    const WRITES: usize = 200;
    const BYTES: [u8; 512] = [1; 512];
    let path = dir.join("fsync");
    let mut file = File::create(&path).context("make a file")?;
    file.write_all(&[0; 512 * 256]).context("write")?;
    file.sync_all().context("sync")?;
    let mut times = Vec::new();
    for at in 0..WRITES {
        file.seek(SeekFrom::Start(512 * at as u64))
            .context("seek")?;
        let start = Instant::now();
        file.write_all(&BYTES).context("write")?;
        file.sync_data().context("sync")?;
        times.push(start.elapsed());
    }
    std::fs::remove_file(&path).context("remove the file")?;
    times.sort_unstable();
    times.get(WRITES / 2).copied().context("no times")
}
