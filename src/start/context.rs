//! What every step of a start works with.

use crate::config::Config;
use crate::env::{Env, Worker};
use crate::node::Progress;
use crate::proto::peer::peer_client::PeerClient;
use crate::raft::{AddressBook, LinkTimes, anonymous_client};
use std::io;
use std::path::Path;
use tokio::sync::watch;
use tonic::transport::Channel;

pub struct Start<'a> {
    pub config: &'a Config,
    /// The file to restore if there is neither data nor a running cluster: the chart's `startFromSnapshot`.
    pub snapshot: Option<&'a Path>,
    pub env: &'a Env,
    /// For calls to other members, which use the peer certificates.
    pub peer_env: &'a Env,
    pub progress: &'a Progress,
    /// Does the blocking work, so that the health pages keep answering.
    pub worker: Worker,
    pub stop: watch::Receiver<bool>,
}

impl Start<'_> {
    pub(super) fn addresses(&self, peer_urls: &[String]) -> Vec<String> {
        AddressBook::new(self.config.peer_dial.clone()).addresses(peer_urls)
    }

    /// A client for the calls that a member can make before it has an id.
    pub(super) fn peer(&self, peer_urls: &[String]) -> PeerClient<Channel> {
        let times = LinkTimes::from_election_timeout(self.config.election_timeout);
        anonymous_client(
            self.peer_env.network.clone(),
            self.addresses(peer_urls),
            times,
        )
    }

    /// A callback for long work on the worker: shows its progress, and interrupts it when the member is stopped.
    pub(super) fn reporter(&self, task: &'static str) -> impl FnMut(u64) -> io::Result<()> + use<> {
        let (progress, stop) = (self.progress.clone(), self.stop.clone());
        tracing::info!("{task}");
        progress.is_at(task);
        move |thousandths| {
            progress.is_at(&format!("{task}: {}%", thousandths / 10));
            match *stop.borrow() {
                true => Err(io::Error::other("the member is stopping")),
                false => Ok(()),
            }
        }
    }
}
