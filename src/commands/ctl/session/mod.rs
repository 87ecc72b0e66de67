//! What every command needs: clients for the endpoints and the user that the flags name, and the output format.
//!
//! [`reach`] finds endpoints and sets up TLS, and [`dial_log`] records what happened at each. [`mod@retry`] lets long
//! commands survive an election. [`password`] reads passwords without echo, from [`input`]. [`trouble`] has the hints
//! for an unhealthy cluster.

pub(super) mod dial_log;
pub(super) mod input;
pub(super) mod metrics;
pub(super) mod password;
mod reach;
pub(super) mod retry;
mod trouble;

pub(super) use reach::are_admin_sockets;

use crate::options::Global;
use crate::outcome::{Done, Failure, write_out};
use crate::print::{self, Answer, Format, Names};
use crate::terminal;
use dial_log::{DialLog, LoggingNetwork};
use quorate_base::env::Env;
use quorate_base::tls;
use quorate_base::types::HexId;
use quorate_client::{Client, Credentials};
use quorate_proto::etcdserverpb::ResponseHeader;
use std::cell::{OnceCell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// Clones share their connections and their login.
#[derive(Clone)]
pub struct Session {
    pub env: Env,
    pub global: Global,
    pub(super) format: Format,
    /// The last word was `--`, and nothing came after it.
    pub(super) ends_in_separator: bool,
    pub(super) dial_log: DialLog,
    /// The names to print beside member IDs.
    pub(super) names: Rc<RefCell<Names>>,
    /// The command line of `quorate doctor` for this cluster, if hints should suggest it.
    pub(super) doctor: OnceCell<String>,
    hints: Rc<RefCell<Vec<String>>>,
    client: Rc<OnceCell<Client>>,
    credentials: Rc<OnceCell<Option<Credentials>>>,
}

impl Session {
    /// Validates the global flags, discovers the endpoints and sets up TLS.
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
            network: Arc::new(LoggingNetwork::new(network, dial_log.clone())),
            ..env.clone()
        };
        Ok(Self {
            env,
            global,
            format,
            ends_in_separator,
            dial_log,
            names: Rc::default(),
            doctor: OnceCell::new(),
            hints: Rc::default(),
            client: Rc::default(),
            credentials: Rc::default(),
        })
    }

    /// This session with the output flags of `global`.
    pub(super) fn with_output(&self, global: &Global) -> Result<Self, Failure> {
        let mut session = self.clone();
        session.format = Format::parse(&global.write_out)?;
        session.global.write_out.clone_from(&global.write_out);
        session.global.hex = global.hex;
        Ok(session)
    }

    /// The client for all endpoints. As in etcdctl, it is created on first use, after the command's arguments are
    /// validated. It prompts for a missing password, and a failed login has its own exit code.
    pub(super) async fn client(&self) -> Result<&Client, Failure> {
        if let Some(client) = self.client.get() {
            return Ok(client);
        }
        let client = self.lasting_client(self.global.timeout())?;
        let known = client.authenticate().await;
        known.map_err(|error| Failure {
            code: 2,
            ..error.into()
        })?;
        Ok(self.client.get_or_init(|| client))
    }

    /// [`Self::client`] for a command that makes a change and reports it. Fails before the change if the output format
    /// cannot print that report.
    pub(super) async fn changing_client(&self) -> Result<&Client, Failure> {
        self.must_print(&Answer::changed(None, ""))?;
        self.client().await
    }

    /// A client for any member of the cluster, which follows the member list if the flags say so.
    pub(super) fn lasting_client(&self, timeout: Duration) -> Result<Client, Failure> {
        let endpoints = &self.global.endpoints;
        let client = self.client_with_timeout(endpoints, timeout)?;
        // A command on an admin socket is meant for that one member.
        Ok(
            match self.global.follow_members && !are_admin_sockets(endpoints) {
                true => client.following_members(),
                false => client,
            },
        )
    }

    /// A client for one endpoint, with its own deadline.
    pub(super) fn client_of(&self, endpoint: &str) -> Result<Client, Failure> {
        self.client_of_all(&[endpoint.to_owned()])
    }

    /// A client with its own connections.
    pub(super) fn client_of_all(&self, endpoints: &[String]) -> Result<Client, Failure> {
        self.client_with_timeout(endpoints, self.global.timeout())
    }

    pub fn client_with_timeout(
        &self,
        endpoints: &[String],
        timeout: Duration,
    ) -> Result<Client, Failure> {
        let endpoints: Vec<String> = endpoints
            .iter()
            .map(|endpoint| reach::with_scheme(&self.global, endpoint))
            .collect();
        let dial_timeout = self.global.dial_timeout;
        let client = Client::new(&self.env.network, &endpoints, dial_timeout, timeout)
            .with_certificate_shown(self.global.cert.is_some())
            .with_message_limits(self.global.max_request_bytes, self.global.max_recv_bytes);
        let dial_log = self.dial_log.clone();
        let client =
            client.with_observer(move |address, reason| dial_log.record_reason(address, reason));
        // Don't log in on an admin socket. It must work without a quorum, and a login needs one.
        if are_admin_sockets(&endpoints) {
            return Ok(client);
        }
        Ok(match self.credentials()? {
            Some(credentials) => client.with_credentials(credentials),
            None => client,
        })
    }

    /// The credentials from the flags. They are cached, so the user is prompted only once.
    fn credentials(&self) -> Result<Option<Credentials>, Failure> {
        if let Some(known) = self.credentials.get() {
            return Ok(known.clone());
        }
        let found = credentials(&self.global)?;
        Ok(self.credentials.get_or_init(|| found).clone())
    }

    /// The user name that members see: `--user`, or else the common name in `--cert`. It is empty if neither flag is
    /// set, or if a JWT is used.
    pub(super) fn user_name(&self) -> Result<String, Failure> {
        let name = match (self.credentials()?, &self.global.cert) {
            (Some(credentials), _) => credentials.user_name().map(str::to_owned),
            (None, Some(file)) => tls::common_name(file.as_ref())
                .map_err(|error| Failure::bad_arguments(format!("{error:#}")))?,
            (None, None) => None,
        };
        Ok(name.unwrap_or_default())
    }

    /// Names the cluster for a preview. `header` is from one of its responses.
    pub(super) fn cluster_name(&self, header: Option<&ResponseHeader>) -> String {
        let endpoints = self.global.endpoints.join(",");
        match header {
            Some(header) => format!("cluster {} at {endpoints}", HexId(header.cluster_id)),
            None => format!("the cluster at {endpoints}"),
        }
    }

    /// Adds a hint, which is printed after the command's output and its error.
    pub(super) fn advise(&self, hint: impl Into<String>) {
        self.hints.borrow_mut().push(hint.into());
    }

    /// The hints for a command that has ended. `said` is its stderr output, and what happened at each endpoint.
    pub(super) fn take_hints(&self, failure: Option<&Failure>, said: &str) -> Vec<String> {
        let mut hints = self.hints.take();
        let Some(failure) = failure else {
            return hints;
        };
        if let Some(hint) = self.hint(failure, said) {
            hints.push(hint);
        } else if let Some(doctor) = self.doctor.get().filter(|_| self.dial_log.is_connected()) {
            let is_on_socket = are_admin_sockets(&self.global.endpoints);
            hints.extend(trouble::hints(
                &format!("{} {said}", failure.text),
                doctor,
                is_on_socket,
            ));
        }
        hints
    }

    /// Advice for an auth error. The error can be in `failure`, or in the command's stderr output `said`.
    pub(super) fn hint(&self, failure: &Failure, said: &str) -> Option<String> {
        let refusal = format!("{} {said}", failure.text);
        let member = match (&failure.endpoint, self.global.endpoints.as_slice()) {
            (Some(endpoint), _) => endpoint,
            (None, [only]) => only,
            (None, _) => "the member",
        };
        hint(&self.global, &refusal, member)
    }

    /// Whether the output is for a person, who has not asked for a particular format.
    pub(super) fn is_friendly(&self) -> bool {
        self.format == Format::Simple && terminal::is_stdout()
    }

    pub(super) fn print(&self, answer: &Answer) -> Result<Done, Failure> {
        if self.is_friendly()
            && let Some(text) = self.names.borrow().render(answer)
        {
            return Ok(Done::text(text));
        }
        let stdout = print::render(self.format, self.global.hex, answer)?;
        Ok(Done::text(stdout))
    }

    /// Prints immediately, for commands that print more than one response.
    pub(super) fn show(&self, answer: &Answer) -> Result<(), Failure> {
        write_out(&print::render(self.format, self.global.hex, answer)?)
    }

    /// Fails if the output format cannot print this kind of response. Call it before making a change.
    pub(super) fn must_print(&self, answer: &Answer) -> Result<(), Failure> {
        print::render(self.format, self.global.hex, answer).map(drop)
    }
}

/// A token, or a name and a password. The password comes from `--user NAME:PASSWORD`, `--password` or a prompt.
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
        None => {
            let password = password::ask("Password: ")?;
            // Reject an empty password here. Otherwise `--user` would be ignored, and the command would run as the
            // certificate's user.
            if password.is_empty() && global.cert.is_some() {
                let text = format!(
                    "no password was given for {user:?}: type it at the prompt, or set ETCDCTL_PASSWORD"
                );
                return Err(Failure::bad_arguments(text));
            }
            Credentials::password(user, password)
        }
    })
}

/// Explains an auth error and suggests what to try. Returns `None` for other errors.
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
            "{member} does not allow {name:?} to do this. Run `{}` to see \
             the user's permissions.",
            global.command(["user", "get", name, "--detail"])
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
        Some(format!(
            "create the root user first: `{}`.",
            global.command(["user", "add", "root"])
        ))
    } else {
        None
    }
}
