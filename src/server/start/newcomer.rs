//! A machine without data asks a running cluster to admit it: because of `--join`, or because its former member was
//! removed for its silence.

use super::Start;
use super::join::{ask_roster, confirm, find_leader};
use quorate_base::config::Config;
use quorate_base::env::Env;
use quorate_base::types::HexId;
use quorate_directory::data_dir;
use quorate_directory::start::{Entry, Joining};
use quorate_node::{self as node, Deployment, Node};
use quorate_proto::peer::admit_request::Kind;
use quorate_proto::peer::{AdmitRequest, RosterResponse};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// How often a member that has its former member's data checks whether it can delete that.
const DELETION_INTERVAL: Duration = Duration::from_secs(5);

/// The peer URLs at which a member without data must ask for admission. Empty if it starts in another way.
pub(super) fn contacts(start: &Start<'_>) -> Vec<String> {
    let config = start.config;
    let mut urls = config.join.clone();
    if Deployment::of(config).has_fixed_list() {
        urls.extend(data_dir::rejoin_urls(
            &config.data_dir,
            start.env.disk.as_ref(),
        ));
    }
    urls.sort();
    urls.dedup();
    urls
}

/// The request of a member with these peer URLs, whose empty data directory has this `incarnation`.
pub(super) fn request(config: &Config, peer_urls: Vec<String>, incarnation: u64) -> AdmitRequest {
    let password = config.root_password.as_ref();
    let proof = password.map_or_else(Vec::new, |it| node::proof(it, &peer_urls));
    AdmitRequest {
        peer_urls,
        incarnation,
        proof: proof.into(),
        ..AdmitRequest::default()
    }
}

/// Asks for admission once.
pub(super) async fn ask(start: &Start<'_>, incarnation: u64) -> anyhow::Result<Entry> {
    let config = start.config;
    let request = AdmitRequest {
        kind: Kind::Machine.into(),
        name: config.name.clone(),
        former_id: data_dir::former_id(&config.data_dir, start.env.disk.as_ref())?,
        ..request(config, config.advertise_peer_urls.clone(), incarnation)
    };
    let mut urls = contacts(start);
    urls.extend(config.initial_cluster.iter().flat_map(|it| it.1.clone()));
    urls.sort();
    urls.dedup();
    // This member's own port is open, but has no member list.
    urls.retain(|url| !config.advertise_peer_urls.contains(url));
    let contacts = Vec::from_iter(urls.into_iter().map(|url| (url.clone(), vec![url])));
    let (errors, lists) = match find_leader(start, contacts, config.request_timeout()).await {
        (Ok(roster), _) => {
            let admitted = ask_leader(start, &roster, &request).await;
            return Ok(admitted.map_or_else(Entry::NotYet, Entry::Admitted));
        }
        (Err(errors), lists) => (errors, lists),
    };
    let errors = Vec::from_iter(errors.iter().map(|(url, why)| format!("{url}: {why}")));
    Ok(match errors.join("; ") {
        errors if !lists.is_empty() => Entry::NotYet(format!("no leader answers ({errors})")),
        errors if errors.is_empty() => Entry::Nothing("--join lists no other member".to_owned()),
        errors => Entry::Nothing(format!("no member answers ({errors})")),
    })
}

async fn ask_leader(
    start: &Start<'_>,
    roster: &RosterResponse,
    request: &AdmitRequest,
) -> Result<Joining, String> {
    if !roster.knows_join {
        return Err("the leader's release is too old for --join: upgrade all members, and then run `quorate upgrade finish`".to_owned());
    }
    let leader = roster.members.iter().find(|it| it.id == roster.leader);
    let urls = &leader.ok_or("the leader is changing")?.peer_urls;
    let (limit, mut client) = (start.config.request_timeout(), start.asker.client(urls));
    let answer = quorate_raft::ask(limit, client.admit(request.clone())).await;
    let answer = answer.into_result()?;
    match (answer.member, answer.reason.as_str()) {
        (0, "") => return Err("the leader is changing".to_owned()),
        (0, reason) => return Err(reason.to_owned()),
        _ => {}
    }
    let roster = confirm(start, ask_roster(start, urls, limit).await?, limit).await?;
    if roster.members.iter().all(|it| it.id != answer.member) {
        return Err(format!(
            "member {} has just been removed",
            HexId(answer.member)
        ));
    }
    Ok(Joining::of(roster, answer.member))
}

/// Deletes the data of this directory's former member, once the new member has caught up and has its role.
pub(crate) async fn delete_former_data(config: Config, node: Arc<Node>, env: Env) {
    let (disk, dir) = (env.disk.clone(), config.data_dir);
    if data_dir::removed_dirs(&dir, disk.as_ref()).is_empty() {
        return;
    }
    let me = node.replica.identity.member_id;
    let is_ready = || {
        let awaits_vote = node.replica.raft_status().added_voters().any(|it| it == me);
        node.availability.now().has_started() && !awaits_vote
    };
    sleep(DELETION_INTERVAL).await;
    while !is_ready() {
        sleep(DELETION_INTERVAL).await;
    }
    let deleted = async {
        let delete = move || data_dir::delete_removed(&dir, disk.as_ref());
        env.threads.worker("removed-data")?.run(delete).await?
    };
    if let Err(error) = deleted.await {
        tracing::warn!(%error, "cannot delete former member's data");
    }
}
