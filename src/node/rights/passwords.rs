//! Passwords and their hashes, on threads of their own.
//!
//! A comparison takes a tenth of a second by design. A password that was right once is remembered, as a hash with a key
//! that this process drew, until the user gets another: so a thousand clients that come back at once are let in quickly.

use crate::env::{Env, Randomness, Worker};
use crate::node::NodeError;
use crate::sha256::Sha256;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::Semaphore;

/// Threads that hash: half of the processors, and some are left for everybody else.
const THREADS_MAX: usize = 4;
/// Passwords that may wait; one more is refused with "too many requests".
const WAITING_MAX: usize = 1024;
/// What bcrypt reads of a password.
const PASSWORD_BYTES_MAX: usize = 72;

type Remembered = Arc<Mutex<HashMap<Box<str>, Right>>>;

/// A password that was right.
struct Right {
    /// Compared with this hash.
    hash: Bytes,
    keyed: [u8; 32],
}

pub(super) struct Passwords {
    cost: u32,
    workers: Vec<Worker>,
    next: AtomicUsize,
    room: Semaphore,
    randomness: Arc<dyn Randomness>,
    key: [u8; 32],
    remembered: Remembered,
}

impl Passwords {
    pub(super) fn new(cost: u32, env: &Env) -> io::Result<Self> {
        let threads = (env.threads.cores() / 2).clamp(1, THREADS_MAX);
        let workers = (0..threads).map(|_| env.threads.worker("passwords"));
        Ok(Self {
            cost,
            workers: workers.collect::<io::Result<_>>()?,
            next: AtomicUsize::new(0),
            room: Semaphore::new(WAITING_MAX),
            randomness: env.randomness.clone(),
            key: draw(env.randomness.as_ref()),
            remembered: Remembered::default(),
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
            // The cost is checked at the start.
            tracing::error!(%error, "cannot hash password");
            NodeError::Stopped
        })?;
        let text = parts.format_for_version(bcrypt::Version::TwoA);
        Ok(Bytes::from(text))
    }

    /// Whether it is the password of that user. `hash` is none where there is nothing to compare with: it takes as
    /// long, so that nobody learns which names there are.
    pub(super) async fn is_right(
        &self,
        name: &str,
        hash: Option<Bytes>,
        password: &str,
    ) -> Result<bool, NodeError> {
        let keyed = self.keyed(password);
        if let Some(hash) = &hash
            && is_remembered(&self.remembered, name, hash, &keyed)
        {
            return Ok(true);
        }
        let (name, password) = (Box::<str>::from(name), password.to_owned());
        let (cost, remembered) = (self.cost, self.remembered.clone());
        self.run(move || {
            let Some(hash) = hash else {
                fits(&password, &of_nothing(cost));
                return false;
            };
            // Somebody who came a moment earlier may have shown the same.
            if is_remembered(&remembered, &name, &hash, &keyed) {
                return true;
            }
            let is_right = std::str::from_utf8(&hash).is_ok_and(|hash| fits(&password, hash));
            if is_right {
                remembered.lock().insert(name, Right { hash, keyed });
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
        let Ok(_place) = self.room.try_acquire() else {
            return Err(NodeError::TooManyRequests);
        };
        let next = self.next.fetch_add(1, Ordering::Relaxed) % self.workers.len();
        let done = self.workers[next].run(job).await;
        done.map_err(|_| NodeError::Stopped)
    }
}

fn is_remembered(remembered: &Remembered, name: &str, hash: &Bytes, keyed: &[u8; 32]) -> bool {
    let remembered = remembered.lock();
    let right = remembered.get(name);
    right.is_some_and(|right| right.hash == *hash && right.keyed == *keyed)
}

/// A hash that is none: no password fits, and each takes as long as with a real one.
fn fits(password: &str, hash: &str) -> bool {
    bcrypt::verify(password, hash).unwrap_or(false)
}

/// The hash of no password, well formed.
fn of_nothing(cost: u32) -> String {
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
    async fn seventy_two_bytes_count_and_more_are_refused() {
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
    async fn a_remembered_password_ends_with_its_hash() {
        let passwords = passwords();
        let old = passwords.hash("old").await.unwrap();
        let new = passwords.hash("new").await.unwrap();
        assert!(passwords.is_right("u", Some(old), "old").await.unwrap());
        let after = passwords.is_right("u", Some(new.clone()), "old").await;
        assert!(!after.unwrap());
        assert!(!passwords.is_right("v", Some(new), "old").await.unwrap());
        let empty = passwords.is_right("u", Some(Bytes::new()), "").await;
        assert!(!empty.unwrap(), "an empty hash fits nothing");
    }

    #[test]
    fn comparing_with_nothing_takes_as_long() {
        let real = bcrypt::hash_with_salt("right", 8, [7; 16]).unwrap();
        let (real, nothing) = (real.to_string(), of_nothing(8));
        // The work is told by what stands before the salt; a hash of another form is refused at once.
        assert_eq!(real[3..7], nothing[3..7]);
        assert_eq!(real.len(), nothing.len());
        assert!(bcrypt::verify("wrong", &nothing).is_ok_and(|fits| !fits));
    }
}
