//! Handles `Inspect` (`peer.proto`), which shows a member's internal state to test checkers and operators.

use crate::consensus::facade::Consensus;
use crate::wire::position_to_proto;
use quorate_proto::peer;
use quorate_store::mvcc::Alarm;
use std::sync::Weak;

/// The number of terms whose last entry is reported. A member that missed more elections is compared by its committed
/// position instead.
const TERMS_MAX: usize = 16;

/// The statistics that the crates above add to the response.
pub trait InspectSource: Send + Sync {
    fn fill_inspection(&self, answer: &mut peer::InspectResponse);
    /// This member's part of a bug report, as JSON. `None` while it starts or stops.
    fn bundle_part(&self) -> Option<String>;
    /// `None` while the member starts or stops.
    fn client_uses(&self) -> Option<peer::ClientUseResponse>;
    /// `None` while the member starts or stops.
    fn revocation_records(&self) -> Option<Vec<peer::RevocationRecord>>;
}

/// The peer port outlives the node, and must not keep it alive.
impl<T: InspectSource> InspectSource for Weak<T> {
    fn fill_inspection(&self, answer: &mut peer::InspectResponse) {
        if let Some(inspect_source) = self.upgrade() {
            inspect_source.fill_inspection(answer);
        }
    }

    fn bundle_part(&self) -> Option<String> {
        self.upgrade()?.bundle_part()
    }

    fn client_uses(&self) -> Option<peer::ClientUseResponse> {
        self.upgrade()?.client_uses()
    }

    fn revocation_records(&self) -> Option<Vec<peer::RevocationRecord>> {
        self.upgrade()?.revocation_records()
    }
}

impl Consensus {
    /// Fills in everything that this crate knows about the member.
    pub fn fill_inspection(&self, answer: &mut peer::InspectResponse) {
        fill(answer, self);
    }
}

fn fill(answer: &mut peer::InspectResponse, consensus: &Consensus) {
    let status = consensus.status();
    let log = consensus.log();
    let store = consensus.store().load();
    let stats = log.stats();
    answer.vote = Some(peer::Vote {
        term: status.saved_vote.term,
        node: status.saved_vote.node,
        committed: status.saved_vote.committed,
    });
    answer.term = status.term;
    answer.leader = status.leader.unwrap_or(0);
    status.role.name().clone_into(&mut answer.role);
    answer.last_log = log.state().last.map(position_to_proto);
    answer.committed = status.committed.map(position_to_proto);
    answer.applied = store.applied().map(position_to_proto);
    answer.applying_bytes = store.in_hand();
    answer.purged = log.state().purged.map(position_to_proto);
    answer.snapshot = status.snapshot.map(position_to_proto);
    answer.revision = store.revision();
    answer.compact_revision = store.compact_revision();
    answer.level = store.level();
    answer.added_voters = status.added_voters().collect();
    answer.replicas = status.learners.clone();
    answer.replicas.retain(|it| status.is_replica(*it));
    answer.voters = status.voters;
    answer.learners = status.learners;
    answer.log_fsyncs = stats.fsyncs;
    answer.log_bytes = stats.bytes_written;
    answer.log_entries_appended = stats.entries_appended;
    answer.snapshots_installed = consensus.snapshots_installed();
    let ends = log.term_ends(TERMS_MAX).into_iter();
    answer.term_ends = ends.map(position_to_proto).collect();
    answer.log_latencies = log.sync_latencies().counts();
    let pending = log.oldest_pending().unwrap_or_default();
    answer.log_pending_ms = u64::try_from(pending.as_millis()).unwrap_or(u64::MAX);
    answer.keys = store.keys();
    answer.bytes_in_use = store.bytes_in_use();
    answer.history_bytes = store.history_bytes();
    let alarm = |alarm: Alarm| peer::InspectedAlarm {
        member: alarm.member,
        kind: alarm.kind.name().to_owned(),
    };
    answer.alarms = store.alarms().iter().map(alarm).collect();
}
