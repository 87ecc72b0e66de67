//! [`Authenticator`]: identifies clients, issues tokens, and guards changes of users and roles.

use super::failure_log::FailureLog;
use super::local_tokens::LocalTokens;
use super::login_throttle::{Login, LoginThrottle, Verdict};
use super::passwords::{Passwords, Share};
use super::token_expiry::TokenExpiry;
use super::token_kind::Tokens;
use super::tokens::{self, InUse, LastIssued};
use crate::NodeError;
use crate::propose::Writes;
use crate::read::{Reads, unreadable};
use crate::replica::Replica;
use quorate_base::config::Config;
use quorate_base::env::Env;
use quorate_base::env::tasks::TaskSet;
use quorate_store::auth::{AuthStore, Password, Refusal, User};
use quorate_store::mvcc::{TokenId, feature_level};
use quorate_store::state_machine::{Caller, Command};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep, timeout_at};

/// How long a member tries to catch up before it rejects an unknown token or denies a request.
const CATCH_UP: Duration = Duration::from_secs(2);

/// The credentials that a client presents.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Credentials {
    pub token: Option<Box<str>>,
    /// The common name of the client's certificate, if that is verified and certificates identify users. Empty if the
    /// certificate has none.
    pub common_name: Option<Arc<str>>,
}

impl Credentials {
    pub fn is_empty(&self) -> bool {
        self.token.is_none() && self.common_name.is_none()
    }
}

pub struct Authenticator {
    replica: Arc<Replica>,
    reads: Arc<Reads>,
    writes: Arc<Writes>,
    passwords: Passwords,
    throttle: LoginThrottle,
    failures: FailureLog,
    tokens: Tokens,
    in_use: Arc<InUse>,
    last_issued: LastIssued,
    local: LocalTokens,
    /// Caches the result of `has_current_auth` once damage stops a sole member from applying entries. That member's log
    /// no longer grows, so the result can't change.
    has_final_auth: OnceCell<bool>,
}

impl Authenticator {
    /// Starts the hashing threads, and token expiry on the current runtime.
    pub(crate) fn start(
        writes: Arc<Writes>,
        config: &Config,
        env: &Env,
        tasks: &mut TaskSet<()>,
    ) -> io::Result<Self> {
        let auth = Self {
            replica: writes.reads.replica.clone(),
            reads: writes.reads.clone(),
            writes,
            tokens: Tokens::new(&config.auth_token, env).map_err(io::Error::other)?,
            passwords: Passwords::new(config.bcrypt_cost, env)?,
            throttle: LoginThrottle::default(),
            failures: FailureLog::default(),
            in_use: Arc::default(),
            last_issued: LastIssued::default(),
            local: LocalTokens::new(config.auth_token_ttl),
            has_final_auth: OnceCell::new(),
        };
        let expiry = TokenExpiry {
            in_use: auth.in_use.clone(),
            consensus: auth.replica.consensus.clone(),
            proposer: auth.writes.proposer.clone(),
            reader: auth.reads.own_reader.clone(),
        };
        tasks.spawn(expiry.run(config.auth_token_ttl));
        Ok(auth)
    }

    /// Whether every change to users and permissions in the log has been applied. A crash can roll the state back to
    /// before such a change, even to before authentication was enabled, and only a leader can confirm that the
    /// remaining entries are committed.
    pub async fn has_current_auth(&self) -> bool {
        let consensus = self.replica.consensus.clone();
        let search = move || consensus.has_unapplied(|it| matches!(it, Command::ChangeAuth(_)));
        matches!(self.reads.own_reader.run(search).await, Ok(Ok(false)))
    }

    /// Whether logins get in-memory tokens. A sole member that can't apply entries needs them, because it can't store
    /// tokens in its state. Returns false if the log has unapplied changes to users or permissions, because a login
    /// would then be checked against stale data.
    async fn logs_in_locally(&self) -> bool {
        self.replica.is_stuck_alone()
            && *self
                .has_final_auth
                .get_or_init(|| self.has_current_auth())
                .await
    }

