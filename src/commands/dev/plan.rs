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
    pub(super) fn isolated(places: Places, home: &Path) -> Self {
        Self {
            places,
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
        Self {
            server: match etcd {
                true => Server::Etcd(named("ETCD_BIN").unwrap_or_else(|| "etcd".into())),
                false => named("QUORATE_BIN").map_or(Server::This, Server::Quorate),
            },
            token: "laboratory",
            hidden: Vec::new(),
            ..Self::isolated(places, home)
        }
    }

    pub(super) fn is_etcd(&self) -> bool {
        matches!(self.server, Server::Etcd(_))
    }

    /// Where a member itself listens for clients.
    pub(super) fn direct(&self, member: usize) -> String {
        match self.behind {
            true => self.places.behind(member),
            false => self.places.client(member),
        }
    }

    /// A member's process, not started yet. `dials` has the entries of its `--peer-dial`.
    pub(super) fn process(&self, member: usize, dials: &[String]) -> Result<Process> {
        let (program, mut arguments) = match &self.server {
            Server::This => (
                std::env::current_exe().context("cannot find the path of this program")?,
                vec![MEMBER.to_owned(), std::process::id().to_string()],
            ),
            Server::Quorate(program) => (program.clone(), vec!["serve".to_owned()]),
            Server::Etcd(program) => (program.clone(), ETCD_TIMERS.map(str::to_owned).into()),
        };
        arguments.extend(self.member_flags(member));
        if !dials.is_empty() {
            arguments.push(format!("--peer-dial={}", dials.join(",")));
        }
        arguments.extend(self.flags.iter().cloned());
        let log = self.home.join(format!("{}.log", name(member)));
        // Start the members with `--ui write`, because the page of `dev` offers undo, and a member runs an undo only in
        // that mode. Set it through the variable, because etcd would reject the flag.
        let sets_ui = |flag: &String| flag.trim_start_matches('-').split('=').next() == Some("ui");
        let ui = (!self.flags.iter().any(sets_ui)).then(|| ("QUORATE_UI".into(), "write".into()));
        let process = Process::new(program, arguments, log)
            .without_environment(self.hidden.clone())
            .with_environment(ui.into_iter().collect());
        Ok(match self.server {
            // A process started with the `MEMBER` subcommand exits by itself when its parent does. So it doesn't need
            // `killed_with_parent`, which depends on the `setpriv` program.
            Server::This => process,
            Server::Quorate(_) | Server::Etcd(_) => process.killed_with_parent(),
        })
    }

    fn member_flags(&self, member: usize) -> [String; 8] {
        let places = self.places;
        // etcd dials the URL that a peer advertises, so each etcd member must advertise its proxy.
        let advertised = |member| match self.is_etcd() {
            true => places.etcd_proxy(member),
            false => places.peer(member),
        };
        let initial_member = |other| format!("{}=http://{}", name(other), advertised(other));
        let initial_members: Vec<String> = places.members().map(initial_member).collect();
        [
            format!("--name={}", name(member)),
            format!("--data-dir={}", self.home.join(name(member)).display()),
            format!("--listen-client-urls=http://{}", self.direct(member)),
            format!("--advertise-client-urls=http://{}", places.client(member)),
            format!("--listen-peer-urls=http://{}", places.peer(member)),
            format!(
                "--initial-advertise-peer-urls=http://{}",
                advertised(member)
            ),
            format!("--initial-cluster={}", initial_members.join(",")),
            format!("--initial-cluster-token={}", self.token),
        ]
    }
}
