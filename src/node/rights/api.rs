//! What [`Node`] offers: who a client is, tokens for passwords, changes of users and roles.

use super::doorkeeper::Tokens;
use super::tokens;
use crate::mvcc::feature_level;
use crate::node::{Node, NodeError};
use crate::rights::{Password, Refusal, Rights};
use crate::state_machine::{Caller, Command};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout_at};

/// How long a member looks for a token that it does not know.
const CATCH_UP: Duration = Duration::from_secs(2);

/// What a client shows of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Credentials {
    pub token: Option<Box<str>>,
    /// Of its certificate, if the connection has a verified one and names count. Empty: it has none.
    pub common_name: Option<Arc<str>>,
}

impl Credentials {
    pub fn is_empty(&self) -> bool {
        self.token.is_none() && self.common_name.is_none()
    }
}

/// Who asks.
impl Node {
    /// Whether it matters who asks.
    pub fn is_guarded(&self) -> bool {
        self.inner.consensus.store().load().is_guarded()
    }

    /// Whether every member can call another one by TLS: that came with rights.
    pub async fn knows_tls(&self) -> bool {
        self.reaches(feature_level::RIGHTS).await
    }

    /// This member itself, for what it does without being asked by a client.
    pub fn itself(&self) -> Caller {
        // Below that level nobody could read it in the log, and nobody would judge it.
        if self.store().level() >= feature_level::RIGHTS {
            Caller::Member
        } else {
            Caller::Nobody
        }
    }

    /// Who may do what, as far as this member has applied the log.
    pub fn rights(&self) -> Arc<Rights> {
        self.store().rights()
    }

    /// Hears of every change of them, and of the feature level.
    pub fn rights_changes(&self) -> tokio::sync::watch::Receiver<()> {
        self.store().rights_changes()
    }

    /// The same, once this member has everything that was acknowledged before.
    pub async fn current_rights(&self, deadline: Instant) -> Result<Arc<Rights>, NodeError> {
        self.read_barrier(deadline).await?;
        Ok(self.rights())
    }

    /// Who shows this. A token counts before a certificate, and a wrong one is not made up for by it.
    ///
    /// # Errors
    /// It is no token, or none any more.
    pub async fn identify(
        &self,
        shown: &Credentials,
        deadline: Instant,
    ) -> Result<Caller, NodeError> {
        if !self.is_guarded() {
            return Ok(Caller::Nobody);
        }
        match (&shown.token, &shown.common_name) {
            (Some(token), _) => self.by_token(token, deadline).await,
            (None, Some(name)) => Ok(Caller::named(name, None)),
            (None, None) => Ok(Caller::Nobody),
        }
    }

    async fn by_token(&self, token: &str, deadline: Instant) -> Result<Caller, NodeError> {
        let refused = NodeError::Refused(Refusal::InvalidAuthToken.into());
        match &self.inner.doorkeeper.tokens {
            Tokens::Remembered => {}
            Tokens::Signed(signer) => return signer.caller(token, self.unix_ms()).ok_or(refused),
            Tokens::None => return Err(refused),
        }
        let id = tokens::id(token).ok_or(refused)?;
        if let Some(caller) = self.known(&id)? {
            return Ok(caller);
        }
        // It may have been given a moment ago, by another member.
        let deadline = deadline.min(Instant::now() + CATCH_UP);
        match self.read_barrier(deadline).await {
            Ok(()) => {}
            // Another member can tell.
            Err(error @ (NodeError::DiskFull | NodeError::NoQuorum)) => return Err(error),
            Err(error) => tracing::debug!(%error, "cannot catch up before checking unknown token"),
        }
        self.known(&id)?.ok_or(refused)
    }

    /// Whom a token names, as far as this member has applied the log.
    fn known(&self, id: &crate::mvcc::TokenId) -> Result<Option<Caller>, NodeError> {
        let store = self.store();
        let (rights, round) = (store.rights(), store.token_rounds().round);
        let in_use = &self.inner.doorkeeper.in_use;
        let is_over = |caller: &Caller| match caller {
            Caller::User(identity) => rights.is_over(identity),
            Caller::Nobody | Caller::Member => false,
        };
        if let Some(caller) = in_use.caller(id, round) {
            if !is_over(&caller) {
                return Ok(Some(caller));
            }
            in_use.forget(id);
            return Ok(None);
        }
        let token = store.token(id);
        let token = token.map_err(|error| crate::node::read::unreadable(&error))?;
        let Some(token) = token else {
            return Ok(None);
        };
        let caller = Caller::named(&token.user, Some(token.given_at));
        if is_over(&caller) {
            return Ok(None);
        }
        in_use.note(*id, caller.clone(), round, token.round);
        Ok(Some(caller))
    }

