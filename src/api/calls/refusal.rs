//! How long a member that cannot serve waits before it says so.
//!
//! etcd's Go client repeats a refused call on its next endpoint, a hundred times at most. If another member serves, the call
//! never comes back, so the first refusal should be immediate. If it does come back, no member serves, and quick refusals would
//! use up the retries in seconds. So each refusal waits half as long as that call has been refused already.

use super::service::EtcdService;
use crate::api::messages::status::Library;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The delay for all other calls and streams. It keeps a client that retries in a loop from spinning.
pub(super) const FIXED_DELAY: Duration = Duration::from_millis(50);
/// A retry arrives within this time, plus the time that other members hold it. The client's own backoff is 25 ms.
const RETRY_GAP: Duration = Duration::from_millis(200);
/// The delays of a call with a long deadline grow until this many retries would reach that deadline. That leaves most
/// retries for members that don't recognize the call, because others held it for longer than [`RETRY_GAP`].
const RETRIES: u32 = 16;
/// The number of refused calls that one connection remembers.
const CALLS_MAX: usize = 16_384;
const PRUNE_INTERVAL: Duration = Duration::from_secs(1);

/// The recently refused calls of one connection, by a hash of the request and the client's deadline.
///
/// A retry has the same deadline as the first attempt, and a new call has a later one. Without a deadline, only the gap tells
/// them apart.
#[derive(Default)]
pub(super) struct RefusedCalls {
    calls: BTreeMap<(u64, Option<Instant>), Refused>,
    pruned: Option<Instant>,
}

struct Refused {
    since: Instant,
    /// A call that arrives later than this is a new one.
    expires: Instant,
    delay_max: Duration,
}

impl RefusedCalls {
    /// Notes a refusal, and returns how long to hold it back. `left` is the time until the client's deadline.
    fn delay(
        &mut self,
        hash: u64,
        left: Option<Duration>,
        request_timeout: Duration,
        now: Instant,
    ) -> Duration {
        if self.pruned.is_none_or(|at| now >= at + PRUNE_INTERVAL) {
            self.calls.retain(|_, call| call.expires >= now);
            self.pruned = Some(now);
        }
        let key = (hash, left.and_then(|left| now.checked_add(left)));
        let earlier = self.first_attempt(key, now);
        if let Some(call) = earlier.and_then(|key| self.calls.get_mut(&key)) {
            let delay = ((now - call.since) / 2).min(call.delay_max);
            // The client can try up to three more members in between, each with a slightly longer delay.
            call.expires = now + delay * 16 + RETRY_GAP;
            return delay;
        }
        if self.calls.len() >= CALLS_MAX {
            return FIXED_DELAY;
        }
        let call = Refused {
            since: now,
            expires: now + RETRY_GAP,
            delay_max: request_timeout.max(left.unwrap_or_default() / RETRIES),
        };
        self.calls.insert(key, call);
        Duration::ZERO
    }

    /// Finds the call that this one repeats.
    fn first_attempt(
        &self,
        key: (u64, Option<Instant>),
        now: Instant,
    ) -> Option<(u64, Option<Instant>)> {
        let (before, after) = (self.calls.range(..key), self.calls.range(key..));
        let neighbors = before.rev().take(1).chain(after.take(1));
        let mut matches = neighbors.filter(|((hash, deadline), call)| {
            let has_same_deadline = match (*deadline, key.1) {
                // Our estimate of a deadline varies with the network's delay. A new call's differs by the whole age.
                (Some(a), Some(b)) => a.max(b) - a.min(b) <= (now - call.since) / 2,
                (a, b) => a == b,
            };
            *hash == key.0 && has_same_deadline && call.expires >= now
        });
        matches.next().map(|(key, _)| *key)
    }
}

impl EtcdService {
    /// Waits until it is time to refuse a call that this member cannot serve. `left` is the time until the client's deadline.
    pub(super) async fn delay_refusal(
        &self,
        library: Library,
        path: &str,
        message: &Bytes,
        left: Option<Duration>,
    ) {
        if library != Library::Go {
            return sleep(FIXED_DELAY).await;
        }
        let (inner, now) = (&self.inner, Instant::now());
        let hash = xxh3_64_with_seed(message, xxh3_64(path.as_bytes()));
        let limit = inner.limits.request_timeout;
        let delay = inner.refused.lock().delay(hash, left, limit, now);
        if delay.is_zero() {
            return;
        }
        // After any change the retry has a new chance.
        let availability = &inner.node.availability;
        let changes = timeout(delay, availability.changes());
        tokio::select! {
            _ = changes => {}
            () = inner.node.streams_end() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(7);
    const BACKOFF: Duration = Duration::from_millis(25);
    const HOUR: Duration = Duration::from_secs(3600);

    /// How long a hundred attempts take if `members` refuse them in turn.
    fn time_to_give_up(members: usize, deadline: Option<Duration>) -> Duration {
        let mut members: Vec<_> = (0..members).map(|_| RefusedCalls::default()).collect();
        let (start, count) = (Instant::now(), members.len());
        let mut spent = Duration::ZERO;
        for attempt in 0..100 {
            let left = deadline.map(|deadline| deadline.saturating_sub(spent));
            if left == Some(Duration::ZERO) {
                break;
            }
            let latency = Duration::from_millis(attempt as u64 * 7 % 5);
            let delay = members[attempt % count].delay(1, left, LIMIT, start + spent + latency);
            spent += latency + delay + BACKOFF;
        }
        spent
    }

    #[test]
    fn a_hundred_retries_last_until_the_deadline() {
        for members in 1..=4 {
            for deadline in [Duration::from_secs(70), HOUR, HOUR * 24] {
                let spent = time_to_give_up(members, Some(deadline));
                assert!(spent >= deadline, "{members} members: {spent:?}");
            }
        }
    }

    #[test]
    fn a_hundred_retries_without_a_deadline_last_for_minutes() {
        for members in 1..=4 {
            let spent = time_to_give_up(members, None);
            assert!(
                spent >= Duration::from_secs(240),
                "{members} members: {spent:?}"
            );
        }
    }

    #[test]
    fn calls_that_another_member_serves_are_refused_at_once() {
        let (mut calls, start) = (RefusedCalls::default(), Instant::now());
        for number in 0..1000 {
            let now = start + Duration::from_millis(number * 10);
            let same_request = calls.delay(u64::MAX, Some(HOUR), LIMIT, now);
            let other_request = calls.delay(number, None, LIMIT, now);
            assert_eq!([same_request, other_request], [Duration::ZERO; 2]);
        }
        for number in 20..30 {
            let poll = calls.delay(0, None, LIMIT, start + Duration::from_secs(number));
            assert_eq!(poll, Duration::ZERO);
        }
        assert_eq!(calls.calls.len(), 1, "old calls are forgotten");
    }
}
