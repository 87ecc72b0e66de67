//! The archive in a simulation: members write to an unreliable bucket, and a judge restores from it afterward.
//!
//! | file | idea |
//! |---|---|
//! | `bucket` | an in-memory bucket with delays, failures, outages and lost responses |
//! | `quirks` | what else a bucket does wrong: stalls, short listings and downloads, refused overwrites, 403 for 404 |
//! | `lag` | once the faults are healed, the archive catches up and stops writing |
//! | `last_copy` | members can stay damaged only if the archive has no copy for them |
//! | `restore` | restores a moment, and reads its keys |
//! | `requests` | an operator who asks for a new base |
//! | `successor` | a cluster that is restored from the archive, and then writes to the same URL |
//! | `judge` | restored moments must equal the recorded history |
//! | [`story`] | a run of its own: clusters are lost and restored, one after another |

mod bucket;
mod judge;
mod lag;
pub(super) mod last_copy;
mod quirks;
mod requests;
mod restore;
pub mod story;
mod successor;

pub(super) use bucket::SimBucket;
pub(super) use judge::judge;
pub(super) use lag::Ending;
pub(super) use requests::ask_for_base;

use quirks::Quirks;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde::{Deserialize, Serialize};

const URL: &str = "s3://simulated/archive";

/// The archive settings that are drawn for one seed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct ArchiveSettings {
    pub interval_ms: u64,
    /// The retention in seconds. It is short, so that new base snapshots and deletions occur within a run. `None` uses
    /// the default.
    pub keep_s: Option<u64>,
    /// The percentage of requests that are lost. The same percentage of responses is lost too.
    pub failures_percent: u32,
    pub quirks: Quirks,
}

impl ArchiveSettings {
    /// Draws the settings from a separate random stream, so that enabling the archive doesn't change the seed's other
    /// draws.
    pub fn draw(seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed ^ 0x0041_7263_6869_7665);
        let interval_ms = *[100, 200, 500].choose(&mut random).unwrap_or(&100);
        Self {
            interval_ms,
            keep_s: random
                .random_bool(0.5)
                .then(|| random.random_range(3..=6).max(interval_ms / 100)),
            failures_percent: random.random_range(0..=5),
            quirks: Quirks::draw(&mut random),
        }
    }

    /// The flags and the bucket's faults, for the terminal.
    pub fn describe(&self) -> String {
        let (flags, failures) = (self.flags().join(" "), self.failures_percent);
        let quirks = self.quirks;
        format!("{flags}; the bucket loses {failures}% of requests and responses{quirks}")
    }

    pub fn flags(&self) -> Vec<String> {
        let mut flags = vec![
            format!("--archive={URL}"),
            format!("--archive-interval={}ms", self.interval_ms),
        ];
        flags.extend(self.keep_s.map(|keep| format!("--archive-keep={keep}s")));
        flags
    }
}
