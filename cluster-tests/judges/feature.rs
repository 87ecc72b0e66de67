//! The parts of etcd's API that a store may lack.

/// A part of etcd's API. `cluster-tests/src/trial/features.rs` detects which features a store supports. Workloads and judges skip
/// the unsupported ones.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, serde::Serialize, serde::Deserialize,
)]
#[serde(rename_all = "kebab-case")]
pub enum Feature {
    /// Put
    Put,
    /// DeleteRange
    Delete,
    /// Kubernetes' transactions: create, update or delete a key if it hasn't changed
    GuardedWrites,
    /// Transactions with several operations, and comparisons of values
    Transactions,
    /// Range over a prefix, with a limit and a count
    Ranges,
    /// A key's version and creation revision
    Versions,
    /// Previous values in the responses to writes
    PreviousValues,
    /// Reads at an old revision
    History,
    /// Watch from a past revision
    Watch,
    /// Watch filters
    Filters,
    /// Progress notifications on request
    Progress,
    /// Compact
    Compaction,
    /// Leases that can be attached, renewed and revoked
    Leases,
    /// LeaseLeases
    LeaseList,
    /// Lock and Unlock
    Locks,
    /// Users and roles
    Users,
    /// MemberList
    Members,
    /// Status
    Status,
    /// HashKV
    Hashes,
    /// Defragment
    Defragmentation,
    /// Snapshot
    Backups,
}

impl Feature {
    pub fn name(self) -> String {
        let value = clap::ValueEnum::to_possible_value(&self);
        value.map(|it| it.get_name().to_owned()).unwrap_or_default()
    }

    /// Returns the reason to skip a check that `needs` a feature which the store `lacks`.
    pub fn excuse(needs: &[Self], lacks: &[Self]) -> Option<String> {
        let missing = needs.iter().filter(|feature| lacks.contains(feature));
        let names: Vec<String> = missing.map(|feature| feature.name()).collect();
        (!names.is_empty()).then(|| format!("needs {}", names.join(", ")))
    }
}
