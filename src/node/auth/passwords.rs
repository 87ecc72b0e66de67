//! Hashes and verifies passwords on dedicated threads.
//!
//! A comparison takes a tenth of a second by design. So that a thousand clients can reconnect at once, with the right
//! password or an outdated one, its result is cached. The cache holds only hashes, keyed with a random secret of this
//! process. The threads are divided fairly between clients, according to their [`Share`].

use crate::NodeError;
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::env::{Env, Randomness, Worker};
use quorate_base::fair_lock::FairLock;
use quorate_base::fair_queue::{QUANTUM, flow};
use quorate_base::sha256::Sha256;
use std::collections::HashSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Maximum number of hashing threads. At most half of the cores are used, which leaves some for other work.
const THREADS_MAX: usize = 4;
/// Maximum number of queued new passwords. Further ones are rejected with "too many requests".
const NEW_PASSWORDS_MAX: usize = 1024;
/// bcrypt ignores any bytes beyond this length.
const PASSWORD_BYTES_MAX: usize = 72;
/// The cache of right passwords, or of wrong ones, starts over at this size.
const CACHED_MAX: usize = 16_384;

/// Identifies a password together with what it is compared with.
type Digest = [u8; 32];

/// A submitted password, and the user's hash to compare it with.
pub(super) struct Attempt {
    password: Vec<u8>,
    hash: Option<Bytes>,
    digest: Digest,
}

/// The key by which the hashing threads are shared fairly. Three groups take turns: new passwords, logins from
/// connections whose last attempt failed, and all other logins. Within a group, addresses take turns, and then the user
/// names of each address.
#[derive(Clone, Copy)]
pub(super) struct Share([u64; 3]);

impl Share {
    pub(super) const ADMINISTRATOR: Self = Self([2, 0, 0]);

    pub(super) fn login(name: &str, remote: &str, has_failed: bool) -> Self {
        // The address comes first, because a guesser can make up any number of names.
        let [user, address, _] = flow(name, remote);
        Self([has_failed.into(), address, user])
    }
}

/// Wrong passwords have their own set, so that guesses can't evict a right one.
#[derive(Default)]
struct Cache {
    right: HashSet<Digest>,
    wrong: HashSet<Digest>,
}

pub(super) struct Passwords {
    cost: u32,
    workers: Vec<Worker>,
    next: AtomicUsize,
    /// The queue for the threads. The holder of this lock gets the next idle thread.
    line: FairLock,
    idle_threads: Arc<Semaphore>,
    new_passwords: Semaphore,
    randomness: Arc<dyn Randomness>,
    key: [u8; 32],
    cache: Arc<Mutex<Cache>>,
}

impl Passwords {
    pub(super) fn new(cost: u32, env: &Env) -> io::Result<Self> {
        let threads = (env.threads.cores() / 2).clamp(1, THREADS_MAX);
        let workers = (0..threads).map(|_| env.threads.worker("passwords"));
        Ok(Self {
            cost,
            workers: workers.collect::<io::Result<_>>()?,
            next: AtomicUsize::new(0),
            line: FairLock::default(),
            idle_threads: Arc::new(Semaphore::new(threads)),
            new_passwords: Semaphore::new(NEW_PASSWORDS_MAX),
            randomness: env.randomness.clone(),
            key: draw(env.randomness.as_ref()),
            cache: Arc::default(),
        })
    }

