//! Hashes and verifies passwords on dedicated threads.
//!
//! A comparison takes a tenth of a second by design. So that a thousand clients can reconnect at once, a verified
//! password is cached until it changes. The cache holds only a hash, keyed with a random secret of this process.

use crate::NodeError;
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::env::{Env, Randomness, Worker};
use quorate_base::sha256::Sha256;
use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::Semaphore;

/// Maximum number of hashing threads. At most half of the cores are used, which leaves some for other work.
const THREADS_MAX: usize = 4;
/// Maximum number of queued passwords. Further ones are rejected with "too many requests".
const WAITING_MAX: usize = 1024;
/// bcrypt ignores any bytes beyond this length.
const PASSWORD_BYTES_MAX: usize = 72;

/// The cache starts over at this size, because deleted users are never removed from it.
const CACHED_USERS_MAX: usize = 16_384;

type Cache = Arc<Mutex<HashMap<Box<str>, Verified>>>;

/// A password that was verified.
struct Verified {
    /// The bcrypt hash that it matched.
    hash: Bytes,
    keyed: [u8; 32],
}

pub(super) struct Passwords {
    cost: u32,
    workers: Vec<Worker>,
    next: AtomicUsize,
    slots: Semaphore,
    randomness: Arc<dyn Randomness>,
    key: [u8; 32],
    cache: Cache,
}

impl Passwords {
    pub(super) fn new(cost: u32, env: &Env) -> io::Result<Self> {
        let threads = (env.threads.cores() / 2).clamp(1, THREADS_MAX);
        let workers = (0..threads).map(|_| env.threads.worker("passwords"));
        Ok(Self {
            cost,
            workers: workers.collect::<io::Result<_>>()?,
            next: AtomicUsize::new(0),
            slots: Semaphore::new(WAITING_MAX),
            randomness: env.randomness.clone(),
            key: draw(env.randomness.as_ref()),
            cache: Cache::default(),
        })
    }

    /// Hashes a new password, in etcd's form.
    pub(super) async fn hash(&self, password: &str) -> Result<Bytes, NodeError> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(NodeError::PasswordTooLong);
        }
        let (password, cost) = (password.to_owned(), self.cost);
        let salt: [u8; 16] = draw(self.randomness.as_ref());
        let hashed = self.run(move || bcrypt::hash_with_salt(password, cost, salt));
        let parts = hashed.await?.map_err(|error| {
            // The cost was validated at startup.
            tracing::error!(%error, "cannot hash password");
            NodeError::Stopped
        })?;
        let text = parts.format_for_version(bcrypt::Version::TwoA);
        Ok(Bytes::from(text))
    }

    /// Verifies a user's password. If there is no `hash` to compare with, this takes just as long, so that timing
    /// doesn't reveal which users exist.
    pub(super) async fn is_right(
        &self,
        name: &str,
        hash: Option<Bytes>,
        password: &str,
    ) -> Result<bool, NodeError> {
        let keyed = self.keyed(password);
        if let Some(hash) = &hash
            && is_cached(&self.cache, name, hash, &keyed)
        {
            return Ok(true);
        }
        let (name, password) = (Box::<str>::from(name), password.to_owned());
        let (cost, cache) = (self.cost, self.cache.clone());
        self.run(move || {
            let Some(hash) = hash else {
                matches_hash(&password, &dummy_hash(cost));
                return false;
            };
            // An earlier job in the queue may have verified the same password.
            if is_cached(&cache, &name, &hash, &keyed) {
                return true;
            }
            let is_right =
                std::str::from_utf8(&hash).is_ok_and(|hash| matches_hash(&password, hash));
            if is_right {
                remember(&cache, name, Verified { hash, keyed });
            }
            is_right
        })
        .await
    }

    fn keyed(&self, password: &str) -> [u8; 32] {
        let mut hash = Sha256::new();
        hash.update(&self.key);
        hash.update(password.as_bytes());
        hash.finalize()
    }

    async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, NodeError> {
        let Ok(_slot) = self.slots.try_acquire() else {
            return Err(NodeError::TooManyRequests);
        };
        let next = self.next.fetch_add(1, Ordering::Relaxed) % self.workers.len();
        let done = self.workers[next].run(job).await;
        done.map_err(|_| NodeError::Stopped)
    }
}

