//! Detects a link that loses large packets, before a large write runs into the problem.
//!
//! Some of the polls of a peer are padded. If the padded polls get no response while the small ones do, size is the
//! cause.

use std::time::Duration;

/// The number of small polls between two padded ones on a healthy link.
const SMALL_POLLS: u32 = 4;
/// Like `SMALL_POLLS`, but for an idle cluster, where padding would otherwise be most of the traffic.
const SMALL_POLLS_IDLE: u32 = 120;
/// How many padded polls must be lost in a row. Fewer losses could be random packet loss.
const LOSSES_MIN: u32 = 3;
/// A poll counts as lost only if it takes this long to fail. A faster failure is a rejection, for example by a proxy.
const LOST_AFTER: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct MtuCheck {
    /// The small polls that have succeeded in a row.
    small: u32,
    /// The padded polls that were lost in a row.
    losses: u32,
    /// The member's applied index at the last padded poll, and now.
    applied: (Option<u64>, Option<u64>),
}

impl MtuCheck {
    /// Whether to pad the next poll.
    pub(super) fn pads(&self) -> bool {
        let is_suspect = (1..LOSSES_MIN).contains(&self.losses);
        let is_idle = self.losses == 0 && self.applied.0 == self.applied.1;
        self.small
            >= match (is_suspect, is_idle) {
                (true, _) => 1,
                (false, false) => SMALL_POLLS,
                (false, true) => SMALL_POLLS_IDLE,
            }
    }

    /// Call this before a poll, and not while one is under way.
    pub(super) fn note_applied(&mut self, index: u64) {
        self.applied.1 = Some(index);
    }

    /// Records the outcome of a poll, and returns whether it was padded and lost.
    pub(super) fn record(&mut self, is_answered: bool, took: Duration) -> bool {
        if !self.pads() {
            self.small = if is_answered { self.small + 1 } else { 0 };
            return false;
        }
        let is_lost = !is_answered && took >= LOST_AFTER;
        self.losses = if is_lost {
            self.losses.saturating_add(1)
        } else {
            0
        };
        (self.small, self.applied.0) = (0, self.applied.1);
        is_lost
    }

    pub(super) fn loses_large_packets(&self) -> bool {
        self.losses >= LOSSES_MIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The polls after which the link is reported. `answers` gets a poll's number, and whether it is padded.
    fn reported(took: Duration, answers: impl Fn(u32, bool) -> bool) -> Vec<u32> {
        let mut check = MtuCheck::default();
        Vec::from_iter((0..40).filter(|poll| {
            check.note_applied((*poll).into());
            check.record(answers(*poll, check.pads()), took);
            check.loses_large_packets()
        }))
    }

    #[test]
    fn link_is_reported_while_only_padded_polls_are_lost() {
        assert_eq!(
            reported(LOST_AFTER, |poll, is_padded| !is_padded || poll > 20),
            Vec::from_iter(8..23)
        );
    }

    #[test]
    fn idle_cluster_pads_rarely_but_confirms_a_loss_quickly() {
        let mut check = MtuCheck::default();
        let padded = (0..131).filter(|poll| {
            check.note_applied(7);
            let pads = check.pads();
            check.record(!pads || *poll < 10, LOST_AFTER);
            pads
        });
        assert_eq!(Vec::from_iter(padded), [4, 125, 127, 129]);
        assert!(check.loses_large_packets());
    }

    #[test]
    fn dead_peer_and_rejecting_proxy_are_not_reported() {
        assert!(reported(LOST_AFTER, |poll, _| poll < 4).is_empty());
        assert!(reported(Duration::ZERO, |_, is_padded| !is_padded).is_empty());
    }
}
