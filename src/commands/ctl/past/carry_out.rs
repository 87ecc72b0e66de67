//! Shows the preview of an undo or an import, asks, and reports the result. [`quorate_undo`] does the work.

use super::{counted, is_unimplemented, shown};
use crate::archive_progress::Meter;
use crate::options::{Guards, PastRange};
use crate::outcome::{Done, Failure, complain, write_out};
use crate::session::Session;
use crate::session::password::read_word;
use crate::terminal;
use bytes::Bytes;
use futures_util::TryStreamExt;
use quorate_client::Reason;
use quorate_proto::etcdserverpb::ResponseHeader;
use quorate_undo::{Checked, Cluster, Job, Kind, Plan, Preview, Revisions, Row, Written};
use std::os::unix::ffi::OsStrExt;
use tokio::sync::oneshot;

/// The plan is printed in pieces of this size.
const PIECE_BYTES: usize = 64 << 10;

/// `range` goes into the commands that this suggests. `target` names the state that the plan leads to.
pub(crate) async fn preview_and_write(
    session: &Session,
    (guards, range): (&Guards, &PastRange),
    mut plan: Plan,
    cluster: &dyn Cluster,
    (target, header): (&str, &ResponseHeader),
) -> Result<Done, Failure> {
    (plan.without_lease, plan.include_locks) = (guards.without_lease, guards.include_locks);
    if guards.only_writable {
        leave_out_forbidden(&mut plan, cluster).await?;
    }
    let preview = list_keys(&mut plan, cluster).await?;
    write_out(preview_text(&plan, &preview, target).as_bytes())?;
    let announced = preview.reverted.total();
    if announced == 0 {
        if plan.range_end.is_empty() && plan.key.ends_with(b"/") {
            complain("Hint: this compared a single key. Add --prefix for the keys under it.");
        }
        return Ok(Done {
            failure: skipped_keys(&plan, &preview),
            ..Done::default()
        });
    }
    write_out(format!("this changes {}\n", session.cluster_name(Some(header))).as_bytes())?;
    reject_if_blocked(session, &plan, cluster).await?;
    if guards.dry_run {
        return Ok(Done::default());
    }
    if !guards.yes {
        confirm(session).await?;
    }
    carry_out(session, range, &plan, cluster, &preview).await
}

async fn leave_out_forbidden(plan: &mut Plan, cluster: &dyn Cluster) -> Result<(), Failure> {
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
    cluster: &dyn Cluster,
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
    let text = format!(
        "{} changed nothing: {}",
        plan.job.verb(),
        found.texts.join(" ")
    );
    Err(Failure::error(text))
}

/// Prints every key that the undo writes. The result lists all keys that have a remark.
async fn list_keys(plan: &mut Plan, cluster: &dyn Cluster) -> Result<Preview, Failure> {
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
async fn advise_take_back(session: &Session, range: &PastRange, plan: &Plan, written: &Written) {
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
    words.extend(range.prefix.then_some("--prefix"));
    let how = match range.arguments.as_slice() {
        [key] => session.global.command_for_key(&words, key.as_bytes()),
        _ => format!("{}, with the same range", words.join(" ")),
    };
    let keys = counted(written.keys - written.found_in_place, "key");
    session.advise(format!("to take back the changes to {keys}, run: {how}"));
}

async fn carry_out(
    session: &Session,
    range: &PastRange,
    plan: &Plan,
    cluster: &dyn Cluster,
    preview: &Preview,
) -> Result<Done, Failure> {
    let (announced, meter) = (preview.reverted.total(), Meter::start());
    let verb = plan.job.verb();
    let show = |it: &Written| meter.show(format_args!("{verb}ed {} of {announced} keys", it.keys));
    let mut written = Written::default();
    let outcome = plan.write(cluster, &mut written, &show).await;
    advise_take_back(session, range, plan, &written).await;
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
        session.advise(format!("other writes have taken the room that this {verb} needed. Raise the quota, and run this command again for the remaining keys."));
    }
    let stopped = match (written.keys, written.is_in_doubt) {
        (0, false) => format!("{verb} changed nothing"),
        (_, false) => format!("{verb} stopped after {progress}"),
        (_, true) => format!("{verb} stopped after {progress}, and may have written a few more"),
    };
    outcome.map_err(|error| failed(error.into(), stopped))?;
    let mut done = Done::text(written_text(plan, &written));
    match plan.check(cluster).await {
        Ok(checked) => {
            let text = checked_text(plan, &checked) + &earlier_text(session, range, &checked);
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
                let text = format!("{verb} is incomplete: it wrote {progress}{again}");
                done.failure = Some(Failure::partial(text));
            } else {
                done.failure = skipped_keys(plan, preview).or_else(|| keys_to_check(&written));
            }
        }
        Err(error) => {
            done.failure = Some(failed(error.into(), "cannot check the result".to_owned()));
        }
    }
    Ok(done)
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

