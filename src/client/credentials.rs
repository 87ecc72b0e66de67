//! A user's password or token, and the token that calls currently carry.

use super::error::ClientError;
use parking_lot::Mutex;
use quorate_proto::etcdserverpb::AuthenticateRequest;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use tonic::Request;
use tonic::metadata::{Ascii, MetadataValue};

/// The metadata key for the token.
const TOKEN: &str = "token";
/// How long a client waits for another client's login. The wait is short, because that client's endpoint may be down.
const OTHER_LOGIN_WAIT: Duration = Duration::from_millis(300);

/// A user's password or token. Clones share the token that a member issued, so several clients of one user need only
/// one password check.
#[derive(Clone)]
pub struct Credentials {
    shared: Arc<Shared>,
    /// Held during a login of one client, so that its concurrent calls wait for that token.
    own_turn: Arc<tokio::sync::Mutex<()>>,
}

struct Shared {
    proof: Proof,
    /// The token that calls carry. `None` until the next login.
    identity: Mutex<Option<Identity>>,
    /// Held during a login, so that other clients can wait for its token.
    asking: tokio::sync::Mutex<()>,
}

enum Proof {
    Password {
        name: String,
        password: String,
    },
    /// An externally issued token, which the client can't renew.
    Token,
}

/// The token that a call carries. There is none without credentials, or while authentication is off.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Identity(pub(super) Option<MetadataValue<Ascii>>);

impl Credentials {
    /// Returns `None` if the name or the password is empty. etcd's client treats that as having no credentials, too.
    pub fn password(name: impl Into<String>, password: impl Into<String>) -> Option<Self> {
        let (name, password) = (name.into(), password.into());
        let is_somebody = !name.is_empty() && !password.is_empty();
        is_somebody.then(|| Self::new(Proof::Password { name, password }, None))
    }

    /// Uses an externally issued token, such as a JWT. It is sent unchanged and never replaced.
    pub fn token(token: &str) -> Result<Self, &'static str> {
        let token = token
            .parse()
            .map_err(|_| "the token must be a single line of ASCII")?;
        Ok(Self::new(Proof::Token, Some(Identity(Some(token)))))
    }

    /// The user name, or `None` if the credentials are an externally issued token.
    #[doc(hidden)]
    pub fn user_name(&self) -> Option<&str> {
        match &self.shared.proof {
            Proof::Password { name, .. } => Some(name),
            Proof::Token => None,
        }
    }

    fn new(proof: Proof, identity: Option<Identity>) -> Self {
        let shared = Arc::new(Shared {
            proof,
            identity: Mutex::new(identity),
            asking: tokio::sync::Mutex::default(),
        });
        Self {
            shared,
            own_turn: Arc::default(),
        }
    }

    /// Returns the credentials for a new client. It shares the token, but can log in through its own endpoints if
    /// another client's login hangs.
    pub(super) fn for_new_client(self) -> Self {
        Self {
            own_turn: Arc::default(),
            ..self
        }
    }

    /// The current token. Without one, a single caller runs `log_in` with the name and password, and the others wait.
    pub(super) async fn identity<Login>(
        &self,
        log_in: impl FnOnce(AuthenticateRequest) -> Login,
    ) -> Result<Identity, ClientError>
    where
        Login: Future<Output = Result<Identity, ClientError>>,
    {
        let current = || self.shared.identity.lock().clone();
        if let Some(identity) = current() {
            return Ok(identity);
        }
        let _own_turn = self.own_turn.lock().await;
        if let Some(identity) = current() {
            return Ok(identity);
        }
        let _turn = timeout(OTHER_LOGIN_WAIT, self.shared.asking.lock()).await;
        if let Some(identity) = current() {
            return Ok(identity);
        }
        let Proof::Password { name, password } = &self.shared.proof else {
            return Ok(Identity::default());
        };
        let (name, password) = (name.clone(), password.clone());
        let identity = log_in(AuthenticateRequest { name, password }).await?;
        *self.shared.identity.lock() = Some(identity.clone());
        Ok(identity)
    }

    /// Discards a rejected token so that the next call logs in again, unless another call has already replaced it.
    /// Returns `false` if there is no password to log in with.
    pub(super) fn replace(&self, refused: &Identity) -> bool {
        let has_password = matches!(self.shared.proof, Proof::Password { .. });
        if has_password {
            self.shared
                .identity
                .lock()
                .take_if(|current| current == refused);
        }
        has_password
    }
}

/// Shows only the user name, so that secrets stay out of logs.
impl fmt::Debug for Credentials {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.shared.proof {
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

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::pending;

    #[tokio::test(start_paused = true)]
    async fn login_at_a_dead_endpoint_holds_up_only_its_own_client() {
        let stuck = Credentials::password("root", "secret").unwrap();
        let other = stuck.clone().for_new_client();
        let token = || Identity(Some(MetadataValue::from_static("token")));
        let logged_in = async {
            let sibling = stuck.identity(async |_| Ok(token()));
            assert!(timeout(OTHER_LOGIN_WAIT * 9, sibling).await.is_err());
            timeout(OTHER_LOGIN_WAIT * 2, other.identity(async |_| Ok(token()))).await
        };
        tokio::select! {
            biased;
            _ = stuck.identity(|_| pending()) => unreachable!(),
            identity = logged_in => assert!(identity.unwrap().unwrap() == token()),
        }
    }
}
