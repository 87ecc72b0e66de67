//! The format of simple tokens, and this member's caches of them.

use crate::error::{NodeError, TOKENS_MAX};
use parking_lot::Mutex;
use quorate_base::env::Randomness;
use quorate_base::sha256::Sha256;
use quorate_store::mvcc::{TokenId, TokenRounds};
use quorate_store::state_machine::Caller;
use std::collections::HashMap;
use tokio::sync::Notify;

const LETTERS: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
const LETTERS_BEFORE_DOT: usize = 16;
/// Maximum number of cached tokens. When the cache is full, the tokens in it are reported as used without waiting for
/// the next expiry round, and the cache is cleared.
const IN_USE_MAX: usize = 100_000;
/// A token that was used within this many expiry rounds cannot have expired yet, so its cache entry can be trusted.
const ROUNDS_TRUSTED: u64 = 2;

/// Fails if the cluster has reached its limit of tokens.
pub(super) fn check_limit(rounds: TokenRounds) -> Result<(), NodeError> {
    match rounds.tokens < TOKENS_MAX {
        true => Ok(()),
        false => Err(NodeError::TooManyTokens),
    }
}

/// Generates a token in etcd's format: 16 random letters, which are the secret, and a number that has no meaning.
pub(super) fn draw(randomness: &dyn Randomness, number: u64) -> String {
    let mut token = String::with_capacity(LETTERS_BEFORE_DOT + 12);
    for _ in 0..LETTERS_BEFORE_DOT {
        // The modulo bias is negligible: each letter's probability equals 1/52 to 18 decimal places.
        let letter = randomness.next_u64() % LETTERS.len() as u64;
        token.push(char::from(LETTERS[usize::try_from(letter).unwrap_or(0)]));
    }
    token + "." + &number.to_string()
}

/// Generates a token that no other login gets, so that its client can log out without affecting others.
///
/// A leading zero in the number marks the token as private.
pub(super) fn draw_private(randomness: &dyn Randomness, number: u64) -> String {
    draw(randomness, number).replace('.', ".0")
}

/// Whether a token comes from [`draw_private`]. A client can't add or remove the leading zero, because that would
/// change the token's id.
pub(super) fn is_private(token: &str) -> bool {
    let number = token.as_bytes().get(LETTERS_BEFORE_DOT + 1..);
    matches!(number, Some([b'0', _, ..]))
}

/// The token's id in the state, or `None` if the token is malformed.
pub(super) fn id(token: &str) -> Option<TokenId> {
    let (letters, number) = token.split_once('.')?;
    let is_one = letters.len() == LETTERS_BEFORE_DOT
        && letters.bytes().all(|byte| byte.is_ascii_alphabetic())
        && number.parse::<u64>().is_ok();
    if !is_one {
        return None;
    }
    let hash: [u8; 32] = Sha256::digest(token.as_bytes());
    hash[..16].try_into().ok()
}

/// The tokens that were recently used on this member.
#[derive(Default)]
pub(super) struct InUse {
    tokens: Mutex<HashMap<TokenId, Used>>,
    full: Notify,
}

struct Used {
    caller: Caller,
    /// The round of its last use.
    round: u64,
    /// The latest round of use that was reported to the cluster.
    reported: u64,
}

impl InUse {
    /// The user of a recently used token. The lookup counts as a use.
    pub(super) fn caller(&self, id: &TokenId, round: u64) -> Option<Caller> {
        let mut tokens = self.tokens.lock();
        let used = tokens.get_mut(id)?;
        if used.round + ROUNDS_TRUSTED < round {
            return None;
        }
        used.round = used.round.max(round);
        Some(used.caller.clone())
    }

    /// Caches a token that was found in the state. `reported` is the round of its last use according to the state.
    pub(super) fn note(&self, id: TokenId, caller: Caller, round: u64, reported: u64) {
        let mut tokens = self.tokens.lock();
        if tokens.len() >= IN_USE_MAX {
            self.full.notify_one();
            return;
        }
        tokens.insert(
            id,
            Used {
                caller,
                round,
                reported,
            },
        );
    }

    pub(super) fn forget(&self, id: &TokenId) {
        self.tokens.lock().remove(id);
    }

    /// Waits until the cache is full.
    pub(super) async fn full(&self) {
        self.full.notified().await;
    }

