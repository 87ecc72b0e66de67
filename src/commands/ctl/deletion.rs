//! `del`, and the check before a deletion that could be far larger than the user meant.

use super::options::Del;
use super::outcome::{Done, Failure, complain, write_err};
use super::print::{Answer, counted};
use super::session::password::read_word;
use super::session::{Session, input};
use super::{go, kv, terminal};
use quorate_proto::etcdserverpb::{DeleteRangeRequest, RangeRequest};
use std::io::{IsTerminal, stderr, stdin};
use std::time::Duration;

/// etcdctl 3.7 leaves this much time for Ctrl-C.
const ETCDCTL_DELAY: Duration = Duration::from_secs(2);

pub(super) async fn run(session: &Session, options: &Del) -> Result<Done, Failure> {
    let request = kv::delete_request(options)?;
    check(session, options).await?;
    let response = session.client().await?.delete_range(request).await?;
    session.print(&Answer::Delete(response))
}

/// Succeeds if the deletion can go ahead. Two likely mistakes need a confirmation.
///
/// One is `del a b`, which deletes two keys in other stores, but a range here. The other is an empty key with
/// `--prefix` or `--from-key`, as in `del --prefix "$UNSET"`.
pub(super) async fn check(session: &Session, options: &Del) -> Result<(), Failure> {
    let request = kv::delete_request(options)?;
    let (key, end) = (&request.key[..], &request.range_end[..]);
    let has_end = options.arguments.len() == 2;
    if options.range {
        return Ok(());
    }
    if terminal::has_etcds_name() && !input::is_shell() {
        if has_end {
            complain(&format!(
                "Warning: Keys between {} and {} will be deleted. Please interrupt the command within next 2 seconds to \
                 cancel. You can provide `--range` flag to avoid the delay.",
                go::quote(key),
                go::quote(end)
            ));
            tokio::time::sleep(ETCDCTL_DELAY).await;
        }
        return Ok(());
    }
    let range = match (key, end) {
        (b"\0", b"\0") => "the whole keyspace".to_owned(),
        (_, [_, ..]) if has_end => {
            let (key, end) = (terminal::word(key), terminal::word(end));
            format!("the range from {key} up to, but not including, {end}")
        }
        _ => return Ok(()),
    };
    match stdin().is_terminal() && stderr().is_terminal() {
        true => ask(session, &request, &range).await,
        false => Err(Failure::bad_arguments(format!(
            "this would delete every key in {range}, in {}. Nothing was changed. Add --range to confirm",
            session.cluster_name(None)
        ))),
    }
}

async fn ask(session: &Session, request: &DeleteRangeRequest, range: &str) -> Result<(), Failure> {
    let count = RangeRequest {
        key: request.key.clone(),
        range_end: request.range_end.clone(),
        count_only: true,
        ..RangeRequest::default()
    };
    // A user may be allowed to delete keys, but not to read them.
    let (keys, header) = match session.client().await?.range(count).await {
        Ok(found) => (counted(found.count.unsigned_abs(), "key"), found.header),
        Err(error) if error.is_passing() => return Err(error.into()),
        Err(_) => ("all keys".to_owned(), None),
    };
    if input::is_shell() {
        // Discard pasted text, so that its next command isn't read as the answer.
        input::discard();
    }
    let cluster = session.cluster_name(header.as_ref());
    write_err(&format!(
        "This deletes {keys} in {range}, in {cluster}. Continue? [y/N] "
    ));
    match read_word()?.as_str() {
        "y" | "Y" | "yes" => Ok(()),
        _ => Err(Failure::interrupted(
            "canceled, nothing was deleted (--range skips the question)",
        )),
    }
}
