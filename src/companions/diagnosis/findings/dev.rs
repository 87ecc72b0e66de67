//! The next step in `quorate dev`, where the user has caused the trouble with a button and can end it with another.

use super::cluster::{Cluster, runs};
use crate::text::listed;
use crate::verdict::{Finding, Kind};

const CAUSED_BY_BUTTONS: [Kind; 3] = [Kind::NoQuorum, Kind::MemberDown, Kind::BrokenLink];

/// Returns `None` if the finding's own next step applies.
pub(super) fn next_step(cluster: Cluster<'_>, finding: &Finding) -> Option<String> {
    let cuts = cluster.frame.cuts.as_ref()?;
    CAUSED_BY_BUTTONS
        .iter()
        .find(|it| it.name() == finding.kind)?;
    let cure = |(role, verb)| {
        let members = cluster.having(|it| it.role == role);
        (!members.is_empty()).then(|| format!("{verb} {}", cluster.names(&members)))
    };
    let cures = [("killed", "restart"), ("paused", "resume")]
        .into_iter()
        .filter_map(cure);
    let network = (!cuts.is_empty()).then(|| "restore the network".to_owned());
    let cures = Vec::from_iter(cures.chain(network));
    if !cures.is_empty() {
        return Some(format!("Click Heal everything to {}.", listed(&cures)));
    }
    // The user has to start an added member.
    let is_coming = cluster
        .frame
        .of
        .iter()
        .all(|it| runs(it) || it.controls.is_some());
    is_coming.then(|| "Wait a few seconds.".to_owned())
}
