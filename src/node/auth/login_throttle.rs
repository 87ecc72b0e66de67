//! Slows down a connection that sends wrong passwords, without affecting other connections.
//!
//! A connection checks one password at a time. After a few wrong ones, each rejection is delayed, and the connection
//! can't try a new password meanwhile. Addresses aren't throttled, because many clients can share one.
//!
//! Clients can also share a connection, behind a proxy. So a password that is already known to be wrong gets a delayed
//! rejection, but doesn't block the connection. That is safe because it isn't a new guess, and it keeps a program with
//! an outdated password from delaying other clients.

use super::passwords::{Attempt, Passwords, Share};
use crate::NodeError;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until};

/// Number of wrong passwords that cause no delay, to allow for typos.
const FREE_ATTEMPTS: u32 = 5;
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// Maximum number of logins that wait on one connection. Further ones are rejected with "too many requests".
const SLOTS: u32 = 1024;
/// A login takes one slot, plus one for every `SLOT_BYTES` bytes of its name and password.
const SLOT_BYTES: usize = 1024;
/// Maximum number of idle connections to remember. A connection is idle if it has no login in progress.
const IDLE_MAX: usize = 4096;

/// A client's request to log in.
#[derive(Clone, Copy)]
pub struct Login<'l> {
    pub name: &'l str,
    pub password: &'l str,
    /// The client's address and port, which identify its connection even if another member has relayed the call.
    pub remote: &'l str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Right,
    /// The rejection must be delayed by this much.
    Wrong(Duration),
}

#[derive(Default)]
pub(super) struct LoginThrottle(Mutex<Connections>);

#[derive(Default)]
struct Connections {
    by_remote: HashMap<Box<str>, Arc<Connection>>,
    /// How many were kept when the idle ones were last removed.
    kept: usize,
}

struct Connection {
    slots: Semaphore,
    /// When the next password can be checked. It is locked during a check.
    next_turn: tokio::sync::Mutex<Option<Instant>>,
    /// The attempts since the last right password.
    failures: AtomicU32,
}

impl LoginThrottle {
    /// Checks a login's password when its connection has its turn.
    pub(super) async fn verify(
        &self,
        login: Login<'_>,
        attempt: Attempt,
        passwords: &Passwords,
    ) -> Result<Verdict, NodeError> {
        let connection = self.connection(login.remote);
        let count_failure = || connection.failures.fetch_add(1, Relaxed).saturating_add(1);
        if passwords.recall(&attempt) == Some(false) {
            return Ok(Verdict::Wrong(pause(count_failure())));
        }
        let slots = connection.slots.try_acquire_many(slots(login));
        let _slots = slots.map_err(|_| NodeError::TooManyRequests)?;
        let mut next_turn = connection.next_turn.lock().await;
        if let Some(turn) = *next_turn {
            sleep_until(turn).await;
        }
        // Count the attempt as a failure before checking it. Otherwise a client could avoid the delays by canceling
        // each guess that isn't accepted at once.
        let failures = count_failure();
        let is_right = match passwords.recall(&attempt) {
            Some(is_right) => is_right,
            None => {
                *next_turn = Some(Instant::now() + pause(failures));
                let share = Share::login(login.name, login.remote, failures > 1);
                passwords.compare(attempt, share).await?
            }
        };
        if !is_right {
            return Ok(Verdict::Wrong(pause(failures)));
        }
        *next_turn = None;
        connection.failures.store(0, Relaxed);
        Ok(Verdict::Right)
    }

    fn connection(&self, remote: &str) -> Arc<Connection> {
        let mut all = self.0.lock();
        if all.by_remote.len() >= all.kept + IDLE_MAX {
            // Forgetting idle connections resets their failure counts, but an attacker could do the same by
            // reconnecting.
            all.by_remote.retain(|_, it| Arc::strong_count(it) > 1);
            all.kept = all.by_remote.len();
        }
        let connection = all.by_remote.entry(remote.into()).or_insert_with(|| {
            Arc::new(Connection {
                slots: Semaphore::new(SLOTS as usize),
                next_turn: tokio::sync::Mutex::default(),
                failures: AtomicU32::new(0),
            })
        });
        connection.clone()
    }
}

fn slots(login: Login<'_>) -> u32 {
    let slots = 1 + (login.name.len() + login.password.len()) / SLOT_BYTES;
    u32::try_from(slots).map_or(SLOTS, |slots| slots.min(SLOTS))
}