    /// Hashes a new password, in etcd's form.
    pub(super) async fn hash(&self, password: &str) -> Result<Bytes, NodeError> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(NodeError::PasswordTooLong);
        }
        let slot = self.new_passwords.try_acquire();
        let _slot = slot.map_err(|_| NodeError::TooManyRequests)?;
        let (copy, cost) = (password.to_owned(), self.cost);
        let salt: [u8; 16] = draw(self.randomness.as_ref());
        let thread = self.idle_thread(Share::ADMINISTRATOR).await?;
        let hashed = self.run(thread, move || bcrypt::hash_with_salt(copy, cost, salt));
        let parts = hashed.await?.map_err(|error| {
            // The cost was validated at startup.
            tracing::error!(%error, "cannot hash password");
            NodeError::Stopped
        })?;
        let hash = Bytes::from(parts.format_for_version(bcrypt::Version::TwoA));
        let right = self.attempt("", Some(hash.clone()), password);
        self.cache.lock().remember(right.digest, true);
        Ok(hash)
    }

    /// Prepares a comparison. Without a `hash`, it fails but takes just as long, so timing doesn't reveal which users
    /// exist.
    pub(super) fn attempt(&self, name: &str, hash: Option<Bytes>, password: &str) -> Attempt {
        let password = &password.as_bytes()[..password.len().min(PASSWORD_BYTES_MAX)];
        let subject = hash.as_deref().unwrap_or(name.as_bytes());
        let mut digest = Sha256::new();
        digest.update(&self.key);
        digest.update(&[u8::from(hash.is_some())]);
        digest.update(&subject.len().to_le_bytes());
        digest.update(subject);
        digest.update(password);
        Attempt {
            password: password.to_vec(),
            digest: digest.finalize(),
            hash,
        }
    }

    /// Whether the password is right, if it has been compared before.
    pub(super) fn recall(&self, attempt: &Attempt) -> Option<bool> {
        self.cache.lock().recall(&attempt.digest)
    }

    /// Whether the password is right. The caller must bound the number of comparisons that wait.
    pub(super) async fn compare(&self, attempt: Attempt, share: Share) -> Result<bool, NodeError> {
        let thread = self.idle_thread(share).await?;
        // Another client may have sent the same password meanwhile.
        if let Some(is_right) = self.recall(&attempt) {
            return Ok(is_right);
        }
        let (cost, cache) = (self.cost, self.cache.clone());
        let compare = move || {
            let is_right = match &attempt.hash {
                Some(hash) => {
                    str::from_utf8(hash).is_ok_and(|hash| matches_hash(&attempt.password, hash))
                }
                None => {
                    matches_hash(&attempt.password, &dummy_hash(cost));
                    false
                }
            };
            cache.lock().remember(attempt.digest, is_right);
            is_right
        };
        self.run(thread, compare).await
    }

    async fn idle_thread(&self, share: Share) -> Result<OwnedSemaphorePermit, NodeError> {
        let _first = self.line.lock(share.0, QUANTUM).await;
        let thread = self.idle_threads.clone().acquire_owned().await;
        thread.map_err(|_| NodeError::Stopped)
    }

    async fn run<T: Send + 'static>(
        &self,
        thread: OwnedSemaphorePermit,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, NodeError> {
        let next = self.next.fetch_add(1, Ordering::Relaxed) % self.workers.len();
        let done = self.workers[next].run(move || {
            // The job holds the permit, because the thread stays busy even if the client gives up.
            let _thread = thread;
            job()
        });
        done.await.map_err(|_| NodeError::Stopped)
    }
}

impl Cache {
    fn recall(&self, digest: &Digest) -> Option<bool> {
        let is_right = self.right.contains(digest);
        (is_right || self.wrong.contains(digest)).then_some(is_right)
    }

    fn remember(&mut self, digest: Digest, is_right: bool) {
        let set = match is_right {
            true => &mut self.right,
            false => &mut self.wrong,
        };
        if set.len() >= CACHED_MAX {
            set.clear();
        }
        set.insert(digest);
    }
}

/// Whether the password matches. A malformed hash matches nothing.
fn matches_hash(password: &[u8], hash: &str) -> bool {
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
pub(super) mod tests {
    use super::*;

    pub(in crate::auth) fn with_worker(worker: Worker) -> Passwords {
        Passwords {
            workers: vec![worker],
            idle_threads: Arc::new(Semaphore::new(1)),
            ..Passwords::new(4, &Env::real()).unwrap()
        }
    }

    fn passwords() -> Passwords {
        with_worker(Worker::inline())
    }

    async fn is_right(passwords: &Passwords, hash: Option<&Bytes>, password: &str) -> bool {
        let attempt = passwords.attempt("u", hash.cloned(), password);
        let compared = passwords.compare(attempt, Share::ADMINISTRATOR);
        compared.await.unwrap()
    }

    #[tokio::test]
    async fn password_limit_is_exactly_72_bytes() {
        let long = |last: &str| "x".repeat(71) + last;
        let hash = passwords().hash(&long("a")).await.unwrap();
        assert!(hash.starts_with(b"$2a$04$") && hash.len() == 60);
        let passwords = passwords();
        for _ in ["compared", "remembered"] {
            assert!(is_right(&passwords, Some(&hash), &long("a")).await);
            assert!(!is_right(&passwords, Some(&hash), &long("b")).await);
        }
        let refused = passwords.hash(&long("ab")).await;
        assert_eq!(refused, Err(NodeError::PasswordTooLong));
    }

    #[tokio::test]
    async fn cached_result_is_invalid_once_the_hash_changes() {
        let old = passwords().hash("old").await.unwrap();
        let new = passwords().hash("new").await.unwrap();
        let passwords = passwords();
        assert!(!is_right(&passwords, None, "old").await);
        assert!(is_right(&passwords, Some(&old), "old").await);
        assert!(!is_right(&passwords, Some(&old), "new").await);
        assert!(!is_right(&passwords, Some(&new), "old").await);
        assert!(is_right(&passwords, Some(&new), "new").await);
        assert!(!is_right(&passwords, None, "new").await);
        let empty = is_right(&passwords, Some(&Bytes::new()), "").await;
        assert!(!empty, "an empty hash matches nothing");
    }

    #[test]
    fn cache_is_bounded_and_guesses_evict_no_right_password() {
        let mut cache = Cache::default();
        let digest = |number: usize| Sha256::digest(&number.to_le_bytes());
        for is_right in [true, false] {
            let first = usize::from(is_right) << 20;
            (0..=CACHED_MAX).for_each(|it| cache.remember(digest(first + it), is_right));
        }
        assert!(cache.right.len().max(cache.wrong.len()) <= CACHED_MAX);
        assert_eq!(cache.recall(&digest((1 << 20) + CACHED_MAX)), Some(true));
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
