//! What every command needs: clients for the endpoints and the user that the flags name, and the output format.
//!
//! [`reach`] finds endpoints and sets up TLS, and [`dial_log`] records what happened at each. [`mod@retry`] carries long
//! commands through an election. [`password`] reads passwords without echo.

pub(super) mod dial_log;
pub(super) mod password;
mod reach;
pub(super) mod retry;

use crate::client::{Client, Credentials};
use crate::ctl::options::Global;
use crate::ctl::outcome::{Done, Failure, write_out};
use crate::ctl::print::{self, Answer, Format};
use crate::env::Env;
use crate::tls;
use dial_log::{DialLog, LoggingNetwork};
use std::cell::OnceCell;
use std::sync::Arc;
use std::time::Duration;

pub(super) struct Session {
    pub(super) env: Env,
    pub(super) global: Global,
    pub(super) format: Format,
    /// The last word was `--`, and nothing came after it.
    pub(super) ends_in_separator: bool,
    client: OnceCell<Client>,
    credentials: OnceCell<Option<Credentials>>,
}

impl Session {
    /// What is asked for and cannot be done is refused here.
    pub(super) async fn open(
        env: &Env,
        mut global: Global,
        dial_log: DialLog,
        ends_in_separator: bool,
    ) -> Result<Self, Failure> {
        global.tidy_endpoints();
        let format = Format::parse(&global.write_out)?;
        reach::discover(&mut global).await?;
        if let Some(refusal) = global.refusal() {
            return Err(Failure::bad_arguments(refusal));
        }
        let network = reach::secured(env, &global)?;
        reach::look_up_endpoints(&global).await;
        let env = Env {
            network: Arc::new(LoggingNetwork::new(network, dial_log)),
            ..env.clone()
        };
        Ok(Self {
            env,
            global,
            format,
            ends_in_separator,
            client: OnceCell::new(),
            credentials: OnceCell::new(),
        })
    }

    /// The client of all endpoints, made when a command first needs one, as in etcdctl: by then its arguments are
    /// understood. It asks for a password that is missing, and a wrong one has an exit code of its own.
    pub(super) async fn client(&self) -> Result<&Client, Failure> {
        if let Some(client) = self.client.get() {
            return Ok(client);
        }
        let client = self.client_of_all(&self.global.endpoints)?;
        let known = client.authenticate().await;
        known.map_err(|error| Failure {
            code: 2,
            ..error.into()
        })?;
        Ok(self.client.get_or_init(|| client))
    }

    /// [`Self::client`], for a command that changes something and then says so: in a format that cannot say it, nothing
    /// is changed.
    pub(super) async fn changing_client(&self) -> Result<&Client, Failure> {
        self.must_print(&Answer::changed(None, ""))?;
        self.client().await
    }

    /// A client of one endpoint, with its own deadline.
    pub(super) fn client_of(&self, endpoint: &str) -> Result<Client, Failure> {
        self.client_of_all(&[endpoint.to_owned()])
    }

    /// A client with connections of its own.
    pub(super) fn client_of_all(&self, endpoints: &[String]) -> Result<Client, Failure> {
        self.client_with_timeout(endpoints, self.global.timeout())
    }

    pub(super) fn client_with_timeout(
        &self,
        endpoints: &[String],
        timeout: Duration,
    ) -> Result<Client, Failure> {
        let endpoints: Vec<String> = endpoints
            .iter()
            .map(|endpoint| reach::with_scheme(&self.global, endpoint))
            .collect();
        let dial_timeout = self.global.dial_timeout;
        let client = Client::new(&self.env.network, &endpoints, dial_timeout, timeout);
        Ok(match self.credentials()? {
            Some(credentials) => client.with_credentials(credentials),
            None => client,
        })
    }

    /// Whom the flags name, asked for a password once.
    fn credentials(&self) -> Result<Option<Credentials>, Failure> {
        if let Some(known) = self.credentials.get() {
            return Ok(known.clone());
        }
        let found = credentials(&self.global)?;
        Ok(self.credentials.get_or_init(|| found).clone())
    }

