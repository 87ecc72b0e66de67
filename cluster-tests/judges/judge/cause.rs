//! The categories of findings. One bug often breaks a dozen promises, so reports group them, most serious first.

use super::finding::Finding;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    LostWrite,
    Divergence,
    Crash,
    StaleRead,
    Order,
    Watch,
    Lease,
    Access,
    Api,
    /// A requirement that the test suite places on Quorate, but that etcd doesn't promise.
    Remark,
    /// A finding about whether the run tested enough, rather than about the store.
    Coverage,
}

/// Prefixes of judges' names, by cause. The first match wins.
const JUDGES: &[(Cause, &[&str])] = &[
    (
        Cause::Remark,
        &[
            "liveness",
            "raft",
            "votes",
            "lease-late",
            "lock-unfenced",
            "lock-holder",
            "lock-left",
        ],
    ),
    (Cause::Coverage, &["coverage"]),
    (
        Cause::LostWrite,
        &["durability", "set", "crash-writes", "archive"],
    ),
    (Cause::Divergence, &["same-state"]),
    (Cause::Crash, &["crash", "stays-up"]),
    (
        Cause::StaleRead,
        &["linearizable", "real-time", "serializable"],
    ),
    (
        Cause::Order,
        &[
            "revisions",
            "exactly-once",
            "end-state",
            "append",
            "compaction",
            "undo",
        ],
    ),
    (Cause::Watch, &["watch"]),
    (Cause::Lease, &["lease", "lock"]),
    (Cause::Access, &["rights", "tokens"]),
];

impl Cause {
    pub fn of(finding: &Finding) -> Self {
        let matches = |prefixes: &[&str]| prefixes.iter().any(|it| finding.judge.starts_with(it));
        JUDGES
            .iter()
            .find(|it| matches(it.1))
            .map_or(Self::Api, |it| it.0)
    }

    pub fn is_promise(self) -> bool {
        self < Self::Remark
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::LostWrite => "Durability",
            Self::Divergence => "Agreement between members",
            Self::Crash => "Recovery from crashes",
            Self::StaleRead => "Linearizable reads",
            Self::Order => "Total order of writes",
            Self::Watch => "Watches",
            Self::Lease => "Leases and locks",
            Self::Access => "Users and permissions",
            Self::Api => "etcd's API",
            Self::Remark => "Availability and Raft",
            Self::Coverage => "A meaningful test",
        }
    }

    /// The URL of the etcd documentation that makes this promise.
    pub fn source(self) -> Option<String> {
        let page = match self {
            Self::LostWrite | Self::Crash => "api_guarantees/#durability",
            Self::Divergence | Self::StaleRead | Self::Order => {
                "api_guarantees/#strict-serializability"
            }
            Self::Watch => "api_guarantees/#watch-apis",
            Self::Lease => "api_guarantees/#lease-apis",
            Self::Access => "design-auth-v3/",
            Self::Api => "api/",
            Self::Remark | Self::Coverage => return None,
        };
        Some(format!("https://etcd.io/docs/latest/learning/{page}"))
    }
}

/// The findings by cause, most serious first.
pub fn grouped<'a>(
    findings: impl IntoIterator<Item = &'a Finding>,
) -> Vec<(Cause, Vec<&'a Finding>)> {
    let mut groups = std::collections::BTreeMap::<Cause, Vec<&Finding>>::new();
    for finding in findings {
        groups.entry(Cause::of(finding)).or_default().push(finding);
    }
    groups.into_iter().collect()
}

/// The findings that report a broken promise, grouped by cause.
pub fn broken(findings: &[Finding]) -> Vec<(Cause, Vec<&Finding>)> {
    grouped(findings.iter().filter(|it| it.is_broken_promise()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::recording::Recording;

    #[test]
    fn no_finding_of_a_run_falls_back_to_the_api_category() {
        for finding in crate::judge::judge(&Recording::default()) {
            assert_ne!(Cause::of(&finding), Cause::Api, "{}", finding.judge);
        }
    }

    #[test]
    fn lost_write_ranks_before_its_symptoms() {
        let failed = [
            "watch-unique",
            "trap-3",
            "durability",
            "watch-ordered",
            "coverage-load",
        ];
        let findings = failed.map(|judge| Finding::failed(judge, "", 1, Vec::new()));
        let causes = broken(&findings)
            .into_iter()
            .map(|(cause, it)| (cause, it.len()));
        assert_eq!(
            causes.collect::<Vec<_>>(),
            [(Cause::LostWrite, 1), (Cause::Watch, 2), (Cause::Api, 1)]
        );
    }
}
