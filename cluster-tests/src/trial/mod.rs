//! `quorate-lab judge`: the trial of any store that speaks etcd v3, started from its command line.
//!
//! Every part starts new clusters and returns [findings](crate::judge::finding).
//!
//! | file | idea |
//! |---|---|
//! | [`command`] | the command line, the order of the parts, the exit status |
//! | [`features`] | what the store can do; everything else depends on the answers |
//! | [`crashes`] `scenes` | the store is killed at each step of an operation; the operations, and what must survive |
//! | [`faults`] | a [run](crate::run) with the workloads that the store can serve |
//! | `verdict` | the one-sentence verdict and the report |
//!
//! The [traps](crate::compare::traps) and the [comparison](crate::compare::differential::any_store) are parts too.

pub mod command;
pub mod crashes;
pub mod faults;
pub mod features;
mod scenes;
mod verdict;

use crate::cluster::store::Store;
use crate::feature::Feature;
use std::path::PathBuf;

/// The store on trial.
#[derive(Clone, Debug)]
pub struct Subject {
    pub store: Store,
    pub members: usize,
    /// Features that are missing or broken.
    pub lacks: Vec<Feature>,
    /// Where the members' data and logs go.
    pub dir: PathBuf,
    /// How many clusters may run at a time.
    pub jobs: usize,
    pub seed: u64,
}

impl Subject {
    pub fn has(&self, feature: Feature) -> bool {
        !self.lacks.contains(&feature)
    }
}
