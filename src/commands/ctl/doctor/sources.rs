//! Chooses the members to ask, and asks them.

use super::agreement::{View, is_unsettled};
use crate::outcome::Failure;
use crate::session::Session;
use futures_util::future::join_all;
use quorate_base::env::local_members::{
    ADMIN_SOCKET, admin_sockets, admin_sockets_in_this_network,
};
use quorate_base::env::network::without_security;
use quorate_client::{Client, ClientError, address};
use quorate_diagnosis::report::Report;
use quorate_proto::quorate::DiagnoseRequest;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tonic::Status;

/// Longer than an ordinary election.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(2);
const SETTLE_PAUSE: Duration = Duration::from_millis(400);

/// An endpoint, and its response.
pub(super) struct Source {
    pub(super) endpoint: String,
    pub(super) client: Client,
    pub(super) report: Result<Report, ClientError>,
    /// `None` if the member has returned no report.
    pub(super) view: Option<View>,
    pub(super) is_saturated: bool,
    pub(super) shows_clients: bool,
}

impl Source {
    /// `None` unless this is an admin socket.
    pub(super) fn data_dir(&self) -> Option<&str> {
        data_dir_of(&self.endpoint)
    }
}

fn data_dir_of(endpoint: &str) -> Option<&str> {
    let path = endpoint.strip_prefix("unix:")?.trim_start_matches("//");
    path.strip_suffix(ADMIN_SOCKET)
        .or(path.strip_suffix("admin.sock"))
}

/// Asks the member that runs in `dir`. The inner error says why none answers.
pub(super) async fn consult_dir(
    session: &Session,
    dir: &Path,
) -> Result<Result<Vec<Source>, String>, Failure> {
    let socket = dir.join(ADMIN_SOCKET);
    Ok(Err(match session.env.disk.exists(&socket) {
        Ok(true) => {
            let sources = ask(session, &as_endpoints(&[socket])).await?;
            match sources.iter().find_map(|it| it.report.as_ref().err()) {
                Some(error) if error.is_passing() => error.to_string(),
                _ => return Ok(Ok(sources)),
            }
        }
        Ok(false) => "there is no admin socket".to_owned(),
        Err(error) => error.to_string(),
    }))
}

pub(super) fn views(sources: &[Source]) -> Vec<View> {
    sources.iter().filter_map(|it| it.view.clone()).collect()
}

/// Repeats the query to the endpoints that answered, until they agree or it is clear that they won't.
pub(super) async fn settle(session: &Session, sources: &mut [Source]) -> Result<(), Failure> {
    let begun = Instant::now();
    while is_unsettled(&views(sources)) && begun.elapsed() < SETTLE_TIMEOUT {
        sleep(SETTLE_PAUSE).await;
        let answered = Vec::from_iter(sources.iter_mut().filter(|it| it.view.is_some()));
        let endpoints = Vec::from_iter(answered.iter().map(|it| it.endpoint.clone()));
        let again = ask(session, &endpoints).await?;
        for (old, new) in answered.into_iter().zip(again) {
            *old = new;
        }
    }
    Ok(())
}

/// Asks the endpoints or the members on this machine. If the user has named endpoints (`has_endpoints`), a local member
/// counts only if one of them leads to it.
pub(super) async fn consult(
    session: &Session,
    has_endpoints: bool,
) -> Result<Vec<Source>, Failure> {
    let endpoints = &session.global.endpoints;
    let is_answered = |sources: &[Source]| sources.iter().any(|it| it.report.is_ok());
    if has_endpoints {
        let mut sources = ask(session, endpoints).await?;
        if !is_answered(&sources) {
            let near = local_endpoints(session, admin_sockets_in_this_network);
            let is_named = |it: &Source| {
                let shares_loopback = near.contains(&it.endpoint);
                it.report
                    .as_ref()
                    .is_ok_and(|report| serves_any(report, endpoints, shares_loopback))
            };
            sources.extend(ask_locally(session).await?.into_iter().filter(is_named));
        }
        return Ok(sources);
    }
    let mut sources = ask_locally(session).await?;
    if !is_answered(&sources) {
        sources.extend(ask(session, endpoints).await?);
    }
    Ok(sources)
}

