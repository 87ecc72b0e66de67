//! Handles a member whose peer URLs differ from its registered ones. Such a member has either moved or been cloned.
//!
//! People who clone machines give the clones new addresses and a new `--initial-cluster-token`. Either change alone is ordinary.
//! With both, the member waits until the cluster has registered its new URLs.

use super::progress::Progress;
use crate::Deployment;
use quorate_base::config::Config;
use quorate_base::config::PEER_URL;
use quorate_base::shell::{Target, member_update};
use quorate_base::types::HexId;
use quorate_directory::DEFAULT_TOKEN;
use quorate_directory::data_dir::DataDir;
use quorate_directory::first_eight;
use quorate_raft::{Location, Locator, Membership};
use sha1::{Digest, Sha1};
use std::time::Duration;
use tokio::time::sleep;

const RETRY: Duration = Duration::from_millis(500);

/// The member looks like a clone, and hasn't told anyone its address.
pub(super) struct Unannounced {
    registered: Vec<String>,
}

fn hash(token: &str) -> u64 {
    first_eight(&Sha1::digest(token))
}

/// Whether the token has changed. The default token doesn't count, because people remove the flag once their cluster
/// runs.
fn is_new_token(recorded: Option<u64>, token: &str) -> bool {
    token != DEFAULT_TOKEN && recorded.is_some_and(|it| it != hash(token))
}

/// Checks whether this member has moved. Fails if this directory is a copy, and the original is running.
pub(super) async fn locate(
    config: &Config,
    data_dir: &mut DataDir,
    locator: &Locator,
    membership: &Membership,
) -> anyhow::Result<Option<Unannounced>> {
    let located = locator
        .locate_self(membership, &config.advertise_peer_urls)
        .await;
    let (member, advertised) = (
        HexId(data_dir.identity.node),
        config.advertise_peer_urls.join(","),
    );
    let own = Target::admin_socket(&config.data_dir);
    let update = member_update(&own, member.0, &config.advertise_peer_urls);
    match located.map_err(|duplicate| anyhow::anyhow!("{}", duplicate.message()))? {
        Location::Registered => {}
        Location::Alone { .. } if Deployment::of(config).registers_own_url() => {}
        // The default URL doesn't mean that the member has moved, because people remove `--initial-advertise-peer-urls`
        // once their member has data.
        Location::Alone { .. } if advertised == PEER_URL => {}
        Location::Alone { registered } => tracing::warn!(
            registered = registered.join(","),
            command = update,
            "this member is not at its registered peer URLs, so no new member could reach it; run this command before you add one"
        ),
        Location::Moved { registered }
            if is_new_token(data_dir.identity.token, &config.initial_cluster_token) =>
        {
            return Ok(Some(Unannounced { registered }));
        }
        Location::Moved { registered } => {
            tracing::warn!(
                %member,
                registered = registered.join(","),
                advertised,
                command = update,
                "this member is not at its registered peer URLs, and is announcing its new ones; \
                 run this command once there is a quorum. If all running members have \
                 moved, list their new URLs in --initial-cluster"
            );
            locator.announce(&config.advertise_peer_urls);
        }
    }
    record_token(config, data_dir);
    Ok(None)
}

pub(super) fn record_token(config: &Config, data_dir: &mut DataDir) {
    let (recorded, token) = (data_dir.identity.token, &config.initial_cluster_token);
    if recorded.is_none() || is_new_token(recorded, token) {
        data_dir.identity.token = Some(hash(token));
        // Only warn, because the first start after an upgrade must also work on a full disk.
        if let Err(error) = data_dir.store() {
            tracing::warn!(%error, "cannot update the data directory's identity file");
        }
    }
}

impl Unannounced {
    pub(super) async fn wait_for_registration(
        self,
        config: &Config,
        data_dir: &mut DataDir,
        locator: &Locator,
        progress: &Progress,
    ) {
        let advertised = &config.advertise_peer_urls;
        while !locator.is_registered_at(advertised).await {
            progress.set_stage(&format!(
                "this looks like a clone of the member at {}, because both its peer URL and --initial-cluster-token have \
                 changed. To make a separate cluster from this data, restore a backup of it, or stop the other clones, use \
                 --force-new-cluster, and then run `member update` there. If the member has only moved, put the old token back, or \
                 run `{}` with the endpoint of another member",
                self.registered.join(","),
                member_update(&Target::unknown(), data_dir.identity.node, advertised)
            ));
            sleep(RETRY).await;
        }
        locator.announce(advertised);
        record_token(config, data_dir);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_is_new_only_if_it_replaces_a_recorded_one() {
        assert!(is_new_token(Some(hash(DEFAULT_TOKEN)), "staging"));
        assert!(!is_new_token(Some(hash("staging")), "staging"));
        assert!(!is_new_token(Some(hash("production")), DEFAULT_TOKEN));
        assert!(!is_new_token(None, "staging"));
    }
}
