//! `defrag` and `downgrade`.

use super::endpoint::endpoints;
use super::options::{Defrag, DowngradeCommand};
use super::outcome::{Done, Failure, complain, write_out};
use super::print::Answer;
use super::session::Session;
use super::terminal::has_etcds_name;
use quorate_proto::etcdserverpb::downgrade_request::DowngradeAction;
use quorate_proto::etcdserverpb::{DowngradeRequest, DowngradeResponse, StatusRequest};
use std::time::Duration;

/// The default timeout. A large member needs minutes.
const DEFRAG_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// Defragments one endpoint at a time, because an etcd member blocks while it defragments.
pub(super) async fn defrag(session: &Session, options: &Defrag) -> Result<Done, Failure> {
    if !options.data_dir.is_empty() {
        return Err(Failure::bad_arguments(
            "--data-dir is not supported: Quorate reclaims space automatically, without offline \
             defragmentation",
        ));
    }
    session.client().await?;
    let mut failure = None;
    for endpoint in endpoints(session, options.cluster).await? {
        match defragment(session, &endpoint).await {
            Ok(None) => {
                let line = format!("Finished defragmenting etcd member[{endpoint}]\n");
                write_out(line.as_bytes())?;
            }
            Ok(Some(why)) => {
                failure.get_or_insert(Failure::partial(""));
                complain(&format!(
                    "Did not finish defragmenting etcd member[{endpoint}] ({why})"
                ));
            }
            Err(Failure { text, .. }) => {
                failure = Some(Failure::silent());
                complain(&format!(
                    "Failed to defragment etcd member[{endpoint}] ({text})"
                ));
            }
        }
    }
    Ok(Done {
        failure,
        ..Done::default()
    })
}

/// Defragments one member. If that is incomplete, returns why.
pub(super) async fn defragment(
    session: &Session,
    endpoint: &str,
) -> Result<Option<String>, Failure> {
    let timeout = match session.global.command_timeout {
        Some(timeout) => timeout,
        None => {
            // Check that the member responds before giving it the long timeout.
            session
                .client_of(endpoint)?
                .status(StatusRequest {})
                .await?;
            DEFRAG_TIMEOUT
        }
    };
    let client = session.client_with_timeout(&[endpoint.to_owned()], timeout)?;
    Ok(client.defragment_fully().await?)
}

/// Runs etcdctl's `downgrade` commands. They are available only if the program was started under one of etcd's names.
pub(super) async fn downgrade(
    session: &Session,
    command: Option<DowngradeCommand>,
) -> Result<Done, Failure> {
    let Some(command) = command.as_ref().filter(|_| has_etcds_name()) else {
        return Err(Failure::error(
            "downgrade has no effect on Quorate. Members can return to the previous release until the feature level rises: \
             run `quorate upgrade status` to see whether it has",
        ));
    };
    let (action, version) = match command {
        DowngradeCommand::Validate { arguments } => {
            (DowngradeAction::Validate, target_version(arguments)?)
        }
        DowngradeCommand::Enable { arguments } => {
            (DowngradeAction::Enable, target_version(arguments)?)
        }
        DowngradeCommand::Cancel { .. } => (DowngradeAction::Cancel, String::new()),
    };
    session.must_print(&Answer::Downgrade(DowngradeResponse::default(), action))?;
    let request = DowngradeRequest {
        action: action.into(),
        version,
    };
    let response = session.client().await?.downgrade(request).await?;
    session.print(&Answer::Downgrade(response, action))
}

fn target_version(arguments: &[String]) -> Result<String, Failure> {
    match arguments {
        [] => Err(Failure::bad_arguments("TARGET_VERSION not provided")),
        [only] if only.is_empty() => Err(Failure::bad_arguments("target version not provided")),
        [only] => Ok(only.clone()),
        _ => Err(Failure::bad_arguments("too many arguments")),
    }
}
