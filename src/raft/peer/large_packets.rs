//! What is known about large packets to a peer. A link that loses them seems to work after each dial, until the next
//! large message blocks its connection.
//!
//! | evidence | conclusion |
//! |---|---|
//! | the [prober's](super::prober) padded polls are lost, and its small ones aren't | `doctor` reports the link |
//! | a batch was lost with its connection | batches go one at a time, so that no others get stuck behind a large one |
//! | a padded call has just passed on the relay connection | the peer can carry this member's calls |
//!
//! The padding is a header, so it is safe to send to any release.

use super::links::{Lane, Links, was_never_sent};
use quorate_base::types::NodeId;
use quorate_proto::peer::HelloRequest;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tonic::{Request, Response};

const HEADER: &str = "quorate-padding";
/// More than a jumbo frame holds, and less than the peer port's limit for headers.
const JUMBO_BYTES: usize = 9500;
/// More than an ordinary packet holds. Most links that lose large packets lose this one too.
const ORDINARY_BYTES: usize = 1600;
/// A batch of this size fills a jumbo frame.
const PACKET_BYTES_MAX: usize = 9000;
/// A lost batch is forgotten after this long. Otherwise only the delivery of a large enough batch would clear it, and
/// clients may never send one.
const REMEMBERED_FOR: Duration = Duration::from_secs(30);
/// The number of small polls between two padded ones on a healthy link.
const SMALL_POLLS: u32 = 4;
/// The number of polls between two with [`JUMBO_BYTES`]. Those are the only padded polls of an idle cluster.
const JUMBO_POLLS: u32 = 120;
/// How many padded polls must be lost in a row. Fewer losses could be random packet loss.
const LOSSES_MIN: u32 = 3;
/// A poll counts as lost only if it takes this long to fail. A faster failure is a rejection, for example by a proxy.
const LOST_AFTER: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub struct LargePackets {
    /// The small polls that have succeeded in a row.
    small: u32,
    /// The padded polls that were lost in a row.
    losses: u32,
    /// The member's applied index at the last padded poll, and now.
    applied: (Option<u64>, Option<u64>),
    /// The calls to the peer that have failed. Another failure makes a jumbo poll due.
    failures: u64,
    polls_until_jumbo: u32,
    lost_batch: Option<Loss>,
    /// When the last padded call on the relay connection ended, if it was answered.
    relayed: Option<Instant>,
}

#[derive(Clone, Copy, Debug)]
struct Loss {
    term: u64,
    bytes: usize,
    at: Instant,
}

/// The outcome of a padded call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Padded {
    Answered,
    Lost,
    NotSent,
}

impl Links {
    /// Tests whether large packets pass on one connection, in both directions.
    pub async fn send_padded(&self, node: NodeId, lane: Lane, limit: Duration) -> Padded {
        self.send_padding(node, lane, JUMBO_BYTES, limit).await
    }

    pub(super) async fn send_padding(
        &self,
        node: NodeId,
        lane: Lane,
        bytes: usize,
        limit: Duration,
    ) -> Padded {
        let mut request = Request::new(HelloRequest::default());
        // HTTP/2's header compression can't shorten an X, but it would replace a value that it has sent before.
        let unique = self.peers().of(node).traffic.sent();
        if let Ok(padding) = format!("{unique:X<bytes$}").parse() {
            request.metadata_mut().insert(HEADER, padding);
        }
        let Some(mut client) = self.to_member(node).map(|it| it.client(lane)) else {
            return Padded::NotSent;
        };
        let outcome = match timeout(limit, client.hello(request)).await {
            Ok(Ok(_)) => Padded::Answered,
            Ok(Err(status)) if was_never_sent(&status) => Padded::NotSent,
            Ok(Err(_)) | Err(_) => Padded::Lost,
        };
        if lane == Lane::Relay {
            let passed = (outcome == Padded::Answered).then(Instant::now);
            self.peers().of(node).large_packets().relayed = passed;
        }
        outcome
    }
}

/// Pads the response like its request, because a link can lose large packets in one direction only.
pub(super) fn echo<T, U>(request: &Request<T>, mut response: Response<U>) -> Response<U> {
    if let Some(padding) = request.metadata().get(HEADER) {
        response.metadata_mut().insert(HEADER, padding.clone());
    }
    response
}

impl LargePackets {
    /// How many bytes of padding the next poll needs, if any.
    pub(super) fn padding(&self) -> Option<usize> {
        let is_suspect = (1..LOSSES_MIN).contains(&self.losses);
        let is_due = self.small >= if is_suspect { 1 } else { SMALL_POLLS };
        match self.polls_until_jumbo {
            _ if !is_due => None,
            0 => Some(JUMBO_BYTES),
            _ => (self.losses > 0 || self.applied.0 != self.applied.1).then_some(ORDINARY_BYTES),
        }
    }

