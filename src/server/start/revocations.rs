//! Gives a new data directory the revocations that its cluster keeps. This member's own lists can be older.
//!
//! A restart doesn't do this, or an operator could never take a revocation back one member at a time.

use super::Start;
use anyhow::Context;
use futures_util::future::join_all;
use quorate_archive::Bucket;
use quorate_base::config::Archive;
use quorate_base::env::Disk;
use quorate_base::env::tasks::TaskSet;
use quorate_base::layout::Layout;
use quorate_base::tls::KeptRevocations;
use quorate_diagnosis::Certificates;
use quorate_directory::start::StartMode;
use quorate_proto::peer::RevocationRecordsRequest;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tonic::Code;

/// How long an initial member waits for the others. Some of them may never start.
const TIMEOUT: Duration = Duration::from_secs(2);
const RETRY: Duration = Duration::from_millis(200);
const BUCKET_RETRY: Duration = Duration::from_secs(1);
/// As much as a backup can carry.
const ANSWER_BYTES_MAX: usize = 256 << 20;

/// Runs before consensus starts. Returns the peer URLs of the members that are only worth asking after that, with
/// [`ask_once`], because they start together with this one. Work that must outlast the start goes into `late`.
pub(super) async fn inherit(
    start: &Start<'_>,
    mode: &StartMode,
    tls: &Certificates,
    late: &mut TaskSet<()>,
) -> anyhow::Result<Vec<Vec<String>>> {
    let (mut others, (_, me)) = (mode.members(), mode.identity());
    others.remove(&me);
    let others = Vec::from_iter(others.into_values().map(|it| it.peer_urls));
    match mode {
        _ if tls.trusts().next().is_none() => Ok(Vec::new()),
        StartMode::Restart(..) => {
            let (files, mark) = (start.env.disk.clone(), unread_mark(start));
            let is_unread = start.worker.run(move || files.exists(&mark)).await??;
            if let Some(bucket) = bucket(start).filter(|_| is_unread && late.is_empty()) {
                keep_reading(start, bucket, tls, late);
            }
            Ok(Vec::new())
        }
        StartMode::Found(..) => {
            let archived = Box::pin(archived(start, tls, late)).await?;
            read_records(start, tls, archived).await?;
            Ok(others)
        }
        StartMode::Join(_) => {
            read_records(start, tls, KeptRevocations::default()).await?;
            let time_limit = start.config.request_timeout();
            while !ask(start, &others, tls, time_limit).await? {
                (start.progress).set_stage("asking the other members for their revocations");
                sleep(RETRY).await;
            }
            Ok(Vec::new())
        }
    }
}

pub(crate) async fn ask_once(
    start: &Start<'_>,
    members: &[Vec<String>],
    tls: &Certificates,
) -> anyhow::Result<()> {
    ask(start, members, tls, TIMEOUT).await.map(drop)
}

/// Returns whether any of the members has answered.
async fn ask(
    start: &Start<'_>,
    members: &[Vec<String>],
    tls: &Certificates,
    time_limit: Duration,
) -> anyhow::Result<bool> {
    let asked = members.iter().map(|urls| async move {
        let mut client = start
            .asker
            .client(urls)
            .max_decoding_message_size(ANSWER_BYTES_MAX);
        let call = client.revocation_records(RevocationRecordsRequest {});
        match timeout(time_limit, call).await.ok()? {
            Ok(answer) => Some(answer.into_inner().records),
            // A member of 0.2.0 keeps none.
            Err(status) => (status.code() == Code::Unimplemented).then(Vec::new),
        }
    });
    let answers = Vec::from_iter(join_all(asked).await.into_iter().flatten());
    if answers.is_empty() {
        return Ok(false);
    }
    let tls = tls.clone();
    let add = move || {
        let mut records = answers.iter().flatten();
        records.try_for_each(|it| learn(&tls, &it.port, &it.text))
    };
    start.worker.run(add).await??;
    Ok(true)
}

fn learn(tls: &Certificates, port: &str, record: &[u8]) -> anyhow::Result<()> {
    let mut trusts = tls.trusts().filter(|it| it.0 == port);
    let learned = trusts.try_for_each(|it| it.1.learn(record));
    learned.context("cannot apply the revocations of another data directory")
}

fn learn_all(tls: &Certificates, kept: &KeptRevocations) -> anyhow::Result<()> {
    let mut records = kept.records();
    records.try_for_each(|(port, record)| learn(tls, port, record.as_bytes()))
}