    /// Returns the uses that have not been reported yet, and evicts the tokens that are no longer used.
    pub(super) fn unreported(&self, round: u64) -> Vec<(TokenId, u64)> {
        let mut tokens = self.tokens.lock();
        let unreported = tokens.iter().filter(|(_, used)| used.reported < used.round);
        let unreported = unreported.map(|(id, used)| (*id, used.round)).collect();
        if tokens.len() >= IN_USE_MAX {
            tokens.clear();
        }
        tokens.retain(|_, used| used.round + ROUNDS_TRUSTED >= round);
        unreported
    }

    pub(super) fn mark_reported(&self, reported: &[(TokenId, u64)]) {
        let mut tokens = self.tokens.lock();
        for (id, round) in reported {
            if let Some(used) = tokens.get_mut(id) {
                used.reported = used.reported.max(*round);
            }
        }
    }
}

/// The last token issued to each user in the current round. Repeated logins get the same token, because each new one
/// costs a row in the state and a log entry.
#[derive(Default)]
pub(super) struct LastIssued(Mutex<(u64, HashMap<Box<str>, String>)>);

impl LastIssued {
    pub(super) fn last(&self, user: &str, round: u64) -> Option<String> {
        let last_issued = self.0.lock();
        let (of, tokens) = &*last_issued;
        tokens.get(user).filter(|_| *of == round).cloned()
    }

    pub(super) fn note(&self, user: &str, round: u64, token: String) {
        let mut last_issued = self.0.lock();
        if last_issued.0 != round {
            *last_issued = (round, HashMap::new());
        }
        last_issued.1.insert(user.into(), token);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::env::clock::SystemRandomness;

    #[test]
    fn only_tokens_in_etcds_format_have_an_id() {
        let token = draw(&SystemRandomness, 42);
        assert!(token.ends_with(".42") && id(&token).is_some());
        assert_ne!(draw(&SystemRandomness, 42), token);
        let letters = "a".repeat(16);
        for wrong in [
            "".to_owned(),
            "abc.99999999".to_owned(),
            letters.clone(),
            format!("{letters}."),
            format!("{letters}.x"),
            format!("{letters}.-1"),
            format!("{letters}a.1"),
            format!("{}1.1", "a".repeat(15)),
        ] {
            assert_eq!(id(&wrong), None, "{wrong:?}");
        }
    }

    #[test]
    fn private_tokens_are_valid_and_never_look_like_shared_ones() {
        for number in [0, 7, u64::MAX] {
            let private = draw_private(&SystemRandomness, number);
            assert!(is_private(&private) && id(&private).is_some());
            assert!(!is_private(&draw(&SystemRandomness, number)));
        }
    }

    #[test]
    fn repeated_logins_get_the_same_token_within_a_round() {
        let last_issued = LastIssued::default();
        last_issued.note("u", 1, "a".to_owned());
        last_issued.note("v", 1, "b".to_owned());
        assert_eq!(last_issued.last("u", 1).as_deref(), Some("a"));
        assert_eq!(last_issued.last("u", 2), None);
        last_issued.note("u", 2, "c".to_owned());
        assert_eq!(last_issued.last("u", 2).as_deref(), Some("c"));
        assert_eq!(
            last_issued.last("v", 2),
            None,
            "the token is from the previous round"
        );
    }

    #[test]
    fn no_token_is_issued_at_the_limit() {
        let with = |tokens| TokenRounds { round: 1, tokens };
        assert_eq!(check_limit(with(TOKENS_MAX - 1)), Ok(()));
        let refused = Err(NodeError::TooManyTokens);
        assert_eq!(check_limit(with(TOKENS_MAX)), refused);
    }

    #[test]
    fn token_use_is_reported_once_per_expiry_round() {
        let in_use = InUse::default();
        let caller = Caller::named("u", Some(1));
        in_use.note([1; 16], caller.clone(), 5, 5);
        assert_eq!(in_use.unreported(5), []);
        assert_eq!(in_use.caller(&[1; 16], 6), Some(caller));
        let unreported = in_use.unreported(6);
        assert_eq!(unreported, [([1; 16], 6)]);
        in_use.mark_reported(&unreported);
        assert_eq!(in_use.unreported(6), []);
        assert_eq!(
            in_use.caller(&[1; 16], 9),
            None,
            "the token may have expired"
        );
    }
}