    /// Users and roles, including every change that was acknowledged before the call.
    pub async fn current_auth(&self, deadline: Instant) -> Result<Arc<AuthStore>, NodeError> {
        self.reads.barrier(deadline).await?;
        Ok(self.replica.auth())
    }

    /// Identifies a client. A token takes precedence, so a valid certificate does not make up for a bad token.
    pub async fn identify(
        &self,
        shown: &Credentials,
        deadline: Instant,
    ) -> Result<Caller, NodeError> {
        if !self.replica.is_auth_enabled() {
            return Ok(Caller::Nobody);
        }
        match (&shown.token, &shown.common_name) {
            (Some(token), _) => self.by_token(token, deadline).await,
            (None, Some(name)) => Ok(Caller::named(name, None)),
            (None, None) => Ok(Caller::Nobody),
        }
    }

    /// Whether a token that [`Self::identify`] accepted has since expired or been logged out, according to the local
    /// state. The check doesn't count as a use, so it doesn't keep the token alive.
    pub fn has_ended(&self, token: &str) -> bool {
        let is_gone =
            |id: TokenId| !self.local.holds(&id, Instant::now()) && self.is_stored(&id) != Ok(true);
        self.replica.is_auth_enabled()
            && match &self.tokens {
                Tokens::Simple => tokens::id(token).is_none_or(is_gone),
                Tokens::Signed(signer) => signer.caller(token, self.replica.unix_ms()).is_none(),
                Tokens::None => true,
            }
    }

    async fn by_token(&self, token: &str, deadline: Instant) -> Result<Caller, NodeError> {
        let refused = NodeError::Refused(Refusal::InvalidAuthToken.into());
        match &self.tokens {
            Tokens::Simple => {}
            Tokens::Signed(signer) => {
                return signer.caller(token, self.replica.unix_ms()).ok_or(refused);
            }
            Tokens::None => return Err(refused),
        }
        let id = tokens::id(token).ok_or(refused)?;
        // A logout doesn't update the cache, so check that a private token is still in the state.
        if tokens::is_private(token) && !self.is_stored(&id)? {
            self.in_use.forget(&id);
        }
        if let Some(caller) = self.known(&id)? {
            return Ok(caller);
        }
        // Catch up, because another member may have issued the token a moment ago.
        let deadline = deadline.min(Instant::now() + CATCH_UP);
        match self.reads.barrier(deadline).await {
            Ok(()) => {}
            // The client can retry on a member that is up to date.
            Err(error @ (NodeError::DiskFull | NodeError::Behind | NodeError::NoQuorum)) => {
                return Err(error);
            }
            // The token may well be valid, and calling it invalid would end a Go client's watch for good.
            Err(NodeError::Timeout | NodeError::Stopped) if self.known(&id)?.is_none() => {
                return Err(self.reads.availability.overdue());
            }
            Err(error) => tracing::debug!(%error, "cannot catch up before checking unknown token"),
        }
        self.known(&id)?.ok_or(refused)
    }

    fn is_stored(&self, id: &TokenId) -> Result<bool, NodeError> {
        let token = self.replica.store().token(id);
        Ok(token.map_err(|error| unreadable(&error))?.is_some())
    }

    /// A token's user, according to the local state.
    fn known(&self, id: &TokenId) -> Result<Option<Caller>, NodeError> {
        let store = self.replica.store();
        let (auth, round) = (store.auth(), store.token_rounds().round);
        let is_over = |caller: &Caller| match caller {
            Caller::User(identity) => auth.is_over(identity),
            Caller::Nobody | Caller::Member => false,
        };
        if let Some(caller) = self.in_use.caller(id, round) {
            if !is_over(&caller) {
                return Ok(Some(caller));
            }
            self.in_use.forget(id);
            return Ok(None);
        }
        if let Some(caller) = self.local.caller(id, Instant::now()) {
            return Ok(Some(caller));
        }
        let token = store.token(id);
        let token = token.map_err(|error| unreadable(&error))?;
        let Some(token) = token else {
            return Ok(None);
        };
        let caller = Caller::named(&token.user, Some(token.given_at));
        if is_over(&caller) {
            return Ok(None);
        }
        self.in_use.note(*id, caller.clone(), round, token.round);
        Ok(Some(caller))
    }

