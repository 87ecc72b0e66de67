//! Rows 22 and 23 in `goals.rs`: the overhead of a thousand open web UI pages for writers, and the cost of a
//! member sampling its own metrics.
//!
//! Clients put at a fixed rate while the leader serves the maximum number of pages. Measurements with and without pages
//! alternate on one cluster, so that a gradual slowdown of the machine affects both equally.

use super::steady::{KEYS, Load};
use crate::figures::{Figures, Unit};
use crate::load::approximate;
use crate::setup::{Running, Setup};
use anyhow::{Context as _, Result, ensure};
use lab_runs::cluster::local::CLUSTER_TIMEOUT;
use lab_runs::wait::{Attempt, until};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

const PAGES: usize = 1_000;
const MEMBERS: usize = 3;

pub(super) async fn measure(setup: &Setup) -> Result<Figures> {
    let mut unwatched = Load::new()?;
    let mut watched = Load::new()?;
    let mut servers = setup.start(MEMBERS, &[]).await?;
    servers.fill(KEYS, 0).await?;
    // Use ABBA order, so that neither condition benefits from going first.
    for is_watched in [false, true, true, false] {
        let pages = match is_watched {
            true => Some(Pages::open(&servers).await?),
            false => None,
        };
        let load = match is_watched {
            true => &mut watched,
            false => &mut unwatched,
        };
        load.put(setup, &mut servers).await?;
        if let Some(pages) = pages {
            pages.close(setup.duration)?;
        }
    }
    drop(servers);
    let mut blind = Load::new()?;
    let mut servers = setup.start(MEMBERS, &["--ui=off"]).await?;
    servers.fill(KEYS, 0).await?;
    for _ in 0..2 {
        blind.put(setup, &mut servers).await?;
    }

    let mut figures = Figures::default();
    let loads = [
        ("no page", &unwatched),
        ("1000 pages", &watched),
        ("--ui=off", &blind),
    ];
    for (name, load) in loads {
        load.report(name, &mut figures);
    }
    let ratio = watched.seen.quantile_ms(0.99) / unwatched.seen.quantile_ms(0.99);
    figures.add("1000 pages, p99 ratio", Unit::Ratio, ratio);
    let of_a_member = |load: &Load| load.servers_us / load.seconds / approximate(MEMBERS as u64);
    let sampling = of_a_member(&unwatched) - of_a_member(&blind);
    figures.add("sampling, a member each second", Unit::Micros, sampling);
    Ok(figures)
}

/// Open pages on the leader, which read everything they are sent.
struct Pages {
    readers: JoinSet<()>,
    frames: Arc<AtomicU64>,
}

impl Pages {
    async fn open(servers: &Running) -> Result<Self> {
        let address = servers.address(servers.leader)?;
        let pages = Self {
            readers: JoinSet::new(),
            frames: Arc::default(),
        };
        let mut readers = JoinSet::new();
        for _ in 0..PAGES {
            let mut page = TcpStream::connect(&address).await.context("open a page")?;
            let request = format!("GET /ui/api/live HTTP/1.1\r\nhost: {address}\r\n\r\n");
            page.write_all(request.as_bytes()).await.context("ask")?;
            readers.spawn(read(page, Arc::clone(&pages.frames)));
        }
        until(
            "every page to be fed",
            CLUSTER_TIMEOUT,
            async || match pages.frames.load(Ordering::Relaxed) {
                all if all >= PAGES as u64 => Attempt::Ready(()),
                some => Attempt::NotYet(format!("{some} frames")),
            },
        )
        .await?;
        pages.frames.store(0, Ordering::Relaxed);
        Ok(Self { readers, ..pages })
    }

    /// Checks that the pages kept receiving frames. Otherwise they would appear to cost nothing.
    fn close(self, lasted: Duration) -> Result<()> {
        let frames = self.frames.load(Ordering::Relaxed);
        let due = lasted.as_secs() * PAGES as u64;
        ensure!(
            frames >= due * 9 / 10,
            "{frames} frames, and {due} were due"
        );
        drop(self.readers);
        Ok(())
    }
}

/// Counts the frames that a page receives, without parsing them. A read counts as a frame if it starts with an HTTP
/// chunk length followed by `event: frame`.
async fn read(mut page: TcpStream, frames: Arc<AtomicU64>) {
    const BEGINNING: &[u8] = b"event: frame\n";
    const LENGTH_MAX: usize = 8;
    let mut buffer = vec![0; 16 << 10];
    while let Ok(length @ 1..) = page.read(&mut buffer).await {
        let head = length.min(LENGTH_MAX + BEGINNING.len());
        let head = buffer.get(..head).unwrap_or_default();
        if head.windows(BEGINNING.len()).any(|it| it == BEGINNING) {
            frames.fetch_add(1, Ordering::Relaxed);
        }
    }
}
