//! An external cluster, known only by its client URLs.
//!
//! The tests can read and write, but can't touch the processes or links. Only faults that use the API are possible: see
//! [`FAULTS`].

use crate::observe::{self, Observation, Observer};
use crate::wait::until_ok;
use anyhow::{Context, Result, ensure};
use std::time::Duration;

/// The report's note on which faults an external cluster supports.
pub const FAULTS: &str = "Of a cluster that the laboratory did not start only what its API offers can \
    be done to it: leadership transfers, slow consumers. No member is added, no process is killed or paused and no link is cut.";

/// The members behind some client URLs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoints {
    urls: Vec<String>,
}

impl Endpoints {
    /// Parses `host:port,http://host:port,…`, with one endpoint per member. Members are numbered from 1 in this order.
    /// TLS endpoints are not supported.
    pub fn parse(text: &str) -> Result<Self> {
        let words = text.split(',').map(str::trim);
        let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
        ensure!(!words.is_empty(), "no endpoints in {text:?}");
        let urls = words.into_iter().map(|word| {
            let address = word.strip_prefix("http://").unwrap_or(word);
            ensure!(
                !address.contains("://"),
                "{word}: only http:// is spoken here"
            );
            Ok(format!("http://{}", address.trim_end_matches('/')))
        });
        let urls = urls.collect::<Result<Vec<_>>>()?;
        for (at, url) in urls.iter().enumerate() {
            ensure!(!urls[..at].contains(url), "{url} is named twice");
        }
        Ok(Self { urls })
    }

    /// The member numbers, from 1.
    pub fn nodes(&self) -> impl Iterator<Item = usize> + use<> {
        1..=self.urls.len()
    }

    /// The client URL of one of [`Endpoints::nodes`].
    pub fn client_url(&self, node: usize) -> Result<String> {
        let url = node.checked_sub(1).and_then(|at| self.urls.get(at));
        url.cloned().with_context(|| {
            format!(
                "there is no node {node}: nodes are 1 to {}",
                self.urls.len()
            )
        })
    }

    pub fn client_urls(&self) -> Vec<String> {
        self.urls.clone()
    }

    /// Returns an observer, for callers that poll `node`.
    pub fn observer(&self, node: usize) -> Result<Observer> {
        Observer::new(&self.client_url(node)?, None)
    }

    /// Fetches the status of `node`.
    pub async fn observe(&self, node: usize, with_hash: bool) -> Result<Observation> {
        let mut observer = self.observer(node)?;
        let seen = observer.observe(with_hash, observe::STATUS_TIMEOUT).await;
        seen.with_context(|| format!("node {node}"))
    }

    /// Waits until every endpoint responds, knows a leader and belongs to a different member.
    pub async fn wait_serving(&self, limit: Duration) -> Result<()> {
        until_ok("every endpoint to answer", limit, async || {
            let mut seen = Vec::new();
            for node in self.nodes() {
                let member = self.observe(node, false).await?;
                ensure!(member.leader != 0, "node {node} knows no leader");
                let id = member.member_id;
                ensure!(!seen.contains(&id), "node {node} is another one's member");
                seen.push(id);
            }
            Ok(())
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_parse_with_or_without_a_scheme() {
        let two = Endpoints::parse("10.0.0.1:2379, http://10.0.0.2:2379/").unwrap();
        assert_eq!(two.nodes().collect::<Vec<_>>(), [1, 2]);
        assert_eq!(two.client_url(2).unwrap(), "http://10.0.0.2:2379");
        assert!(two.client_url(3).is_err() && two.client_url(0).is_err());
        for nonsense in ["", ",", "https://a:1", "a:1,http://a:1"] {
            assert!(Endpoints::parse(nonsense).is_err(), "{nonsense:?}");
        }
    }
}
