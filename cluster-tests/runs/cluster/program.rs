//! Which server a member runs, and its command line.

use super::layout::{Layout, NODES_MAX};
use super::proxies::Wiring;
use anyhow::{Context, Result, bail};
use std::fmt;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// The value of `--program`.
static CHOSEN: OnceLock<PathBuf> = OnceLock::new();

/// Makes every Quorate cluster of this process run `path`.
pub fn choose_quorate(path: &Path) -> Result<()> {
    let found = which(&path.to_string_lossy());
    let found = found.with_context(|| format!("--program {}: no such program", path.display()))?;
    CHOSEN.get_or_init(|| found);
    Ok(())
}

/// The Quorate program that the user named, with `--program` or `QUORATE_BIN`.
pub fn named_quorate() -> Option<PathBuf> {
    let variable = std::env::var_os("QUORATE_BIN").filter(|it| !it.is_empty());
    CHOSEN.get().cloned().or(variable.map(PathBuf::from))
}

/// The servers that the tests can run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Program {
    Quorate,
    /// The reference: the release that `cluster-tests/go.mod` names.
    Etcd,
    /// Any store, by its [command line](super::store).
    #[value(skip)]
    Other,
}

impl fmt::Display for Program {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Quorate => "quorate",
            Self::Etcd => "etcd",
            Self::Other => "the store",
        })
    }
}

impl Program {
    /// Finds the binary. Uses [`named_quorate`] or `ETCD_BIN` if set. Otherwise looks for `quorate` next to this
    /// program, where cargo puts it, or for `etcd` on the `PATH`.
    pub fn binary(self) -> Result<PathBuf> {
        match self {
            Self::Quorate => {
                let here = std::env::current_exe().context("where this program is")?;
                // Also look in the parent directory, because cargo puts test binaries one level deeper.
                let beside = here.ancestors().skip(1).take(2);
                let mut beside = beside.map(|dir| dir.join("quorate"));
                let found = named_quorate().or_else(|| beside.find(|path| path.is_file()));
                found.with_context(|| {
                    format!(
                        "there is no quorate next to {}; name one with --program or QUORATE_BIN",
                        here.display()
                    )
                })
            }
            Self::Etcd => std::env::var_os("ETCD_BIN")
                .map(PathBuf::from)
                .or_else(|| which("etcd"))
                .context("there is no etcd on the PATH; scripts/test builds it"),
            Self::Other => bail!("a store's program is part of its command line"),
        }
    }

    /// Flags that give etcd the same heartbeat and election timeouts as Quorate. The liveness bounds assume those
    /// timeouts.
    pub fn timers(self) -> &'static [&'static str] {
        match self {
            Self::Quorate | Self::Other => &[],
            Self::Etcd => &[
                "--heartbeat-interval=50",
                "--election-timeout=300",
                "--pre-vote",
            ],
        }
    }

    /// The URL for `Inspect` calls, which only Quorate supports.
    pub fn inspected_at(self, peer_url: &str) -> Option<&str> {
        (self == Self::Quorate).then_some(peer_url)
    }

    /// The peer URL that `node` advertises. etcd dials advertised URLs, so it advertises the proxy's. Quorate
    /// advertises its real URL, and `--peer-dial` redirects it to the proxies.
    pub fn peer_url(self, layout: Layout, node: usize, wiring: Wiring) -> String {
        match (self, wiring) {
            (Self::Etcd | Self::Other, Wiring::Proxies) => {
                format!("http://{}", layout.advertised_address(node))
            }
            _ => layout.peer_url(node),
        }
    }

    /// The value of `--initial-cluster`, such as `n1=http://…,n2=http://…`.
    pub fn initial_cluster(self, plan: &MemberPlan<'_>) -> String {
        let url = |node| self.peer_url(plan.layout, node, plan.wiring);
        let members = plan.others.iter();
        let members = members.map(|&node| format!("{}={}", name(node), url(node)));
        members.collect::<Vec<_>>().join(",")
    }

    /// The member's arguments, without the binary.
    pub fn arguments(self, plan: &MemberPlan<'_>) -> Vec<String> {
        let MemberPlan {
            layout,
            node,
            data_dir,
            state,
            token,
            wiring,
            makes_certificate,
            ..
        } = *plan;
        let mut clients = layout.client_url(node);
        if makes_certificate {
            // Plain HTTP and TLS share one port.
            clients = format!("{clients},https://{}", layout.client_address(node));
        }
        let mut arguments = Vec::new();
        if self == Self::Quorate {
            arguments.push("serve".to_owned());
        }
        let flags = [
            ("--name", name(node)),
            ("--data-dir", data_dir.display().to_string()),
            ("--listen-client-urls", clients),
            ("--advertise-client-urls", layout.client_url(node)),
            ("--listen-peer-urls", layout.peer_url(node)),
            (
                "--initial-advertise-peer-urls",
                self.peer_url(layout, node, wiring),
            ),
            ("--initial-cluster", self.initial_cluster(plan)),
            ("--initial-cluster-state", state.to_owned()),
            ("--initial-cluster-token", token.to_owned()),
        ];
        arguments.extend(
            flags
                .into_iter()
                .flat_map(|(flag, value)| [flag.to_owned(), value]),
        );
        if wiring == Wiring::Proxies && self == Self::Quorate {
            // Include members that may join later, because the flag can't change while the process runs.
            let dials: Vec<String> = (1..=usize::from(NODES_MAX))
                .filter(|to| *to != node)
                .map(|to| {
                    let (known, dialled) = (layout.peer_url(to), layout.link_address(node, to));
                    format!("{known}={dialled}")
                })
                .collect();
            arguments.extend(["--peer-dial".to_owned(), dials.join(",")]);
        }
        arguments
    }
}

/// The inputs to a member's command line.
#[derive(Clone, Copy, Debug)]
pub struct MemberPlan<'a> {
    pub layout: Layout,
    pub node: usize,
    /// The members of its `--initial-cluster`, including itself.
    pub others: &'a [usize],
    pub data_dir: &'a Path,
    /// `new` or `existing`.
    pub state: &'a str,
    pub token: &'a str,
    pub wiring: Wiring,
    /// Whether [`AUTO_TLS`] is among its flags, so that clients can also use TLS.
    pub makes_certificate: bool,
}

/// The file that a shell would execute for this command.
pub fn which(command: &str) -> Option<PathBuf> {
    let is_executable = |path: &PathBuf| {
        let file = path.metadata();
        file.is_ok_and(|file| file.is_file() && file.mode() & 0o111 != 0)
    };
    if command.contains('/') {
        return Some(command.into()).filter(is_executable);
    }
    let path = std::env::var_os("PATH")?;
    let mut candidates = std::env::split_paths(&path).map(|dir| dir.join(command));
    candidates.find(is_executable)
}

pub const AUTO_TLS: &str = "--auto-tls";

/// A member's name: n1, n2, …
pub fn name(node: usize) -> String {
    format!("n{node}")
}
