//! Keeps a cluster from bootstrapping empty while its archive has data.
//!
//! A member that has lost its disk looks like a new member. If it bootstrapped, it would serve no keys and require no
//! login. So it waits while the archive has data. It also waits until a test write succeeds, because an unmounted share
//! looks like an empty archive. Meanwhile it looks for its cluster. If the cluster is running, the member doesn't
//! bootstrap, and so doesn't need the bucket.
//!
//! An [`Override`] ends the wait, but only once. Members that run with one post a notice in the archive, and withdraw it
//! when they run without. While there is such a notice, the operator needs a code, which fits only the archive's present
//! timelines.

use super::{Start, peer_http};
use anyhow::{Context, ensure};
use futures_util::future::join_all;
use quorate_archive::notices::Override;
use quorate_archive::{ArchiveLine, Bucket, Goal, Keys};
use quorate_base::config::{Archive, ArchiveSettings, Config};
use quorate_base::env::{Env, Listener, disk};
use quorate_base::shell::{self, Target};
use quorate_base::types::{ClusterId, HexId, Revision};
use quorate_directory::InitialCluster;
use quorate_directory::data_dir::Contents;
use quorate_directory::from_archive;
use quorate_node::Deployment;
use quorate_proto::peer::InspectRequest;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use xxhash_rust::xxh3::xxh3_64;

/// The pause between two rounds of questions to the other members.
const PAUSE: Duration = Duration::from_millis(250);
/// The pause between two looks at the archive. It doubles up to the maximum.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(10);
/// How soon a member that has missed a running cluster tries again to join it.
const JOIN_RETRY: Duration = Duration::from_secs(2);
/// How long a pod waits here before it decides again, because the StatefulSet's members may have changed.
const POD_REFRESH: Duration = Duration::from_secs(30);
/// How long a member with an override tries to read the archive, to see whether that override was left set. After that
/// it starts anyway, because operators also use the override to start a cluster while its archive is down.
const UNREADABLE_WAIT: Duration = Duration::from_secs(8);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Found {
    /// The archive is writable, and has no data.
    Nothing,
    Data(ArchiveLine),
    Error(String),
}

/// What this member has learned from the archive so far.
#[derive(Clone, Debug, Default)]
struct Seen {
    /// Whether a member had this member's override while its cluster ran.
    is_left_set: Option<bool>,
    /// The code for `--keep-own-data` that gives up the archive's present timelines.
    code: Option<String>,
    found: Option<Found>,
    /// The highest revision that the archive knows of. It is only read before a snapshot is restored.
    highest: Revision,
    /// All members must restore above the same revision, so none of them can start without that answer.
    awaits_highest: bool,
}

/// What the operator has allowed.
#[derive(Clone, Copy)]
struct Allowed<'a> {
    by_override: Option<Override>,
    codes: &'a [String],
    can_restore: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    Bootstrap,
    /// The member may be able to join or to restore now.
    DecideAgain,
}

/// The setting that starts an empty cluster without these checks.
pub(super) fn setting(config: &Config) -> &'static str {
    Deployment::of(config).advice(
        "--archive-start-empty",
        "QUORATE_ARCHIVE_START_EMPTY=true (archive.startEmpty in the chart)",
    )
}

/// Returns once this member can go on to bootstrap `cluster`, or should decide again. It also returns the highest revision
/// in the archive, for a member that is about to restore a snapshot.
///
/// `can_restore` means that automatic restore is on, but found the archive empty. If data appears there after all, the
/// member decides again, so that it can restore the data.
pub(super) async fn wait(
    start: &Start<'_>,
    initial: &InitialCluster,
    cluster: ClusterId,
    can_restore: bool,
    peers: &mut [Box<dyn Listener>],
) -> anyhow::Result<(Next, Revision)> {
    let config = start.config;
    let archive = match &config.archive {
        Archive::To(archive) if !config.founds_unchecked => archive,
        _ => return Ok((Next::Bootstrap, 0)),
    };
    let allowed = Allowed {
        by_override: match start.snapshot {
            Some(_) => Some(Override::StartFromSnapshot),
            None => config.archive_start_empty.then_some(Override::StartEmpty),
        },
        codes: &config.keep_own_data,
        can_restore,
    };
    (start.progress).set_stage("checking that the archive is empty and writable");
    let mut found = watch_archive(start, archive, allowed.by_override)?;
    let began = Instant::now();
    let running = watch::Sender::new(Vec::new());
    let is_pod = !Deployment::of(config).has_fixed_list() && config.discovery.is_none();
    let decided = async {
        loop {
            let (seen, running) = (found.borrow_and_update().clone(), running.borrow().clone());
            let can_join = (is_pod || config.looks_for_cluster) && !running.is_empty();
            match next_after(&seen, allowed, began.elapsed()) {
                _ if running.contains(&cluster) => return Next::Bootstrap,
                Some(next) => return next,
                None => report(start, archive, &seen, allowed, running.first().copied()),
            }
            tokio::select! {
                biased;
                Ok(()) = found.changed() => {}
                () = sleep(PAUSE) => {}
            }
            let waited = began.elapsed();
            if can_join && waited >= JOIN_RETRY || is_pod && waited >= POD_REFRESH {
                return Next::DecideAgain;
            }
        }
    };
    let ask = async {
        loop {
            running.send_replace(running_clusters(start, initial).await);
            sleep(PAUSE).await;
        }
    };
    let next = tokio::select! {
        biased;
        next = decided => next,
        never = ask => never,
        never = peer_http::serve(peers, peer_http::NoPages.into()) => match never {},
    };
    ensure!(
        matches!(
            Contents::of(&config.data_dir, start.env.disk.as_ref())?,
            Contents::Nothing { .. }
        ),
        "data directory {} was filled while this member was waiting: start the member again",
        config.data_dir.display()
    );
    let highest = found.borrow().highest;
    Ok((next, highest))
}

