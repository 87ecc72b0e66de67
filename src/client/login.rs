//! Gets a token, and a new one when a member rejects it.
//!
//! A member issues a token for a name and a password. The token becomes invalid when the user is deleted or the
//! password changes, and in etcd also when the member that issued it stops. A member that rejects a token hasn't
//! executed anything yet, so the client logs in again and repeats the call, even a write.

use super::backoff::Backoff;
use super::channel::Channel;
use super::credentials::{Credentials, Identity};
use super::error::{ClientError, is_from_member};
use super::reason::Reason;
use super::retry::{Client, READ_TRIES_MAX, Repeat};
use quorate_proto::etcdserverpb::AuthenticateRequest;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use tokio::time::{Instant, sleep};
use tonic::{Request, Response, Status};

impl Client {
    /// Makes every call as this user.
    #[must_use]
    pub fn with_credentials(mut self, credentials: Credentials) -> Self {
        self.credentials = Some(credentials.for_new_client());
        self
    }

    /// Logs in now instead of at the first call. Succeeds without credentials, and while authentication is off.
    pub async fn authenticate(&self) -> Result<(), ClientError> {
        self.identity().await.map(drop)
    }

    /// Gets the token for a stream. Streams have no deadline, so this keeps trying for as long as the caller waits.
    pub(super) async fn wait_for_identity(&self) -> Result<Identity, ClientError> {
        loop {
            match self.identity().await {
                Err(error) if error.is_passing() => self.pause().await,
                known => return known,
            }
        }
    }

    /// Gets the token for the next call, logging in if needed. Gives up after the call timeout.
    pub(super) async fn identity(&self) -> Result<Identity, ClientError> {
        let deadline = self.deadline();
        let asked = tokio::time::timeout_at(deadline, self.identity_by(deadline));
        asked.await.unwrap_or(Err(ClientError::TimedOut))
    }

    async fn identity_by(&self, deadline: Instant) -> Result<Identity, ClientError> {
        let log_in = |request| self.log_in(request, deadline);
        match &self.credentials {
            Some(credentials) => credentials.identity(log_in).await,
            None => Ok(Identity::default()),
        }
    }

    async fn log_in(
        &self,
        question: AuthenticateRequest,
        deadline: Instant,
    ) -> Result<Identity, ClientError> {
        let send =
            |channel, request| async move { AuthClient::new(channel).authenticate(request).await };
        let anonymous = Identity::default();
        let asked = self.tries(
            Repeat::WhileUnavailable,
            &question,
            &send,
            &anonymous,
            deadline,
        );
        match asked.await {
            Ok(answer) => match answer.token.parse() {
                Ok(token) => Ok(Identity(Some(token))),
                Err(_) => Err(Status::internal(
                    "the member returned a token that is not a single line of ASCII",
                )
                .into()),
            },
            Err(error) if error.reason() == Reason::AuthNotEnabled => Ok(anonymous),
            Err(error) => Err(error),
        }
    }

    /// Whether a call that failed with an auth error is worth retrying, usually with a new token. In that case, this
    /// also drops the rejected token.
    pub(super) fn has_another(&self, refused: &Identity, why: Reason) -> bool {
        match &self.credentials {
            // Without credentials, the caller is identified by its certificate. This error then only means that the
            // call raced with a change to users or roles, so it can be retried.
            None => why == Reason::OldAuthRevision,
            // Authentication was off at login, so the client has no token and the member checked its certificate's user
            // instead. Log in again to get a token.
            Some(_) if refused.0.is_none() && why == Reason::PermissionDenied => {
                self.replaces(refused)
            }
            Some(_) => why.is_about_token() && self.replaces(refused),
        }
    }

    /// Drops a rejected token. Returns whether the next call can get a new one.
    pub(super) fn replaces(&self, refused: &Identity) -> bool {
        let credentials = self.credentials.as_ref();
        credentials.is_some_and(|credentials| credentials.replace(refused))
    }

    /// [`Self::tries`] with the client's token, which is replaced if a member rejects it.
    pub(super) async fn tries_as_caller<Q, A, Answering>(
        &self,
        repeat: Repeat,
        question: &Q,
        send: &impl Fn(Channel, Request<Q>) -> Answering,
        deadline: Instant,
    ) -> Result<A, ClientError>
    where
        Q: Clone,
        Answering: Future<Output = Result<Response<A>, Status>>,
    {
        // The shared pauses would never grow here, because each login succeeds.
        let mut backoff = Backoff::default();
        for refusals in 1.. {
            let identity = self.identity_by(deadline).await?;
            let answer = self.tries(repeat, question, send, &identity, deadline);
            match answer.await {
                Err(ClientError::Status(status))
                    if is_from_member(&status)
                        && refusals < READ_TRIES_MAX
                        && self.has_another(&identity, Reason::parse(status.message())) =>
                {
                    // Back off, because members apply an auth change at slightly different times.
                    if refusals > 1 {
                        sleep(backoff.next(self.randomness())).await;
                    }
                }
                answered => return answered,
            }
        }
        unreachable!("the last refusal is returned")
    }
}
