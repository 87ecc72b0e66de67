//! `endpoint status|health|hashkv`, which query each endpoint separately.

use super::options::Cluster;
use super::options::Global;
use super::outcome::{Done, Failure};
use super::print::{Answer, EndpointHash, EndpointHealth, EndpointStatus, Format, etcdctl_3_7};
use super::session::Session;
use super::{go, roster};
use bytes::Bytes;
use futures_util::future::join_all;
use quorate_base::types::Revision;
use quorate_client::{Client, ClientError};
use quorate_proto::etcdserverpb::{
    AlarmRequest, AlarmType, HashKvRequest, MemberListRequest, MemberListResponse, RangeRequest,
    StatusRequest, StatusResponse,
};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How long a health check waits for the member's status. It is short, because the result doesn't depend on the status.
const STATUS_WAIT: Duration = Duration::from_millis(500);
/// A cluster can be this far below its quota and still be full, because the write that would exceed the quota is
/// rejected.
const QUOTA_MARGIN: i64 = 4 << 20;

pub(super) async fn status(session: &Session, options: &Cluster) -> Result<Done, Failure> {
    let (endpoints, unconfirmed) = match options.cluster {
        true => {
            let (members, error) = roster::list(session, session.client().await?)
                .await
                .map_err(|error| unlisted(&error))?;
            (client_urls(members)?, error.as_ref().map(unlisted))
        }
        false => (session.global.endpoints.clone(), None),
    };
    let clients = each(session, &endpoints).await?;
    let asked = clients.iter().map(|client| client.status(StatusRequest {}));
    let answers = join_all(asked).await;
    if let Some(reached) = answers.iter().position(Result::is_ok) {
        roster::learn_names(session, &clients[reached]).await;
    }
    let mut found = Vec::new();
    let mut stderr = String::new();
    for (endpoint, answer) in endpoints.into_iter().zip(answers) {
        match answer {
            Ok(status) => found.push(EndpointStatus { endpoint, status }),
            Err(error) => stderr.push_str(&format!(
                "Failed to get the status of endpoint {endpoint} ({error})\n"
            )),
        }
    }
    if session.is_friendly() {
        let notes = found
            .iter()
            .filter_map(|it| space_note(&session.global, &it.endpoint, &it.status));
        notes.for_each(|note| session.advise(note));
    }
    let failure = unconfirmed.or_else(|| (!stderr.is_empty()).then(Failure::silent));
    let done = print(session, &Answer::EndpointStatus(found))?;
    Ok(Done {
        stderr,
        failure,
        ..done
    })
}

/// An endpoint is healthy if it responds to a linearizable read, even with "permission denied", and no alarm is active.
pub(super) async fn health(session: &Session, options: &Cluster) -> Result<Done, Failure> {
    let endpoints = endpoints(session, options.cluster).await?;
    let clients: Result<Vec<_>, _> = endpoints
        .iter()
        .map(|name| session.client_of(name))
        .collect();
    let asked = endpoints.into_iter().zip(clients?);
    let asked = asked.map(|(endpoint, client)| async move {
        let start = Instant::now();
        let key = Bytes::from_static(b"health");
        let request = RangeRequest {
            key,
            ..Default::default()
        };
        let read = match client.range(request).await {
            Err(ClientError::Status(status)) if status.code() == tonic::Code::PermissionDenied => {
                Ok(())
            }
            read => read.map(drop),
        };
        let error = match &read {
            Ok(()) => active_alarms(&client).await,
            Err(error) => Some(error.to_string()),
        };
        let took = start.elapsed();
        if read.is_ok()
            && session.format != Format::Json
            && let Ok(Ok(status)) = timeout(STATUS_WAIT, client.status(StatusRequest {})).await
            && let Some(note) = space_note(&session.global, &endpoint, &status)
        {
            session.advise(note);
        }
        EndpointHealth {
            endpoint,
            took,
            error,
        }
    });
    let all = join_all(asked).await;
    let mut stderr = String::new();
    for sick in all.iter().filter(|_| session.format == Format::Simple) {
        if let Some(error) = &sick.error {
            stderr.push_str(&format!(
                "{} is unhealthy: failed to commit proposal: {error}\n",
                sick.endpoint
            ));
        }
    }
    let is_sick = all.iter().any(|health| health.error.is_some());
    let failure = is_sick.then(|| Failure::error("unhealthy cluster"));
    let done = print(session, &Answer::EndpointHealth(all))?;
    Ok(Done {
        stderr,
        failure,
        ..done
    })
}

fn print(session: &Session, answer: &Answer) -> Result<Done, Failure> {
    if etcdctl_3_7::is_requested()?
        && let Some(text) = etcdctl_3_7::render(session.format, session.global.hex, answer)
    {
        return Ok(Done::text(text));
    }
    session.print(answer)
}

