//! Estimates how a member scales beyond this machine's processors. The member is configured for more processors, and
//! each thread's CPU time is measured.
//!
//! The threads that serve clients grow in number with the processors. The threads that all clients share don't, so the
//! busiest of those limits the throughput.

use crate::figures::{Figures, Unit};
use crate::load::{Call, Keys, KvCaller, closed_loop};
use crate::setup::{Running, Setup};
use anyhow::{Context as _, Result};

const KEYS: Keys = Keys::new(10_000);
const CLIENTS: usize = 256;
/// The processor counts to configure. With 3 to 6, a member runs one to four threads that serve clients, and two
/// threads that all clients share.
const PROCESSORS: [usize; 4] = [3, 4, 5, 6];
/// Name prefixes of the threads whose number grows with the processors.
const SPREAD: [&str; 2] = ["clients-", "rocksdb:"];

pub(super) async fn measure(setup: &Setup) -> Result<Figures> {
    let mut figures = Figures::default();
    for processors in PROCESSORS {
        let told = ("GOMAXPROCS".to_owned(), processors.to_string());
        let mut servers = setup.start_in(3, &[], vec![told]).await?;
        servers.fill(KEYS, 0).await?;
        for call in [Call::Put, Call::Get] {
            let name = format!("{} c={CLIENTS} at {processors} processors", call.name());
            let cell = cell(setup, &mut servers, &mut figures, &name, call).await;
            cell.context(name)?;
        }
    }
    Ok(figures)
}

/// Measures one call. All clients use the leader, because it is the busiest member.
async fn cell(
    setup: &Setup,
    servers: &mut Running,
    figures: &mut Figures,
    name: &str,
    call: Call,
) -> Result<()> {
    let leader = servers.leader;
    let connections = servers.connections(&[leader], CLIENTS).await?;
    let callers = KvCaller::many(&connections, call, KEYS, CLIENTS);
    let (callers, _) = closed_loop(callers, Setup::WARM_UP).await?;
    let before = servers.spent_by_thread(leader)?;
    let (_, measured) = servers.measured(callers, setup.duration).await?;
    let after = servers.spent_by_thread(leader)?;
    let count = measured.outcome.count();
    let mut busiest = 0.0_f64;
    for (thread, time) in after {
        let time = time.saturating_sub(before.get(&thread).copied().unwrap_or_default());
        let micros = time.as_secs_f64() * 1e6 / count;
        figures.add(format!("{name}, thread {thread}"), Unit::Micros, micros);
        if !SPREAD.iter().any(|spread| thread.starts_with(spread)) {
            busiest = busiest.max(micros);
        }
    }
    figures.add(format!("{name}, ceiling"), Unit::PerSecond, 1e6 / busiest);
    Ok(())
}
