//! `elect`: campaigns, and stays leader until a signal arrives or a command ends. With `-l`, prints each leader.
//!
//! The command comes after `--`. As with `lock`, its environment has the key and the key's create revision, which is
//! greater for every later leader.

use super::hold::{Claim, SESSION_TTL_SECONDS, Variables};
use super::options::Elect;
use super::outcome::{Done, Failure};
use super::print::Answer;
use super::session::Session;
use super::signal::Signals;
use bytes::Bytes;
use quorate_client::{Client, ClientError, Place, Watch, by_age, prefix_end};
use quorate_proto::etcdserverpb::range_request::SortOrder;
use quorate_proto::etcdserverpb::{
    RangeResponse, ResponseHeader, WatchCreateRequest, WatchResponse,
};
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::mvccpb::event::EventType;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::time::Duration;

/// The pause before an observer reads a history that was replaced. It would otherwise spin if its endpoints belong to
/// different clusters.
const READ_AGAIN_AFTER: Duration = Duration::from_millis(500);

pub(super) async fn run(session: &Session, options: Elect) -> Result<Done, Failure> {
    let Elect {
        mut arguments,
        mut command,
        listen,
        holding,
    } = options;
    // If the name or the proposal is missing before `--`, the words after it are ordinary arguments.
    if arguments.len() < 2 {
        arguments.append(&mut command);
    }
    let (name, proposal) = match arguments.as_slice() {
        [name] => (name, None),
        [name, proposal] => (name, Some(proposal)),
        _ => {
            return Err(Failure::bad_arguments(
                "elect takes one election name argument and an optional proposal argument",
            ));
        }
    };
    match (proposal, listen) {
        (None, false) => Err(Failure::bad_arguments(
            "no proposal argument but -l not set",
        )),
        (Some(_), true) => Err(Failure::bad_arguments("proposal given but -l is set")),
        (None, true) => {
            session.must_print(&Answer::Range(RangeResponse::default(), false))?;
            listen_to(session, name).await
        }
        (Some(proposal), false) => {
            let claim = Claim {
                name,
                value: Bytes::copy_from_slice(proposal.as_bytes()),
                ttl_seconds: SESSION_TTL_SECONDS,
                command: &command,
                variables,
                expired: "elect: session expired",
                lost: "elect: session expired",
                options: &holding,
            };
            claim.run(session).await
        }
    }
}

fn variables(place: &Place<'_>) -> Variables {
    let create_revision = place.create_revision.to_string();
    vec![
        ("ETCD_ELECTION_KEY", OsString::from_vec(place.key.to_vec())),
        ("ETCD_ELECTION_REV", create_revision.into()),
    ]
}

async fn listen_to(session: &Session, name: &OsStr) -> Result<Done, Failure> {
    let mut signals = Signals::listen()?;
    let prefix = Bytes::from([name.as_bytes(), b"/"].concat());
    tokio::select! {
        lost = observe(session, &prefix) => Err(lost),
        () = signals.next() => Ok(Done::default()),
    }
}

/// Prints each leader and each of its proposals, until an error occurs.
async fn observe(session: &Session, prefix: &Bytes) -> Failure {
    loop {
        if let Err(failure) = observe_one(session, prefix).await {
            return failure;
        }
    }
}

/// Waits for a leader if there is none, then prints its proposals until its key is deleted. Also returns if
/// the history that it follows is gone, so that the caller reads the leader again.
async fn observe_one(session: &Session, prefix: &Bytes) -> Result<(), Failure> {
    let lost = |error: ClientError| {
        session.advise(format!("the cause was: {error}"));
        Failure::error("elect: observer lost")
    };
    let oldest = by_age(prefix, SortOrder::Ascend);
    let client = session.client().await?;
    let found = client.range(oldest).await.map_err(lost)?;
    let read = found.header.unwrap_or_default();
    let (header, leader) = match found.kvs.first() {
        Some(leader) => (read, leader.clone()),
        None => {
            let first = first_put(client, prefix, &read).await;
            let Some((header, leader)) = first.map_err(lost)? else {
                return Ok(());
            };
            let header = ResponseHeader {
                revision: leader.mod_revision,
                ..header
            };
            (header, leader)
        }
    };
    let key = leader.key.clone();
    let shown = RangeResponse {
        header: Some(header),
        kvs: vec![leader],
        ..RangeResponse::default()
    };
    session.show(&Answer::Range(shown, false))?;
    let request = WatchCreateRequest {
        key,
        ..WatchCreateRequest::default()
    };
    let mut watch = Watch::new(client, request)
        .after(&header)
        .waiting_for_leader();
    while let Some(answer) = next_answer(&mut watch).await.map_err(lost)? {
        for event in answer.events {
            if event.r#type() == EventType::Delete {
                return Ok(());
            }
            // As in etcdctl, the printed `count` field comes from the earlier read.
            let proposal = RangeResponse {
                header: answer.header,
                kvs: event.kv.into_iter().collect(),
                ..found.clone()
            };
            session.show(&Answer::Range(proposal, false))?;
        }
    }
    Ok(())
}

/// The first key that is put under the prefix, and the header it came with.
async fn first_put(
    client: &Client,
    prefix: &Bytes,
    read: &ResponseHeader,
) -> Result<Option<(ResponseHeader, KeyValue)>, ClientError> {
    let request = WatchCreateRequest {
        key: prefix.clone(),
        range_end: prefix_end(prefix),
        ..WatchCreateRequest::default()
    };
    let mut watch = Watch::new(client, request).after(read).waiting_for_leader();
    while let Some(answer) = next_answer(&mut watch).await? {
        let put = answer
            .events
            .into_iter()
            .find(|event| event.r#type() == EventType::Put);
        if let Some(kv) = put.and_then(|event| event.kv) {
            return Ok(Some((answer.header.unwrap_or_default(), kv)));
        }
    }
    Ok(None)
}

/// Returns `None` if the watch's history was compacted or replaced.
async fn next_answer(watch: &mut Watch<'_>) -> Result<Option<WatchResponse>, ClientError> {
    let answer = watch.next().await.transpose()?;
    if answer
        .as_ref()
        .is_some_and(|it| !it.cancel_reason.is_empty())
    {
        tokio::time::sleep(READ_AGAIN_AFTER).await;
    }
    Ok(answer.filter(|answer| !answer.canceled))
}
