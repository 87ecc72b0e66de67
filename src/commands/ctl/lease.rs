//! `lease grant|revoke|timetolive|list|keep-alive`.

use super::go;
use super::options::LeaseCommand;
use super::outcome::{Done, Failure, complain, write_out};
use super::print::{Answer, Format};
use super::session::Session;
use quorate_base::types::LeaseId;
use quorate_client::{ClientError, KeepAlive};
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, LeaseRevokeResponse,
    LeaseTimeToLiveRequest,
};

pub(super) async fn run(session: &Session, command: &LeaseCommand) -> Result<Done, Failure> {
    match command {
        LeaseCommand::Grant { arguments } => grant(session, arguments).await,
        LeaseCommand::Revoke { arguments } => revoke(session, arguments).await,
        LeaseCommand::Timetolive { arguments, keys } => {
            time_to_live(session, arguments, *keys).await
        }
        LeaseCommand::List { .. } => {
            let response = session.client().await?.lease_leases().await;
            session.print(&Answer::Leases(response.map_err(connection_failure)?))
        }
        LeaseCommand::KeepAlive { arguments, once } => {
            let missing = "lease keep-alive command needs lease ID as argument";
            let id = lease_id(arguments, missing)?;
            if *once {
                keep_alive_once(session, id).await
            } else {
                keep_alive(session, id).await
            }
        }
    }
}

async fn grant(session: &Session, arguments: &[String]) -> Result<Done, Failure> {
    let [ttl] = arguments else {
        return Err(Failure::bad_arguments(
            "lease grant command needs TTL argument",
        ));
    };
    let ttl = go::parse_seconds(ttl).map_err(|why| {
        session.advise("give a number of seconds, or a duration such as 30s or 2h.");
        Failure::bad_arguments(format!("bad TTL ({why})"))
    })?;
    session.must_print(&Answer::LeaseGrant(LeaseGrantResponse::default()))?;
    let request = LeaseGrantRequest { ttl, id: 0 };
    let response = session.client().await?.lease_grant(request).await;
    let response =
        response.map_err(|error| Failure::error(format!("failed to grant lease ({error})")))?;
    session.print(&Answer::LeaseGrant(response))
}

async fn revoke(session: &Session, arguments: &[String]) -> Result<Done, Failure> {
    let id = lease_id(arguments, "lease revoke command needs 1 argument")?;
    session.must_print(&Answer::LeaseRevoke(LeaseRevokeResponse::default(), id))?;
    let response = session
        .client()
        .await?
        .lease_revoke(LeaseRevokeRequest { id })
        .await;
    let response =
        response.map_err(|error| Failure::error(format!("failed to revoke lease ({error})")))?;
    session.print(&Answer::LeaseRevoke(response, id))
}

async fn time_to_live(
    session: &Session,
    arguments: &[String],
    keys: bool,
) -> Result<Done, Failure> {
    let missing = "lease timetolive command needs lease ID as argument";
    let id = lease_id(arguments, missing)?;
    let request = LeaseTimeToLiveRequest { id, keys };
    let response = session.client().await?.lease_time_to_live(request).await;
    session.print(&Answer::LeaseTimeToLive(
        response.map_err(connection_failure)?,
        keys,
    ))
}

async fn keep_alive_once(session: &Session, id: LeaseId) -> Result<Done, Failure> {
    let response = session.client().await?.lease_keep_alive_once(id).await;
    session.print(&Answer::LeaseKeepAlive(
        response.map_err(connection_failure)?,
    ))
}

/// Renews the lease until it expires or is revoked.
async fn keep_alive(session: &Session, id: LeaseId) -> Result<Done, Failure> {
    let mut keep_alive = KeepAlive::new(session.client().await?, id);
    while let Some(answer) = keep_alive.next().await {
        session.show(&Answer::LeaseKeepAlive(answer))?;
    }
    if let Some(refusal) = keep_alive.refusal() {
        complain(&format!(
            "lease {id:016x} is no longer being renewed: {refusal}"
        ));
    } else if keep_alive.has_timed_out() {
        session.advise("no member renewed the lease in time, so it may still exist. Check --endpoints and the cluster's health.");
    }
    if session.format == Format::Simple {
        write_out(format!("lease {id:016x} expired or revoked.\n").as_bytes())?;
    }
    Ok(Done::default())
}

fn lease_id(arguments: &[String], missing: &str) -> Result<LeaseId, Failure> {
    let [id] = arguments else {
        return Err(Failure::bad_arguments(missing));
    };
    go::parse_int(id, 16).map_err(|why| {
        Failure::bad_arguments(format!("bad lease ID arg ({why}), expecting ID in Hex"))
    })
}

/// etcdctl runs these calls without a deadline, and has a separate exit code for their failures.
#[allow(clippy::needless_pass_by_value, reason = "for map_err")]
fn connection_failure(error: ClientError) -> Failure {
    Failure::bad_connection(error.to_string())
}
