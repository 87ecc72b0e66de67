//! Connects in one line: to a list of endpoints, with TLS or a password, or as the environment says.

use super::backoff;
use super::credentials::Credentials;
use super::endpoint::{address, with_scheme};
use super::error::ClientError;
use super::retry::Client;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorate_base::env::Env;
use quorate_base::tls::{CertificateFiles, ClientTls, ClientTlsSettings};
use std::env::{self, VarError};
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};
use tonic::Status;

/// The default time limit for opening a connection. Matches etcdctl.
pub const DIAL_TIMEOUT: Duration = Duration::from_secs(2);
/// The default time limit for a call, including its retries. Matches etcdctl.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const DEFAULT_ENDPOINT: &str = "127.0.0.1:2379";

/// How to reach a cluster.
#[derive(Clone)]
#[must_use]
pub struct Options {
    endpoints: String,
    tls: ClientTlsSettings,
    password: Option<(String, String)>,
    token: Option<String>,
    dial_timeout: Duration,
    timeout: Duration,
    follows_members: bool,
}

impl Client {
    /// Connects to a comma-separated list of endpoints. [`Options`] adds TLS, a password or other time limits.
    pub async fn connect(endpoints: &str) -> Result<Self, ClientError> {
        Options::new(endpoints).connect().await
    }

    /// Connects as the variables of [`Options::from_env`] say.
    pub async fn from_env() -> Result<Self, ClientError> {
        Options::from_env()?.connect().await
    }

    /// Waits until one member responds. Later calls avoid each of the other endpoints until it has responded too.
    async fn find_member(&self) -> Result<(), ClientError> {
        let (began, connections) = (Instant::now(), self.connections());
        connections.iter().for_each(|it| it.avoid());
        let first = connections.iter().map(async |connection| {
            loop {
                let tested = connection.clone();
                // Run the test in its own task, so that it finishes even if another member responds first.
                if let Ok(true) = tokio::spawn(async move { tested.test().await }).await {
                    return Ok(());
                }
                self.check_admitted(began)?;
                let soonest = Instant::now() + backoff::SHORTEST;
                sleep_until(
                    connection
                        .waits_until()
                        .map_or(soonest, |it| it.max(soonest)),
                )
                .await;
            }
        });
        let first = FuturesUnordered::from_iter(first).next().await;
        first.unwrap_or(Err(ClientError::TimedOut))
    }
}

impl Options {
    /// `endpoints` is a comma-separated list, such as `10.0.0.1:2379,10.0.0.2:2379`. Name all members.
    pub fn new(endpoints: &str) -> Self {
        Self {
            endpoints: endpoints.to_owned(),
            tls: ClientTlsSettings::default(),
            password: None,
            token: None,
            dial_timeout: DIAL_TIMEOUT,
            timeout: CALL_TIMEOUT,
            follows_members: false,
        }
    }

    /// Reads `ETCDCTL_ENDPOINTS`, `ETCDCTL_CACERT`, `ETCDCTL_CERT`, `ETCDCTL_KEY`, `ETCDCTL_USER`, `ETCDCTL_PASSWORD` and
    /// `ETCDCTL_AUTH_JWT_TOKEN`, as etcdctl does.
    pub fn from_env() -> Result<Self, ClientError> {
        Self::from_variables(|name| env::var(name))
    }