/// Returns `None` while the member must wait.
fn next_after(seen: &Seen, allowed: Allowed<'_>, waited: Duration) -> Option<Next> {
    let is_overridden = allowed.by_override.is_some()
        && seen
            .is_left_set
            .map_or(waited >= UNREADABLE_WAIT, |is_left_set| !is_left_set);
    let has_code = (seen.code.as_ref()).is_some_and(|code| allowed.codes.contains(code));
    match seen.found {
        _ if seen.awaits_highest => None,
        Some(Found::Nothing) => Some(Next::Bootstrap),
        Some(Found::Data(_)) if allowed.can_restore => Some(Next::DecideAgain),
        // The archive responds, and a restore takes precedence.
        None if allowed.can_restore && seen.code.is_some() => None,
        _ => (is_overridden || has_code).then_some(Next::Bootstrap),
    }
}

fn report(
    start: &Start<'_>,
    archive: &ArchiveSettings,
    seen: &Seen,
    allowed: Allowed<'_>,
    other: Option<ClusterId>,
) {
    let Some(found) = &seen.found else { return };
    let (url, deployment) = (archive.url.to_string(), Deployment::of(start.config));
    let setting = setting(start.config);
    let (instead_of, anyway) = match (allowed.by_override, &seen.code) {
        (None, _) => (
            "starting empty",
            format!("To start empty anyway, restart all members with {setting}"),
        ),
        // The override is about to take effect, unless the archive responds.
        (Some(_), None) => return,
        (Some(which), Some(code)) => {
            let (instead_of, name) = match which {
                Override::StartEmpty => ("starting empty", setting),
                Override::StartFromSnapshot => ("restoring the snapshot", "startFromSnapshot"),
            };
            let flag = deployment.advice("--keep-own-data", "QUORATE_KEEP_OWN_DATA");
            let anyway = format!(
                "{name} works only once, and was left set after an earlier start. To use it again, restart all \
                 members with {flag}={code}"
            );
            (instead_of, anyway)
        }
    };
    let (cause, advice) = match (found, other) {
        (Found::Nothing, _) => return,
        (_, Some(other)) => (
            format!("another listed member runs in cluster {}", HexId(other)),
            "To join it, add this member with `quorate member add`, and start it with the settings that this prints"
                .to_owned(),
        ),
        (Found::Data(line), None) => (
            format!("the archive {url} has data in timeline {line}"),
            format!(
                "To get it back, restart all members with {}, or stop them and restore each with `{}` and its member \
                 flags (see docs/restore.md). {anyway}",
                deployment.advice("--archive-auto-restore", "QUORATE_ARCHIVE_AUTO_RESTORE=true"),
                shell::command(&Target::NONE, ["snapshot", "restore", &url])
            ),
        ),
        (Found::Error(error), None) => (
            format!("cannot tell whether the archive {url} has data: {error}"),
            format!(
                "Check the URL, the credentials or the mount. This member keeps trying. {anyway}"
            ),
        ),
    };
    let stage = format!("this member has no data, and waits instead of {instead_of}: {cause}");
    start.progress.set_unlogged("");
    (start.progress).set_stage_with_advice(&stage, &format!(". {advice}"));
}

/// The clusters in which the other listed members are running.
async fn running_clusters(start: &Start<'_>, initial: &InitialCluster) -> Vec<ClusterId> {
    let others = initial.members.iter().filter(|it| it.0 != initial.name);
    let asked = others.map(|(_, urls)| async move {
        let mut client = start.peer(urls);
        let request = client.inspect(InspectRequest::default());
        let seen = quorate_raft::ask(peer_http::TIMEOUT, request)
            .await
            .answer();
        seen.filter(|it| it.role != "starting")
            .map(|it| it.cluster_id)
    });
    join_all(asked).await.into_iter().flatten().collect()
}

