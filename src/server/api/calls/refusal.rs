//! How long a member that cannot serve waits before it refuses a call.
//!
//! etcd's Go client repeats a refused call on its next endpoint, a hundred times at most. If another member serves, the
//! call never comes back, so the refusal should be immediate. If the call does come back, no member is serving, and
//! quick refusals would use up the retries in seconds. So a call is held for as long as it has been refused already, up
//! to the request timeout, which is how long etcd holds it.
//!
//! Retries carry no marker. We treat a call as a retry if it closely follows a refusal, with the same request and the
//! same deadline. New calls in a busy loop can look like that too. So as soon as any refused call doesn't come back, we
//! assume that another member has served it, and refusals become immediate again.
//!
//! That assumption is wrong if another member is holding the call, which then comes back late. Once we have seen that
//! happen, we hold every call that has a deadline and has come back often, even if other calls don't come back.

use super::service::EtcdService;
use crate::api::messages::status::Library;
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The delay before a refusal for calls and streams that don't get the growing delay. It keeps a client that retries in
/// a loop from spinning.
pub(super) const FIXED_DELAY: Duration = Duration::from_millis(50);
/// A retry arrives within this time after the refusal. The client's own backoff is 25 ms.
const RETRY_GAP: Duration = Duration::from_millis(200);
/// The number of refusals that one connection remembers.
const REFUSALS_MAX: usize = 16_384;

/// How much the estimates of one call's deadline can differ.
const JITTER_MAX: Duration = Duration::from_millis(25);
/// If a call comes back this many times within `RETURN_WINDOW`, we assume that it finds no member that serves.
const RETURNS_MAX: u32 = 4;
const RETURN_WINDOW: Duration = Duration::from_secs(2);
/// How long `held_elsewhere` stays valid. This is long enough for two members to hold a call in turn.
const EVIDENCE_LIFETIME: Duration = Duration::from_secs(15);

/// How often each call has come back, however long it was away.
#[derive(Default)]
struct Returns {
    /// The first arrival and the number of returns, by request and deadline.
    calls: BTreeMap<(u64, Instant), (Instant, u32)>,
    pruned: Option<Instant>,
}

impl Returns {
    /// Returns the call's age, if it keeps coming back.
    fn count(&mut self, request: u64, deadline: Instant, now: Instant) -> Option<Duration> {
        if self.pruned.is_none_or(|at| now - at > RETURN_WINDOW) {
            self.pruned = Some(now);
            self.calls.retain(|(_, deadline), (since, returns)| {
                *deadline > now && (*returns >= RETURNS_MAX || now - *since <= RETURN_WINDOW)
            });
        }
        let near = (request, deadline.checked_sub(JITTER_MAX)?)
            ..(request, deadline.checked_add(JITTER_MAX)?);
        let Some((_, (since, returns))) = self.calls.range_mut(near).next() else {
            if self.calls.len() < REFUSALS_MAX {
                self.calls.insert((request, deadline), (now, 0));
            }
            return None;
        };
        let age = now - *since;
        // A very early arrival doesn't count as a return, because it could be a new call with the same timeout.
        *returns += u32::from((JITTER_MAX * 2..RETURN_WINDOW).contains(&age));
        (*returns >= RETURNS_MAX).then_some(age)
    }
}

/// One arrival of a call. Sorting groups the attempts of the same request together, ordered by deadline.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Attempt {
    /// A hash of the path and the message.
    request: u64,
    deadline: Option<Instant>,
    arrived: Instant,
    /// When the call's first attempt arrived.
    since: Instant,
}

/// The refused calls of one connection that the client might retry.
#[derive(Default)]
pub(super) struct RefusedCalls {
    /// The attempts for which a retry is expected, each with the number of identical calls.
    expected: BTreeMap<Attempt, usize>,
    /// The time by which each attempt's retry should arrive, earliest first.
    due: VecDeque<(Instant, Attempt)>,
    /// The last time that a refused call was not retried here, which suggests that another member served it.
    served_elsewhere: Option<Instant>,
    /// The last time that a call came back after it had counted as served elsewhere.
    held_elsewhere: Option<Instant>,
    returns: Returns,
}

