//! Keeps a cluster from bootstrapping empty while its archive has data.
//!
//! A member that has lost its disk looks like a new member. If it bootstrapped, it would serve no keys and require no
//! login. So it waits while the archive has data. It also waits until a test write succeeds, because an unmounted share
//! looks like an empty archive. Meanwhile it looks for its cluster. If the cluster is running, the member doesn't
//! bootstrap, and so doesn't need the bucket.

use super::{Start, from_archive, peer_http};
use anyhow::{Context, ensure};
use futures_util::future::join_all;
use quorate_archive::{ArchiveLine, Bucket, Goal, Keys};
use quorate_base::config::{Archive, ArchiveSettings, Config};
use quorate_base::env::{Env, Listener, disk};
use quorate_base::shell::{self, Target};
use quorate_base::types::{ClusterId, HexId};
use quorate_node::data_dir::Contents;
use quorate_node::{Deployment, InitialCluster};
use quorate_proto::peer::InspectRequest;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// The pause between two rounds of questions to the other members.
const PAUSE: Duration = Duration::from_millis(250);
/// The pause between two looks at the archive. It doubles up to the maximum.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(10);
/// How soon a member that has missed a running cluster tries again to join it.
const JOIN_RETRY: Duration = Duration::from_secs(2);
/// How long a pod waits here before it decides again, because the StatefulSet's members may have changed.
const POD_REFRESH: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Found {
    /// The archive is writable, and has no data.
    Nothing,
    Data(ArchiveLine),
    Error(String),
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

/// Returns once this member can go on to bootstrap `cluster`, or should decide again.
///
/// `can_restore` means that automatic restore is on, but found the archive empty. If data appears there after all, the
/// member decides again, so that it can restore the data.
pub(super) async fn wait(
    start: &Start<'_>,
    initial: &InitialCluster,
    cluster: ClusterId,
    can_restore: bool,
    peers: &mut [Box<dyn Listener>],
) -> anyhow::Result<Next> {
    let config = start.config;
    let archive = match &config.archive {
        Archive::To(archive) if !config.archive_start_empty => archive,
        _ => return Ok(Next::Bootstrap),
    };
    let setting = setting(config);
    let stage = format!("checking that the archive is empty and writable, which {setting} skips");
    start.progress.set_stage(&stage);
    let (mut found, began) = (watch_archive(start, archive)?, Instant::now());
    let running = watch::Sender::new(Vec::new());
    let is_pod = !Deployment::of(config).has_fixed_list() && config.discovery.is_none();
    let decided = async {
        loop {
            let (seen, running) = (found.borrow_and_update().clone(), running.borrow().clone());
            let can_join = (is_pod || config.looks_for_cluster) && !running.is_empty();
            match seen {
                _ if running.contains(&cluster) => return Next::Bootstrap,
                Some(Found::Nothing) => return Next::Bootstrap,
                Some(Found::Data(_)) if can_restore => return Next::DecideAgain,
                Some(seen) => report(start, archive, &seen, running.first().copied()),
                None => {}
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
    Ok(next)
}

fn report(start: &Start<'_>, archive: &ArchiveSettings, found: &Found, other: Option<ClusterId>) {
    let (url, setting) = (archive.url.to_string(), setting(start.config));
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
                 flags (see docs/restore.md). To start empty anyway, restart all members with {setting}",
                Deployment::of(start.config)
                    .advice("--archive-auto-restore", "QUORATE_ARCHIVE_AUTO_RESTORE=true"),
                shell::command(&Target::NONE, ["snapshot", "restore", &url])
            ),
        ),
        (Found::Error(error), None) => (
            format!("cannot tell whether the archive {url} has data: {error}"),
            format!(
                "Check the URL, the credentials or the mount. This member keeps trying. To start empty anyway, \
                 restart all members with {setting}"
            ),
        ),
    };
    let stage = format!("this member has no data, and waits instead of starting empty: {cause}");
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
) -> anyhow::Result<watch::Receiver<Option<Found>>> {
    let env = start.env.clone();
    let bucket = Bucket::open(&archive.url, archive.uses_machine_role, &env)?;
    if let Some(file) = &start.config.archive_key_file {
        bucket.set_keys(Keys::from_file(file, &env)?);
    }
    let (sender, receiver) = watch::channel(None);
    let work = async move {
        let (random, mut pause) = (env.randomness.next_u64(), RETRY_MIN);
        loop {
            let found = tokio::select! {
                biased;
                () = sender.closed() => return,
                found = Box::pin(look(&bucket, random, &env)) => found,
            };
            sender.send_replace(Some(
                found.unwrap_or_else(|error| Found::Error(format!("{error:#}"))),
            ));
            sleep(pause).await;
            pause = RETRY_MAX.min(pause * 2);
        }
    };
    let started = start.env.threads.runtime("archive-check", Box::pin(work));
    started.context("cannot start the check of the archive")?;
    Ok(receiver)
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
