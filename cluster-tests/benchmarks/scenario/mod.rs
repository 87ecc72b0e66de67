//! The scenarios, with one kind of load per file. The numbers are rows in `goals.rs`.

mod archive;
mod control_plane;
mod controller;
mod cores;
mod crowd;
mod distance;
mod failover;
mod fairness;
mod go_client;
mod growth;
mod huge_changes;
mod join;
mod kubernetes;
mod large_reads;
mod latency;
mod lease;
mod light;
mod limited;
mod load;
mod million;
mod overload;
mod pages;
mod repair;
mod replicas;
mod secured;
mod sizing;
mod steady;
mod upkeep;
mod watch;

use super::figures::Figures;
use super::setup::Setup;
use super::system::System;
use anyhow::{Context as _, Result};
use clap::ValueEnum as _;
use std::fmt;

/// A kind of load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Scenario {
    /// Puts, gets and transactions from 1 to 1000 clients in a closed loop (rows 1 to 7), and idle memory (row 12).
    Load,
    /// Puts and gets through etcd's Go client (row 27).
    GoClient,
    /// Puts and gets at a fixed rate, so that slow responses don't reduce the load and hide latency.
    Latency,
    /// A million keys: bulk load, lists, memory and restarts (rows 8, 9, 12 and 13).
    Million,
    /// Many watchers of one prefix (row 10).
    Watch,
    /// Lease renewals (row 11).
    Lease,
    /// Failover after the leader is killed, and after it is stopped gracefully (rows 14 and 15).
    Failover,
    /// Compaction and defragmentation under load (rows 16 and 17).
    Upkeep,
    /// A new member joins a cluster that holds 2 GB (row 18).
    Join,
    /// Puts at three times the cluster's capacity (row 19).
    Overload,
    /// The cost of puts, gets and lists, and the memory use, with 10k, 100k and 1M keys (also 10M for Quorate).
    Growth,
    /// The CPU time of each of the leader's threads per put and get, when configured for more processors. The busiest
    /// thread that all clients share limits the throughput.
    Cores,
    /// The overhead of TLS and auth for puts and gets (rows 20 and 21).
    Secured,
    /// The overhead of a thousand open web UI pages for puts (rows 22 and 23).
    Pages,
    /// The overhead of archiving for puts, with a healthy, slow or unreachable bucket (row 24).
    Archive,
    /// The overhead of scrubbing, and a repair of 2 GB (rows 25 and 26).
    Repair,
    /// Puts of 10 kB (row 28).
    Kubernetes,
    /// The largest Kubernetes cluster that the store carries (row 29). Runs only if it is named.
    ControlPlane,
    /// Lists and old watches of 5 to 100 kB (row 30).
    LargeReads,
    /// A quiet client beside a flood (row 31).
    Fairness,
    /// Puts at the leader of members that are 30 ms apart (row 32).
    Distance,
    /// Idle and lightly loaded clusters, with both systems running at once (row 33). Runs only if it is named.
    Light,
    /// Idle replicas, watchers on replicas, a replica that joins or takes a vote, and the cost of adding a member (rows 34
    /// to 38). Runs only if it is named.
    Replicas,
    /// Hundreds of greedy and slow clients, on members with 256 MiB. Runs only if it is named.
    Crowd,
    /// A million keys or 125 MB changed by one call, on members with 256 MiB. Runs only if it is named.
    HugeChanges,
    /// The rows of the sizing table, up to 10 GB, while a member is replaced. Runs only if it is named.
    Sizing,
}

impl fmt::Display for Scenario {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value();
        formatter.write_str(value.as_ref().map_or("", |value| value.get_name()))
    }
}

impl Scenario {
    pub const ALL: [Self; 20] = [
        Self::Load,
        Self::GoClient,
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
        Self::Repair,
        Self::Kubernetes,
        Self::LargeReads,
        Self::Fairness,
        Self::Distance,
    ];
    /// The scenarios that fit in three minutes.
    pub const QUICK: [Self; 4] = [Self::Load, Self::Watch, Self::Lease, Self::Failover];

    /// Whether the scenario runs only in the first round. These are slow, and their figures depend on size, not timing.
    pub fn runs_once(self) -> bool {
        matches!(
            self,
            Self::Join
                | Self::Repair
                | Self::Replicas
                | Self::Growth
                | Self::Sizing
                | Self::ControlPlane
        )
    }

    pub fn applies_to(self, system: System) -> bool {
        match system {
            System::Quorate => true,
            System::Etcd => !matches!(
                self,
                Self::Join
                    | Self::Repair
                    | Self::Cores
                    | Self::Pages
                    | Self::Archive
                    | Self::Crowd
                    | Self::HugeChanges
                    | Self::Sizing
            ),
            // The empty server stores nothing, so only the basic load scenario applies to it.
            System::Empty => self == Self::Load,
        }
    }

    /// Starts the systems, and returns the figures of each. Only [`Self::Light`] takes several.
    pub async fn measure(self, setups: &[Setup]) -> Result<Vec<Figures>> {
        let setup = setups.first().context("no system to measure")?;
        let figures = match self {
            Self::Light => return Box::pin(light::measure(setups)).await,
            Self::Load => load::measure(setup).await,
            Self::GoClient => go_client::measure(setup).await,
            Self::LargeReads => large_reads::measure(setup).await,
            Self::Fairness => fairness::measure(setup).await,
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
            Self::Kubernetes => kubernetes::measure(setup).await,
            Self::ControlPlane => Box::pin(control_plane::measure(setup)).await,
            Self::Distance => distance::measure(setup).await,
            Self::Crowd => crowd::measure(setup).await,
            Self::HugeChanges => huge_changes::measure(setup).await,
            Self::Sizing => sizing::measure(setup).await,
            Self::Repair => repair::measure(setup).await,
            Self::Replicas => Box::pin(replicas::measure(setup)).await,
            Self::Archive => archive::measure(setup).await,
        };
        Ok(vec![figures?])
    }
}