fn bucket(start: &Start<'_>) -> Option<Bucket> {
    let Archive::To(archive) = &start.config.archive else {
        return None;
    };
    // The archive's own start fails with this error.
    Bucket::open(&archive.url, archive.uses_machine_role, start.env).ok()
}

fn unread_mark(start: &Start<'_>) -> PathBuf {
    Layout::UnreadRevocations.under(&start.config.data_dir)
}

/// The archive's revocations, which can be newer than a snapshot's. A bucket that is down must not stop the start, so a
/// task in `late` then applies them as soon as it is back.
async fn archived(
    start: &Start<'_>,
    tls: &Certificates,
    late: &mut TaskSet<()>,
) -> anyhow::Result<KeptRevocations> {
    let Some(bucket) = bucket(start) else {
        return Ok(KeptRevocations::default());
    };
    let time_limit = start.config.request_timeout();
    let read = async { anyhow::Ok(timeout(time_limit, bucket.revocations()).await??) };
    match read.await {
        Ok(kept) => return Ok(kept),
        Err(error) => tracing::warn!(%error, "cannot read the archive's revocations yet"),
    }
    let (files, mark) = (start.env.disk.clone(), unread_mark(start));
    let member_dir = start.config.data_dir.join(Layout::Member);
    let write = move || {
        // Without that directory, nothing was restored.
        if files.exists(&member_dir)? && !files.exists(&mark)? {
            files.create(&mark)?;
            files.sync_dir(&member_dir)?;
        }
        anyhow::Ok(())
    };
    let written = start.worker.run(write).await?;
    written.context("cannot record that the archive's revocations are unread")?;
    keep_reading(start, bucket, tls, late);
    Ok(KeptRevocations::default())
}

/// Removes the mark only after the revocations are on this member's disk, so that the member retries after a restart.
fn keep_reading(start: &Start<'_>, bucket: Bucket, tls: &Certificates, late: &mut TaskSet<()>) {
    let (tls, worker) = (tls.clone(), start.worker.clone());
    let (files, mark) = (start.env.disk.clone(), unread_mark(start));
    late.spawn(async move {
        loop {
            sleep(BUCKET_RETRY).await;
            let Ok(kept) = Box::pin(bucket.revocations()).await else {
                continue;
            };
            let (tls, files, mark) = (tls.clone(), files.clone(), mark.clone());
            let apply = move || {
                learn_all(&tls, &kept)?;
                let is_saved = tls.trusts().all(|it| it.1.record().is_saved());
                if is_saved && files.exists(&mark)? {
                    files.remove_file(&mark)?;
                }
                anyhow::Ok(is_saved)
            };
            if let Ok(Ok(true)) = worker.run(apply).await {
                tracing::info!("read the archive's revocations");
                return;
            }
        }
    });
}

/// Applies `kept`, the records that a restore has written since the ports were opened, and those of the data directories
/// that this one has replaced. After a restore, no running member has them.
async fn read_records(
    start: &Start<'_>,
    tls: &Certificates,
    mut kept: KeptRevocations,
) -> anyhow::Result<()> {
    let (files, tls) = (start.env.disk.clone(), tls.clone());
    let data_dir = start.config.data_dir.clone();
    let read = move || {
        kept.add_files(files.as_ref(), &data_dir.join(Layout::Member));
        for dir in replaced(files.as_ref(), &data_dir) {
            kept.add_files(files.as_ref(), &dir);
        }
        learn_all(&tls, &kept)
    };
    start.worker.run(read).await?
}

/// The `member` directories that were moved aside: within `data_dir`, or with all of it to a name such as `old-123` or
/// `NAME.bak`.
fn replaced(disk: &dyn Disk, data_dir: &Path) -> Vec<PathBuf> {
    let list = |dir: &Path| disk.list(dir).unwrap_or_default().into_iter();
    let inside = list(data_dir).filter(|it| it.starts_with("member") && it != "member");
    let mut found = Vec::from_iter(inside.map(|it| data_dir.join(it)));
    let own = data_dir.file_name().unwrap_or_default().to_string_lossy();
    let parent = data_dir.parent().filter(|it| !it.as_os_str().is_empty());
    let parent = parent.unwrap_or(Path::new("."));
    let is_old = |name: &String| {
        let suffix = name.strip_prefix(&*own);
        name.starts_with("old-") || suffix.is_some_and(|it| it.starts_with(['.', '-', '_']))
    };
    found.extend((list(parent).filter(is_old)).map(|it| parent.join(it).join(Layout::Member)));
    found
}
