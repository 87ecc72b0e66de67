//! The flags that say how to reach a running cluster, and how to inject faults into it.

use super::program::which;
use super::store::shell_line;
use crate::dial;
use crate::tls;
use anyhow::{Context as _, Result, ensure};
use std::path::PathBuf;

const PREFIX: &str = "quorate-lab/";

#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args)]
#[command(next_help_heading = "For a running cluster (--cluster endpoints:HOST:PORT,...)")]
pub struct Access {
    /// The CA that signed the members' certificates (default: this machine's CAs).
    #[arg(long, value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// The client certificate.
    #[arg(long, value_name = "FILE", requires = "key")]
    cert: Option<PathBuf>,
    /// The key of the client certificate.
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// The user to log in as, who needs only to read and write the prefix.
    #[arg(long, value_name = "NAME[:PASSWORD]")]
    user: Option<String>,
    /// The user's password (default: $ETCDCTL_PASSWORD, which other users of this machine cannot see).
    #[arg(long, requires = "user")]
    password: Option<String>,
    /// Each run uses a new directory under this key prefix, and deletes it afterward (default: quorate-lab/).
    #[arg(long)]
    prefix: Option<String>,
    /// Gets two more arguments, FROM and TO, and must drop what member FROM sends to member TO.
    #[arg(long, value_name = "COMMAND", requires = "heal")]
    pub cut: Option<String>,
    /// Gets FROM and TO, and must undo --cut. It must also succeed if the link is not cut.
    #[arg(long, value_name = "COMMAND", requires = "cut")]
    pub heal: Option<String>,
    /// Gets one more argument, MEMBER, and must kill that member.
    #[arg(long, value_name = "COMMAND", requires = "start")]
    pub kill: Option<String>,
    /// Gets MEMBER, and must start it on its data. It must also succeed if the member is running.
    #[arg(long, value_name = "COMMAND", requires = "kill")]
    pub start: Option<String>,
    /// What those commands call the members, in the order of the endpoints (default: the endpoints' hosts).
    #[arg(long, value_delimiter = ',')]
    pub names: Vec<String>,
}

impl Access {
    /// Whether a flag asks for TLS.
    pub fn has_certificates(&self) -> bool {
        self.cacert.is_some() || self.cert.is_some()
    }

    /// Makes this process use TLS for `https://` endpoints.
    pub fn enable_tls(&self) -> Result<()> {
        let identity = self.cert.as_deref().zip(self.key.as_deref());
        dial::through(tls::dialler(self.cacert.as_deref(), identity)?)
    }

    /// The user's name and password.
    pub fn credentials(&self) -> Result<Option<(String, String)>> {
        let Some(user) = &self.user else {
            return Ok(None);
        };
        let (name, password) = match (&self.password, user.split_once(':')) {
            (Some(password), _) => (user.as_str(), password.clone()),
            (None, Some((name, password))) => (name, password.to_owned()),
            (None, None) => {
                let password = std::env::var("ETCDCTL_PASSWORD").ok();
                (
                    user.as_str(),
                    password.context("--user needs --password or ETCDCTL_PASSWORD")?,
                )
            }
        };
        Ok(Some((name.to_owned(), password)))
    }

    pub fn prefix(&self) -> &str {
        self.prefix.as_deref().unwrap_or(PREFIX)
    }

    pub fn has_commands(&self) -> bool {
        self.cut.is_some() || self.kill.is_some()
    }

    fn commands(&self) -> impl Iterator<Item = (&'static str, &String)> {
        let all = [
            ("--cut", &self.cut),
            ("--heal", &self.heal),
            ("--kill", &self.kill),
            ("--start", &self.start),
        ];
        all.into_iter()
            .filter_map(|(flag, command)| Some((flag, command.as_ref()?)))
    }

    /// Checks the flags for mistakes that can be found without contacting the cluster.
    pub fn check(&self) -> Result<()> {
        ensure!(!self.prefix().is_empty(), "--prefix is empty");
        for (flag, command) in self.commands() {
            ensure!(
                !command.contains(['\'', '"']),
                "{flag} is split at spaces, and no shell reads its quotes; put the command in a script"
            );
            let program = command
                .split_whitespace()
                .next()
                .with_context(|| format!("{flag} is empty"))?;
            which(program).with_context(|| {
                format!(
                    "{flag}: {program} is not an executable file; the command is split at spaces"
                )
            })?;
        }
        self.credentials().map(drop)
    }

    /// The flags that repeat a run. They go into reports, so the password is left out.
    pub fn flags(&self) -> Vec<(&'static str, String)> {
        let path = |file: &Option<PathBuf>| file.as_ref().map(|it| it.display().to_string());
        let user = self.credentials().ok().flatten().map(|(name, _)| name);
        let names = Some(self.names.join(",")).filter(|it| !it.is_empty());
        let given = [
            ("--cacert", path(&self.cacert)),
            ("--cert", path(&self.cert)),
            ("--key", path(&self.key)),
            ("--user", user),
            ("--prefix", self.prefix.clone()),
            ("--names", names),
        ];
        let given = given
            .into_iter()
            .filter_map(|(flag, value)| Some((flag, value?)));
        let commands = self
            .commands()
            .map(|(flag, command)| (flag, command.clone()));
        given
            .chain(commands)
            .map(|(flag, value)| (flag, shell_line(&[value])))
            .collect()
    }
}
