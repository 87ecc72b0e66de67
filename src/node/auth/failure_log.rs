//! Logs failed logins at a bounded rate.
//!
//! Under the log's general rate limit, one client that keeps failing would hide the failures of all other clients. So
//! this module logs one line per interval for each pair of user and address.

use super::login_throttle::Login;
use parking_lot::Mutex;
use quorate_base::fair_queue::flow;
use quorate_base::telemetry::UNLIMITED;
use std::time::Duration;
use tokio::time::Instant;

const INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of lines in one interval.
const LINES_MAX: usize = 10;
/// A longer name is cut off.
const NAME_CHARACTERS_MAX: usize = 100;

#[derive(Default)]
pub(super) struct FailureLog(Mutex<Recent>);

#[derive(Default)]
struct Recent {
    /// The hashed user and address of each line in the last interval, and its time.
    lines: Vec<([u64; 2], Instant)>,
    left_out: u64,
}

impl FailureLog {
    pub(super) fn record(&self, login: Login<'_>, reason: &'static str) {
        let Some(left_out) = self.0.lock().admits(login, Instant::now()) else {
            return;
        };
        tracing::warn!(
            target: UNLIMITED,
            user = shown(login.name),
            "remote-addr" = login.remote,
            reason,
            "left-out-before" = (left_out > 0).then_some(left_out),
            "login failed"
        );
    }
}

impl Recent {
    /// Returns `None` if the failure should be left out, and otherwise the number left out since the last line.
    fn admits(&mut self, login: Login<'_>, now: Instant) -> Option<u64> {
        let [user, address, _] = flow(login.name, login.remote);
        self.lines.retain(|(_, at)| now - *at < INTERVAL);
        if self.lines.len() == LINES_MAX || self.lines.iter().any(|it| it.0 == [user, address]) {
            self.left_out += 1;
            return None;
        }
        self.lines.push(([user, address], now));
        Some(std::mem::take(&mut self.left_out))
    }
}

/// Truncates and escapes a user name for the log. Anyone can send a name, so it must be safe to print even after a
/// program has decoded the line's JSON.
fn shown(name: &str) -> String {
    let name: String = name.chars().take(NAME_CHARACTERS_MAX).collect();
    quorate_base::escape::name(name.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_failure_hides_no_other_and_the_rate_is_bounded() {
        let (mut recent, begun) = (Recent::default(), Instant::now());
        let mut admits = |name: &str, remote: &str, now| {
            let password = "";
            let login = Login {
                name,
                password,
                remote,
            };
            recent.admits(login, now)
        };
        let repeated = (0..100).filter_map(|port| admits("app", &format!("a:{port}"), begun));
        assert_eq!(repeated.count(), 1);
        assert_eq!(admits("app", "b:1", begun), Some(99));
        let guessed = (0..100).filter_map(|name| admits(&name.to_string(), "a:1", begun));
        assert_eq!(guessed.count(), LINES_MAX - 2);
        assert_eq!(admits("app", "a:1", begun + INTERVAL), Some(92));
    }
}