    pub(super) fn from_variables(
        read: impl Fn(&str) -> Result<String, VarError>,
    ) -> Result<Self, ClientError> {
        let variable = |name: &str| match read(&format!("ETCDCTL_{name}")) {
            Ok(value) => Ok(Some(value).filter(|it| !it.is_empty())),
            Err(VarError::NotPresent) => Ok(None),
            Err(VarError::NotUnicode(_)) => Err(invalid(format!("ETCDCTL_{name} is not UTF-8"))),
        };
        let file = |name| variable(name).map(|it| it.map(PathBuf::from));
        let mut options = Self::new(
            variable("ENDPOINTS")?
                .as_deref()
                .unwrap_or(DEFAULT_ENDPOINT),
        );
        options.tls.trusted_ca_file = file("CACERT")?;
        options.tls.certificate = CertificateFiles::of_flags(file("CERT")?, file("KEY")?)
            .map_err(|_| invalid("set both ETCDCTL_CERT and ETCDCTL_KEY, or neither"))?;
        options.token = variable("AUTH_JWT_TOKEN")?;
        Ok(match (variable("USER")?, variable("PASSWORD")?) {
            (None, _) => options,
            (Some(user), Some(password)) => options.password(user, password),
            (Some(user), None) => {
                let (user, password) = user.split_once(':').unwrap_or((&user, ""));
                options.password(user, password)
            }
        })
    }

    /// Uses TLS, and trusts the CAs in this PEM file instead of the machine's.
    pub fn ca_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.tls.trusted_ca_file = Some(path.into());
        self
    }

    /// Uses TLS, and shows this certificate. Each new connection uses the files as they are then.
    pub fn certificate(mut self, cert: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        let (cert, key) = (cert.into(), key.into());
        self.tls.certificate = Some(CertificateFiles { cert, key });
        self
    }

    /// Logs in as this user, and again whenever the token expires.
    pub fn password(mut self, user: impl Into<String>, password: impl Into<String>) -> Self {
        self.password = Some((user.into(), password.into()));
        self
    }

    /// Replaces [`CALL_TIMEOUT`]. `Duration::MAX` means no limit.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Replaces [`DIAL_TIMEOUT`].
    pub fn dial_timeout(mut self, timeout: Duration) -> Self {
        self.dial_timeout = timeout;
        self
    }

    /// Also uses the members that join later, and stops using those that are removed.
    pub fn follow_members(mut self) -> Self {
        self.follows_members = true;
        self
    }

    /// Waits until a member responds, and logs in. If none responds in time, the error says what happened at each.
    pub async fn connect(self) -> Result<Client, ClientError> {
        let has_files = self.tls.trusted_ca_file.is_some() || self.tls.certificate.is_some();
        let mut endpoints = Vec::new();
        for endpoint in self.endpoints.split(',').filter(|it| !it.trim().is_empty()) {
            let endpoint = with_scheme(endpoint, has_files);
            address(&endpoint).map_err(|why| invalid(format!("endpoint {endpoint:?}: {why}")))?;
            endpoints.push(endpoint);
        }
        if endpoints.is_empty() {
            return Err(invalid("no endpoint was given"));
        }
        let (credentials, env) = (self.credentials()?, Env::real());
        let worker = env.threads.worker("tls").map_err(Status::from)?;
        let has_certificate = self.tls.certificate.is_some();
        let tls = ClientTls::new(self.tls, worker);
        if has_files {
            tls.check().map_err(|error| invalid(format!("{error:#}")))?;
        }
        let network = tls.over(env.network);
        let mut client = Client::new(&network, &endpoints, self.dial_timeout, self.timeout)
            .with_certificate_shown(has_certificate);
        if let Some(credentials) = credentials {
            client = client.with_credentials(credentials);
        }
        if self.follows_members {
            client = client.following_members();
        }
        let found = timeout(self.timeout, client.find_member()).await;
        found.map_err(|_| client.unreachable())??;
        client.authenticate().await?;
        Ok(client)
    }

    fn credentials(&self) -> Result<Option<Credentials>, ClientError> {
        if let Some(token) = &self.token {
            return Credentials::token(token).map(Some).map_err(invalid);
        }
        // Reject an empty name or password. Ignoring it would make the client act as the certificate's user.
        let complete = |(user, password): &(String, String)| {
            Credentials::password(user, password)
                .ok_or_else(|| invalid("a login needs both a user name and a password"))
        };
        self.password.as_ref().map(complete).transpose()
    }
}

fn invalid(text: impl Into<String>) -> ClientError {
    Status::invalid_argument(text).into()
}
