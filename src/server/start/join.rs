//! Asks the listed members for their leader's member list.

use super::Start;
use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt, TryFutureExt};
use quorate_directory::InitialCluster;
use quorate_directory::start::{Facts, Peer, lists_as_new};
use quorate_proto::peer;
use quorate_raft::ask;
use std::collections::BTreeMap;
use std::time::Duration;
use tonic::{Code, Status};

/// Asks each listed member once.
pub(super) async fn find_cluster(
    start: &Start<'_>,
    initial: &InitialCluster,
    facts: &mut Facts<'_>,
) {
    // The first round has a short timeout, to skip unresponsive members quickly. Later rounds wait longer, so that
    // distant members can respond.
    let mut time_limit = start.config.election_timeout * 4;
    if facts.pass.looking_since.is_none() {
        start.progress.set_stage("looking for the cluster");
        facts.pass.looking_since = Some(facts.now);
    } else {
        time_limit = time_limit.max(start.config.request_timeout());
    }
    let listed = Peer::others_in(initial).into_iter();
    let listed = listed.map(|it| (format!("{} at {}", it.name, it.urls.join(",")), it.urls));
    let (roster, lists) = find_leader(start, listed.collect(), time_limit).await;
    facts.pass.was_added |= lists.iter().any(|it| lists_as_new(initial, it));
    facts.round.roster = Some(roster);
}

/// Asks all `contacts` at once, until one knows a leader. Each has a label and peer URLs.
///
/// Returns the leader's member list or each contact's error, and the lists of the contacts that know no leader.
pub(super) async fn find_leader(
    start: &Start<'_>,
    contacts: Vec<(String, Vec<String>)>,
    time_limit: Duration,
) -> (
    Result<peer::RosterResponse, BTreeMap<String, String>>,
    Vec<peer::RosterResponse>,
) {
    let mut asked = FuturesUnordered::new();
    for (label, urls) in contacts {
        asked.push(async move {
            let own = ask_roster(start, &urls, time_limit).await;
            let confirmed = async { confirm(start, own.clone()?, time_limit).await }.await;
            (label, own, confirmed)
        });
    }
    let (mut errors, mut lists) = (BTreeMap::new(), Vec::new());
    while let Some((label, own, confirmed)) = asked.next().await {
        match confirmed {
            Ok(roster) => return (Ok(roster), lists),
            Err(why) => errors.insert(label, why),
        };
        lists.extend(own);
    }
    (Err(errors), lists)
}

/// The member list, confirmed by the leader that `roster` names.
pub(super) async fn confirm(
    start: &Start<'_>,
    roster: peer::RosterResponse,
    time_limit: Duration,
) -> Result<peer::RosterResponse, String> {
    if roster.confirmed {
        return Ok(roster);
    }
    let leader = roster
        .members
        .iter()
        .find(|member| member.id == roster.leader);
    let leader = &leader.ok_or("it has no leader")?.peer_urls;
    let roster = ask_roster(start, leader, time_limit).await;
    let confirmed = roster.and_then(|it| {
        it.confirmed
            .then_some(it)
            .ok_or_else(|| "it has no quorum".to_owned())
    });
    confirmed.map_err(|why| format!("its leader is at {}: {why}", leader.join(",")))
}

pub(super) async fn ask_roster(
    start: &Start<'_>,
    urls: &[String],
    time_limit: Duration,
) -> Result<peer::RosterResponse, String> {
    let mut client = start.asker.client(urls);
    // The leader asks a quorum before it answers.
    let call = client.roster(quorate_raft::roster_request()).map_err(|status| match status.code() {
        Code::Unimplemented => Status::unimplemented(
            "this is not a peer port: use the member's peer URL (port 2380 by default) instead of its client URL",
        ),
        _ => status,
    });
    ask(time_limit, call).await.into_result()
}
