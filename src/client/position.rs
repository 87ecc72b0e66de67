//! Where a watch resumes, and whether the cluster still has the history that this position refers to.

use super::origin::Origin;
use super::reason::HISTORY_REPLACED;
use quorate_base::types::{HexId, Revision};
use quorate_proto::etcdserverpb::ResponseHeader;
use std::time::Duration;
use tokio::time::Instant;

/// Before etcd 3.5.8, the response to a progress request can overtake events. So its revision counts only once another
/// such response has arrived at least this much later, with no events in between.
const CONFIRMED_AFTER: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct Position {
    /// The revision at which the next stream starts. 0 means the current revision.
    pub(super) next: Revision,
    /// 0 while it is unknown. A proxy can also leave it out.
    cluster_id: u64,
    /// See [`Origin::root`].
    root: u64,
    /// The highest revision that the cluster is known to have reached.
    seen: Revision,
    /// A response to a progress request, which isn't confirmed yet.
    reported: Option<(Revision, Instant)>,
}

impl Position {
    /// `start` can be in the future.
    pub(super) fn starting_at(start: Revision) -> Self {
        Self {
            next: start,
            ..Self::default()
        }
    }

    /// The position after the read that returned this header.
    pub(super) fn after(header: &ResponseHeader) -> Self {
        Self {
            next: header.revision.saturating_add(1),
            cluster_id: header.cluster_id,
            seen: header.revision,
            ..Self::default()
        }
    }

    /// Moves to a new stream's history. Says so if that history doesn't continue this position.
    pub(super) fn enter(&mut self, origin: Origin) -> Option<String> {
        let Some(root) = origin.continuing(self.root, self.seen) else {
            return Some(format!("{HISTORY_REPLACED}: it was restored or rebuilt"));
        };
        self.root = root;
        None
    }

    /// Says so if the header comes from another cluster.
    pub(super) fn other_cluster(&self, header: &ResponseHeader) -> Option<String> {
        let (old, new) = (self.cluster_id, header.cluster_id);
        let (is_other, old, new) = (old != new && old != 0 && new != 0, HexId(old), HexId(new));
        is_other.then(|| format!("{HISTORY_REPLACED}: its ID changed from {old} to {new}"))
    }

    /// Says so if the header has an older revision. Only a linearizable read proves that, because a member can lag.
    pub(super) fn went_back(&self, header: &ResponseHeader) -> Option<String> {
        let (old, new) = (self.seen, header.revision);
        (new < old)
            .then(|| format!("{HISTORY_REPLACED}: its revision went back from {old} to {new}"))
    }

    pub(super) fn created(&mut self, header: &ResponseHeader) {
        if self.cluster_id == 0 {
            self.cluster_id = header.cluster_id;
        }
        self.seen = self.seen.max(header.revision);
        self.reported = None;
        if self.next == 0 {
            self.reached(header.revision);
        }
    }

    /// Notes that all events up to `revision` have arrived.
    pub(super) fn reached(&mut self, revision: Revision) {
        self.next = self.next.max(revision.saturating_add(1));
        self.seen = self.seen.max(revision);
        self.reported = None;
    }

    /// Takes the response to a progress request.
    pub(super) fn reported(&mut self, revision: Revision, now: Instant) {
        self.seen = self.seen.max(revision);
        match self.reported {
            Some((_, at)) if now - at < CONFIRMED_AFTER => return,
            Some((confirmed, _)) => self.reached(confirmed),
            None => {}
        }
        self.reported = Some((revision, now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requested_progress_counts_only_if_no_event_follows_it() {
        let (mut position, start) = (Position::starting_at(5), Instant::now());
        let at = |steps| start + CONFIRMED_AFTER * steps;
        position.reported(20, at(0));
        position.reported(21, at(0));
        assert_eq!(position.next, 5);
        // This event was overtaken.
        position.reached(7);
        position.reported(30, at(1));
        assert_eq!(position.next, 8);
        position.reported(40, at(2));
        assert_eq!(position.next, 31);
    }
}