fn pause(failures: u32) -> Duration {
    match failures.checked_sub(FREE_ATTEMPTS) {
        None | Some(0) => Duration::ZERO,
        Some(over) => PAUSE_MAX.min(FIRST_PAUSE * (1 << (over - 1).min(8))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::passwords::tests::with_worker;
    use bytes::Bytes;
    use futures_util::future::join_all;
    use futures_util::poll;
    use quorate_base::env::Worker;
    use tokio::time::{sleep, timeout};

    /// How long a comparison takes.
    const HASHING: Duration = Duration::from_millis(100);

    struct Scene {
        throttle: LoginThrottle,
        passwords: Passwords,
        hash: Bytes,
    }

    impl Scene {
        /// Every user's password is `right`, and it hasn't been verified yet.
        fn new() -> Self {
            let hash = bcrypt::hash_with_salt("right", 4, [7; 16]).unwrap();
            Self {
                throttle: LoginThrottle::default(),
                passwords: with_worker(Worker::paused(Arc::new(|| Box::pin(sleep(HASHING))))),
                hash: hash.to_string().into(),
            }
        }

        async fn verify(&self, remote: &str, password: &str) -> Result<Verdict, NodeError> {
            let (name, hash) = ("root", Some(self.hash.clone()));
            let attempt = self.passwords.attempt(name, hash, password);
            let login = Login {
                name,
                password,
                remote,
            };
            self.throttle.verify(login, attempt, &self.passwords).await
        }

        /// How long the right password takes while the `wrong` ones are waiting, each with its connection.
        async fn time_behind(&self, wrong: &[(String, String)], remote: &str) -> Duration {
            let wrong = wrong.iter().map(|it| self.verify(&it.0, &it.1));
            let mut wrong =
                Vec::from_iter(wrong.map(|it| Box::pin(tokio::task::unconstrained(it))));
            let mut waiting = Vec::new();
            for mut login in wrong.drain(..) {
                if poll!(&mut login).is_pending() {
                    waiting.push(login);
                }
            }
            let begun = Instant::now();
            let right = async {
                assert_eq!(self.verify(remote, "right").await, Ok(Verdict::Right));
                begun.elapsed()
            };
            tokio::join!(join_all(waiting), right).1
        }
    }

    fn logins(count: usize, login: impl Fn(usize) -> (String, String)) -> Vec<(String, String)> {
        (0..count).map(login).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn guesses_delay_only_their_own_connection() {
        let guesses = logins(20, |it| ("a:1".to_owned(), it.to_string()));
        assert!(Scene::new().time_behind(&guesses, "a:2").await <= HASHING * 3);
        assert!(Scene::new().time_behind(&guesses, "a:1").await > PAUSE_MAX * 10);
    }

    #[tokio::test(start_paused = true)]
    async fn outdated_password_delays_no_login_even_on_the_same_connection() {
        for step in [0, 1] {
            let outdated = logins(500, |it| (format!("a:{}", it * step), "old".to_owned()));
            let scene = Scene::new();
            assert!(scene.time_behind(&outdated, "a:0").await <= HASHING * 3);
        }
        let scene = Scene::new();
        for failures in 1..20 {
            let verdict = scene.verify("a:1", "old").await;
            assert_eq!(verdict, Ok(Verdict::Wrong(pause(failures))));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn many_guessing_connections_get_one_share_of_the_hashing() {
        let guesses = |round| logins(30, |it| (format!("a:{it}"), format!("{round} {it}")));
        assert!(Scene::new().time_behind(&guesses(0), "b:1").await <= HASHING * 6);
        // Guessers that share the client's address are recognized by their earlier failures.
        let scene = Scene::new();
        for (remote, password) in guesses(0) {
            scene.verify(&remote, &password).await.unwrap();
        }
        assert!(scene.time_behind(&guesses(1), "a:99").await <= HASHING * 6);
        // A password that was verified before doesn't wait for a hashing thread.
        let strangers = logins(30, |it| (format!("c:{it}"), format!("2 {it}")));
        assert_eq!(scene.time_behind(&strangers, "c:99").await, Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn canceled_guesses_count_as_failures() {
        let (scene, begun) = (Scene::new(), Instant::now());
        scene.verify("a:2", "right").await.unwrap();
        for guess in 0..=FREE_ATTEMPTS {
            let guess = guess.to_string();
            let verdict = timeout(Duration::ZERO, scene.verify("a:1", &guess));
            verdict.await.unwrap_err();
        }
        scene.verify("a:1", "right").await.unwrap();
        assert!(begun.elapsed() >= HASHING + FIRST_PAUSE);
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_logins_and_idle_connections_are_bounded() {
        let (scene, long) = (Scene::new(), "x".repeat(1 << 20));
        let mut waiting = Box::pin(scene.verify("a:1", &long));
        assert!(poll!(&mut waiting).is_pending());
        for number in 0..3 * IDLE_MAX {
            scene.throttle.connection(&number.to_string());
        }
        assert!(scene.throttle.0.lock().by_remote.len() <= IDLE_MAX + 1);
        let further = scene.verify("a:1", "guess").await;
        assert_eq!(further, Err(NodeError::TooManyRequests));
    }
}