/// Looks at the archive until the receiver is dropped. It has its own thread, because a network share can hang.
fn watch_archive(
    start: &Start<'_>,
    archive: &ArchiveSettings,
    by_override: Option<Override>,
) -> anyhow::Result<watch::Receiver<Seen>> {
    let env = start.env.clone();
    let bucket = Bucket::open(&archive.url, archive.uses_machine_role, &env)?;
    if let Some(file) = &start.config.archive_key_file {
        bucket.set_keys(Keys::from_file(file, &env)?);
    }
    let (sender, receiver) = watch::channel(Seen::default());
    let work = async move {
        let (random, mut pause) = (env.randomness.next_u64(), RETRY_MIN);
        loop {
            let look = async {
                if let Some(setting) = by_override {
                    let is_left_set = bucket.notices().await?.is_left_set(setting);
                    let lines = bucket.lines().await?;
                    // An unmounted share has no notices either.
                    if is_left_set || !lines.is_empty() {
                        let lines = String::from_iter(lines.iter().map(ToString::to_string));
                        let code = format!("timelines-{:x}", xxh3_64(lines.as_bytes()));
                        let restores = setting == Override::StartFromSnapshot;
                        sender.send_modify(|seen| {
                            (seen.is_left_set, seen.code) = (Some(is_left_set), Some(code));
                            seen.awaits_highest = restores;
                        });
                        if restores {
                            note_highest(&bucket, &sender).await;
                        }
                    }
                }
                look(&bucket, random, &env).await
            };
            let found = tokio::select! {
                biased;
                () = sender.closed() => return,
                found = Box::pin(look) => found,
            };
            let found = found.unwrap_or_else(|error| Found::Error(format!("{error:#}")));
            sender.send_modify(|seen| seen.found = Some(found));
            sleep(pause).await;
            pause = RETRY_MAX.min(pause * 2);
        }
    };
    let started = start.env.threads.runtime("archive-check", Box::pin(work));
    started.context("cannot start the check of the archive")?;
    Ok(receiver)
}

/// An error doesn't stop the start, because the snapshot may be replacing a damaged archive.
async fn note_highest(bucket: &Bucket, seen: &watch::Sender<Seen>) {
    let used = Box::pin(bucket.used_revisions()).await;
    if let Err(error) = &used {
        tracing::warn!(%error, "cannot find the archive's highest revision");
    }
    seen.send_modify(|seen| {
        seen.highest = used.map_or(seen.highest, |it| it.highest());
        seen.awaits_highest = false;
    });
}

async fn look(bucket: &Bucket, random: u64, env: &Env) -> anyhow::Result<Found> {
    // Test the write before listing. An unmounted network share lists as empty. If it were mounted between the listing
    // and the write, it would pass both checks although it has data.
    let written = bucket.probe(random).await;
    let mut keyless = Vec::new();
    for line in bucket.lines().await?.into_iter().rev() {
        match bucket.timeline(line).await? {
            Some(timeline) if timeline.has_data() => return Ok(Found::Data(line)),
            Some(timeline) if timeline.first_base.is_some() => keyless.push(line),
            _ => {}
        }
    }
    for line in keyless {
        let has_users = Box::pin(has_users(bucket, line, env)).await;
        if has_users.with_context(|| format!("cannot read timeline {line}"))? {
            return Ok(Found::Data(line));
        }
    }
    written.context("a test write failed")?;
    Ok(Found::Nothing)
}

/// Whether a timeline has users or roles. They create no revision, so only the rebuilt state shows them. Rebuilding is
/// cheap here, because a state without keys is small.
async fn has_users(bucket: &Bucket, line: ArchiveLine, env: &Env) -> anyhow::Result<bool> {
    let dir = disk::private_temporary_dir()?;
    let state = dir.path().join("state");
    env.disk.create_dir_all(&state)?;
    let (machine, _) = from_archive::rebuild(bucket, line, Goal::Newest, &state, env).await?;
    let auth = machine.store().auth();
    Ok(auth.users().count() + auth.roles().count() > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn override_works_once_and_then_needs_the_code() {
        let (data, down) = (
            Some(Found::Data(ArchiveLine::default())),
            Some(Found::Error(String::new())),
        );
        let (start, restore) = (Some(Next::Bootstrap), Some(Next::DecideAgain));
        // Whether the override was left set, what was found, the operator's code, whether a restore is possible, and the
        // seconds waited.
        let table = [
            (Some(false), &None, "", false, 0, start),
            (Some(false), &data, "", false, 0, start),
            (Some(false), &None, "", true, 0, None),
            (Some(false), &data, "", true, 0, restore),
            (Some(true), &Some(Found::Nothing), "", false, 0, start),
            (Some(true), &data, "", false, 99, None),
            (Some(true), &down, "", false, 99, None),
            (Some(true), &data, "earlier", false, 99, None),
            (Some(true), &data, "present", false, 0, start),
            (None, &down, "", false, 1, None),
            (None, &down, "", false, 99, start),
            (None, &None, "", true, 99, start),
        ];
        for (row, (is_left_set, found, code, can_restore, seconds, next)) in (1..).zip(table) {
            let seen = Seen {
                is_left_set,
                code: is_left_set.map(|_| "present".to_owned()),
                found: found.clone(),
                ..Seen::default()
            };
            let allowed = Allowed {
                by_override: Some(Override::StartEmpty),
                codes: &[code.to_owned()],
                can_restore,
            };
            let waited = Duration::from_secs(seconds);
            assert_eq!(next_after(&seen, allowed, waited), next, "row {row}");
        }
    }
}
