//! `revert`: shows the preview of an undo, asks, and reports the result. [`quorate_undo`] does the work.

use super::older::{Older, cleaning_up};
use super::origin::{self, Origin};
use super::remote::Remote;
use super::times::Times;
use super::{advise_older, counted, current_header, load_older, range, shown, warn_unless_text};
use crate::archive_progress::Meter;
use crate::options::{Moment, Revert};
use crate::outcome::{Done, Failure, complain, write_out};
use crate::session::Session;
use crate::session::password::read_word;
use bytes::Bytes;
use quorate_client::{Client, Reason};
use quorate_undo::{Checked, Kind, Plan, Preview, Row, Written};
use std::os::unix::ffi::OsStrExt;
use tokio::sync::oneshot;

/// Keys listed before the confirmation prompt.
const LINES: usize = 20;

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
        without_lease: options.without_lease,
        include_locks: options.include_locks,
        ..Plan::default()
    };
    if let Some(older) = older.as_ref().filter(|_| !options.other_cluster) {
        check_origin(client, older, &plan).await?;
    }
    let cluster = Remote(client, older.as_ref());
    if let Some(last_revision) = options.deletion {
        plan.limit_to_deletion(&cluster, last_revision).await?;
    }
    plan.find_swept(&cluster).await?;
    let preview = plan.preview(&cluster, LINES).await?;
    let remark = older.as_ref().map(|it| it.remark.clone());
    let target = format!(
        "revision {}{}",
        plan.target,
        remark.unwrap_or_else(|| times.remark(plan.target))
    );
    write_out(preview_text(&plan, &preview, &target).as_bytes())?;
    let announced = preview.reverted.total();
    if announced == 0 {
        if plan.range_end.is_empty() && plan.key.ends_with(b"/") {
            complain("Hint: this compared a single key. Add --prefix for the keys under it.");
        }
        return Ok(Done {
            failure: skipped_keys(plan.skipped(&preview)),
            ..Done::default()
        });
    }
    write_out(format!("this changes {}\n", session.cluster_name(Some(&header))).as_bytes())?;
    if !options.yes {
        confirm(session).await?;
    }
    carry_out(session, options, &plan, &cluster, &preview).await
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

async fn carry_out(
    session: &Session,
    options: &Revert,
    plan: &Plan,
    cluster: &Remote<'_>,
    preview: &Preview,
) -> Result<Done, Failure> {
    let (announced, meter) = (preview.reverted.total(), Meter::start());
    let show = |keys| meter.show(format_args!("reverted {keys} of {announced} keys"));
    let mut written = Written::default();
    let outcome = plan.write(cluster, &mut written, &show).await;
    // Print these first, because an error or a second run would not mention them again.
    write_out(to_check_text(&written.to_check).as_bytes())?;
    let progress = format!("{} of {}", written.keys, counted(announced, "key"));
    let failed = |failure: Failure, context: String| Failure {
        text: format!("{context}: {}", failure.text),
        ..failure
    };
    if outcome
        .as_ref()
        .is_err_and(|it| it.reason() == Reason::OverQuota)
    {
        session.advise("raise the quota, and run this command again for the remaining keys.");
    }
    outcome.map_err(|error| failed(error.into(), format!("revert stopped after {progress}")))?;
    let mut done = Done::text(written_text(&written, plan.seen));
    match plan.check(cluster).await {
        Ok(checked) => {
            let text = checked_text(plan, &checked) + &earlier_text(session, options, &checked);
            let is_complete = checked.is_complete(announced, &written);
            // Scripts expect the summary on the last line, so the check's remarks go first, even if other clients have
            // written meanwhile. They go last only if the revert is incomplete or a lease is gone.
            done.stdout = match is_complete && checked.lease_gone == 0 {
                true => [text.into_bytes(), done.stdout].concat(),
                false => [done.stdout, text.into_bytes()].concat(),
            };
            if !is_complete {
                let again = match checked.failed {
                    0 => String::new(),
                    keys => format!(", and {} not as announced", are(keys)),
                };
                let text = format!("revert is incomplete: it wrote {progress}{again}");
                done.failure = Some(Failure::partial(text));
            } else {
                done.failure =
                    skipped_keys(plan.skipped(preview)).or_else(|| keys_to_check(&written));
            }
        }
        Err(error) => {
            done.failure = Some(failed(error.into(), "cannot check the result".to_owned()));
        }
    }
    Ok(done)
}