fn remember(cache: &Cache, name: Box<str>, verified: Verified) {
    let mut cache = cache.lock();
    if cache.len() >= CACHED_USERS_MAX {
        cache.clear();
    }
    cache.insert(name, verified);
}

fn is_cached(cache: &Cache, name: &str, hash: &Bytes, keyed: &[u8; 32]) -> bool {
    let cache = cache.lock();
    let right = cache.get(name);
    right.is_some_and(|right| right.hash == *hash && right.keyed == *keyed)
}

/// Whether the password matches. A malformed hash matches nothing.
fn matches_hash(password: &str, hash: &str) -> bool {
    bcrypt::verify(password, hash).unwrap_or(false)
}

/// A well-formed hash that matches no password, and takes as long to check as a real one.
fn dummy_hash(cost: u32) -> String {
    format!("$2a${cost:02}${}", ".".repeat(53))
}

fn draw<const BYTES: usize>(randomness: &dyn Randomness) -> [u8; BYTES] {
    let mut drawn = [0; BYTES];
    for bytes in drawn.chunks_mut(8) {
        let number = randomness.next_u64().to_le_bytes();
        bytes.copy_from_slice(&number[..bytes.len()]);
    }
    drawn
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passwords() -> Passwords {
        Passwords::new(4, &Env::real()).unwrap()
    }

    #[tokio::test]
    async fn password_limit_is_exactly_72_bytes() {
        let passwords = passwords();
        let long = |last: &str| "x".repeat(71) + last;
        let hash = passwords.hash(&long("a")).await.unwrap();
        assert!(hash.starts_with(b"$2a$04$") && hash.len() == 60);
        let is_right = async |password: &str| {
            let compared = passwords.is_right("u", Some(hash.clone()), password);
            compared.await.unwrap()
        };
        assert!(is_right(&long("a")).await);
        assert!(!is_right(&long("b")).await);
        assert!(is_right(&long("a")).await, "remembered");
        let refused = passwords.hash(&long("ab")).await;
        assert_eq!(refused, Err(NodeError::PasswordTooLong));
    }

    #[tokio::test]
    async fn cached_password_is_invalid_once_the_hash_changes() {
        let passwords = passwords();
        let old = passwords.hash("old").await.unwrap();
        let new = passwords.hash("new").await.unwrap();
        assert!(passwords.is_right("u", Some(old), "old").await.unwrap());
        let after = passwords.is_right("u", Some(new.clone()), "old").await;
        assert!(!after.unwrap());
        assert!(!passwords.is_right("v", Some(new), "old").await.unwrap());
        let empty = passwords.is_right("u", Some(Bytes::new()), "").await;
        assert!(!empty.unwrap(), "an empty hash matches nothing");
    }

    #[test]
    fn cache_does_not_keep_every_user_who_ever_logged_in() {
        let (cache, hash, keyed) = (Cache::default(), Bytes::new(), [0; 32]);
        for name in (0..=CACHED_USERS_MAX).map(|it| it.to_string()) {
            let hash = hash.clone();
            remember(&cache, name.as_str().into(), Verified { hash, keyed });
        }
        assert!(cache.lock().len() <= CACHED_USERS_MAX);
        assert!(is_cached(
            &cache,
            &CACHED_USERS_MAX.to_string(),
            &hash,
            &keyed
        ));
    }

    #[test]
    fn dummy_hash_costs_as_much_as_a_real_one() {
        let real = bcrypt::hash_with_salt("right", 8, [7; 16]).unwrap();
        let (real, nothing) = (real.to_string(), dummy_hash(8));
        // The prefix before the salt sets the cost. A malformed hash would be rejected immediately.
        assert_eq!(real[3..7], nothing[3..7]);
        assert_eq!(real.len(), nothing.len());
        assert!(bcrypt::verify("wrong", &nothing).is_ok_and(|is_match| !is_match));
    }
}