impl RefusedCalls {
    /// Returns the attempt, and how long the client has been trying without finding a member that serves.
    fn arrive(
        &mut self,
        request: u64,
        left: Option<Duration>,
        now: Instant,
    ) -> (Attempt, Duration) {
        while let Some((due, attempt)) = self.due.pop_front_if(|(due, _)| *due < now) {
            if self.take(attempt) && attempt.deadline.is_none_or(|deadline| deadline > due) {
                self.served_elsewhere = Some(due);
            }
        }
        let mut attempt = Attempt {
            request,
            deadline: left.and_then(|left| now.checked_add(left)),
            arrived: now,
            since: now,
        };
        let closest = self.closest(attempt);
        if let Some((difference, earlier)) = closest {
            // A retry's estimated deadline differs from the earlier one only by network jitter. A new call's deadline
            // differs by the whole interval between the two arrivals.
            let interval = now - earlier.arrived;
            let is_retry = difference <= interval / 2;
            if is_retry {
                attempt.since = earlier.since;
            }
            // If the interval is short, jitter can make a retry look like a new call. So stop expecting a retry of the
            // earlier call in that case too. Otherwise it would count as served by another member.
            if is_retry || interval < RETRY_GAP {
                self.take(earlier);
            }
        }
        let since = self.served_elsewhere.unwrap_or(attempt.since);
        let age = attempt
            .deadline
            .and_then(|it| self.returns.count(request, it, now));
        if age.is_some() && closest.is_none_or(|(difference, _)| difference > JITTER_MAX) {
            self.held_elsewhere = Some(now);
        }
        // `age` is the time since this call first arrived, and is set only if the call has come back often. Use it only
        // if another member has recently held a call. Without that evidence, the arrivals could be a loop of new calls
        // that share one deadline.
        let age = age.filter(|_| {
            self.held_elsewhere
                .is_some_and(|at| now - at < EVIDENCE_LIFETIME)
        });
        (attempt, age.unwrap_or(now - since.max(attempt.since)))
    }

    /// The expected call with the same request and the closest deadline, and the difference between the deadlines.
    fn closest(&self, attempt: Attempt) -> Option<(Duration, Attempt)> {
        let (before, after) = (
            self.expected.range(..attempt),
            self.expected.range(attempt..),
        );
        let neighbors = before.rev().take(1).chain(after.take(1));
        let same_request = neighbors.filter(|(other, _)| other.request == attempt.request);
        let differences =
            same_request.filter_map(|(other, _)| match (other.deadline, attempt.deadline) {
                (Some(a), Some(b)) => Some((a.max(b) - a.min(b), *other)),
                (None, None) => Some((Duration::ZERO, *other)),
                _ => None,
            });
        differences.min()
    }

    /// Returns whether the call was still expected.
    fn take(&mut self, attempt: Attempt) -> bool {
        let count = self.expected.remove(&attempt).unwrap_or(0);
        if count > 1 {
            self.expected.insert(attempt, count - 1);
        }
        count > 0
    }

    fn refuse(&mut self, attempt: Attempt, now: Instant) {
        if self.due.len() == REFUSALS_MAX
            && let Some((_, oldest)) = self.due.pop_front()
        {
            self.take(oldest);
        }
        *self.expected.entry(attempt).or_default() += 1;
        self.due.push_back((now + RETRY_GAP, attempt));
    }
}

fn request_hash(path: &str, message: &Bytes) -> u64 {
    xxh3_64_with_seed(message, xxh3_64(path.as_bytes()))
}

impl EtcdService {
    /// Whether this member refused the same request of a Go client just before it `arrived` again.
    pub(super) fn is_retry(&self, path: &str, message: &Bytes, arrived: Instant) -> bool {
        let (request, refused) = (request_hash(path, message), self.inner.refused.lock());
        let newest_first = refused.due.iter().rev();
        let mut recent = newest_first.take_while(|(due, _)| *due >= arrived);
        recent.any(|(_, attempt)| attempt.request == request)
    }