async fn ask_locally(session: &Session) -> Result<Vec<Source>, Failure> {
    ask(session, &local_endpoints(session, admin_sockets)).await
}

/// The socket in `ETCD_DATA_DIR`, or else those that `search` finds.
fn local_endpoints(session: &Session, search: fn() -> Vec<PathBuf>) -> Vec<String> {
    let own = std::env::var_os("ETCD_DATA_DIR").map(|dir| Path::new(&dir).join(ADMIN_SOCKET));
    let own = own.filter(|socket| session.env.disk.exists(socket).unwrap_or(false));
    as_endpoints(&own.map_or_else(search, |own| vec![own]))
}

fn as_endpoints(sockets: &[PathBuf]) -> Vec<String> {
    sockets
        .iter()
        .map(|it| format!("unix://{}", it.display()))
        .collect()
}

async fn ask(session: &Session, endpoints: &[String]) -> Result<Vec<Source>, Failure> {
    let asking = endpoints.iter().map(|endpoint| async move {
        let client = session.client_of(endpoint)?;
        let response = client.diagnose(DiagnoseRequest {}).await;
        let is_saturated = response.as_ref().is_ok_and(|it| it.is_saturated);
        let shows_clients = response.as_ref().is_ok_and(|it| it.shows_clients);
        let report = response.and_then(|response| {
            serde_json::from_str::<Report>(&response.json)
                .map_err(|error| Status::data_loss(format!("unreadable diagnosis: {error}")).into())
        });
        let cause = address(endpoint)
            .ok()
            .and_then(|it| session.dial_log.cause(&it));
        let report = report.map_err(|error| match cause {
            Some(cause) if error.is_passing() || error.is_tls_rejection() => {
                Status::unavailable(cause).into()
            }
            _ => error,
        });
        let view = report.as_ref().ok().map(|it| View::of_report(endpoint, it));
        Ok(Source {
            view,
            endpoint: endpoint.clone(),
            client,
            report,
            is_saturated,
            shows_clients,
        })
    });
    join_all(asking).await.into_iter().collect()
}

/// Whether one of the endpoints leads to the member that made the report, which runs on this machine.
/// Each network namespace has its own loopback addresses, so those count only with `shares_loopback`.
fn serves_any(report: &Report, endpoints: &[String], shares_loopback: bool) -> bool {
    let place = |endpoint: &String| {
        let address = address(endpoint).ok()?;
        let place = without_security(&address).unwrap_or(&address);
        Some(match place.parse::<SocketAddr>() {
            Ok(any) if any.ip().is_unspecified() => format!("127.0.0.1:{}", any.port()),
            _ => place.replace("localhost:", "127.0.0.1:"),
        })
    };
    let own = Vec::from_iter(report.addresses.iter().filter_map(place));
    endpoints
        .iter()
        .filter_map(place)
        .filter(|it| {
            shares_loopback
                || !it
                    .parse::<SocketAddr>()
                    .is_ok_and(|it| it.ip().is_loopback())
        })
        .any(|it| own.contains(&it))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_member_stands_in_only_for_its_own_endpoints() {
        let addresses = vec![
            "https://n1.example:2379".to_owned(),
            "tls://0.0.0.0:2379".to_owned(),
        ];
        let report = Report {
            addresses,
            ..Report::default()
        };
        let serves = |endpoint: &str| serves_any(&report, &[endpoint.to_owned()], true);
        assert!(serves("n1.example:2379") && serves("https://localhost:2379"));
        assert!(!serves("other.example:2379") && !serves("127.0.0.1:2381"));
        let in_container = |endpoint: &str| serves_any(&report, &[endpoint.to_owned()], false);
        assert!(in_container("n1.example:2379"));
        assert!(!in_container("127.0.0.1:2379") && !in_container("https://localhost:2379"));
    }
}