/// Points out a full disk, which otherwise looks like a healthy member or like a full quota.
fn space_note(global: &Global, endpoint: &str, status: &StatusResponse) -> Option<String> {
    let reports = |text: &str| status.errors.iter().any(|error| error.contains(text));
    if reports("no space left on the disk") {
        return Some(format!(
            "the disk of {endpoint} is full. The member only relays requests until you free some space."
        ));
    }
    // Servers without a quota, and older versions of etcd, report 0.
    if !reports("NOSPACE") || status.db_size_quota <= 0 {
        return None;
    }
    let (used, quota) = (go::size(status.db_size), go::size(status.db_size_quota));
    Some(match status.db_size < status.db_size_quota - QUOTA_MARGIN {
        true => format!(
            "{endpoint} uses only {used} of its {quota} quota, so check the members for a full disk. If they have room, run `{}`.",
            global.command(["alarm", "disarm"])
        ),
        false => format!("{endpoint} has reached its quota: it uses {used} of {quota}."),
    })
}

/// The active alarms in etcdctl's wording. Returns `None` if there are none, or if the caller cannot list them.
async fn active_alarms(client: &Client) -> Option<String> {
    let answer = client.alarm(AlarmRequest::default()).await.ok()?;
    let names = answer.alarms.iter().map(|alarm| match alarm.alarm() {
        AlarmType::Nospace => "NOSPACE ",
        AlarmType::Corrupt => "CORRUPT ",
        AlarmType::None => "UNKNOWN ",
    });
    let names: String = names.collect();
    (!names.is_empty()).then(|| format!("Active Alarm(s): {names}"))
}

/// Authenticates, then returns one client per endpoint.
async fn each(session: &Session, endpoints: &[String]) -> Result<Vec<Client>, Failure> {
    session.client().await?;
    endpoints
        .iter()
        .map(|name| session.client_of(name))
        .collect()
}

pub(super) async fn hash_kv(
    session: &Session,
    options: &Cluster,
    revision: Revision,
) -> Result<Done, Failure> {
    let endpoints = endpoints(session, options.cluster).await?;
    let request = HashKvRequest { revision };
    let clients = each(session, &endpoints).await?;
    let asked = clients.iter().map(|client| client.hash_kv(request));
    let answers = join_all(asked).await;
    if let Some(reached) = answers.iter().position(Result::is_ok) {
        roster::learn_names(session, &clients[reached]).await;
    }
    let mut found = Vec::new();
    let mut stderr = String::new();
    let mut failure = None;
    for (endpoint, answer) in endpoints.into_iter().zip(answers) {
        match answer {
            Ok(hash) => found.push(EndpointHash { endpoint, hash }),
            Err(error) => {
                stderr.push_str(&format!(
                    "Failed to get the hash of endpoint {endpoint} ({error})\n"
                ));
                failure = Some(Failure::from(error));
            }
        }
    }
    let done = print(session, &Answer::EndpointHash(found))?;
    Ok(Done {
        stderr,
        failure,
        ..done
    })
}

/// The endpoints from the command line or, with `of_cluster`, the client URLs of all members.
pub(super) async fn endpoints(session: &Session, of_cluster: bool) -> Result<Vec<String>, Failure> {
    if !of_cluster {
        return Ok(session.global.endpoints.clone());
    }
    let request = MemberListRequest { linearizable: true };
    let response = session.client().await?.member_list(request).await;
    client_urls(response.map_err(|error| unlisted(&error))?)
}

fn unlisted(error: &ClientError) -> Failure {
    let what = "failed to fetch endpoints from etcd cluster member list";
    Failure::error(format!("{what}: {error}"))
}

fn client_urls(response: MemberListResponse) -> Result<Vec<String>, Failure> {
    let members = response.members.into_iter();
    let endpoints: Vec<String> = members.flat_map(|member| member.client_ur_ls).collect();
    // Fail if there are no endpoints, because a command that checked nothing must not exit successfully.
    match endpoints.is_empty() {
        true => Err(Failure::error(
            "no member has published its client URLs yet",
        )),
        false => Ok(endpoints),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_node::NodeError;

    #[test]
    fn full_disk_is_distinguished_from_a_full_quota() {
        let note = |error: &str, db_size| {
            let status = StatusResponse {
                errors: vec![error.to_owned()],
                db_size,
                db_size_quota: 100 << 20,
                ..StatusResponse::default()
            };
            let options: crate::options::Options =
                crate::options::parse(["quorate", "ls"]).unwrap();
            space_note(&options.global, "a:1", &status).unwrap_or_default()
        };
        assert!(note(&NodeError::DiskFull.to_string(), 1).contains("disk of a:1 is full"));
        assert!(note("alarm:NOSPACE", 1).contains("full disk"));
        assert!(note("alarm:NOSPACE", 99 << 20).contains("reached its quota"));
        assert_eq!(note("etcdserver: no leader", 99 << 20), "");
    }
}
