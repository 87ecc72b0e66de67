//! Who a client is, and the token that says so.
//!
//! A member gives a token for a name and a password. Every call then carries it, where etcd's own client puts it. A
//! token ends with its user, with his password, and at an etcd also with the member that gave it. A member that refuses
//! one has done nothing yet, so the client asks for another one and says all of it again, writes too.

use super::retry::{Client, ClientError, READ_TRIES_MAX, Repeat, is_servers_word};
use crate::proto::etcdserverpb::AuthenticateRequest;
use crate::proto::etcdserverpb::auth_client::AuthClient;
use parking_lot::Mutex;
use std::fmt;
use std::future::Future;
use std::sync::Arc;
use tokio::time::Instant;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

/// Where a token stands among a call's metadata.
const TOKEN: &str = "token";

const NOT_ENABLED: &str = "etcdserver: authentication is not enabled";
const OLD_REVISION: &str = "etcdserver: revision of auth store is old";
const DENIED: &str = "etcdserver: permission denied";
/// What another token may change.
const ABOUT_THE_TOKEN: [&str; 3] = [
    "etcdserver: invalid auth token",
    OLD_REVISION,
    "etcdserver: user name is empty",
];

/// A user, by password or by a token of his. Clones share what a member gave for it: several clients of one
/// user cost one check of the password.
#[derive(Clone)]
pub struct Credentials(Arc<Shared>);

struct Shared {
    proof: Proof,
    /// What the calls say; `None` before a member was asked.
    identity: Mutex<Option<Identity>>,
    /// One asks, the others wait for what it is given.
    asking: tokio::sync::Mutex<()>,
}

enum Proof {
    Password {
        name: String,
        password: String,
    },
    /// Signed elsewhere, so that nobody here gets another one.
    Token,
}

/// What one call says of its caller: a token, or nothing, for nobody and while authentication is off.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Identity(Option<MetadataValue<Ascii>>);

impl Credentials {
    /// Nothing for a name is nobody, and so is one without a password, as for etcd's client.
    pub fn password(name: impl Into<String>, password: impl Into<String>) -> Option<Self> {
        let (name, password) = (name.into(), password.into());
        let is_somebody = !name.is_empty() && !password.is_empty();
        is_somebody.then(|| Self::new(Proof::Password { name, password }, None))
    }

    /// A token that somebody else made, such as a JWT. It is sent as it is, and never replaced.
    ///
    /// # Errors
    /// It cannot stand in a request.
    pub fn token(token: &str) -> Result<Self, &'static str> {
        let token = token
            .parse()
            .map_err(|_| "the token must be a single line of ASCII")?;
        Ok(Self::new(Proof::Token, Some(Identity(Some(token)))))
    }

    /// `None` for a token.
    pub(crate) fn user_name(&self) -> Option<&str> {
        match &self.0.proof {
            Proof::Password { name, .. } => Some(name),
            Proof::Token => None,
        }
    }

    fn new(proof: Proof, identity: Option<Identity>) -> Self {
        Self(Arc::new(Shared {
            proof,
            identity: Mutex::new(identity),
            asking: tokio::sync::Mutex::default(),
        }))
    }

    fn identity(&self) -> Option<Identity> {
        self.0.identity.lock().clone()
    }

    /// The next call asks for another token, unless somebody did already.
    fn forget(&self, refused: &Identity) {
        let mut identity = self.0.identity.lock();
        if identity.as_ref() == Some(refused) {
            *identity = None;
        }
    }
}

/// The name alone: secrets do not get into logs.
impl fmt::Debug for Credentials {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0.proof {
            Proof::Password { name, .. } => write!(formatter, "Credentials({name:?})"),
            Proof::Token => formatter.write_str("Credentials(a token)"),
        }
    }
}

impl Identity {
    pub(super) fn signed<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = &self.0 {
            request.metadata_mut().insert(TOKEN, token.clone());
        }
        request
    }
}

