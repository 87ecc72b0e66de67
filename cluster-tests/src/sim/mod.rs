//! The same laboratory in one thread: members, network, clock and disk simulated, every run repeatable.
//!
//! | file | idea |
//! |---|---|
//! | [`net`] | connections as TCP makes them, on links that can be cut, slow or lossy |
//! | [`disk`] | a member's disk: what is durable, what can be wrong with it |
//! | [`host`] | one host on a runtime of its own, whose time can stand still |
//! | [`mod@env`] | what a member is given for the outside world |
//! | `member` | a member's disk, which stays, and its process, which comes and goes |
//! | [`world`] | the driver: advances time and carries out orders |
//! | `roster` [`simulated_cluster`] | what laboratory and driver share; the cluster as a run sees it |
//! | `channels` | gRPC over the simulated network |
//! | [`trace`] | a hash of all that happened |
//! | [`swarm`] | what a seed means |
//! | [`archive`] | an unreliable bucket, and the judge that restores from it |
//! | [`distance`] | a quiet cluster of distant members keeps its leader |
//! | [`hunt`] | the planted bugs: how many seeds each takes |
//! | [`run_seed`] [`summary`] [`text`] | one seed; what it came to, as data and in words |
//! | [`command`] [`args`] | the command line; its part that the simulator's process has too |
//! | [`process`] | a run in a process of its own, so that an abort or a hang is a finding too |
//! | [`sweep`] [`ledger`] | many seeds; what all of them came to |
//! | [`schedule_reducer`] [`minimize`] | the smallest schedule that still fails in the same way: what to try; trying it |

pub mod archive;
pub mod args;
mod channels;
pub mod command;
pub mod disk;
pub mod distance;
pub mod env;
pub mod host;
pub mod hunt;
pub mod ledger;
mod member;
pub mod minimize;
pub mod net;
pub mod process;
mod roster;
pub mod run_seed;
pub mod schedule_reducer;
pub mod simulated_cluster;
pub mod summary;
pub mod swarm;
pub mod sweep;
pub mod text;
pub mod trace;
pub mod world;

use anyhow::{Result, bail};
use quorate::config::{Config, Start};

/// A member's configuration from etcd's flags.
///
/// # Errors
/// They are wrong.
pub fn config_of(words: &[String]) -> Result<Config> {
    let read = quorate::config::read(words.iter().cloned(), [])?;
    match read.start {
        Start::Serve(config) => Ok(*config),
        Start::Print(text) => bail!("{text}"),
    }
}
