//! Queries and waits that work on the members of any cluster.
//!
//! The trait is implemented by a [`Cluster`](super::local::Cluster) of real processes and by the in-process simulation,
//! which serves the same API ([`crate::dial`]).

use crate::member_client::MemberClient;
use crate::observe::{self, Observation, Observer};
use crate::wait::{Attempt, until, until_ok};
use anyhow::{Context as _, Result, bail, ensure};
use std::time::Duration;

/// Members are numbered from 1 in the order they join. Numbers are never reused.
pub trait ClusterMembers: Send + Sync {
    /// The member's client URL: `http://host:port`.
    fn client_url(&self, node: usize) -> String;

    /// Returns an observer, for callers that poll `node`.
    fn observer(&self, node: usize) -> Result<Observer>;

    /// A client of one member whose calls take at most `deadline`.
    fn client(&self, node: usize, deadline: Duration) -> Result<MemberClient> {
        MemberClient::open(&self.client_url(node), deadline)
    }

    /// If the member has exited without being killed, returns the reason or where to find it.
    fn has_ended(&mut self, node: usize) -> Result<Option<String>>;

    /// The end of the member's log, for error messages. Empty if there is none.
    fn log_tail(&self, _node: usize) -> String {
        String::new()
    }
}

/// Every error about a member's unexpected exit contains this text. A run uses it to keep those errors when it excuses
/// all others.
pub const ENDED_BY_ITSELF: &str = "has ended by itself";

/// Fetches the status of `node`.
pub async fn observe(
    members: &dyn ClusterMembers,
    node: usize,
    with_hash: bool,
) -> Result<Observation> {
    let mut observer = members.observer(node)?;
    let seen = observer.observe(with_hash, observe::STATUS_TIMEOUT).await;
    seen.with_context(|| format!("node {node}"))
}

/// Waits until each of `nodes` answers a linearizable read.
pub async fn wait_serving(
    members: &mut dyn ClusterMembers,
    nodes: &[usize],
    limit: Duration,
) -> Result<()> {
    for &node in nodes {
        let mut client = members.client(node, Duration::from_secs(2))?;
        let url = members.client_url(node);
        let ended = until(
            format!("n{node} to answer a read at {url}"),
            limit,
            async || {
                match members.has_ended(node) {
                    Ok(None) => {}
                    ended => return Attempt::Ready(ended.map(|_| true)),
                }
                match client.get("/health").await {
                    Ok(_) => Attempt::Ready(Ok(false)),
                    Err(status) => {
                        Attempt::NotYet(format!("{:?}: {}", status.code(), status.message()))
                    }
                }
            },
        );
        let ended = ended.await;
        let ended = ended.map_err(|error| match members.log_tail(node) {
            words if words.is_empty() => error,
            words => anyhow::anyhow!("{error:#}; {words}"),
        });
        if ended?? {
            bail!("n{node} exited; {}", members.log_tail(node));
        }
    }
    Ok(())
}

/// Waits until `nodes` have applied the same log, and returns the hash of their state. Writers must have stopped. Fails
/// if the states differ at the same log position.
pub async fn wait_same_state(
    members: &dyn ClusterMembers,
    nodes: &[usize],
    limit: Duration,
) -> Result<String> {
    let outcome = until_ok("all members to hold the same state", limit, async || {
        let mut first = None;
        for &node in nodes {
            let observation = observe(members, node, true).await?;
            let fingerprint = observation.fingerprint.context("no hash in the answer")?;
            let first = first.get_or_insert_with(|| fingerprint.clone());
            ensure!(
                first.at == fingerprint.at,
                "{first} and, on node {node}, {fingerprint}"
            );
            if *first != fingerprint {
                return Ok(Err(format!("{first} and, on node {node}, {fingerprint}")));
            }
        }
        Ok(Ok(first.context("no members")?.to_string()))
    });
    match outcome.await? {
        Ok(hash) => Ok(hash),
        Err(difference) => bail!("the same log made different states: {difference}"),
    }
}
