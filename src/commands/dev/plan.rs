//! What kind of cluster to start, and each member's command line.

use super::places::{Places, name};
use anyhow::{Context as _, Result};
use quorate_fault_injection::process::Process;
use std::path::{Path, PathBuf};

/// The subcommand that starts a member. `quorate::program` handles it.
pub const MEMBER: &str = "dev-member";
/// Variables with these prefixes configure other clusters and their clients.
const FOREIGN_PREFIXES: [&str; 3] = ["ETCD_", "ETCDCTL_", "QUORATE_"];
/// Gives etcd Quorate's default timers.
const ETCD_TIMERS: [&str; 3] = [
    "--heartbeat-interval=50",
    "--election-timeout=300",
    "--pre-vote",
];
/// The settings that let new machines join. The short timeout lets a viewer see a vote move, and is still longer than
/// any fault of a storm.
const GROWTH: [(&str, &str); 2] = [
    ("QUORATE_ALLOW_UNPROVEN_JOIN", "true"),
    ("QUORATE_REPLACE_AFTER", "5s"),
];

/// The program that the members run.
#[derive(Clone, Debug)]
pub(super) enum Server {
    This,
    /// Another build or release.
    Quorate(PathBuf),
    Etcd(PathBuf),
}

#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) places: Places,
    /// The members up to this number found the cluster as its voters. The others join as replicas.
    pub(super) founders: usize,
    /// Whether the members run this program. Another one may reject the settings for joining.
    pub(super) can_grow: bool,
    /// Holds each member's data and log: `n1/`, `n1.log`, and so on.
    pub(super) home: PathBuf,
    server: Server,
    /// The initial cluster token. It is fixed, so that the member IDs are the same every time.
    token: &'static str,
    /// Variables of this process that the members don't inherit.
    hidden: Vec<String>,
    /// Whether the chaos proxy sits between the members and their clients.
    pub(super) behind: bool,
    /// More flags for every member.
    pub(super) flags: Vec<String>,
}

/// The variables of this process that are meant for other clusters.
pub(super) fn foreign_variables() -> Vec<String> {
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    let is_foreign = |name: &String| FOREIGN_PREFIXES.iter().any(|it| name.starts_with(it));
    names.filter(is_foreign).collect()
}

impl Plan {
    /// The cluster of `quorate dev`, which ignores the environment.
    pub(super) fn isolated(places: Places, founders: usize, home: &Path) -> Self {
        Self {
            places,
            founders,
            can_grow: true,
            home: home.to_owned(),
            server: Server::This,
            token: "quorate-dev",
            hidden: foreign_variables(),
            behind: false,
            flags: Vec::new(),
        }
    }

    /// The cluster of `--keep`. Its members inherit the environment, and `QUORATE_BIN` or `ETCD_BIN` can name their
    /// program.
    pub(super) fn kept(places: Places, home: &Path, etcd: bool) -> Self {
        let named = |variable| std::env::var_os(variable).map(PathBuf::from);
        let server = match etcd {
            true => Server::Etcd(named("ETCD_BIN").unwrap_or_else(|| "etcd".into())),
            false => named("QUORATE_BIN").map_or(Server::This, Server::Quorate),
        };
        Self {
            can_grow: match &server {
                Server::This => true,
                Server::Quorate(program) => {
                    program.canonicalize().ok() == std::env::current_exe().ok()
                }
                Server::Etcd(_) => false,
            },
            server,
            token: "laboratory",
            hidden: Vec::new(),
            ..Self::isolated(places, places.count(), home)
        }
    }

    pub(super) fn is_etcd(&self) -> bool {
        matches!(self.server, Server::Etcd(_))
    }

    /// The flags that give a member that the user starts the same settings as the others.
    pub(super) fn shared_flags(&self) -> Vec<String> {
        let flag = |(variable, value): (&str, &str)| {
            let name = variable.trim_start_matches("QUORATE_").to_lowercase();
            format!("--{}={value}", name.replace('_', "-"))
        };
        let growth = GROWTH.into_iter().filter(|_| self.can_grow).map(flag);
        self.flags.iter().cloned().chain(growth).collect()
    }

    /// Where a member itself listens for clients. A machine that is added later has no chaos proxy.
    pub(super) fn direct(&self, member: usize) -> String {
        match self.behind && member <= self.places.count() {
            true => self.places.behind(member),
            false => self.places.client(member),
        }
    }

    /// A member's process, not started yet. `dials` has the entries of its `--peer-dial`. Unless the member is a
    /// founder, it joins through `peers`.
    pub(super) fn process(
        &self,
        member: usize,
        dials: &[String],
        peers: &[usize],
    ) -> Result<Process> {
        let (program, mut arguments) = match &self.server {
            Server::This => (
                std::env::current_exe().context("cannot find the path of this program")?,
                vec![MEMBER.to_owned(), std::process::id().to_string()],
            ),
            Server::Quorate(program) => (program.clone(), vec!["serve".to_owned()]),
            Server::Etcd(program) => (program.clone(), ETCD_TIMERS.map(str::to_owned).into()),
        };
        arguments.extend(self.member_flags(member, peers));
        if !dials.is_empty() {
            arguments.push(format!("--peer-dial={}", dials.join(",")));
        }
        arguments.extend(self.flags.iter().cloned());
        let log = self.home.join(format!("{}.log", name(member)));
        // Start the members with `--ui write`, because the page of `dev` offers undo, and a member runs an undo only in
        // that mode. Set it through the variable, because etcd would reject the flag.
        let mut variables = vec![("QUORATE_UI", "write")];
        // The members of a `--keep` cluster inherit the user's own values.
        let is_inherited = |name| self.hidden.is_empty() && std::env::var_os(name).is_some();
        variables.extend(
            GROWTH
                .iter()
                .filter(|it| self.can_grow && !is_inherited(it.0)),
        );
        let variables = variables.into_iter().map(|it| (it.0.into(), it.1.into()));
        let process = Process::new(program, arguments, log)
            .without_environment(self.hidden.clone())
            .with_environment(variables.collect());
        Ok(match self.server {
            // A process started with the `MEMBER` subcommand exits by itself when its parent does. So it doesn't need
            // `killed_with_parent`, which depends on the `setpriv` program.
            Server::This => process,
            Server::Quorate(_) | Server::Etcd(_) => process.killed_with_parent(),
        })
    }

    fn member_flags(&self, member: usize, peers: &[usize]) -> Vec<String> {
        let places = self.places;
        // etcd dials the URL that a peer advertises, so each etcd member must advertise its proxy.
        let advertised = |member| match self.is_etcd() {
            true => places.etcd_proxy(member),
            false => places.peer(member),
        };
        let mut flags = vec![
            format!("--name={}", name(member)),
            format!("--data-dir={}", self.home.join(name(member)).display()),
            format!("--listen-client-urls=http://{}", self.direct(member)),
            format!("--advertise-client-urls=http://{}", places.client(member)),
            format!("--listen-peer-urls=http://{}", places.peer(member)),
            format!(
                "--initial-advertise-peer-urls=http://{}",
                advertised(member)
            ),
        ];
        if member <= self.founders {
            let founder = |other| format!("{}=http://{}", name(other), advertised(other));
            let founders = Vec::from_iter((1..=self.founders).map(founder));
            flags.push(format!("--initial-cluster={}", founders.join(",")));
            flags.push(format!("--initial-cluster-token={}", self.token));
        } else {
            let others = peers.iter().filter(|it| **it != member);
            let urls = Vec::from_iter(others.map(|it| format!("http://{}", places.peer(*it))));
            flags.push(format!("--join={}", urls.join(",")));
        }
        flags
    }
}
