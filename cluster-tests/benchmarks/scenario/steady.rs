//! Puts at a fixed rate, for the scenarios that measure what a feature adds to them.

use crate::figures::{Figures, Unit};
use crate::load::{Call, Keys, KvCaller, Outcome};
use crate::open::{Arrivals, open_loop};
use crate::setup::{Running, Setup};
use anyhow::{Result, ensure};

pub(super) const KEYS: Keys = Keys::new(10_000);
/// Puts per second. This is a third of the cluster's capacity on two processors.
const RATE: f64 = 4_000.0;
const CALLERS: usize = 1_024;
const CONNECTED_AS: usize = 64;

pub(super) struct Load {
    pub(super) seen: Outcome,
    pub(super) servers_us: f64,
    pub(super) seconds: f64,
}

impl Load {
    pub(super) fn new() -> Result<Self> {
        Ok(Self {
            seen: Outcome::new()?,
            servers_us: 0.0,
            seconds: 0.0,
        })
    }

    pub(super) fn report(&self, name: &str, figures: &mut Figures) {
        figures.add(
            format!("put with {name}, p99"),
            Unit::Millis,
            self.seen.quantile_ms(0.99),
        );
        figures.add(
            format!("put with {name}, servers"),
            Unit::Micros,
            self.cost_us(),
        );
    }

    /// The processor time of all members for one put.
    pub(super) fn cost_us(&self) -> f64 {
        self.servers_us / self.seen.count()
    }

    pub(super) async fn put(&mut self, setup: &Setup, servers: &mut Running) -> Result<()> {
        let nodes = servers.leader_first();
        let connections = servers.connections(&nodes, CONNECTED_AS).await?;
        let arrivals = |duration| Arrivals {
            per_second: RATE,
            duration,
        };
        let callers = || KvCaller::many(&connections, Call::Put, KEYS, CALLERS);
        open_loop(callers(), arrivals(Setup::WARM_UP)).await?;
        let before = servers.spent()?;
        let seen = open_loop(callers(), arrivals(setup.duration)).await?;
        self.servers_us += servers.spent()?.servers_us(before, 1.0);
        ensure!(seen.unsent == 0, "{} puts were not asked", seen.unsent);
        let outcome = seen.outcome.ensure_no_errors()?;
        self.seconds += outcome.wall.as_secs_f64();
        self.seen.add(&outcome)
    }
}
