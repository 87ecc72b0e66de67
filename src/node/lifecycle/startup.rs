//! What the loop of a start gives to the task that runs consensus.

use super::progress::Progress;
use quorate_base::env::Env;
use quorate_base::env::network::BoxFuture;
use quorate_directory::start::StartMode;
use tokio::sync::watch;

/// Looks at the other pods of a StatefulSet, and returns why this one must not force a new cluster yet.
pub type PodCheck = Box<dyn Fn() -> BoxFuture<'static, Option<String>> + Send + Sync>;

/// The parts of a start that the server prepares.
pub struct Startup {
    pub mode: StartMode,
    /// For requests to the bucket, which don't use the peer certificates.
    pub bucket_env: Env,
    /// Peer URLs to ask if no file has the membership any more.
    pub likely_peers: Vec<String>,
    /// When this release last took the directory over from an older one, if that is known.
    pub upgraded_ms: Option<u64>,
    /// Whether `--force-new-cluster` continues at this member's revision, as in etcd.
    pub keeps_revisions: bool,
    /// Set for a pod that has `--force-new-cluster`.
    pub pods: Option<PodCheck>,
    pub progress: Progress,
    /// Becomes true when the whole member must stop.
    pub stop: watch::Receiver<bool>,
    /// Becomes true when consensus must stop, which it also must after a failure.
    pub halt: watch::Receiver<bool>,
}
