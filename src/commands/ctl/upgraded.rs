//! Finds a member that supports a new call, during an upgrade.

use super::outcome::Failure;
use super::past::is_unimplemented;
use super::session::Session;
use quorate_client::{Client, ClientError, Reason};

/// Makes a call that only upgraded members support. If `client` reaches an older member, this tries each endpoint.
pub(super) async fn ask_upgraded<T>(
    session: &Session,
    command: &str,
    client: &Client,
    ask: impl AsyncFn(&Client) -> Result<T, ClientError>,
) -> Result<T, Failure> {
    let mut outcome = ask(client).await;
    let is_older = outcome.as_ref().is_err_and(is_unimplemented);
    let is_unanswered = |error: &ClientError| is_unimplemented(error) || error.is_passing();
    let mut endpoints = session.global.endpoints.iter();
    while is_older && outcome.as_ref().is_err_and(is_unanswered) {
        let Some(endpoint) = endpoints.next() else {
            return Err(Failure::error(format!(
                "no endpoint that responded supports `{command}`: they run etcd, or a release of Quorate that stays at \
                 feature level 14. Add an upgraded member to --endpoints",
            )));
        };
        outcome = ask(&session.client_of(endpoint)?).await;
    }
    if outcome
        .as_ref()
        .is_err_and(|it| it.reason() == Reason::PermissionDenied)
    {
        session.advise("this needs the root role.");
    }
    Ok(outcome?)
}
