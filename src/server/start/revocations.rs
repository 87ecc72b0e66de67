//! Gives a new data directory the revocations that its cluster keeps. This member's own lists can be older.
//!
//! A restart doesn't do this, or an operator could never take a revocation back one member at a time.

use super::Start;
use anyhow::Context;
use futures_util::future::join_all;
use quorate_base::env::{Disk, disk};
use quorate_base::layout::Layout;
use quorate_diagnosis::Certificates;
use quorate_node::StartMode;
use quorate_proto::peer::{RevocationRecord, RevocationRecordsRequest};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tonic::Code;

/// How long an initial member waits for the others. Some of them may never start.
const TIMEOUT: Duration = Duration::from_secs(2);
const RETRY: Duration = Duration::from_millis(200);
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// Runs before consensus starts. Returns the peer URLs of the members that are only worth asking after that, with
/// [`ask_once`], because they start together with this one.
pub(crate) async fn inherit(
    start: &Start<'_>,
    mode: &StartMode,
    tls: &Certificates,
) -> anyhow::Result<Vec<Vec<String>>> {
    match mode {
        _ if tls.trusts().next().is_none() => Ok(Vec::new()),
        StartMode::Restart { .. } => Ok(Vec::new()),
        StartMode::Bootstrap(new) | StartMode::RestoredByHand(new) => {
            read_replaced(start, tls).await?;
            let others = new.members.iter().filter(|it| *it.0 != new.node);
            Ok(others.map(|it| it.1.peer_urls.clone()).collect())
        }
        StartMode::Join(joining) => {
            read_replaced(start, tls).await?;
            let others = joining.members.iter().filter(|it| it.id != joining.node);
            let others = Vec::from_iter(others.map(|it| it.peer_urls.clone()));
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
        let mut client = start.peer(urls).max_decoding_message_size(ANSWER_BYTES_MAX);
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
    let add = move || answers.iter().flatten().try_for_each(|it| learn(&tls, it));
    start.worker.run(add).await??;
    Ok(true)
}

fn learn(tls: &Certificates, record: &RevocationRecord) -> anyhow::Result<()> {
    let mut trusts = tls.trusts().filter(|it| it.0 == record.port);
    let learned = trusts.try_for_each(|it| it.1.learn(&record.text));
    learned.context("cannot apply the revocations of another data directory")
}

/// Reads the records of the data directories that this one has replaced. After a restore, no running member has them.
async fn read_replaced(start: &Start<'_>, tls: &Certificates) -> anyhow::Result<()> {
    let (files, tls) = (start.env.disk.clone(), tls.clone());
    let data_dir = start.config.data_dir.clone();
    let read = move || {
        for dir in replaced(files.as_ref(), &data_dir) {
            for (_, trust) in tls.trusts() {
                let name = trust.record().path().and_then(Path::file_name);
                let text =
                    name.and_then(|it| disk::read_file(files.as_ref(), &dir.join(it)).ok()?);
                text.map_or(Ok(()), |text| trust.learn(&text))?;
            }
        }
        anyhow::Ok(())
    };
    let done = start.worker.run(read).await?;
    done.context("cannot apply the revocations of an earlier data directory")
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