fn skipped_keys(plan: &Plan, preview: &Preview) -> Option<Failure> {
    let (verb, keys) = (plan.job.verb(), plan.skipped(preview));
    let text = format!(
        "{verb} is incomplete: it skipped {}, marked with ! in the preview",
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
    let mut text = String::new();
    if preview.overtaken > 0 {
        let keys = counted(preview.overtaken, "key");
        text.push_str(&format!(
            "{keys} changed after that revert, and will be skipped:\n"
        ));
        text.push_str(&flagged(&preview.overtaken_rows));
    }
    if preview.lease_gone > 0 {
        let keys = counted(preview.lease_gone, "key");
        text.push_str(&match (plan.job, plan.without_lease) {
            (Job::Import, true) => format!("{keys} had a lease, and will never expire:\n"),
            (Job::Import, false) => format!(
                "{keys} had a lease, and will be skipped (--without-lease imports such keys permanently):\n"
            ),
            (Job::Undo, true) => format!("{keys} whose lease is gone will never expire:\n"),
            (Job::Undo, false) => format!(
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
                "{keys} may belong to a lock or an election, and will be skipped (--include-locks {}s such keys):\n",
 plan.job.verb()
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
    text + &summary(plan, preview, target)
}

fn summary(plan: &Plan, preview: &Preview, target: &str) -> String {
    let (doing, add, missing, surplus) = match plan.job {
        Job::Undo => ("reverting to", "restore", "deleted key", "new key"),
        Job::Import => ("importing", "create", "key", "other key"),
    };
    let actions = [
        (add, preview.reverted.deleted, missing),
        ("overwrite", preview.reverted.changed, "changed key"),
        ("delete", preview.reverted.created, surplus),
    ];
    let actions: Vec<_> = actions
        .into_iter()
        .filter(|(_, keys, _)| *keys > 0)
        .map(|(verb, keys, noun)| format!("{verb} {}", counted(keys, noun)))
        .collect();
    if !actions.is_empty() {
        format!("{doing} {target} will {}\n", actions.join(", "))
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
        format!(
            "nothing to {}: the keys already match {target}\n",
            plan.job.verb()
        )
    }
}

fn written_text(plan: &Plan, written: &Written) -> String {
    let did = match plan.job {
        Job::Undo => "reverted",
        // Some may have been deleted.
        Job::Import => "changed",
    };
    // Print this number without thousands separators, because scripts parse it.
    let plural = if written.keys == 1 { "" } else { "s" };
    let mut text = format!(
        "{did} {} key{plural}; the cluster is now at revision {}\n",
        written.keys,
        written.revision.max(plan.seen)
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

fn earlier_text(session: &Session, range: &PastRange, checked: &Checked) -> String {
    let (Some(earlier), Some(prefix)) = (checked.earlier, range.arguments.first()) else {
        return String::new();
    };
    let (target, last) = (earlier.target, earlier.last_revision);
    let how = match range.prefix {
        true => (session.global).restore_command(prefix.as_bytes(), target, last),
        false => format!("revert this range with --to {target} --deletion {last}"),
    };
    format!(
        "{} still missing because of an earlier mass deletion. To undo: {how}\n",
        are(earlier.keys)
    )
}

fn remaining(plan: &Plan, keys: u64) -> String {
    let count = counted(keys, "key");
    let target = match plan.job {
        Job::Undo => format!("revision {}", plan.target),
        Job::Import => "the file".to_owned(),
    };
    match (plan.missing_only, keys) {
        (true, _) => format!("{} still missing", are(keys)),
        (false, 1) => format!("{count} still differs from {target}"),
        (false, _) => format!("{count} still differ from {target}"),
    }
}
