//! `revert`: shows the preview of an undo, asks, and reports the result. [`quorate_undo`] does the work.

use super::older::{Older, cleaning_up};
use super::origin::{self, Origin};
use super::remote::Remote;
use super::times::Times;
use super::{
    advise_older, counted, current_header, is_unimplemented, load_older, range, shown,
    warn_unless_text,
};
use crate::archive_progress::Meter;
use crate::options::{Moment, Revert};
use crate::outcome::{Done, Failure, complain, write_out};
use crate::session::Session;
use crate::session::password::read_word;
use crate::terminal;
use bytes::Bytes;
use futures_util::TryStreamExt;
use quorate_client::{Client, Reason};
use quorate_undo::{Checked, Kind, Plan, Preview, Revisions, Row, Written};
use std::os::unix::ffi::OsStrExt;
use tokio::sync::oneshot;

/// The plan is printed in pieces of this size.
const PIECE_BYTES: usize = 64 << 10;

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
    let user = session.user_name()?;
    let cluster = Remote(client, older.as_ref(), &user);
    if let Some(last_revision) = options.deletion {
        plan.limit_to_deletion(&cluster, last_revision).await?;
    }
    if let Some(revisions) = &options.take_back {
        plan.limit_to_written(&cluster, revisions).await?;
    }
    plan.find_swept(&cluster).await?;
    if options.only_writable {
        leave_out_forbidden(&mut plan, &cluster).await?;
    }
    let preview = list_keys(&mut plan, &cluster).await?;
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
    reject_if_blocked(session, &plan, &cluster).await?;
    if options.dry_run {
        return Ok(Done::default());
    }
    if !options.yes {
        confirm(session).await?;
    }
    carry_out(session, options, &plan, &cluster, &preview).await
}

async fn leave_out_forbidden(plan: &mut Plan, cluster: &Remote<'_>) -> Result<(), Failure> {
    let found = plan.obstacles(cluster, usize::MAX).await?;
    let keys = counted(found.forbidden_keys, "key");
    match (found.forbidden_keys, found.allowed_keys) {
        (0, _) => {}
        // Keep them in the plan, so that the command fails instead of finding nothing to revert.
        (_, 0) => return Ok(()),
        _ => write_out(format!("leaving out {keys} that you can't write\n").as_bytes())?,
    }
    plan.except.extend(found.forbidden);
    Ok(())
}

/// Spares the user a question about an undo that can't finish.
async fn reject_if_blocked(
    session: &Session,
    plan: &Plan,
    cluster: &Remote<'_>,
) -> Result<(), Failure> {
    let found = plan.obstacles(cluster, 1).await?;
    if found.texts.is_empty() {
        for warning in &found.warnings {
            complain(&format!("Warning: {warning}"));
        }
        return Ok(());
    }
    if found.forbidden_keys > 0 && found.allowed_keys > 0 {
        session.advise("to leave out the keys that you can't write, add --only-writable.");
    }
    let text = format!("revert changed nothing: {}", found.texts.join(" "));
    Err(Failure::error(text))
}

/// Prints every key that the undo writes. The result lists all keys that have a remark.
async fn list_keys(plan: &mut Plan, cluster: &Remote<'_>) -> Result<Preview, Failure> {
    let (mut preview, mut text) = (Preview::default(), String::new());
    let mut rows = plan.rows(cluster);
    while let Some(row) = rows.try_next().await? {
        preview.add(&row, 0, usize::MAX);
        if row.is_reverted {
            // A revert is the diff in reverse: keys that were added get deleted.
            let mark = match row.kind {
                Kind::Deleted => '+',
                Kind::Changed => '~',
                Kind::Created => '-',
            };
            text.push_str(&format!("{mark} {}\n", shown(&row.key)));
        }
        if text.len() >= PIECE_BYTES {
            write_out(std::mem::take(&mut text).as_bytes())?;
        }
    }
    drop(rows);
    write_out(text.as_bytes())?;
    plan.listed_locks = preview.lock_rows.iter().map(|it| it.key.clone()).collect();
    Ok(preview)
}

