//! Discovers the initial members of a cluster when no flag lists them.
//!
//! Both methods are etcd's: [`dns`] looks up a domain's SRV records, and [`token`] registers with an existing etcd
//! cluster. Both produce the list that `--initial-cluster` would have given. A member that restarts skips discovery.

mod dns;
mod members;
mod token;

use super::Start;
use quorate_base::config::Discovery;
use quorate_directory::InitialCluster;

pub(super) async fn find(
    start: &Start<'_>,
    discovery: &Discovery,
) -> anyhow::Result<InitialCluster> {
    start.progress.set_stage("discovering the other members");
    let mut found = InitialCluster::of(start.config);
    match discovery {
        Discovery::Dns(domain) => {
            (found.members, found.name) = dns::find(start.config, domain).await?;
        }
        Discovery::Token(meeting) => {
            found.members = token::find(start.config, meeting, start.env).await?;
            found.token.clone_from(&meeting.token);
        }
    }
    let members = found.members.iter();
    let entries: Vec<_> = members
        .flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}")))
        .collect();
    tracing::info!(cluster = entries.join(","), "found the initial cluster");
    Ok(found)
}