/// The key and the range end. Only `revert` accepts an explicit range end, because the web page suggests that form to
/// users whose permission covers a range.
fn keys_of(options: &Revert) -> Result<(Bytes, Bytes), Failure> {
    match options.range.arguments.as_slice() {
        [key, end] if !options.range.prefix => Ok(range(key, Some(end), false, false)),
        _ => options.range.of(),
    }
}

async fn confirm(session: &Session) -> Result<(), Failure> {
    write_out(b"Continue? [y/N] ")?;
    // Read on another thread, so that a signal that this command catches can still interrupt the prompt.
    let (sender, answer) = oneshot::channel();
    let read = Box::new(move || drop(sender.send(read_word())));
    let spawned = session.env.threads.spawn("prompt", read);
    spawned.map_err(|error| Failure::error(format!("cannot read the answer: {error}")))?;
    match answer.await.unwrap_or(Ok(String::new()))?.as_str() {
        "y" | "Y" | "yes" => Ok(()),
        _ => Err(Failure::interrupted(
            "canceled, nothing was changed (--yes skips the question)",
        )),
    }
}

fn skipped_keys(keys: u64) -> Option<Failure> {
    let text = format!(
        "revert is incomplete: it skipped {}, marked with ! in the preview",
        counted(keys, "key")
    );
    (keys > 0).then(|| Failure::partial(text))
}

fn keys_to_check(written: &Written) -> Option<Failure> {
    let text = format!(
        "revert restored {} with a lease, marked with ? above: check that none is a released lock",
        counted(written.to_check.len() as u64, "key")
    );
    (!written.to_check.is_empty()).then(|| Failure::partial(text))
}

fn to_check_text(keys: &[Bytes]) -> String {
    if keys.is_empty() {
        return String::new();
    }
    let lines = String::from_iter(keys.iter().map(|key| format!("? {}\n", shown(key))));
    format!(
        "these keys have their lease again. If one is a lock whose holder has finished, delete it, or it blocks others \
         until its lease ends:\n{lines}"
    )
}

fn are(keys: u64) -> String {
    let verb = if keys == 1 { "is" } else { "are" };
    format!("{} {verb}", counted(keys, "key"))
}

/// One line for each of `rows`, which are the first of `total` keys.
fn listed(rows: &[Row], total: u64, mark: impl Fn(Kind) -> char) -> String {
    let line = |row: &Row| format!("{} {}\n", mark(row.kind), shown(&row.key));
    let mut text: String = rows.iter().map(line).collect();
    if total > rows.len() as u64 {
        let more = counted(total - rows.len() as u64, "more key");
        text.push_str(&format!("and {more}\n"));
    }
    text
}

