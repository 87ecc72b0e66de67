//! A cluster that has permanently lost its majority is unavailable until an operator chooses how to recover. The
//! surviving members log the options, because the logs are where operators look first.

use crate::Deployment;
use crate::schedule::{Check, Facts};
use quorate_base::config::Config;
use quorate_base::shell::{self, Target};
use quorate_base::types::NodeId;
use quorate_raft::{Consensus, Links, Status};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Election timeouts without a leader before the message is logged. Two rebooting machines are usually back by then.
const ELECTIONS_MAX: u32 = 100;
/// How often the message is repeated.
const LOG_EVERY: Duration = Duration::from_secs(300);

pub(crate) struct LostQuorum<'a> {
    consensus: &'a Consensus,
    links: &'a Links,
    config: &'a Config,
    leader_heard: Instant,
}

impl<'a> LostQuorum<'a> {
    pub(crate) fn new(consensus: &'a Consensus, links: &'a Links, config: &'a Config) -> Self {
        Self {
            consensus,
            links,
            config,
            leader_heard: Instant::now(),
        }
    }
}

impl Check for LostQuorum<'_> {
    async fn check(&mut self, facts: &Facts) {
        if facts.status.leader.is_some() {
            self.leader_heard = Instant::now();
        }
        // Say nothing if histories conflict. The other members aren't gone then, and the conflict has its own message.
        if self.leader_heard.elapsed() >= self.config.election_timeout * ELECTIONS_MAX
            && self.links.conflict().is_none()
            && let Some(text) = loss(self.consensus, &facts.status, self.config)
        {
            tracing::error!("{text}");
            sleep(LOG_EVERY).await;
        }
    }
}

/// The message to log, if less than a majority of the voters respond.
fn loss(consensus: &Consensus, status: &Status, config: &Config) -> Option<String> {
    // Raft's membership has names only for initial members.
    let members = consensus.members();
    // A rejected probe counts as no response, because it can come from a member with an empty directory, or from another
    // member that has taken over the address.
    let is_silent =
        |node: &&NodeId| **node != status.id && !consensus.peers().of(**node).is_active();
    let places = status.voters.iter().filter(is_silent).filter_map(|node| {
        let member = status.membership.get_node(node)?;
        let name = members.iter().find(|listed| listed.id == *node)?.label();
        Some(format!("{name} at {}", member.peer_urls.join(",")))
    });
    let mut silent = Vec::from_iter(places);
    // Sort by name, as operators list them. The order of the ids is arbitrary.
    silent.sort();
    let voters = status.voters.len();
    let own = Target::admin_socket(&config.data_dir);
    let is_pod = Deployment::of(config).stateful_set().is_some();
    // A member that is joining knows no voters yet.
    (voters > 0 && voters - silent.len() <= voters / 2).then(|| text(voters, &silent, &own, is_pod))
}

fn text(voters: usize, silent: &[String], own: &Target, is_pod: bool) -> String {
    let save = shell::command(own, ["snapshot", "save", "FILE"]);
    let advice = match is_pod {
        // All pods share their flags, so a recovery takes other steps there.
        true => format!(
            "If the StatefulSet has too few pods, raise replicaCount to {voters}. Only if their \
             volumes are gone for good, follow \"A lost majority\" in the chart's manual"
        ),
        false => format!(
            "If their addresses have changed, restart the members with the new peer URLs in \
             --initial-advertise-peer-urls and --initial-cluster. If they are gone for good: back \
             up this member (`{save}`), stop all remaining members, \
             and start the one with the highest revision with --force-new-cluster (if that flag is still set, \
             first start it once without the flag). It keeps all its data and becomes the only \
             member, and you can then add new ones. Alternatively, create a new cluster from the \
             backup (`quorate snapshot restore`)"
        ),
    };
    format!(
        "quorum is lost: {} of {voters} voting members are not responding ({}). The cluster \
         resumes as soon as a majority is back. {advice}",
        silent.len(),
        silent.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pod_is_not_advised_to_force_a_new_cluster() {
        let said = text(3, &["a".to_owned(), "b".to_owned()], &Target::NONE, true);
        assert!(said.contains("raise replicaCount to 3"), "{said}");
        assert!(!said.contains("--force-new-cluster"), "{said}");
    }
}
