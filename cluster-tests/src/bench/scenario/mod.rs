//! What is measured, one kind of load a file. The numbers are the rows of docs/performance.md.

mod archive;
mod cores;
mod failover;
mod growth;
mod join;
mod latency;
mod lease;
mod load;
mod million;
mod overload;
mod pages;
mod secured;
mod steady;
mod upkeep;
mod watch;

pub use latency::EtcdMost;

use super::System;
use super::figures::Figures;
use super::setup::Setup;
use anyhow::Result;
use clap::ValueEnum as _;
use std::fmt;

/// A kind of load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Scenario {
    /// Puts, gets and transactions of 1 to 1000 clients in a closed loop (1 to 7; 12: idle memory).
    Load,
    /// Puts and gets at a fixed rate, so that latency is not what clients leave of it.
    Latency,
    /// A million keys: bulk load, lists, memory, restarts (8, 9, 12, 13).
    Million,
    /// Watchers of one prefix (10).
    Watch,
    /// Leases that are kept alive (11).
    Lease,
    /// The leader is killed, and stopped (14, 15).
    Failover,
    /// Compaction and Defragment under load (16, 17).
    Upkeep,
    /// A new member of a cluster that holds 2 GB (18).
    Join,
    /// Three times as much as fits (19).
    Overload,
    /// What puts, gets, lists and memory cost with 10k, 100k and 1M keys, and 10M for Quorate.
    Growth,
    /// What each thread of a leader does for a put and a get where there are more processors: the busiest one that all
    /// clients share is the ceiling.
    Cores,
    /// What TLS and users add to a put and a get (20, 21).
    Secured,
    /// What a thousand open pages add to a put (22, 23).
    Pages,
    /// What a healthy, a slow and a dead bucket add to a put (24).
    Archive,
}

impl fmt::Display for Scenario {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value();
        formatter.write_str(value.as_ref().map_or("", |value| value.get_name()))
    }
}

impl Scenario {
    pub const ALL: [Self; 14] = [
        Self::Load,
        Self::Latency,
        Self::Million,
        Self::Watch,
        Self::Lease,
        Self::Failover,
        Self::Upkeep,
        Self::Join,
        Self::Overload,
        Self::Growth,
        Self::Cores,
        Self::Secured,
        Self::Pages,
        Self::Archive,
    ];
    /// What three minutes allow.
    pub const QUICK: [Self; 4] = [Self::Load, Self::Watch, Self::Lease, Self::Failover];

    /// Only in the first round: it takes long, and its figures are of sizes, not of moments.
    pub fn is_told_once(self) -> bool {
        matches!(self, Self::Join | Self::Growth)
    }

    pub fn applies_to(self, system: System) -> bool {
        match system {
            System::Quorate => true,
            System::Etcd => !matches!(self, Self::Join | Self::Cores | Self::Pages | Self::Archive),
            // It answers calls, and stores nothing.
            System::Empty => self == Self::Load,
        }
    }

    /// Starts a system and measures it.
    ///
    /// # Errors
    /// It does not come up, or fails under the load.
    pub async fn measure(self, setup: &Setup) -> Result<Figures> {
        match self {
            Self::Load => load::measure(setup).await,
            Self::Latency => latency::measure(setup).await,
            Self::Million => million::measure(setup).await,
            Self::Watch => watch::measure(setup).await,
            Self::Lease => lease::measure(setup).await,
            Self::Failover => failover::measure(setup).await,
            Self::Upkeep => upkeep::measure(setup).await,
            Self::Join => join::measure(setup).await,
            Self::Overload => overload::measure(setup).await,
            Self::Growth => growth::measure(setup).await,
            Self::Cores => cores::measure(setup).await,
            Self::Secured => secured::measure(setup).await,
            Self::Pages => pages::measure(setup).await,
            Self::Archive => archive::measure(setup).await,
        }
    }
}