    /// Waits until it is time to refuse a call that this member cannot serve. `left` is the time until the client's
    /// deadline.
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
        let inner = &self.inner;
        let request = request_hash(path, message);
        let (attempt, age) = inner.refused.lock().arrive(request, left, Instant::now());
        if !age.is_zero() {
            let delay = age.min(inner.limits.request_timeout);
            tokio::select! {
                // Stop waiting when this member's availability changes, because a retry might then succeed.
                _ = timeout(delay, inner.node.availability.changes()) => {}
                () = inner.node.streams_end() => {}
            }
        }
        inner.refused.lock().refuse(attempt, Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(7);
    const BACKOFF: Duration = Duration::from_millis(25);
    const HOUR: Duration = Duration::from_secs(3600);

    /// Returns how long the call was held.
    fn refuse(
        calls: &mut RefusedCalls,
        request: u64,
        left: Option<Duration>,
        now: Instant,
    ) -> Duration {
        let (attempt, age) = calls.arrive(request, left, now);
        calls.refuse(attempt, now + age.min(LIMIT));
        age.min(LIMIT)
    }

    /// How long a hundred attempts take if `count` members refuse them in turn.
    fn time_to_give_up(count: usize, deadline: Option<Duration>) -> Duration {
        let mut members: Vec<_> = (0..count).map(|_| RefusedCalls::default()).collect();
        let (start, mut spent) = (Instant::now(), Duration::ZERO);
        for attempt in 0..100 {
            let left = deadline.map(|deadline| deadline - spent);
            spent += Duration::from_millis(attempt as u64 * 7 % 5);
            spent += refuse(&mut members[attempt % count], 1, left, start + spent) + BACKOFF;
        }
        spent
    }

    #[test]
    fn refusal_delays_spread_a_hundred_retries_over_minutes() {
        for (members, minutes) in [(1, 10), (2, 4), (3, 2)] {
            for deadline in [None, Some(HOUR)] {
                let spent = time_to_give_up(members, deadline);
                assert!(
                    spent.as_secs() >= minutes * 60,
                    "{members} members: {spent:?}"
                );
            }
        }
    }

    /// As in the Go client, the calls share one round robin, and back off after every second attempt.
    #[test]
    fn concurrent_calls_outlast_two_minutes_without_a_quorum() {
        for count in [2, 5, 10, 20, 200] {
            let mut members = [(); 3].map(|()| RefusedCalls::default());
            let (start, mut turn) = (Instant::now(), 0);
            // Each event has its time, the call, its attempts so far, and the member that is holding it.
            let first = |call: u32| (start + BACKOFF * call, call, 0, None::<(usize, Attempt)>);
            let mut events: std::collections::BTreeSet<_> = (0..count).map(first).collect();
            while let Some((now, call, attempts, held)) = events.pop_first() {
                if attempts == 100 {
                    assert!(
                        (now - start).as_secs() >= 120,
                        "{count} calls: {:?}",
                        now - start
                    );
                } else if let Some((member, attempt)) = held {
                    members[member].refuse(attempt, now);
                    let pause = BACKOFF * (attempts % 2)
                        + Duration::from_micros(300 + turn as u64 * 7919 % 2000);
                    events.insert((now + pause, call, attempts + 1, None));
                } else {
                    turn += 1;
                    let left = Some(start + HOUR - now);
                    let (attempt, age) = members[turn % 3].arrive(call.into(), left, now);
                    events.insert((
                        now + age.min(LIMIT),
                        call,
                        attempts,
                        Some((turn % 3, attempt)),
                    ));
                }
            }
        }
    }

    #[test]
    fn calls_that_are_not_retries_are_refused_without_delay() {
        let start = Instant::now();
        let at = |number| start + Duration::from_millis(number * 10);
        let [mut deadlines, mut requests, mut polls] = [(); 3].map(|()| RefusedCalls::default());
        for number in 0..1000 {
            let delays = [
                refuse(&mut deadlines, 0, Some(HOUR), at(number)),
                refuse(&mut requests, number, None, at(number)),
                refuse(&mut polls, 0, None, at(number * 30)),
            ];
            assert_eq!(delays, [Duration::ZERO; 3]);
        }
        assert!(requests.expected.len() <= 21, "old calls are forgotten");
    }

    #[test]
    fn a_busy_loop_is_not_delayed_while_other_calls_are_served_elsewhere() {
        for deadline in [None, Some(Instant::now() + HOUR)] {
            let (mut calls, mut now) = (RefusedCalls::default(), Instant::now());
            for number in 1..1000 {
                refuse(&mut calls, number, None, now);
                let delay = refuse(&mut calls, 0, deadline.map(|it| it - now), now);
                assert!(delay <= RETRY_GAP, "held for {delay:?}");
                now += delay + BACKOFF;
            }
        }
    }

    #[test]
    fn a_call_that_reaches_its_deadline_does_not_shorten_the_other_delays() {
        let (mut calls, mut now) = (RefusedCalls::default(), Instant::now());
        let mut delay = Duration::ZERO;
        for number in 1..20 {
            refuse(&mut calls, number, Some(BACKOFF), now);
            delay = refuse(&mut calls, 0, None, now);
            now += delay + BACKOFF;
        }
        assert_eq!(delay, LIMIT);
    }
}
