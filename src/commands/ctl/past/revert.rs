//! `revert`: makes the plan of an undo from its flags.

use super::carry_out::preview_and_write;
use super::older::{Older, cleaning_up};
use super::origin::{self, Origin};
use super::remote::Remote;
use super::times::Times;
use super::{advise_older, current_header, load_older, range, warn_unless_text};
use crate::options::{Moment, Revert};
use crate::outcome::{Done, Failure};
use crate::session::Session;
use bytes::Bytes;
use quorate_client::Client;
use quorate_undo::Plan;

pub(crate) async fn revert(session: &Session, options: &Revert) -> Result<Done, Failure> {
    let outcome = cleaning_up(&options.old_state, plan_and_write(session, options)).await;
    outcome.inspect_err(|failure| advise_older(session, &options.old_state, failure))
}

async fn plan_and_write(session: &Session, options: &Revert) -> Result<Done, Failure> {
    let keys = keys_of(options)?;
    warn_unless_text(session, "revert");
    if matches!(options.to, Some(Moment::Revision(..=0))) {
        return Err(Failure::bad_arguments(
            "--to must be a revision of at least 1, or a time",
        ));
    }
    let client = session.client().await?;
    let older = load_older(session, &options.old_state, options.to, &keys).await?;
    let (key, range_end) = keys;
    let to = match &older {
        Some(older) => Moment::Revision(older.revision),
        None => options.to.unwrap_or(Moment::Revision(0)),
    };
    let times = Times::of(client, [&to]).await?;
    let header = current_header(client, &key).await?;
    let mut plan = Plan {
        target: times.at(&to)?,
        seen: header.revision,
        key,
        range_end,
        missing_only: options.missing,
        ..Plan::default()
    };
    if let Some(older) = older.as_ref().filter(|_| !options.other_cluster) {
        check_origin(client, older, &plan).await?;
    }
    let user = session.user_name()?;
    let cluster = Remote(client, older.as_ref(), &user);
    if let Some(last_revision) = options.deletion {
        plan.limit_to_deletion(&cluster, last_revision).await?;
    }
    if let Some(revisions) = &options.take_back {
        plan.limit_to_written(&cluster, revisions).await?;
    }
    plan.find_swept(&cluster).await?;
    let remark = older.as_ref().map(|it| it.remark.clone());
    let target = format!(
        "revision {}{}",
        plan.target,
        remark.unwrap_or_else(|| times.remark(plan.target))
    );
    let (guards, range) = (&options.guards, &options.range);
    preview_and_write(session, (guards, range), plan, &cluster, (&target, &header)).await
}

/// Rejects an older state unless it is known to be from the cluster's own past.
async fn check_origin(client: &Client, older: &Older, plan: &Plan) -> Result<(), Failure> {
    let state = format!("revision {}{}", older.revision, older.remark);
    let problem = match origin::of(client, older, (&plan.key, &plan.range_end), plan.seen).await? {
        Origin::Own => return Ok(()),
        Origin::Foreign(evidence) => format!("{state} is not from this cluster's past: {evidence}"),
        Origin::Unproven => format!(
            "cannot tell whether {state} is from this cluster's past, because one of the two doesn't record its \
             history, and they have no unchanged key in common"
        ),
    };
    Err(Failure::error(format!(
        "{problem}. Check it with `diff`. To use it anyway, add --other-cluster"
    )))
}

/// The key and the range end. Only `revert` accepts an explicit range end, because the web page suggests that form to
/// users whose permission covers a range.
fn keys_of(options: &Revert) -> Result<(Bytes, Bytes), Failure> {
    match options.range.arguments.as_slice() {
        [key, end] if !options.range.prefix => Ok(range(key, Some(end), false, false)),
        _ => options.range.of(),
    }
}
