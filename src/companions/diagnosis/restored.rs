//! Announces a restore for a day. It isn't a finding, because the cluster is healthy and no action would clear it.

use super::verdict::Verdict;
use quorate_base::telemetry::time_text;
use quorate_node::Node;

pub(super) fn log(node: &Node) {
    if let Some(restoration) = node.replica.recent_restoration() {
        tracing::warn!(
            restored_at = %time_text(restoration.at_ms),
            revision = restoration.revision,
            as_of = restoration.as_of_ms.map(time_text),
            "this cluster was restored from a backup; any writes after that backup were lost"
        );
    }
}

pub(super) fn announce(node: &Node, verdict: &mut Verdict) {
    if let Some(restoration) = node.replica.recent_restoration() {
        if !verdict.detail.is_empty() {
            verdict.detail.push(' ');
        }
        verdict.detail +=
            &format!("This cluster was {restoration}. Any writes after that backup were lost.");
    }
}