impl Client {
    /// From now on every call is this user's.
    #[must_use]
    pub fn with_credentials(mut self, credentials: Credentials) -> Self {
        self.credentials = Some(credentials);
        self
    }

    /// Finds out now whether a member knows the user, rather than with the first call. Without credentials, and while
    /// authentication is off, there is nothing to find out.
    ///
    /// # Errors
    /// Nobody answered, or the name or the password is wrong.
    pub async fn authenticate(&self) -> Result<(), ClientError> {
        self.identity().await.map(drop)
    }

    /// For a stream: sought for as long as the caller waits.
    pub(super) async fn patient_identity(&self) -> Result<Identity, ClientError> {
        loop {
            match self.identity().await {
                Err(error) if error.is_passing() => self.pause().await,
                known => return known,
            }
        }
    }

    /// What the next call says, known within the time that a call may take.
    async fn identity(&self) -> Result<Identity, ClientError> {
        let deadline = self.deadline();
        let asked = tokio::time::timeout_at(deadline, self.identity_by(deadline));
        asked.await.unwrap_or(Err(ClientError::TimedOut))
    }

    async fn identity_by(&self, deadline: Instant) -> Result<Identity, ClientError> {
        let Some(credentials) = &self.credentials else {
            return Ok(Identity::default());
        };
        if let Some(identity) = credentials.identity() {
            return Ok(identity);
        }
        let _turn = credentials.0.asking.lock().await;
        if let Some(identity) = credentials.identity() {
            return Ok(identity);
        }
        let identity = self.ask_for_token(&credentials.0.proof, deadline).await?;
        *credentials.0.identity.lock() = Some(identity.clone());
        Ok(identity)
    }

    async fn ask_for_token(
        &self,
        proof: &Proof,
        deadline: Instant,
    ) -> Result<Identity, ClientError> {
        let Proof::Password { name, password } = proof else {
            return Ok(Identity::default());
        };
        let question = AuthenticateRequest {
            name: name.clone(),
            password: password.clone(),
        };
        let send =
            |channel, request| async move { AuthClient::new(channel).authenticate(request).await };
        let nobody = Identity::default();
        let asked = self.tries(
            Repeat::WhileUnavailable,
            &question,
            &send,
            &nobody,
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
            Err(ClientError::Status(status)) if status.message() == NOT_ENABLED => Ok(nobody),
            Err(error) => Err(error),
        }
    }

    /// Whether a call that was refused may be said again, because the next one will say something else of its caller.
    pub(super) fn has_another(&self, refused: &Identity, why: &str) -> bool {
        match &self.credentials {
            // Whoever is known by a certificate came too late for a change, and no more than that.
            None => why.ends_with(OLD_REVISION),
            // Authentication was off when it was asked for a token; with a certificate it is somebody else until then.
            Some(_) if refused.0.is_none() && why.ends_with(DENIED) => self.replaces(refused),
            Some(_) => is_about_token(why) && self.replaces(refused),
        }
    }

    /// Whether the next call asks for another token.
    pub(super) fn replaces(&self, refused: &Identity) -> bool {
        match &self.credentials {
            Some(credentials) if matches!(credentials.0.proof, Proof::Password { .. }) => {
                credentials.forget(refused);
                true
            }
            _ => false,
        }
    }

    /// [`Self::tries`] as whoever the client is.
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
        for refusals in 1.. {
            let identity = self.identity_by(deadline).await?;
            let answer = self.tries(repeat, question, send, &identity, deadline);
            match answer.await {
                Err(ClientError::Status(status))
                    if is_servers_word(&status)
                        && refusals < READ_TRIES_MAX
                        && self.has_another(&identity, status.message()) =>
                {
                    // Members hear of a change one after the other.
                    if refusals > 1 {
                        self.pause().await;
                    }
                }
                answered => return answered,
            }
        }
        unreachable!("the last refusal is returned")
    }
}

/// Also where it ends a sentence, as the one that ends a watch.
fn is_about_token(why: &str) -> bool {
    ABOUT_THE_TOKEN.iter().any(|text| why.ends_with(text))
}
