//! The deterministic simulator: the test harness on one thread, with simulated members, network, clock and disk.
//!
//! | file | idea |
//! |---|---|
//! | [`net`] | TCP-like connections over links that can be cut, slow or lossy |
//! | [`disk`] | a member's disk: durability and faults |
//! | [`host`] | one host on its own runtime, which can be paused |
//! | [`mod@env`] | the `Env` of a simulated member |
//! | `member` | a member's persistent disk and restartable process |
//! | [`world`] | the driver: advances time and carries out orders |
//! | `roster` [`simulated_cluster`] | state shared by the test harness and the driver; the cluster as a run sees it |
//! | `channels` | gRPC over the simulated network |
//! | `go_client` | a model of etcd's Go client, for the [clients judge](lab_judges::judge::clients) |
//! | `plain_client` | a model of clients with one endpoint and no retries |
//! | `quota_client` | sets, fills and removes quotas |
//! | `quitter` | gives up Lock and Campaign, also under a full quota |
//! | `undo_client` | has accidents, and undoes them |
//! | [`knobs`] | the values of the constants that the product lets a simulation vary |
//! | [`marks`] | counts coverage marks, and kills members at them |
//! | [`notes`] | records elections and truncations, and what members report about them |
//! | [`logs`] | the members' logs, with simulated time |
//! | [`trace`] | a hash of all events |
//! | [`swarm`] | draws a run's configuration from its seed |
//! | [`saved`] [`regressions`] | a run as a file; the runs that have found a fault |
//! | [`archive`] | an unreliable bucket, the judge that restores from it, and life stories |
//! | [`accidents`] | an operator clones, rolls back, restores and forces |
//! | [`distance`] | checks that an idle cluster with high latency keeps its leader |
//! | [`upgrade`] | checks that members with old data reach the same state, and wait a week |
//! | [`fairness`] | checks that no client starves during a flood |
//! | [`preferred_leader`] | checks that leadership follows the priorities |
//! | [`idle`] | checks that an idle cluster stays within its budget |
//! | [`hunt`] | how many seeds it takes to catch each planted bug |
//! | [`run_seed`] [`summary`] [`text`] | runs one seed; its result as data; its result as text |
//! | [`command`] [`args`] | the command line; the arguments shared with the simulator process |
//! | [`process`] | runs a seed in its own process, so that an abort or a hang is a finding too |
//! | [`sweep`] [`ledger`] | runs many seeds; records their results |
//! | [`schedule_reducer`] [`minimize`] | shrinking a failing schedule: chooses candidates; runs them |
#![allow(clippy::print_stdout, reason = "the laboratory talks to a terminal")]
#![cfg_attr(test, allow(clippy::unwrap_used, reason = "a test may panic"))]

pub mod accidents;
pub mod archive;
pub mod args;
pub mod canaries;
mod channels;
pub mod command;
pub mod disk;
pub mod distance;
pub mod env;
pub mod fairness;
mod go_client;
pub mod host;
pub mod hunt;
pub mod idle;
pub mod knobs;
pub mod ledger;
pub mod logs;
pub mod marks;
mod member;
pub mod minimize;
pub mod net;
pub mod notes;
mod plain_client;
pub mod preferred_leader;
pub mod process;
mod quitter;
mod quota_client;
pub mod regressions;
mod roster;
pub mod run_seed;
pub mod saved;
pub mod schedule_reducer;
pub mod simulated_cluster;
pub mod summary;
pub mod swarm;
pub mod sweep;
pub mod text;
pub mod trace;
mod undo_client;
pub mod upgrade;
pub mod world;

use anyhow::{Result, bail};
use quorate::config::{Config, Start};

/// A member's configuration from etcd's flags.
pub fn config_of(words: &[String]) -> Result<Config> {
    let read = quorate::config::read(words.iter().cloned(), [])?;
    match read.start {
        Start::Serve(config) => Ok(*config),
        Start::Print(text) => bail!("{text}"),
    }
}
