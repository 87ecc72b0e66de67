//! Records where a new timeline comes from (`src/companions/archive/origin.rs`).

use super::archiver::Archiver;
use super::{takeover, unannounced};
use quorate_archive::descent::{self, EMPTY_REVISION, Timeline};
use quorate_archive::origin::Source;
use quorate_archive::requests::Reason;
use quorate_archive::{ArchiveLine, Point, names, succession};
use quorate_store::history::{Comparison, History, compare};
use quorate_store::mvcc::RestoredFrom;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How long a majority gets to confirm that this member still leads.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

/// Uploads the origin of `line`, whose first base will be at `start`. The origin must be the timeline's first object.
/// Call this before announcing the timeline, while the state still names the previous timeline.
pub(super) async fn record(
    archiver: &Archiver,
    line: ArchiveLine,
    start: Point,
) -> anyhow::Result<()> {
    let (node, bucket) = (&archiver.node, &archiver.bucket);
    let (replica, term) = (&node.replica, node.replica.term());
    let restored_from = RestoredFrom::of(&replica.store())?;
    let mut existing = bucket.timelines().await?;
    existing.retain(|timeline| timeline.line != line);
    let announced = replica.store().archived().map(|archived| archived.line);
    let announced =
        announced.map(|line| last_present(line, &replica.consensus.history(), &existing));
    let previous = unannounced::find(replica, &existing).or(announced);
    let source = match (previous, restored_from) {
        (Some(line), _) => Source::Continued { line },
        (None, Some(from)) => Source::Restored(from),
        (None, None) if start.revision > EMPTY_REVISION => Source::Unknown,
        (None, None) => Source::Empty,
    };
    let highest = existing.iter().map(|it| it.end.revision).max().unwrap_or(0);
    if previous.is_none() && start.revision < highest {
        tracing::warn!(
            revision = start.revision,
            archived_revision = highest,
            "the archive has a higher revision than this new cluster, so clients of the old one may see revisions repeat"
        );
    }
    let cluster = replica.identity.cluster_id;
    let barrier = node.reads.barrier(Instant::now() + CONFIRM_TIMEOUT).await;
    let is_confirmed = barrier.is_ok() && replica.consensus.leads(term);
    if !is_confirmed {
        // This member may have been deposed, and must not claim to replace a timeline that its successor has started.
        // So leave such timelines out. Failing instead would also block the last member of a stopping cluster, which
        // has no quorum to confirm it.
        let parent = existing.iter().find(|it| Some(it.line) == source.parent());
        let parent = parent.cloned();
        existing.retain(|it| {
            let is_older = |parent: &Timeline| parent.line == it.line || parent.seen(it).is_some();
            it.origin
                .as_ref()
                .is_none_or(|origin| origin.cluster != cluster)
                || parent.as_ref().is_some_and(is_older)
        });
    }
    let mut origin = descent::origin(cluster, start, source, &existing);
    if is_confirmed && let Some(parent) = existing.iter().find(|it| Some(it.line) == previous) {
        origin.forked = Box::pin(lacks_end_of(archiver, parent)).await;
    }
    origin.restoration = replica.restoration();
    if is_confirmed {
        // Sign the term, which commits a batch with this leader's stamp. Until then, `history` can't distinguish this
        // leader's term from the same term in a cloned cluster.
        timeout(CONFIRM_TIMEOUT, replica.consensus.sign_term())
            .await
            .ok();
    }
    let history = replica.consensus.history();
    origin.history = history.lineage.root.is_some().then_some(history);
    let given_up = succession::to_give_up(
        &archiver.given_up,
        source.parent(),
        origin.restoration,
        &existing,
    );
    origin.give_up(&given_up);
    if origin.restoration.is_some() {
        origin.peers.extend(replica.peer_hashes());
    }
    let bytes = origin.encode()?;
    bucket.put(&names::origin(line), bytes.into()).await?;
    // Ask the other timelines for a base, because an idle cluster looks like a lost one in the bucket. If such a
    // cluster still runs, its new base shows that this timeline doesn't replace it.
    for other in descent::current(&existing) {
        if !other.chapters.is_empty() {
            let request = bucket.request_base(other, Reason::Successor, line.random);
            if let Err(error) = request.await {
                tracing::warn!(line = %other.line, %error, "cannot ask whether another timeline's cluster still runs");
            }
        }
    }
    Ok(())
}

/// `announced`, or this cluster's last timeline before it if the bucket lacks it. A leader may have started it on a
/// bare mount point. Without a parent, the new timeline would look like another cluster's, and restores would have to
/// choose between the two.
fn last_present(announced: ArchiveLine, own: &History, existing: &[Timeline]) -> ArchiveLine {
    if existing.iter().any(|it| it.line == announced) {
        return announced;
    }
    let is_own = |timeline: &&Timeline| {
        let began = timeline.origin.as_ref().and_then(|it| it.history.as_ref());
        began.is_some_and(|it| matches!(compare(own, it), Comparison::Ahead | Comparison::Same))
    };
    let current = descent::current(existing).into_iter();
    current.rev().find(is_own).map_or(announced, |it| it.line)
}

/// Whether the log shows that this cluster lacks the last entries of `parent`. Returns false on errors, because the
/// result only leads to a warning.
async fn lacks_end_of(archiver: &Archiver, parent: &Timeline) -> bool {
    let Some(name) = parent.last_log else {
        return false;
    };
    let Ok(Ok(object)) = archiver.bucket.log(parent.line, name).await else {
        return false;
    };
    let log = archiver.node.replica.log();
    takeover::matches(log, name, &object, u64::MAX).is_ok_and(|same| !same)
        && takeover::reaches_back(log, name.end.index)
}
