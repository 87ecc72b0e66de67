//! What a member's own reports prove about elections and about entries that it discarded.
//!
//! Members report at different moments, so a difference between two members' reports doesn't prove an election or a
//! discarded entry.

use quorate_base::types::NodeId;
use quorate_proto::peer::{InspectResponse, Position};

/// The term and the leader that a member follows.
///
/// The report's own `term` can't be used, because heartbeats announce a new leader before that term changes.
pub(super) fn leadership(report: &InspectResponse) -> Option<(u64, NodeId)> {
    // A candidate can still report the previous term's leader.
    let follows = report.leader != 0 && report.role != "candidate";
    let vote = report.vote?;
    (follows && vote.committed && vote.node == report.leader).then_some((vote.term, vote.node))
}

/// The index up to which two logs match, given the last entry of each of their newest terms. If two logs have an entry
/// with the same index and term, all earlier entries match too. `None` if they list no common term.
pub(super) fn common_index(one: &[Position], other: &[Position]) -> Option<u64> {
    let of_a_term = one.iter().filter_map(|end| {
        let other = other.iter().find(|other| other.term == end.term)?;
        Some(end.index.min(other.index))
    });
    of_a_term.max()
}

/// Counts the entries that one member discards, by comparing its log with its own earlier log.
#[derive(Default)]
pub(super) struct Discards {
    /// A crash or a repair can also shorten a log, so only reports of the same process are compared.
    process: (u64, u64, u64),
    term_ends: Vec<Position>,
}

impl Discards {
    /// The number of entries that the previous report had, and this one lacks.
    pub(super) fn since_last(&mut self, report: &InspectResponse) -> u64 {
        let process = (report.incarnation, report.process, report.started_ms);
        // A shared report can be older than one that was asked for. Discarded entries are always followed by a later term's,
        // so a log that seems to end earlier proves nothing yet.
        let end = |ends: &[Position]| ends.first().map(|it| (it.term, it.index));
        if self.process == process && end(&report.term_ends) < end(&self.term_ends) {
            return 0;
        }
        let before = std::mem::replace(&mut self.term_ends, report.term_ends.clone());
        if std::mem::replace(&mut self.process, process) != process {
            return 0;
        }
        let kept = common_index(&before, &self.term_ends);
        let ends = before.first().zip(kept);
        ends.map_or(0, |(last, kept)| last.index.saturating_sub(kept))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_entries_that_leave_a_running_members_log_are_discarded() {
        let mut discards = Discards::default();
        let mut after = |started_ms, ends: &[(u64, u64)]| {
            let ends = ends.iter().map(|&(term, index)| Position { term, index });
            discards.since_last(&InspectResponse {
                started_ms,
                term_ends: ends.collect(),
                ..InspectResponse::default()
            })
        };
        assert_eq!(after(1, &[(2, 50), (1, 10)]), 0);
        assert_eq!(after(1, &[(2, 39), (1, 10)]), 0, "an older report");
        assert_eq!(after(1, &[(3, 90), (2, 46), (1, 10)]), 4);
        assert_eq!(after(1, &[(2, 50), (1, 10)]), 0, "an older report");
        assert_eq!(after(1, &[(3, 90), (2, 46), (1, 10)]), 0);
        assert_eq!(after(1, &[(4, 95), (2, 46)]), 44, "a whole term");
        assert_eq!(after(1, &[(6, 900)]), 0, "a snapshot");
        assert_eq!(after(2, &[(6, 890)]), 0, "a power cut");
    }
}
