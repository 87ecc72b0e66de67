//! How the founders of a cluster find each other, where no flag lists them.
//!
//! Two ways, both etcd's: [`dns`] asks for the SRV records of a domain, [`token`] meets the others at an etcd that
//! runs already. Both produce the list that `--initial-cluster` would have given. A member that
//! restarts skips discovery.

mod dns;
mod token;

use super::Start;
use crate::config::Discovery;
use crate::node;

/// Members and their peer URLs, as `--initial-cluster` lists them.
type InitialCluster = Vec<(String, Vec<String>)>;

/// # Errors
/// No members were found, or this one is not among them.
pub(super) async fn find(
    start: &Start<'_>,
    discovery: &Discovery,
) -> anyhow::Result<node::InitialCluster> {
    start.progress.is_at("discovering the other members");
    let mut found = node::InitialCluster::of(start.config);
    match discovery {
        Discovery::Dns(domain) => {
            (found.members, found.name) = dns::find(start.config, domain).await?;
        }
        Discovery::Token(meeting) => {
            found.members = token::find(start.config, meeting, start.env).await?;
            found.token.clone_from(&meeting.token);
        }
    }
    tracing::info!(cluster = ?found.members, "found the initial cluster");
    Ok(found)
}
