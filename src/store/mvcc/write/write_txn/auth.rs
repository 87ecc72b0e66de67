//! Users, roles and tokens.

use super::WriteTxn;
use crate::auth::{AuthStore, Change, Refusal};
use crate::mvcc::auth::{rows, tokens};
use crate::mvcc::leases::rows as lease_rows;
use crate::mvcc::{Error, RequestError, Token, TokenId, old_rules};
use crate::storage::keys;
use quorate_base::types::LeaseId;
use std::collections::BTreeSet;
use std::sync::Arc;

impl WriteTxn<'_> {
    /// The auth state at this log position.
    pub fn auth(&self) -> &Arc<AuthStore> {
        &self.changes.auth
    }

    /// Sets the user who sent the following commands. Each change to a key records that user.
    pub fn set_author(&mut self, author: u32) {
        self.author = author;
    }

    /// Applies a change to users or roles, and writes the affected rows.
    pub fn change_auth(&mut self, change: &Change) -> Result<(), Refusal> {
        let mut auth = AuthStore::clone(&self.changes.auth);
        let touched = auth.change(change)?;
        if auth.state() != self.changes.auth.state() {
            let row = rows::state_row(auth.state());
            self.set_row(keys::AUTH.to_vec(), Some(row));
        }
        for name in &touched.users {
            let key = keys::of(keys::USER_PREFIX, name.as_bytes());
            self.set_row(key, auth.user(name).map(rows::user_row));
            if let Some(number) = touched.new_user {
                let key = keys::of(keys::AUTHOR_PREFIX, &number.to_be_bytes());
                self.set_row(key, Some(name.as_bytes().to_vec()));
            }
        }
        for name in &touched.roles {
            let key = keys::of(keys::ROLE_PREFIX, name.as_bytes());
            self.set_row(key, auth.role(name).map(rows::role_row));
        }
        self.changes.auth = Arc::new(auth);
        Ok(())
    }

    /// Records a new token for `user`. The caller has verified the password that was set at `password_at`.
    pub fn issue_token(
        &mut self,
        id: TokenId,
        user: &str,
        password_at: u64,
    ) -> Result<(), RequestError> {
        let auth = self.auth();
        if !auth.is_enabled() {
            return Err(Refusal::AuthNotEnabled.into());
        }
        let compared = auth.user(user).map(|user| user.password_at);
        if compared != Some(password_at) {
            return Err(Refusal::AuthOldRevision.into());
        }
        let token = Token {
            user: user.into(),
            given_at: auth.state().revision,
            round: self.changes.tokens.round,
        };
        // Count the token only if it is new. Random IDs don't collide, but the same command can be applied twice.
        if self.token(&id)?.is_none() {
            self.changes.tokens.tokens += 1;
            self.set_rounds();
        }
        self.set_row(tokens::key(&id), Some(tokens::row(&token)));
        Ok(())
    }

    /// Deletes a token, if it still exists.
    pub fn end_token(&mut self, id: &TokenId) -> Result<(), Error> {
        if self.token(id)?.is_some() {
            self.changes.tokens.tokens = self.changes.tokens.tokens.saturating_sub(1);
            self.set_rounds();
            self.set_row(tokens::key(id), None);
        }
        Ok(())
    }

    /// Records the rounds in which tokens were used, and starts round `next` if it directly follows the current one.
    ///
    /// An expired token is deleted only when it is listed in `used`, so the command stays fast however many tokens
    /// exist. Until then it is still rejected ([`Store::token`](crate::mvcc::Store::token)).
    pub fn age_tokens(&mut self, used: &[(TokenId, u64)], next: Option<u64>) -> Result<(), Error> {
        let are_swept = !old_rules::expires_tokens_at_once(self.level());
        let now = self.changes.tokens.round;
        let mut over = Vec::new();
        for (id, round) in used {
            let Some(token) = self.token(id)? else {
                continue;
            };
            let last = token.round.max((*round).min(now));
            let is_new = last > token.round;
            let token = Token {
                round: last,
                ..token
            };
            if are_swept && token.is_over(now) {
                over.push(*id);
            } else if is_new {
                self.set_row(tokens::key(id), Some(tokens::row(&token)));
            }
        }
        if next == Some(now + 1) {
            if !are_swept {
                over = self.tokens_over(now + 1)?;
            }
            self.changes.tokens.round = now + 1;
        } else if over.is_empty() {
            return Ok(());
        }
        let rounds = &mut self.changes.tokens;
        rounds.tokens = rounds.tokens.saturating_sub(over.len() as u64);
        self.set_rounds();
        for id in over {
            self.set_row(tokens::key(&id), None);
        }
        Ok(())
    }

    fn token(&self, id: &TokenId) -> Result<Option<Token>, Error> {
        match self.changes.meta_rows.get(&tokens::key(id)) {
            Some(row) => row.as_deref().map(tokens::read_row).transpose(),
            None => tokens::token(&self.view(), id),
        }
    }

    /// Finds expired tokens by scanning all of them, which can be slow. Only entries that are applied at old feature
    /// levels need this.
    fn tokens_over(&self, round: u64) -> Result<Vec<TokenId>, Error> {
        let mut candidates = BTreeSet::new();
        tokens::each(&self.view(), |id, token| {
            if token.is_over(round) {
                candidates.insert(id);
            }
        })?;
        // Members batch entries differently, so this batch's rows must count as if they were already in the engine.
        let written = self.changes.meta_rows.keys();
        candidates.extend(written.filter_map(|key| tokens::id(key)));
        let mut over = Vec::new();
        for id in candidates {
            // This batch may have recorded a later use.
            if self.token(&id)?.is_some_and(|token| token.is_over(round)) {
                over.push(id);
            }
        }
        Ok(over)
    }

    fn set_rounds(&mut self) {
        let row = tokens::rounds_row(self.changes.tokens);
        self.set_row(keys::TOKENS.to_vec(), Some(row));
    }

    pub(super) fn set_row(&mut self, key: Vec<u8>, row: Option<Vec<u8>>) {
        self.add_to_digest(&key, row.as_deref().unwrap_or_default());
        self.batch_bytes += (key.len() + row.as_ref().map_or(0, Vec::len)) as u64;
        self.changes.meta_rows.insert(key, row);
    }

    /// Whether `is_so` holds for every key attached to a lease. Stops at the first key that fails.
    pub fn each_key_of_lease(
        &self,
        id: LeaseId,
        is_so: &mut dyn FnMut(&[u8]) -> bool,
    ) -> Result<bool, Error> {
        let overlay = &self.changes.overlay;
        for key in self.changes.leases.attached_to(id) {
            let live = overlay.get(key).and_then(|touched| touched.now.as_ref());
            if live.is_some_and(|live| live.meta.lease == id) && !is_so(key) {
                return Ok(false);
            }
        }
        let mut all = true;
        lease_rows::visit_keys(&self.view(), id, &[], |key| {
            all = overlay.get(key).is_some() || is_so(key);
            all
        })?;
        Ok(all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::Password;
    use crate::mvcc::{FeatureLevel, StoreOptions, TokenRounds, Writer, feature_level};
    use crate::storage::EngineOptions;
    use quorate_base::types::Position;

    struct Scene {
        writer: Writer,
        /// Dropped last: RocksDB waits a second if its directory is gone when it closes.
        _dir: tempfile::TempDir,
    }

    fn id(number: u64) -> TokenId {
        // Scramble the number, so that IDs don't sort in creation order, just like real token hashes.
        let low = number.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes();
        [low, number.to_be_bytes()].concat().try_into().unwrap()
    }

    impl Scene {
        /// Creates a store with one user, who holds `tokens` tokens.
        fn new(level: FeatureLevel, tokens: u64) -> Self {
            let dir = tempfile::tempdir().unwrap();
            let options = StoreOptions {
                engine: EngineOptions::small(),
                ..StoreOptions::default()
            };
            let writer = Writer::open(dir.path(), &options).unwrap();
            let mut scene = Self { _dir: dir, writer };
            scene.commit(|txn| {
                txn.raise_level(level).unwrap();
                for change in [
                    Change::AddUser {
                        name: "root".into(),
                        password: Password::Hash("".into()),
                    },
                    Change::AddRole {
                        name: "root".into(),
                    },
                    Change::GrantRole {
                        user: "root".into(),
                        role: "root".into(),
                    },
                    Change::Enable,
                ] {
                    // The role may already exist.
                    txn.change_auth(&change).ok();
                }
                let password_at = txn.auth().user("root").unwrap().password_at;
                for number in 0..tokens {
                    txn.issue_token(id(number), "root", password_at).unwrap();
                }
            });
            scene
        }

        fn commit(&mut self, change: impl FnOnce(&mut WriteTxn<'_>)) {
            let applied = self.writer.store().applied().map_or(0, |at| at.index);
            let position = Position {
                term: 1,
                index: applied + 1,
            };
            let mut txn = self.writer.begin();
            txn.begin_entry(position).unwrap();
            change(&mut txn);
            txn.finish_command();
            txn.commit().unwrap();
        }

        fn age(&mut self, used: &[(TokenId, u64)], next: Option<u64>) {
            self.commit(|txn| txn.age_tokens(used, next).unwrap());
        }

        fn rounds(&self) -> TokenRounds {
            self.writer.store().token_rounds()
        }

        fn is_known(&self, number: u64) -> bool {
            self.writer.store().token(&id(number)).unwrap().is_some()
        }
    }

    #[test]
    fn ended_token_is_counted_once_and_a_late_report_does_not_revive_it() {
        let mut scene = Scene::new(feature_level::LOGOUT, 2);
        for _ in 0..2 {
            scene.commit(|txn| txn.end_token(&id(0)).unwrap());
        }
        scene.age(&[(id(0), 1)], Some(1));
        assert_eq!([0, 1].map(|number| scene.is_known(number)), [false, true]);
        assert_eq!(scene.rounds().tokens, 1);
    }

    #[test]
    fn unused_token_expires_after_four_aging_rounds_at_every_feature_level() {
        for level in [2, feature_level::FLOOR] {
            let mut scene = Scene::new(level, 3);
            for round in 1..=3 {
                scene.age(&[], Some(round));
            }
            scene.age(&[(id(1), 3)], None);
            assert!((0..3).all(|number| scene.is_known(number)));
            scene.age(&[], Some(4));
            let known = [0, 1, 2].map(|number| scene.is_known(number));
            assert_eq!(known, [false, true, false]);
            // Report that all three tokens were used in round 0. That must not revive the expired ones, and deletes
            // them if they are still stored.
            let all: Vec<_> = (0..3).map(|number| (id(number), 0)).collect();
            scene.age(&all, None);
            let expected = TokenRounds {
                round: 4,
                tokens: 1,
            };
            assert_eq!(scene.rounds(), expected, "at level {level}");
            let store = scene.writer.store();
            let left = store.tokens(None, 10).unwrap();
            assert_eq!(left.iter().map(|(id, _)| *id).collect::<Vec<_>>(), [id(1)]);
            assert!(store.tokens(Some(&id(1)), 10).unwrap().is_empty());
        }
    }
}
