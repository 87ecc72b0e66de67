//! Looks up nemeses by name and by cluster size.

pub use super::catalogue::{CATALOGUE, FOR_PROGRAMS, LONG_ABSENCE, WITH_REPLICAS};
pub use super::kind::{
    AT_MARKS, DAMAGE, DIVERGE, EVERY_STATE, Expectation, Nemesis, OVER_QUOTA, REPAIRS,
    RUNNING_SNAPSHOT, StepPattern,
};

/// The nemeses that suit a cluster of this size. `simulated` includes those that only a simulation supports.
pub fn fitting(nodes: usize, simulated: bool) -> impl Iterator<Item = &'static Nemesis> {
    CATALOGUE
        .iter()
        .filter(move |nemesis| nodes >= nemesis.nodes_min && (simulated || nemesis.real))
}

pub fn find(name: &str) -> Option<&'static Nemesis> {
    let mut all = CATALOGUE.iter().chain(WITH_REPLICAS).chain(FOR_PROGRAMS);
    all.find(|nemesis| nemesis.name == name)
}

pub fn needs_replicas(name: &str) -> bool {
    WITH_REPLICAS.iter().any(|it| it.name == name)
}

/// The suffix for the description of a fault that also hits a tested program. Empty for other faults.
pub fn for_program(name: &str) -> &'static str {
    match FOR_PROGRAMS.iter().any(|it| it.name == name) {
        true => "; also for your program",
        false => "",
    }
}

/// Finds a nemesis that works on real processes.
pub fn injectable(name: &str) -> anyhow::Result<&'static Nemesis> {
    let real = fitting(usize::MAX, false)
        .chain(WITH_REPLICAS)
        .chain(FOR_PROGRAMS);
    let names = Vec::from_iter(real.map(|it| it.name)).join(", ");
    match find(name) {
        Some(nemesis) if nemesis.real => Ok(nemesis),
        Some(_) => anyhow::bail!("only the simulation can inject {name}; use {names}"),
        None => anyhow::bail!("there is no fault {name:?}; use {names}"),
    }
}

/// The name of a schedule's final liveness test, which is not in the catalogue. See [`super::LastAct`].
pub const LAST_ACT: &str = "last-act";

/// The name of a kill in the last act that `doctor` has called safe.
pub const TRUST_DOCTOR: &str = "trust-doctor";

/// Combinations of two to four faults at once.
pub const COMBINED: &str = "combined";

/// A combination that begins once a membership change has started its new member. Faults aimed at a follower then hit
/// that member.
pub const AT_NEWCOMER: &str = "combined-at-newcomer";

/// All nemesis names that a user can request.
pub fn names() -> Vec<&'static str> {
    CATALOGUE
        .iter()
        .map(|nemesis| nemesis.name)
        .chain([COMBINED])
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn names_are_unique() {
        let names: BTreeSet<&str> = names().into_iter().collect();
        assert_eq!(names.len(), CATALOGUE.len() + 1);
        assert!(!names.contains(LAST_ACT));
    }

    #[test]
    fn every_fault_that_allows_unavailability_has_a_reason() {
        for Nemesis { name, expects, .. } in CATALOGUE {
            assert_eq!(
                expects.serves_within.is_none(),
                expects.excuse.is_some(),
                "{name}"
            );
        }
    }

    #[test]
    fn available_faults_depend_on_cluster_size_and_simulation() {
        assert_eq!(fitting(5, false).count(), 70);
        assert_eq!(fitting(3, false).count(), 69);
        let alone: Vec<&str> = fitting(1, true).map(|nemesis| nemesis.name).collect();
        assert_eq!(alone, ["kill-all", "power-cut"]);
        assert_eq!(fitting(5, true).count(), CATALOGUE.len());
        assert!(CATALOGUE.len() >= 57);
    }
}
