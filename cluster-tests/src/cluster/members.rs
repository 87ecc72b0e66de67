//! What can be asked of the members of a cluster, whatever it is made of, and waiting for them.
//!
//! A [`Cluster`](super::local::Cluster) of real processes has such members; a simulation inside one process,
//! which serves the same API ([`crate::dial`]), has them too.

use crate::door::Door;
use crate::observe::{self, Observation, Observer};
use crate::wait::{Look, until, until_ok};
use anyhow::{Context as _, Result, bail, ensure};
use std::time::Duration;

/// Members are numbered from 1, in the order of their coming; numbers are not given twice.
pub trait ClusterMembers: Send + Sync {
    /// Where clients ask it: `http://host:port`.
    fn client_url(&self, node: usize) -> String;

    /// For callers that look at `node` often.
    ///
    /// # Errors
    /// There is no such node.
    fn observer(&self, node: usize) -> Result<Observer>;

    /// A client of one member whose calls take at most `deadline`.
    ///
    /// # Errors
    /// Never for a node that exists.
    fn door(&self, node: usize, deadline: Duration) -> Result<Door> {
        Door::open(&self.client_url(node), deadline)
    }

    /// If a member that was started and not killed since does not run: why, or where that can be read,
    /// in words.
    ///
    /// # Errors
    /// There is no such node.
    fn has_ended(&mut self, node: usize) -> Result<Option<String>>;

    /// The end of what it had to say, for a message; empty for nothing.
    fn last_words(&self, _node: usize) -> String {
        String::new()
    }
}

/// What `node` says of itself.
///
/// # Errors
/// It does not answer.
pub async fn observe(
    members: &dyn ClusterMembers,
    node: usize,
    with_hash: bool,
) -> Result<Observation> {
    let mut observer = members.observer(node)?;
    let seen = observer.look(with_hash, observe::PATIENCE).await;
    seen.with_context(|| format!("node {node}"))
}

/// Waits until each of `nodes` answers a linearizable read.
///
/// # Errors
/// Not within `limit`, or a member has ended.
pub async fn wait_serving(
    members: &mut dyn ClusterMembers,
    nodes: &[usize],
    limit: Duration,
) -> Result<()> {
    for &node in nodes {
        let mut door = members.door(node, Duration::from_secs(2))?;
        let url = members.client_url(node);
        let ended = until(
            format!("n{node} to answer a read at {url}"),
            limit,
            async || {
                match members.has_ended(node) {
                    Ok(None) => {}
                    ended => return Look::Ready(ended.map(|_| true)),
                }
                match door.get("/health").await {
                    Ok(_) => Look::Ready(Ok(false)),
                    Err(status) => {
                        Look::NotYet(format!("{:?}: {}", status.code(), status.message()))
                    }
                }
            },
        );
        let ended = ended.await;
        let ended = ended.map_err(|error| match members.last_words(node) {
            words if words.is_empty() => error,
            words => anyhow::anyhow!("{error:#}; {words}"),
        });
        if ended?? {
            bail!("n{node} exited; {}", members.last_words(node));
        }
    }
    Ok(())
}

/// Waits until `nodes` have applied the same log and hold the same state; returns its hash.
/// Writers must be at rest.
///
/// # Errors
/// They differ at the same position, or do not meet within `limit`.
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