    /// Refuses a caller by `rule`. A right that was given elsewhere counts from the moment it was acknowledged, so before
    /// a refusal this member catches up, if it can.
    pub async fn judge(
        &self,
        rule: impl Fn(&Rights) -> Result<(), Refusal>,
        deadline: Instant,
    ) -> Result<(), NodeError> {
        if !self.is_guarded() || rule(&self.rights()).is_ok() {
            return Ok(());
        }
        let deadline = deadline.min(Instant::now() + CATCH_UP);
        match self.read_barrier(deadline).await {
            Ok(()) => {}
            // The leader judges instead.
            Err(NodeError::DiskFull) => return Err(NodeError::DiskFull),
            Err(error) => {
                tracing::debug!(%error, "denied request based on possibly stale permissions");
            }
        }
        let rights = self.rights();
        if rights.is_enabled() {
            rule(&rights).map_err(|refusal| NodeError::Refused(refusal.into()))?;
        }
        Ok(())
    }
}

/// Passwords and users.
impl Node {
    /// Gives a token for a name and its password. `address` is where the client is.
    pub async fn authenticate(
        &self,
        name: &str,
        password: &str,
        address: &str,
        deadline: Instant,
    ) -> Result<String, NodeError> {
        let refused = |refusal: Refusal| NodeError::Refused(refusal.into());
        let doorkeeper = &self.inner.doorkeeper;
        loop {
            let rights = self.current_rights(deadline).await?;
            if !rights.is_enabled() {
                return Err(refused(Refusal::AuthNotEnabled));
            }
            let turn = doorkeeper.guesses.turn(name, address, Instant::now());
            if turn > deadline {
                return Err(NodeError::TooManyRequests);
            }
            sleep_until(turn).await;
            let user = rights.user(name);
            let password_of = user.map(|user| &user.password);
            let hash = match password_of {
                Some(Password::Hash(hash)) => Some(hash.clone()),
                Some(Password::Never) | None => None,
            };
            let compared = doorkeeper.passwords.is_right(name, hash, password);
            let is_right = match timeout_at(deadline, compared).await {
                Ok(compared) => compared?,
                Err(_) => return Err(NodeError::Timeout),
            };
            let Some(user) = user.filter(|_| is_right) else {
                doorkeeper.guesses.was_wrong(name, address, Instant::now());
                return Err(match password_of {
                    Some(Password::Never) => NodeError::NoPasswordUser,
                    _ => refused(Refusal::AuthFailed),
                });
            };
            doorkeeper.guesses.was_right(name, address);
            let rounds = self.store().token_rounds();
            match &doorkeeper.tokens {
                Tokens::Remembered => {
                    if let Some(token) = doorkeeper.given.last(name, rounds.round)
                        && let Some(id) = tokens::id(&token)
                        && self.known(&id)?.is_some()
                    {
                        return Ok(token);
                    }
                    tokens::check_room(rounds)?;
                }
                Tokens::Signed(signer) => {
                    return signer.sign(name, rights.state().revision, self.unix_ms());
                }
                Tokens::None => return Err(refused(Refusal::AuthFailed)),
            }
            let number = self.store().applied().map_or(0, |at| at.index);
            let token = tokens::draw(self.inner.randomness.as_ref(), number);
            let command = Command::IssueToken {
                id: tokens::id(&token).expect("it was just made as one"),
                user: name.into(),
                password_at: user.password_at,
            };
            let reply = self.propose(&Caller::Nobody, command, deadline).await?;
            match reply.result {
                Ok(_) => {
                    doorkeeper.given.note(name, rounds.round, token.clone());
                    return Ok(token);
                }
                // The password was changed while it was compared.
                Err(refusal) if refusal == Refusal::AuthOldRevision.into() => {}
                Err(refusal) => return Err(NodeError::Refused(refusal)),
            }
        }
    }

    /// The hash of a new password. Ask [`Self::may_change_rights`] first: it takes long.
    pub async fn hash_password(
        &self,
        password: &str,
        deadline: Instant,
    ) -> Result<bytes::Bytes, NodeError> {
        let hashed = self.inner.doorkeeper.passwords.hash(password);
        match timeout_at(deadline, hashed).await {
            Ok(hash) => hash,
            Err(_) => Err(NodeError::Timeout),
        }
    }

    /// Refuses who may not change users and roles, and everybody as long as not every member could follow.
    pub async fn may_change_rights(
        &self,
        caller: &Caller,
        deadline: Instant,
    ) -> Result<(), NodeError> {
        self.judge(|rights| rights.root_only(caller), deadline)
            .await?;
        match self.reaches(feature_level::RIGHTS).await {
            true => Ok(()),
            false => Err(NodeError::RightsTooNew),
        }
    }
}
