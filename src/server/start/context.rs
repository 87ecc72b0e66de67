//! The context shared by all steps of startup.

use super::ask::Asker;
use quorate_base::config::Config;
use quorate_base::env::{Env, Worker};
use quorate_diagnosis::Certificates;
use quorate_node::Progress;
use std::io;
use std::path::Path;
use tokio::runtime::Handle;
use tokio::sync::watch;

/// How a member recovers its cluster. These settings have no flag.
#[derive(Clone, Copy)]
pub struct Recovery<'a> {
    /// See [`Start::snapshot`].
    pub snapshot: Option<&'a Path>,
    /// Whether that snapshot and `--force-new-cluster` continue at the data's own revision, although clients may have seen
    /// higher ones.
    pub keeps_revisions: bool,
}

impl Recovery<'_> {
    /// For a member inside another program.
    pub(crate) const EMBEDDED: Self = Self {
        snapshot: None,
        keeps_revisions: false,
    };
    /// For such a member that behaves like an embedded etcd.
    pub(crate) const KEEPING_REVISIONS: Self = Self {
        snapshot: None,
        keeps_revisions: true,
    };
}

pub struct Start<'a> {
    pub config: &'a Config,
    /// The snapshot file to restore if the member has no data and no cluster is running. It comes from the Helm chart's
    /// `startFromSnapshot`.
    pub snapshot: Option<&'a Path>,
    /// See [`Recovery::keeps_revisions`].
    pub keeps_revisions: bool,
    pub env: &'a Env,
    /// For calls to other members, which use the peer certificates.
    pub peer_env: &'a Env,
    pub asker: Asker,
    pub progress: &'a Progress,
    /// Runs blocking work, so that the health endpoints stay responsive.
    pub worker: Worker,
    pub stop: watch::Receiver<bool>,
    pub raft_runtime: Handle,
    pub certificates: &'a Certificates,
    /// When this release last took the directory over from an older one, if that is known.
    pub upgraded_ms: Option<u64>,
}

impl Start<'_> {
    /// A callback for long work on the worker: shows its progress, and interrupts it when the member is stopped.
    pub(super) fn reporter(&self, task: &'static str) -> impl FnMut(u64) -> io::Result<()> + use<> {
        let (progress, stop) = (self.progress.clone(), self.stop.clone());
        tracing::info!("{task}");
        progress.set_stage(task);
        move |thousandths| {
            progress.set_stage(&format!("{task}: {}%", thousandths / 10));
            match *stop.borrow() {
                true => Err(io::Error::other("the member is stopping")),
                false => Ok(()),
            }
        }
    }
}
