//! The archive in a simulation: members write to an unreliable bucket, and a judge restores from it afterward.
//!
//! | file | idea |
//! |---|---|
//! | `bucket` | a bucket in memory that is slow, fails, goes away and loses responses |
//! | `lag` | once the faults are healed, the archive catches up and falls silent |
//! | `restore` | restores a moment, and reads what it has |
//! | `successor` | a cluster that is restored from the archive, and then writes to the same URL |
//! | `judge` | restored moments must equal the recorded history |

mod bucket;
mod judge;
mod lag;
mod restore;
mod successor;

pub(super) use bucket::SimBucket;
pub(super) use judge::judge;
pub(super) use lag::Ending;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

const URL: &str = "s3://simulated/archive";

/// The archive of one seed.
#[derive(Clone, Copy, Debug)]
pub struct Archiving {
    pub interval_ms: u64,
    /// Short enough for new chapters and deletions within a run. `None` leaves the default.
    pub keep_s: Option<u64>,
    /// The share of requests that fail, and also of those whose response is lost.
    pub failures_percent: u32,
}

impl Archiving {
    /// Has its own random sequence, so that the rest of a seed is the same with and without an archive.
    pub fn draw(seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed ^ 0x0041_7263_6869_7665);
        let interval_ms = *[100, 200, 500].choose(&mut random).unwrap_or(&100);
        Self {
            interval_ms,
            keep_s: random
                .random_bool(0.5)
                .then(|| random.random_range(3..=6).max(interval_ms / 100)),
            failures_percent: random.random_range(0..=5),
        }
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
