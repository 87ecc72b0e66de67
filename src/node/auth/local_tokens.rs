//! In-memory tokens for a sole member that can't apply entries. Such a member can't store tokens in its state. Its
//! users can't change either, so these tokens never need to be revoked.

use super::tokens;
use parking_lot::Mutex;
use quorate_base::env::Randomness;
use quorate_store::mvcc::TokenId;
use quorate_store::state_machine::Caller;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// Holds at most one token for each user.
pub(super) struct LocalTokens {
    ttl: Duration,
    issued: Mutex<BTreeMap<TokenId, Issued>>,
}

struct Issued {
    token: String,
    caller: Caller,
    used: Instant,
}

impl LocalTokens {
    pub(super) fn new(ttl: Duration) -> Self {
        Self {
            ttl,
            issued: Mutex::default(),
        }
    }

    pub(super) fn issue(
        &self,
        caller: Caller,
        randomness: &dyn Randomness,
        now: Instant,
    ) -> String {
        let mut issued = self.issued.lock();
        issued.retain(|_, it| now - it.used < self.ttl);
        let earlier = issued.values().find(|it| it.caller == caller);
        let token = earlier.map_or_else(|| tokens::draw(randomness, 0), |it| it.token.clone());
        let new = Issued {
            token: token.clone(),
            caller,
            used: now,
        };
        issued.extend(tokens::id(&token).map(|id| (id, new)));
        token
    }

    /// Whether the token is still valid. Doesn't restart its TTL.
    pub(super) fn holds(&self, id: &TokenId, now: Instant) -> bool {
        let issued = self.issued.lock();
        issued.get(id).is_some_and(|it| now - it.used < self.ttl)
    }

    /// Returns the caller that the token was issued to, unless the token has expired. Restarts the token's TTL.
    pub(super) fn caller(&self, id: &TokenId, now: Instant) -> Option<Caller> {
        let mut issued = self.issued.lock();
        let found = issued.get_mut(id).filter(|it| now - it.used < self.ttl)?;
        found.used = now;
        Some(found.caller.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_base::env::clock::SystemRandomness;

    #[test]
    fn token_belongs_to_one_user_and_expires_when_unused() {
        let (local, start) = (LocalTokens::new(Duration::from_secs(10)), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        let issue =
            |name, seconds| local.issue(Caller::named(name, None), &SystemRandomness, at(seconds));
        let token = issue("a", 0);
        assert!(issue("a", 1) == token && issue("b", 1) != token);
        let id = tokens::id(&token).unwrap();
        assert_eq!(
            [10, 19, 29].map(|it| local.caller(&id, at(it)).is_some()),
            [true, true, false]
        );
        assert_eq!([28, 29].map(|it| local.holds(&id, at(it))), [true, false]);
        assert_ne!(issue("a", 29), token);
    }
}