    /// The user that members see: `--user`, or else the common name in `--cert`. Empty with neither, and with a JWT.
    pub(super) fn user_name(&self) -> Result<String, Failure> {
        let name = match (self.credentials()?, &self.global.cert) {
            (Some(credentials), _) => credentials.user_name().map(str::to_owned),
            (None, Some(file)) => tls::common_name(file.as_ref())
                .map_err(|error| Failure::bad_arguments(format!("{error:#}")))?,
            (None, None) => None,
        };
        Ok(name.unwrap_or_default())
    }

    /// What to try after a member refused somebody. What it said may stand in what the command said so far.
    pub(super) fn hint(&self, failure: &Failure, said: &str) -> Option<String> {
        let refusal = format!("{} {said}", failure.text);
        let member = match (&failure.endpoint, self.global.endpoints.as_slice()) {
            (Some(endpoint), _) => endpoint,
            (None, [only]) => only,
            (None, _) => "the member",
        };
        hint(&self.global, &refusal, member)
    }

    pub(super) fn print(&self, answer: &Answer) -> Result<Done, Failure> {
        let stdout = print::render(self.format, self.global.hex, answer)?;
        Ok(Done::text(stdout))
    }

    /// Prints at once: for commands that print more than one answer.
    pub(super) fn show(&self, answer: &Answer) -> Result<(), Failure> {
        write_out(&print::render(self.format, self.global.hex, answer)?)
    }

    /// Refuses a format that an answer cannot be printed in, before anything is done.
    pub(super) fn must_print(&self, answer: &Answer) -> Result<(), Failure> {
        print::render(self.format, self.global.hex, answer).map(drop)
    }
}

/// A token, or a name and a password: behind the name, in a flag of its own, or typed.
fn credentials(global: &Global) -> Result<Option<Credentials>, Failure> {
    if !global.auth_jwt_token.is_empty() {
        let token = Credentials::token(&global.auth_jwt_token);
        return token
            .map(Some)
            .map_err(|why| Failure::bad_arguments(format!("--auth-jwt-token: {why}")));
    }
    let user = global.user.as_str();
    Ok(match user.split_once(':') {
        _ if user.is_empty() => None,
        _ if !global.password.is_empty() => Credentials::password(user, &global.password),
        Some((name, password)) => Credentials::password(name, password),
        None => Credentials::password(user, password::ask("Password: ")?),
    })
}

/// What a refusal means for whoever typed the command, and what to try. `None` if it is about something else.
fn hint(global: &Global, refusal: &str, member: &str) -> Option<String> {
    let (name, _) = global.user.split_once(':').unwrap_or((&global.user, ""));
    let has_token = !global.auth_jwt_token.is_empty();
    let is = |text: &str| refusal.contains(text);
    if is("etcdserver: user name is empty") {
        Some(match global.user.is_empty() {
            true => format!(
                "{member} requires authentication. Specify a user with --user NAME or \
                 ETCDCTL_USER."
            ),
            false => format!(
                "{member} received no credentials: a user name without a password is ignored."
            ),
        })
    } else if is("etcdserver: authentication failed, invalid user ID or password") {
        Some(format!(
            "{member} has no user {name:?} with this password. If you omit the password, --user \
             prompts for it."
        ))
    } else if is("etcdserver: permission denied") && !name.is_empty() && !has_token {
        Some(format!(
            "{member} does not allow {name:?} to do this. Run `user get {name} --detail` to see \
             the user's permissions."
        ))
    } else if is("etcdserver: invalid auth token") && has_token {
        Some(format!(
            "{member} rejected the token. Check that it has not expired and is signed with the \
             member's key."
        ))
    } else if is("etcdserver: revision of auth store is old") && has_token {
        Some(format!(
            "{member} reports that users or roles have changed since the token was issued. Sign \
             a new one with the revision that `auth status` shows."
        ))
    } else if is("etcdserver: root user does not exist") {
        Some("create the root user first: `user add root`.".to_owned())
    } else {
        None
    }
}
