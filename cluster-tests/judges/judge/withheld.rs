//! Withholds a judge's verdict if the store lacks a feature that the judge needs, or if the store is the reference etcd
//! and is exempt from that check.

use super::finding::Finding;
use crate::feature::Feature;
use crate::record::recording::About;

/// The judges that each server is exempt from. The version must match exactly, so that an exemption never applies to
/// another server.
const EXEMPT: &[(&str, &[&str])] = &[("etcd 3.7.5", &["tokens", "watch-prev-kv", "lock-holder"])];

/// The features that a judge needs beyond those of its workload.
fn needs(judge: &str, lacks: &[Feature]) -> &'static [Feature] {
    match judge {
        // These judges replay the log, whose key versions are derived from the previous value that each write returns.
        "revisions" | "end-state" | "exactly-once" | "watch-is-create" | "watch-prev-kv"
        | "watch-reliable" => &[Feature::Versions, Feature::PreviousValues],
        // Without watches or previous values, it is unknown which keys a deletion removed.
        "durability" | "lock-fenced" if lacks.contains(&Feature::Watch) => {
            &[Feature::PreviousValues]
        }
        // This judge needs a watch to see the writes that a member makes for a Lock or a Campaign, because no response
        // shows them.
        "lock-holder" => &[Feature::Watch, Feature::Versions],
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
        let exemption = is_exempt.then(|| "skipped for the control".to_owned());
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
    fn verdicts_are_withheld_only_for_exempt_servers_and_missing_features() {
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
        assert_eq!(verdicts("etcd 3.7.5", &[]), [NotApplicable, Failed, Failed]);
        assert_eq!(verdicts("quorate 3.7.5", &[]), [Failed; 3]);
        assert_eq!(
            verdicts("other", &[Feature::Versions]),
            [Failed, NotApplicable, Failed]
        );
    }
}
