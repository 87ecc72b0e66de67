//! What a run of the benchmark measures.

use crate::scenario::Scenario;
use crate::setup::Setup;
use crate::system::{EtcdCapacity, Size, System};
use std::path::PathBuf;
use std::time::Duration;

/// The settings of a benchmark run.
#[derive(Clone, Debug)]
pub struct Plan {
    pub rounds: usize,
    /// The length of each load, after its warm-up.
    pub duration: Duration,
    pub quick: bool,
    pub scenarios: Vec<Scenario>,
    pub systems: Vec<System>,
    /// The etcd binary to compare with. Defaults to the one on the `PATH`.
    pub peer_binary: Option<PathBuf>,
    /// The closed-loop loads to run, as `call:clients`. Empty means all.
    pub loads: Vec<String>,
    /// The sizes of control plane to try. Empty means a search for the largest.
    pub sizes: Vec<Size>,
    pub is_full_length: bool,
    /// The directory for the report and the temporary data.
    pub dir: PathBuf,
}

impl Plan {
    pub(crate) fn setup(&self, system: System, etcd_capacity: EtcdCapacity) -> Setup {
        Setup {
            system,
            binary: match system {
                System::Etcd => self.peer_binary.clone(),
                System::Quorate | System::Empty => None,
            },
            duration: self.duration,
            quick: self.quick,
            loads: self.loads.clone(),
            sizes: self.sizes.clone(),
            is_full_length: self.is_full_length,
            etcd_capacity,
            dir: self.dir.clone(),
        }
    }
}
