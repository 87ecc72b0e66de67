//! `move-leader`.

use super::outcome::{Done, Failure, complain};
use super::print::Answer;
use super::roster;
use super::session::Session;
use super::terminal::{has_etcds_name, one_line};
use futures_util::stream::{FuturesUnordered, StreamExt};
use quorate_base::types::HexId;
use quorate_client::{Client, ClientError};
use quorate_diagnosis::report::Report;
use quorate_proto::etcdserverpb::{
    MemberListRequest, MoveLeaderRequest, MoveLeaderResponse, StatusRequest,
};
use quorate_proto::quorate::DiagnoseRequest;

pub(super) async fn run(session: &Session, arguments: &[String]) -> Result<Done, Failure> {
    let [target] = arguments else {
        return Err(Failure::bad_arguments(
            "move-leader command needs 1 argument",
        ));
    };
    let target_id = roster::find(session, target, |why| why).await?;
    session.must_print(&Answer::MoveLeader(MoveLeaderResponse::default(), 0, 0))?;
    session.client().await?;
    let (leader, client) = match has_etcds_name() {
        true => leader_among_endpoints(session).await?,
        false => leader(session).await?,
    };
    let response = client.move_leader(MoveLeaderRequest { target_id }).await;
    if response.as_ref().is_err_and(ClientError::is_passing) {
        session.advise("leadership moves only to a member that responds and has caught up.");
    }
    if response.is_err()
        && let Ok(roles) = client.member_roles(roster::LOCAL).await
        && roles.replicas.contains(&target_id)
    {
        session.advise(format!(
            "{} is a replica, and only a voter can lead. Give it a vote first, with `member swap` or `member promote`.",
            session.names.borrow().label(target_id)
        ));
    }
    let response = response?;
    // Warn if leadership will move on to a member with a higher priority. etcd has neither priorities nor this call.
    if !has_etcds_name()
        && let Ok(diagnosis) = client.diagnose(DiagnoseRequest::default()).await
        && let Ok(report) = serde_json::from_str(&diagnosis.json)
        && let Some(name) = preferred_to(target_id, &report)
    {
        complain(&format!(
            "{} has a higher --leader-priority, so leadership moves there once it has been healthy for a while.",
            one_line(name.as_bytes())
        ));
    }
    session.print(&Answer::MoveLeader(response, leader, target_id))
}

/// Finds the leader as etcdctl does: it must be one of the endpoints.
async fn leader_among_endpoints(session: &Session) -> Result<(u64, Client), Failure> {
    for endpoint in &session.global.endpoints {
        let client = session.client_of(endpoint)?;
        let status = client.status(StatusRequest {}).await?;
        if status
            .header
            .is_some_and(|it| it.member_id == status.leader)
        {
            return Ok((status.leader, client));
        }
    }
    session.advise("--endpoints must include the current leader. `status --cluster` shows it.");
    Err(Failure::bad_arguments(format!(
        "no leader endpoint given at [{}]",
        session.global.endpoints.join(" ")
    )))
}

/// Asks all endpoints and the leader's own URLs at once, because any of them may be down, or out of this machine's reach.
async fn leader(session: &Session) -> Result<(u64, Client), Failure> {
    let any = session.client().await?;
    // This waits for a leader.
    let members = any
        .member_list(MemberListRequest { linearizable: true })
        .await?
        .members;
    let leader = any.status(StatusRequest {}).await?.leader;
    let advertised = members
        .iter()
        .filter(|it| it.id == leader)
        .flat_map(|it| &it.client_ur_ls);
    let ask = async |endpoint: &String| {
        let client = session.client_of(endpoint).ok()?;
        let header = client.status(StatusRequest {}).await.ok()?.header?;
        (header.member_id == leader).then_some((leader, client))
    };
    let mut answers =
        FuturesUnordered::from_iter(session.global.endpoints.iter().chain(advertised).map(ask));
    while let Some(answer) = answers.next().await {
        if let Some(found) = answer {
            return Ok(found);
        }
    }
    Err(Failure::error(format!(
        "cannot reach the leader {} at its client URLs: add an address that leads to it to --endpoints",
        HexId(leader)
    )))
}

/// The voter with the highest priority, if that is higher than the target's.
fn preferred_to(target: u64, report: &Report) -> Option<&str> {
    let id = HexId(target).to_string();
    let own = report
        .members
        .iter()
        .find(|it| it.id == id)?
        .leader_priority?;
    let higher = report
        .members
        .iter()
        .filter(|it| it.votes && it.leader_priority > Some(own));
    Some(&higher.max_by_key(|it| it.leader_priority)?.name)
}