fn preview_text(plan: &Plan, preview: &Preview, target: &str) -> String {
    let reverted = preview.reverted;
    // A revert is the diff in reverse: keys that were added get deleted.
    let mut text = listed(&preview.rows, reverted.total(), |kind| match kind {
        Kind::Deleted => '+',
        Kind::Changed => '~',
        Kind::Created => '-',
    });
    if preview.lease_gone > 0 {
        let keys = counted(preview.lease_gone, "key");
        text.push_str(&match plan.without_lease {
            true => format!("{keys} whose lease is gone will never expire:\n"),
            false => format!(
                "{keys} whose lease is gone won't come back (--without-lease restores such keys permanently):\n"
            ),
        });
        text.push_str(&listed(
            &preview.lease_gone_rows,
            preview.lease_gone,
            |_| '!',
        ));
    }
    if preview.locks > 0 {
        let keys = counted(preview.locks, "key");
        text.push_str(&match plan.include_locks {
            true => format!("{keys} may belong to a lock or an election, which could end up with two holders:\n"),
            false => format!(
                "{keys} may belong to a lock or an election, and will be skipped (--include-locks reverts such keys):\n"
            ),
        });
        text.push_str(&listed(&preview.lock_rows, preview.locks, |_| '!'));
    }
    if preview.to_check > 0 {
        let keys = counted(preview.to_check, "key");
        text.push_str(&format!(
            "{keys} will come back with a lease, and could be a lock whose holder has finished\n"
        ));
    }
    let actions = [
        ("restore", reverted.deleted, "deleted key"),
        ("overwrite", reverted.changed, "changed key"),
        ("delete", reverted.created, "new key"),
    ];
    let actions: Vec<_> = actions
        .into_iter()
        .filter(|(_, keys, _)| *keys > 0)
        .map(|(verb, keys, noun)| format!("{verb} {}", counted(keys, noun)))
        .collect();
    text + &if !actions.is_empty() {
        format!("reverting to {target} will {}\n", actions.join(", "))
    } else if preview.lease_gone + preview.locks > 0 {
        format!(
            "nothing was changed; {}\n",
            remaining(plan, preview.lease_gone + preview.locks)
        )
    } else if plan.deletion.is_some() {
        "nothing to restore: that deletion has been undone\n".to_owned()
    } else if plan.missing_only {
        format!("nothing to restore: no keys from {target} are missing\n")
    } else {
        format!("nothing to revert: the keys already match {target}\n")
    }
}

fn written_text(written: &Written, seen: i64) -> String {
    // Print this number without thousands separators, because scripts parse it.
    let plural = if written.keys == 1 { "" } else { "s" };
    let mut text = format!(
        "reverted {} key{plural}; the cluster is now at revision {}\n",
        written.keys,
        written.revision.max(seen)
    );
    let no_lease =
        "without a lease, because the original lease is gone. Keys without a lease never expire";
    for (verb, keys, rest) in [
        (
            "skipped",
            written.overtaken,
            "that another client changed in the meantime",
        ),
        (
            "skipped",
            written.too_large,
            "that would exceed the cluster's request size limit",
        ),
        ("restored", written.without_lease, no_lease),
    ] {
        if keys > 0 {
            text.push_str(&format!("{verb} {} {rest}\n", counted(keys, "key")));
        }
    }
    text
}

fn checked_text(plan: &Plan, checked: &Checked) -> String {
    let differing = checked.differing;
    if differing.total() == 0 && checked.earlier.is_some() {
        return String::new();
    }
    let mut text = remaining(plan, differing.total());
    if !plan.missing_only && differing.deleted > 0 {
        text.push_str(&format!("; {} missing", are(differing.deleted)));
    }
    if checked.lease_gone > 0 {
        let keys = counted(checked.lease_gone, "key");
        text.push_str(&format!("; the lease of {keys} is gone"));
    }
    if checked.locks > 0 {
        let locks = counted(checked.locks, "possible lock");
        text.push_str(&format!("; that includes {locks}"));
    }
    text + "\n"
}

fn earlier_text(session: &Session, options: &Revert, checked: &Checked) -> String {
    let (Some(earlier), Some(prefix)) = (checked.earlier, options.range.arguments.first()) else {
        return String::new();
    };
    let how = match options.range.prefix {
        true => session
            .global
            .restore_command(prefix.as_bytes(), earlier.target),
        false => format!("revert this range with --missing --to {}", earlier.target),
    };
    format!(
        "{} still missing because of an earlier mass deletion. To undo: {how}\n",
        are(earlier.keys)
    )
}

fn remaining(plan: &Plan, keys: u64) -> String {
    let (count, target) = (counted(keys, "key"), plan.target);
    match (plan.missing_only, keys) {
        (true, _) => format!("{} still missing", are(keys)),
        (false, 1) => format!("{count} still differs from revision {target}"),
        (false, _) => format!("{count} still differ from revision {target}"),
    }
}
