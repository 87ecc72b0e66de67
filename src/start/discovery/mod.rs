//! How the founders of a cluster find each other, where no flag lists them.
//!
//! Two ways, both etcd's: [`dns`] asks for the SRV records of a domain, [`token`] meets the others at an etcd that
//! runs already. Either ends in what `--initial-cluster` would have said, so nobody behind this floor
//! knows the difference. It happens once: a member that has its data asks nobody.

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
