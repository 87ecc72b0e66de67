//! Judges whose verdict is withheld: those that need a feature the store lacks, and those that the control is exempt from.

use super::finding::Finding;
use crate::feature::Feature;
use crate::history::recording::About;

/// By the exact version, so that no other server is ever exempt.
const EXEMPT: &[(&str, &[&str])] = &[("etcd 3.7.1", &["tokens", "watch-prev-kv"])];

/// Released versions of Quorate fail these, and an upgrade starts on one of them.
const NOT_IN_UPGRADES: &[&str] = &["watch-header", "lease-outage"];

/// The rest of what a judge needs is decided by its workload.
fn needs(judge: &str, lacks: &[Feature]) -> &'static [Feature] {
    match judge {
        // These replay the log, which counts versions from the previous value of each write.
        "revisions" | "end-state" | "exactly-once" | "watch-is-create" | "watch-prev-kv"
        | "watch-reliable" => &[Feature::Versions, Feature::PreviousValues],
        // Without either, it is not known which keys a deletion removed.
        "durability" | "lock-fenced" if lacks.contains(&Feature::Watch) => {
            &[Feature::PreviousValues]
        }
        "watch-progress" | "watch-bookmarkable" => &[Feature::Progress],
        _ if judge.starts_with("raft") => &[Feature::Status],
        _ => &[],
    }
}

pub fn withhold(about: &About, findings: &mut [Finding]) {
    for finding in findings {
        let judge = finding.judge.as_str();
        let is_exempt = EXEMPT
            .iter()
            .any(|it| it.0 == about.server && it.1.contains(&judge));
        let exemption = is_exempt.then(|| "not asked of the control".to_owned());
        let is_too_new = about.is_upgrade && NOT_IN_UPGRADES.contains(&judge);
        let exemption =
            exemption.or_else(|| is_too_new.then(|| "not asked of older versions".to_owned()));
        if let Some(why) =
            exemption.or_else(|| Feature::excuse(needs(judge, &about.lacks), &about.lacks))
        {
            *finding = Finding::not_applicable(judge, &finding.promise, why);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::judge::finding::Verdict::{Failed, NotApplicable};

    #[test]
    fn only_that_server_is_exempt_and_only_what_needs_a_missing_feature_is_withheld() {
        let verdicts = |server: &str, lacks: &[Feature]| {
            let (server, lacks) = (server.to_owned(), lacks.to_vec());
            let about = About {
                server,
                lacks,
                ..About::default()
            };
            let mut findings = ["tokens", "revisions", "durability"]
                .map(|it| Finding::failed(it, "", 1, Vec::new()));
            withhold(&about, &mut findings);
            findings.map(|finding| finding.verdict)
        };
        assert_eq!(verdicts("etcd 3.7.1", &[]), [NotApplicable, Failed, Failed]);
        assert_eq!(verdicts("quorate 3.7.1", &[]), [Failed; 3]);
        assert_eq!(
            verdicts("other", &[Feature::Versions]),
            [Failed, NotApplicable, Failed]
        );
    }
}
