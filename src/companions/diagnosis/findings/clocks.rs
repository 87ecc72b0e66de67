//! The finding about clocks. Consensus and leases don't depend on them, but tokens, certificates and `history` do.

use super::cluster::{Cluster, runs};
use crate::text::duration_text;
use crate::verdict::{Finding, Kind, Severity};

/// etcd warns above the same difference.
const DIFFERENCE_MS_MAX: u64 = 1_000;

/// The median clock counts as right, because the clock of the member that makes the diagnosis may be the wrong one.
pub(super) fn different(cluster: Cluster<'_>) -> Option<Finding> {
    let running = cluster.frame.of.iter().filter(|it| runs(it));
    let mut clocks =
        Vec::from_iter(running.filter_map(|it| Some((it.evidence.clock_offset_ms?, it))));
    clocks.sort_by_key(|it| it.0);
    let (usual, reference) = *clocks.get(clocks.len() / 2)?;
    let has_majority = clocks
        .iter()
        .filter(|it| it.0.abs_diff(usual) <= DIFFERENCE_MS_MAX)
        .count()
        > clocks.len() / 2;
    clocks.retain(|it| it.0.abs_diff(usual) > DIFFERENCE_MS_MAX);
    clocks.first()?;
    let sentences = clocks.iter().map(|(offset, state)| {
        format!(
            "The clock on {} is {} {} that on {}.",
            cluster.name(state.id),
            duration_text(offset.abs_diff(usual)),
            if *offset > usual {
                "ahead of"
            } else {
                "behind"
            },
            cluster.name(reference.id)
        )
    });
    let suspects = clocks.iter().map(|it| it.1);
    let suspects = Vec::from_iter(suspects.chain((!has_majority).then_some(reference)));
    Some(Finding {
        headline: Vec::from_iter(sentences).join(" "),
        evidence: "Data and leases are safe. But a member with a wrong clock can reject valid tokens and certificates, and \
                   maps times to the wrong revisions."
            .to_owned(),
        next: format!("Check the time and its synchronization on {}.", cluster.names(&suspects)),
        ..cluster.finding(Kind::ClocksDiffer, Severity::Warning, &suspects)
    })
}