/// Tells a person how to take back what has been written, even if the undo stopped early.
async fn advise_take_back(session: &Session, options: &Revert, plan: &Plan, written: &Written) {
    // etcd has no record of the keys that a revision wrote.
    let is_etcd = async || match session.client().await {
        Ok(client) => client.times().await.is_err_and(|it| is_unimplemented(&it)),
        Err(_) => false,
    };
    if written.revisions.is_empty() || !terminal::is_stderr() || is_etcd().await {
        return;
    }
    let revisions = Revisions::from_iter(written.revisions.iter().copied()).to_string();
    let seen = plan.seen.to_string();
    let mut words = vec!["revert", "--to", &seen, "--take-back", &revisions];
    words.extend(options.range.prefix.then_some("--prefix"));
    let how = match options.range.arguments.as_slice() {
        [key] => session.global.command_for_key(&words, key.as_bytes()),
        _ => format!("{}, with the same range", words.join(" ")),
    };
    let keys = counted(written.keys - written.found_in_place, "key");
    session.advise(format!("to take back the changes to {keys}, run: {how}"));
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
    let show = |it: &Written| meter.show(format_args!("reverted {} of {announced} keys", it.keys));
    let mut written = Written::default();
    let outcome = plan.write(cluster, &mut written, &show).await;
    advise_take_back(session, options, plan, &written).await;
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
        session.advise("other writes have taken the room that this revert needed. Raise the quota, and run this command again for the remaining keys.");
    }
    let stopped = match (written.keys, written.is_in_doubt) {
        (0, false) => "revert changed nothing".to_owned(),
        (_, false) => format!("revert stopped after {progress}"),
        (_, true) => format!("revert stopped after {progress}, and may have written a few more"),
    };
    outcome.map_err(|error| failed(error.into(), stopped))?;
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

fn flagged(rows: &[Row]) -> String {
    String::from_iter(rows.iter().map(|row| format!("! {}\n", shown(&row.key))))
}

/// What follows the list of keys.
fn preview_text(plan: &Plan, preview: &Preview, target: &str) -> String {
    let (reverted, mut text) = (preview.reverted, String::new());
    if preview.overtaken > 0 {
        let keys = counted(preview.overtaken, "key");
        text.push_str(&format!(
            "{keys} changed after that revert, and will be skipped:\n"
        ));
        text.push_str(&flagged(&preview.overtaken_rows));
    }
    if preview.lease_gone > 0 {
        let keys = counted(preview.lease_gone, "key");
        text.push_str(&match plan.without_lease {
            true => format!("{keys} whose lease is gone will never expire:\n"),
            false => format!(
                "{keys} whose lease is gone won't come back (--without-lease restores such keys permanently):\n"
            ),
        });
        text.push_str(&flagged(&preview.lease_gone_rows));
    }
    if preview.locks > 0 {
        let keys = counted(preview.locks, "key");
        text.push_str(&match plan.include_locks {
            true => format!("{keys} may belong to a lock or an election, which could end up with two holders:\n"),
            false => format!(
                "{keys} may belong to a lock or an election, and will be skipped (--include-locks reverts such keys):\n"
            ),
        });
        text.push_str(&flagged(&preview.lock_rows));
    }
    if let Some(deletion) = plan.deletion.as_ref().filter(|it| it.requests > 1) {
        text.push_str(&format!(
            "this joins {}, from revision {} to {}\n",
            counted(deletion.requests, "separate delete request"),
            plan.target + 1,
            deletion.last_revision
        ));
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
    } else if plan.skipped(preview) > 0 {
        format!(
            "nothing was changed; {}\n",
            remaining(plan, plan.skipped(preview))
        )
    } else if plan.only.is_some() {
        "nothing to take back: those revisions have no effect on these keys now\n".to_owned()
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
    let (target, last) = (earlier.target, earlier.last_revision);
    let how = match options.range.prefix {
        true => (session.global).restore_command(prefix.as_bytes(), target, last),
        false => format!("revert this range with --to {target} --deletion {last}"),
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
