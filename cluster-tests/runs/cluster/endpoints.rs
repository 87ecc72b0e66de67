//! An external cluster, known only by its client URLs.
//!
//! Without [its user's commands](super::commanded), only faults that use the API are possible: see [`FAULTS`].

use super::access::Access;
use crate::observe::{self, Observation, Observer};
use crate::wait::until_ok;
use anyhow::{Context, Result, ensure};
use hyper::http::uri::Authority;
use std::time::Duration;

/// The report's note on which faults an external cluster supports.
pub const FAULTS: &str = "The laboratory did not start this cluster. Without --cut and --kill, its only faults are \
    leadership transfers and slow consumers.";

/// What reports call the store, before its version. The API doesn't tell which program it is.
pub const PROGRAM: &str = "external store";

/// The members behind some client URLs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoints {
    /// Each endpoint's scheme, if it was given, and its address.
    addresses: Vec<(Option<&'static str>, Authority)>,
    access: Box<Access>,
}

impl Endpoints {
    /// Parses `host:port,https://host:port,…`, with one endpoint per member. Members are numbered from 1 in this order.
    pub fn parse(text: &str) -> Result<Self> {
        let mut addresses: Vec<(_, Authority)> = Vec::new();
        for word in text.split(',').map(str::trim).filter(|it| !it.is_empty()) {
            let scheme = ["http://", "https://"]
                .into_iter()
                .find(|it| word.starts_with(it));
            let address = word[scheme.map_or(0, str::len)..].trim_end_matches('/');
            let address = address.parse().ok().filter(|_| !address.contains('@'));
            let address = address.with_context(|| {
                format!("{word} is not HOST:PORT, with or without http:// or https://")
            })?;
            ensure!(
                addresses.iter().all(|it| it.1 != address),
                "{address} is named twice"
            );
            addresses.push((scheme, address));
        }
        ensure!(!addresses.is_empty(), "no endpoints in {text:?}");
        Ok(Self {
            addresses,
            access: Box::default(),
        })
    }

    /// Applies the flags. If they ask for TLS, this sets it up for the whole process.
    pub fn set_access(&mut self, access: Access) -> Result<()> {
        access.check()?;
        *self.access = access;
        if self.access.has_commands() {
            self.names()?;
        }
        let urls = self.client_urls();
        if let Some(plain) = urls.iter().find(|url| url.starts_with("http://")) {
            ensure!(
                !self.access.has_certificates(),
                "{plain} would ignore the certificates; write https://"
            );
        }
        if urls.iter().any(|url| url.starts_with("https://")) {
            self.access.enable_tls()?;
        }
        Ok(())
    }

    pub fn access(&self) -> &Access {
        &self.access
    }

    /// What the user's commands call each member.
    pub fn names(&self) -> Result<Vec<String>> {
        let mut names = self.access.names.clone();
        if names.is_empty() {
            let hosts = self
                .addresses
                .iter()
                .map(|it| it.1.host().trim_matches(['[', ']']));
            names.extend(hosts.map(str::to_owned));
        }
        let (count, endpoints) = (names.len(), self.addresses.len());
        ensure!(
            count == endpoints,
            "--names has {count} names for {endpoints} endpoints"
        );
        for (at, name) in names.iter().enumerate() {
            // A command would take a leading dash for a flag.
            ensure!(
                !name.is_empty() && !name.starts_with('-'),
                "{name:?} cannot be a member's name"
            );
            ensure!(
                !names[..at].contains(name),
                "two members are called {name}; give each its own name with --names"
            );
        }
        Ok(names)
    }

    /// The member numbers, from 1.
    pub fn nodes(&self) -> impl Iterator<Item = usize> + use<> {
        1..=self.addresses.len()
    }

    /// The client URL of one of [`Endpoints::nodes`].
    pub fn client_url(&self, node: usize) -> Result<String> {
        let url = node
            .checked_sub(1)
            .and_then(|at| self.client_urls().into_iter().nth(at));
        url.with_context(|| {
            format!(
                "there is no node {node}: nodes are 1 to {}",
                self.addresses.len()
            )
        })
    }

    /// As in etcdctl, an endpoint without a scheme uses TLS if a certificate is given.
    pub fn client_urls(&self) -> Vec<String> {
        let usual = if self.access.has_certificates() {
            "https://"
        } else {
            "http://"
        };
        let addresses = self.addresses.iter();
        addresses
            .map(|(scheme, address)| format!("{}{address}", scheme.unwrap_or(usual)))
            .collect()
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
        for nonsense in ["", ",", "unix://a:1", "a b:1", "u:p@a:1", "a:1,http://a:1"] {
            assert!(Endpoints::parse(nonsense).is_err(), "{nonsense:?}");
        }
    }

    #[test]
    fn commands_get_a_distinct_name_for_each_member() {
        let names = |endpoints: &str, names: &[&str]| {
            let mut endpoints = Endpoints::parse(endpoints).unwrap();
            endpoints.access.names = names.iter().map(|&it| it.to_owned()).collect();
            endpoints.names().ok()
        };
        assert_eq!(names("https://a:1,[::1]:2", &[]).unwrap(), ["a", "::1"]);
        assert_eq!(names("a:1,a:2", &["x", "y"]).unwrap(), ["x", "y"]);
        for wrong in [&[][..], &["x"], &["x", "x"], &["x", ""], &["x", "-oY"]] {
            assert_eq!(names("a:1,a:2", wrong), None, "{wrong:?}");
        }
    }
}
