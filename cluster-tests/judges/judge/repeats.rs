//! Checks that no put is applied twice, for the simulation's two extra clients: the model of etcd's Go client, and the
//! client with one endpoint.
//!
//! The [oracle](super::oracle) checks the same for the workloads. But these two clients' deadline is over three times
//! as long, which gives a member time to propose a write again after an election or a snapshot.

use super::case::Case;
use super::finding::{Finding, Violation};
use crate::record::request::{GO_KEY, PLAIN_KEY};
use std::collections::BTreeMap;

const JUDGE: &str = "exactly-once-held";
const PROMISE: &str = "A write that its member holds through a fault is applied at most once.";

pub fn judge(case: &Case<'_>) -> Finding {
    let (mut puts, mut violations) = (0, Vec::new());
    for name in [PLAIN_KEY, GO_KEY] {
        let versions = case.log.keys.find(name).map(|key| case.log.history(key));
        let versions = versions.unwrap_or_default().iter();
        let values = Vec::from_iter(versions.filter_map(|it| Some((it.value?, it.revision))));
        puts += values.len() as u64;
        violations.extend(first_repeat(&values).map(|(first, second)| Violation {
            title: format!("One put of {name} was applied twice"),
            explanation: format!("revisions {first} and {second} have the same value"),
            contradicts: "its client never writes a value twice".to_owned(),
            ..Violation::default()
        }));
    }
    if puts == 0 {
        return Finding::not_applicable(JUDGE, PROMISE, "only the simulation checks this");
    }
    Finding::of(JUDGE, PROMISE, puts, format!("{puts} puts"), violations)
}

fn first_repeat(values: &[(&str, i64)]) -> Option<(i64, i64)> {
    let mut seen = BTreeMap::new();
    (values.iter()).find_map(|(value, at)| Some((seen.insert(value, *at)?, *at)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::judge::finding::Verdict;
    use crate::judge::model_store::ModelStore;

    #[test]
    fn same_value_at_two_revisions_fails_the_run() {
        let verdict = |values: [&str; 3]| {
            let mut store = ModelStore::new();
            for value in values {
                store.put("plain", PLAIN_KEY, value);
            }
            judge(&Case::new(&store.recording)).verdict
        };
        assert_eq!(verdict(["1", "2", "3"]), Verdict::Passed);
        assert_eq!(verdict(["1", "2", "1"]), Verdict::Failed);
    }
}
