//! A member whose advertised peer URLs differ from the registered ones, typically because peer TLS was turned on or off.
//!
//! The other members can reach it at a new address, but not with a scheme (`http` or `https`) that they aren't
//! configured for. A pod has only one peer port, so it can't offer both schemes during a change. A StatefulSet
//! therefore changes its scheme by shrinking to one pod, which then registers its new URL itself.

use quorate_base::config::Config;
use quorate_base::shell::{Target, member_update};
use quorate_node::Deployment;
use quorate_node::{Node, Reconfiguration, has_outdated_urls};
use tokio::time::Instant;

/// This member's registered peer URLs, if it advertises none of them.
fn outdated(config: &Config, node: &Node) -> Option<Vec<String>> {
    let me = node.replica.identity.member_id;
    let status = node.replica.raft_status();
    let registered = &status.membership.get_node(&me)?.peer_urls;
    let is_advertised = |url: &String| config.advertise_peer_urls.contains(url);
    (!registered.iter().any(is_advertised)).then(|| registered.clone())
}

fn scheme(url: &str) -> Option<&str> {
    url.split_once("://").map(|(scheme, _)| scheme)
}

/// Explains why a starting member might not find its quorum, if its peer URLs are the likely cause.
pub fn advice(config: &Config, node: &Node) -> Option<String> {
    let registered = outdated(config, node)?;
    let advertised = &config.advertise_peer_urls;
    let is_kept = |old: &String| advertised.iter().any(|new| scheme(new) == scheme(old));
    let remedy = if let Deployment::Pod(_) = Deployment::of(config) {
        "undo the change (helm rollback), and follow \"Turn on peer TLS\" in the chart's manual"
    } else if registered.iter().any(is_kept) {
        return None;
    } else {
        "to turn peer TLS on or off, first let every member listen on both URLs, and then run \
         `quorate member update` for each"
    };
    Some(format!(
        "This member's peer URL is now {}, but the cluster knows it as {}: {remedy}",
        advertised.join(","),
        registered.join(",")
    ))
}

/// Registers the new peer URLs of a pod that is its cluster's only member. Otherwise new pods would dial the old URLs,
/// and could never join.
pub async fn register_if_alone(config: &Config, node: &Node) {
    let Some(set) = Deployment::of(config).stateful_set() else {
        return;
    };
    let Some(registered) = outdated(config, node) else {
        return;
    };
    let is_alone = node.replica.members().len() == 1;
    if !is_alone || !has_outdated_urls(set, &config.advertise_peer_urls, &registered) {
        return;
    }
    let id = node.replica.identity.member_id;
    let mut peer_urls = config.advertise_peer_urls.clone();
    peer_urls.sort();
    let (old, new) = (registered.join(","), peer_urls.join(","));
    let update = Reconfiguration::Update { id, peer_urls };
    let deadline = Instant::now() + config.request_timeout();
    match node.membership.reconfigure(update, deadline).await {
        Ok(_) => tracing::info!(old, new, "registered this pod's new peer URL"),
        Err(error) => tracing::warn!(
            %error,
            command = member_update(&Target::admin_socket(&config.data_dir), id, &config.advertise_peer_urls),
            "cannot register this pod's new peer URL; run this command before you add pods"
        ),
    }
}
