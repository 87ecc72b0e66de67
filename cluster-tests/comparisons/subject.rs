//! Any store that speaks etcd v3, as `quorate-lab judge` has found it.

use lab_judges::feature::Feature;
use lab_runs::cluster::store::Store;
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