    /// Checks a caller against `rule`. A new permission counts as soon as any member has acknowledged it, so this
    /// member tries to catch up before it refuses.
    pub async fn authorize(
        &self,
        rule: impl Fn(&AuthStore) -> Result<(), Refusal>,
        deadline: Instant,
    ) -> Result<(), NodeError> {
        if !self.replica.is_auth_enabled() || rule(&self.replica.auth()).is_ok() {
            return Ok(());
        }
        let deadline = deadline.min(Instant::now() + CATCH_UP);
        match self.reads.barrier(deadline).await {
            Ok(()) => {}
            // The call is relayed, and the leader checks it instead.
            Err(error @ (NodeError::DiskFull | NodeError::Behind)) => return Err(error),
            Err(error) => {
                tracing::debug!(%error, "denied request based on possibly stale permissions");
            }
        }
        let auth = self.replica.auth();
        if auth.is_enabled() {
            rule(&auth).map_err(|refusal| NodeError::Refused(refusal.into()))?;
        }
        Ok(())
    }

    /// Issues a token for a name and its password. Logins of one user can share a token, unless `is_private` is set.
    ///
    /// The time spent waiting for the password check is added to `deadline`, so that a correct password is accepted
    /// however long the queue is. The caller must put its own time limit on the whole call.
    pub async fn authenticate(
        &self,
        login: Login<'_>,
        is_private: bool,
        mut deadline: Instant,
    ) -> Result<String, NodeError> {
        let refused = |refusal: Refusal| NodeError::Refused(refusal.into());
        let name = login.name;
        loop {
            let is_local = self.logs_in_locally().await;
            let auth = match is_local {
                true => self.replica.auth(),
                false => self.current_auth(deadline).await?,
            };
            if !auth.is_enabled() {
                return Err(refused(Refusal::AuthNotEnabled));
            }
            let queued = Instant::now();
            let user = self.verify(login, auth.user(name)).await?;
            deadline += queued.elapsed();
            let rounds = self.replica.store().token_rounds();
            match &self.tokens {
                Tokens::Simple if is_local => {
                    let caller = Caller::named(name, Some(auth.state().revision));
                    return Ok(self
                        .local
                        .issue(caller, &*self.replica.randomness, Instant::now()));
                }
                Tokens::Simple => {
                    if !is_private && let Some(token) = self.last_issued.last(name, rounds.round)
                        && let Some(id) = tokens::id(&token)
                        && self.known(&id)?.is_some()
                        // Don't reuse the token if the password changed during the comparison, because it could belong
                        // to the new password.
                        && self.replica.auth().user(name).map(|now| now.password_at)
                            == Some(user.password_at)
                    {
                        return Ok(token);
                    }
                    tokens::check_limit(rounds)?;
                }
                Tokens::Signed(signer) => {
                    return signer.sign(name, auth.state().revision, self.replica.unix_ms());
                }
                Tokens::None => return Err(refused(Refusal::AuthFailed)),
            }
            let number = self.replica.store().applied().map_or(0, |at| at.index);
            let token = match is_private {
                true => tokens::draw_private(&*self.replica.randomness, number),
                false => tokens::draw(&*self.replica.randomness, number),
            };
            let command = Command::IssueToken {
                id: tokens::id(&token).expect("a newly generated token is well formed"),
                user: name.into(),
                password_at: user.password_at,
            };
            let reply = self
                .writes
                .propose(&Caller::Nobody, command, deadline)
                .await?;
            match reply.result {
                Ok(_) if is_private => return Ok(token),
                Ok(_) => {
                    self.last_issued.note(name, rounds.round, token.clone());
                    return Ok(token);
                }
                // The password changed during the comparison, so start over.
                Err(refusal) if refusal == Refusal::AuthOldRevision.into() => {}
                Err(refusal) => return Err(NodeError::Refused(refusal)),
            }
        }
    }