    /// Whether a padded poll was lost. Its connection must then prove to work before the next one.
    pub(super) fn has_losses(&self) -> bool {
        self.losses > 0
    }

    /// Call this before a poll, and not while one is under way.
    pub(super) fn note(&mut self, applied: u64, failures: u64) {
        let has_failed = std::mem::replace(&mut self.failures, failures) != failures;
        self.applied.1 = Some(applied);
        self.polls_until_jumbo = if has_failed {
            0
        } else {
            self.polls_until_jumbo.saturating_sub(1)
        };
    }

    pub(super) fn record(&mut self, is_answered: bool, took: Duration) {
        if self.padding().is_none() {
            self.small = if is_answered { self.small + 1 } else { 0 };
            return;
        }
        let is_lost = !is_answered && took >= LOST_AFTER;
        self.losses = if is_lost {
            self.losses.saturating_add(1)
        } else {
            0
        };
        if self.polls_until_jumbo == 0 && !is_lost {
            self.polls_until_jumbo = JUMBO_POLLS;
        }
        (self.small, self.applied.0) = (0, self.applied.1);
    }

    /// Whether the peer answers small polls, but not padded ones.
    pub fn are_lost(&self) -> bool {
        self.losses >= LOSSES_MIN
    }

    /// Whether the last padded call on the relay connection was answered, at most `age_max` ago.
    pub fn pass_on_relay(&self, age_max: Duration) -> bool {
        self.relayed.is_some_and(|at| at.elapsed() <= age_max)
    }

    /// Whether batches must go one at a time while the peer leads in this term.
    pub fn has_lost_batch(&self, term: u64, now: Instant) -> bool {
        self.lost_batch
            .is_some_and(|it| it.term == term && now - it.at < REMEMBERED_FOR)
    }

    pub fn note_lost_batch(&mut self, term: u64, bytes: usize, now: Instant) {
        // Keep the largest size lost, because the small batches behind a large one fail with it.
        let earlier = self.lost_batch.filter(|_| self.has_lost_batch(term, now));
        self.lost_batch = Some(Loss {
            term,
            bytes: bytes.max(earlier.map_or(0, |it| it.bytes)),
            at: now,
        });
    }

    pub fn note_delivered_batch(&mut self, bytes: usize) {
        self.lost_batch
            .take_if(|it| bytes >= it.bytes.min(PACKET_BYTES_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The polls after which the link is reported. `answers` gets a poll's number, and whether it is padded.
    fn reported(took: Duration, answers: impl Fn(u32, bool) -> bool) -> Vec<u32> {
        let mut check = LargePackets::default();
        Vec::from_iter((0..40).filter(|poll| {
            check.note((*poll).into(), 0);
            check.record(answers(*poll, check.padding().is_some()), took);
            check.are_lost()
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
        let mut check = LargePackets::default();
        let padded = (0..130).filter(|poll| {
            check.note(7, 0);
            let pads = check.padding().is_some();
            check.record(!pads || *poll < 10, LOST_AFTER);
            pads
        });
        assert_eq!(Vec::from_iter(padded), [4, 124, 126, 128]);
        assert!(check.are_lost());
    }

    #[test]
    fn writes_cause_only_ordinary_padding_until_a_call_fails() {
        let mut check = LargePackets::default();
        let padded = (0..25).filter_map(|poll| {
            check.note(poll, u64::from(poll >= 16));
            let padding = check.padding();
            check.record(true, Duration::ZERO);
            padding
        });
        let (jumbo, ordinary) = (JUMBO_BYTES, ORDINARY_BYTES);
        assert_eq!(
            Vec::from_iter(padded),
            [jumbo, ordinary, ordinary, jumbo, ordinary]
        );
    }

    #[test]
    fn dead_peer_and_rejecting_proxy_are_not_reported() {
        assert!(reported(LOST_AFTER, |poll, _| poll < 4).is_empty());
        assert!(reported(Duration::ZERO, |_, is_padded| !is_padded).is_empty());
    }

    #[test]
    fn loss_counts_until_as_large_a_packet_arrives_or_the_leader_changes() {
        let now = Instant::now();
        for (lost, proof) in [(2000, 2000), (60_000, PACKET_BYTES_MAX)] {
            let mut batch = LargePackets::default();
            assert!(!batch.has_lost_batch(7, now));
            batch.note_lost_batch(7, lost, now);
            batch.note_lost_batch(7, 100, now);
            batch.note_delivered_batch(proof - 1);
            assert!(batch.has_lost_batch(7, now));
            assert!(
                !batch.has_lost_batch(8, now) && !batch.has_lost_batch(7, now + REMEMBERED_FOR)
            );
            batch.note_delivered_batch(proof);
            assert!(!batch.has_lost_batch(7, now));
        }
    }
}
