//! Slows down password guessing without locking anyone out.
//!
//! After a few wrong passwords for one name from one address, each further attempt has to wait, and the waits grow.
//! Other names and other addresses are not affected. A correct password resets the count.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::Instant;

/// Number of wrong passwords that cause no delay, to allow for typos.
const FREE_ATTEMPTS: u32 = 5;
const FIRST_PAUSE: Duration = Duration::from_millis(100);
/// Maximum delay between two attempts.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// Failures are forgotten after this long without an attempt.
const FORGET_AFTER: Duration = Duration::from_secs(600);
/// Maximum number of tracked pairs of name and address. Beyond it, the pair with the fewest failures is evicted.
const ENTRIES_MAX: usize = 4096;

/// A name, and the address that it was tried from.
type Source = (Box<str>, Box<str>);

#[derive(Default)]
pub(super) struct LoginThrottle(Mutex<HashMap<Source, Failures>>);

struct Failures {
    times: u32,
    next_turn: Instant,
}

impl LoginThrottle {
    /// When the next attempt can begin. Each call reserves a time slot, so parallel attempts are no faster.
    ///
    /// Returns `None` if the slot would be after `deadline`. In that case no slot is reserved, because otherwise
    /// retries would postpone the next slot indefinitely.
    pub(super) fn turn(
        &self,
        name: &str,
        address: &str,
        now: Instant,
        deadline: Instant,
    ) -> Option<Instant> {
        let mut sources = self.0.lock();
        let Some(failures) = sources.get_mut(&source(name, address)) else {
            return (now <= deadline).then_some(now);
        };
        let turn = failures.next_turn.max(now);
        if turn > deadline {
            return None;
        }
        failures.next_turn = turn + pause(failures.times);
        Some(turn)
    }

    pub(super) fn record_failure(&self, name: &str, address: &str, now: Instant) {
        let mut sources = self.0.lock();
        let source = source(name, address);
        if sources.len() >= ENTRIES_MAX && !sources.contains_key(&source) {
            sources.retain(|_, failures| {
                now.saturating_duration_since(failures.next_turn) < FORGET_AFTER
            });
            if sources.len() >= ENTRIES_MAX
                && let Some(least) = sources.iter().min_by_key(|(_, failures)| failures.times)
            {
                let least = least.0.clone();
                sources.remove(&least);
            }
        }
        let failures = sources.entry(source).or_insert(Failures {
            times: 0,
            next_turn: now,
        });
        if now.saturating_duration_since(failures.next_turn) > FORGET_AFTER {
            failures.times = 0;
        }
        failures.times = failures.times.saturating_add(1);
        failures.next_turn = failures.next_turn.max(now + pause(failures.times));
    }

    pub(super) fn record_success(&self, name: &str, address: &str) {
        let mut sources = self.0.lock();
        if !sources.is_empty() {
            sources.remove(&source(name, address));
        }
    }
}

fn source(name: &str, address: &str) -> Source {
    (name.into(), address.into())
}

fn pause(times: u32) -> Duration {
    match times.checked_sub(FREE_ATTEMPTS) {
        None | Some(0) => Duration::ZERO,
        Some(over) => PAUSE_MAX.min(FIRST_PAUSE * (1 << (over - 1).min(8))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn turn(throttle: &LoginThrottle, name: &str, address: &str, now: Instant) -> Instant {
        throttle
            .turn(name, address, now, now + FORGET_AFTER)
            .unwrap()
    }

    #[test]
    fn rejected_attempts_do_not_delay_later_ones() {
        let (throttle, now) = (LoginThrottle::default(), Instant::now());
        (0..20).for_each(|_| throttle.record_failure("root", "a", now));
        for _ in 0..100 {
            assert_eq!(throttle.turn("root", "a", now, now + PAUSE_MAX / 2), None);
        }
        assert_eq!(turn(&throttle, "root", "a", now), now + PAUSE_MAX);
    }

    #[test]
    fn wrong_passwords_delay_only_that_name_and_address() {
        let (throttle, now) = (LoginThrottle::default(), Instant::now());
        for _ in 0..FREE_ATTEMPTS {
            assert_eq!(turn(&throttle, "root", "a", now), now);
            throttle.record_failure("root", "a", now);
        }
        assert_eq!(turn(&throttle, "root", "a", now), now);
        throttle.record_failure("root", "a", now);
        let first = turn(&throttle, "root", "a", now);
        assert_eq!(first, now + FIRST_PAUSE);
        assert_eq!(
            turn(&throttle, "root", "a", now),
            first + FIRST_PAUSE,
            "attempts must be spaced out"
        );
        assert_eq!(turn(&throttle, "root", "b", now), now);
        assert_eq!(turn(&throttle, "user", "a", now), now);
        throttle.record_success("root", "a");
        assert_eq!(turn(&throttle, "root", "a", now), now);
    }

    #[test]
    fn full_throttle_table_keeps_the_entry_with_the_most_failures() {
        let (throttle, now) = (LoginThrottle::default(), Instant::now());
        for _ in 0..=FREE_ATTEMPTS {
            throttle.record_failure("root", "a", now);
        }
        for number in 0..2 * ENTRIES_MAX {
            throttle.record_failure(&number.to_string(), "a", now);
        }
        assert_eq!(throttle.0.lock().len(), ENTRIES_MAX);
        assert!(turn(&throttle, "root", "a", now) > now);
    }
}