    /// Ends a private token on every member. Returns false for a token that can't be ended: a JWT, one that other
    /// clients may share, or any token while the cluster's feature level is too low.
    pub async fn log_out(&self, token: &str, deadline: Instant) -> Result<bool, NodeError> {
        let Some(id) = tokens::id(token).filter(|_| tokens::is_private(token)) else {
            return Ok(false);
        };
        // Catch up first, because the token or the feature level may be newer than this member's state.
        self.reads.barrier(deadline).await?;
        if !self.is_stored(&id)? {
            return Ok(true);
        }
        if self.replica.store().level() < feature_level::LOGOUT {
            return Ok(false);
        }
        let ending = self
            .writes
            .propose(&Caller::Nobody, Command::EndToken { id }, deadline);
        ending.await?.result.map_err(NodeError::Refused)?;
        Ok(true)
    }

    /// Whether this private token, which was valid before, has ended. Other tokens can't log out, so this costs them
    /// nothing.
    pub fn has_logged_out(&self, token: &str) -> Result<bool, NodeError> {
        if !tokens::is_private(token) || !self.replica.is_auth_enabled() {
            return Ok(false);
        }
        let Some(id) = tokens::id(token) else {
            return Ok(false);
        };
        Ok(!self.is_stored(&id)? && self.local.caller(&id, Instant::now()).is_none())
    }

    /// Returns the user if the login's password is correct.
    async fn verify<'u>(
        &self,
        login: Login<'_>,
        user: Option<&'u User>,
    ) -> Result<&'u User, NodeError> {
        let failed = NodeError::Refused(Refusal::AuthFailed.into());
        let (hash, reason, error) = match user.map(|user| &user.password) {
            Some(Password::Hash(hash)) => (Some(hash.clone()), "wrong password", failed),
            Some(Password::Never) => (None, "user has no password", NodeError::NoPasswordUser),
            None => (None, "no such user", failed),
        };
        let attempt = self.passwords.attempt(login.name, hash, login.password);
        match self
            .throttle
            .verify(login, attempt, &self.passwords)
            .await?
        {
            Verdict::Right => user.ok_or(error),
            Verdict::Wrong(pause) => {
                self.failures.record(login, reason);
                sleep(pause).await;
                Err(error)
            }
        }
    }

    /// Whether the user has this password, according to the local state. Unlike a login, it needs no quorum, isn't
    /// throttled and issues no token.
    pub async fn has_password(&self, name: &str, password: &str) -> Result<bool, NodeError> {
        let auth = self.replica.auth();
        let hash = match auth.user(name).map(|user| &user.password) {
            Some(Password::Hash(hash)) => hash.clone(),
            Some(Password::Never) | None => return Ok(false),
        };
        let attempt = self.passwords.attempt(name, Some(hash), password);
        self.passwords.compare(attempt, Share::ADMINISTRATOR).await
    }

    /// Hashes a new password. That is slow, so check [`Self::may_change_auth`] first.
    pub async fn hash_password(
        &self,
        password: &str,
        deadline: Instant,
    ) -> Result<bytes::Bytes, NodeError> {
        timeout_at(deadline, self.passwords.hash(password)).await?
    }

    /// Only root can change users and roles.
    pub async fn may_change_auth(
        &self,
        caller: &Caller,
        deadline: Instant,
    ) -> Result<(), NodeError> {
        self.authorize(|auth| auth.root_only(caller), deadline)
            .await
    }
}
