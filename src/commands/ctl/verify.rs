//! `quorate archive verify`: proves that the archive can be restored, by restoring it.

use super::archive_progress::Meter;
use super::outcome::{Done, Failure};
use super::print::counted;
use super::session::Session;
use super::verify_newest;
use anyhow::{Context, anyhow};
use quorate_archive::descent::{self, Timeline};
use quorate_archive::requests::Reason;
use quorate_archive::{ArchiveLine, Bucket, BucketError, Goal, choice, names};
use quorate_base::env::{Env, disk};
use quorate_base::types::ClusterId;
use quorate_directory::from_archive::{self, Gap, RestoreError};
use quorate_proto::etcdserverpb::{
    HashKvRequest, HashKvResponse, RangeRequest, ResponseHeader, StatusRequest,
};
use quorate_store::mvcc::KeyCensus;
use quorate_store::mvcc::hash::hash_kv::{Abandoned, hash_kv};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The exit code for a damaged archive.
const DAMAGED: u8 = 2;
const UNCONFIRMED: &str = "the proof is incomplete: no leader has confirmed that the archive has its newest writes. If the \
    cluster is running, check that it still archives to this URL, or compare with it by passing --endpoints";
/// How long the archive gets to catch up with the cluster, unless `--command-timeout` says otherwise.
const WAIT: Duration = Duration::from_secs(120);
/// How long to wait for the leader's next regular upload, before asking for one. `--archive-interval` can be an hour.
const ASK_AFTER: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(500);
/// The maximum number of attempts per endpoint. A retry is needed if a compaction happens between two of the calls,
/// because their responses are then inconsistent.
const ATTEMPTS_MAX: usize = 3;

/// The running cluster's state at one log entry.
struct ClusterState {
    applied: u64,
    /// A header with the cluster's newest revision, read after the log entry at index `applied` was applied.
    header: ResponseHeader,
    hash: HashKvResponse,
}

/// A successful restore.
struct Proof {
    text: String,
    /// Gaps that a later base has bridged. The moments within them still can't be restored.
    gaps: Vec<Gap>,
}

pub(super) async fn run(
    bucket: &Bucket,
    wanted: Option<ArchiveLine>,
    session: &Session,
    compares: bool,
    env: &Env,
) -> Result<Done, Failure> {
    let impossible = |error: RestoreError| Failure::error(error.to_string());
    let all = from_archive::timelines(bucket, wanted).await;
    let all = all.map_err(impossible)?;
    let mut is_newest = compares;
    let (line, outcome) = match compares {
        true => {
            let limit = session.global.command_timeout.unwrap_or(WAIT);
            let cluster_state = read_cluster_state(session, limit)
                .await
                .map_err(|failure| Failure {
                    code: 1,
                    text: format!("cannot compare with the cluster: {}", failure.text),
                    ..failure
                })?;
            let proven = prove_cluster(bucket, &all, &cluster_state, limit, env);
            Box::pin(proven).await.map_err(impossible)?
        }
        false => {
            let line = newest_line(bucket, &all).await.map_err(impossible)?;
            let limit = (session.global.command_timeout).unwrap_or(verify_newest::WAIT);
            let confirmed = verify_newest::is_confirmed(bucket, line, limit, env).await;
            is_newest = confirmed.map_err(impossible)?;
            (line, Box::pin(prove(bucket, line, None, env)).await)
        }
    };
    let outcome = match outcome {
        Err(error @ RestoreError::Impossible(_)) => return Err(impossible(error)),
        outcome => outcome.map_err(|damage| damage.to_string()),
    };
    let lost = lost_successor(bucket, line).await.map_err(impossible)?;
    let left = match wanted {
        None => left_behind(line, &all),
        // `--line` must work even if another timeline is unreadable.
        Some(_) => left_behind(line, &bucket.timelines().await.unwrap_or_default()),
    };
    // Don't save an unconfirmed success, because members would treat it as proof that the archive has their newest
    // writes.
    let saved = match is_newest || outcome.is_err() {
        true => save(bucket, line, &outcome, compares, env).await,
        false => Ok(()),
    };
    let unsaved = saved
        .err()
        .map(|error| format!("cannot save the outcome in the bucket: {error}"));
    Ok(match outcome {
        Ok(Proof { text, gaps }) => Done {
            stderr: left + lost.as_str(),
            failure: unsaved
                .map(Failure::error)
                .or_else(|| shortcoming(is_newest, &gaps, rivals(line, &all))),
            ..Done::text(match is_newest {
                true => format!("proven: {text}\n"),
                false => format!("{text}\n"),
            })
        },
        Err(damage) => Done {
            stderr: unsaved.map(|text| text + "\n").unwrap_or_default(),
            ..Done::failed(Failure::new(damage, DAMAGED))
        },
    })
}

/// Chooses a timeline as a restore does. Unlike a restore, it also accepts a timeline whose bases have all disappeared,
/// so that the verification reports that damage.
async fn newest_line(bucket: &Bucket, all: &[Timeline]) -> Result<ArchiveLine, RestoreError> {
    let current = descent::current(all);
    if let [only] = current[..]
        && only.first_base.is_none()
        && bucket.last_proof(only.line).await?.is_some()
    {
        return Ok(only.line);
    }
    from_archive::choose_among(bucket, all, Goal::Newest).await
}

/// A warning if a later timeline was deleted, or else an empty text. It is no error, because operators delete unwanted
/// timelines on purpose.
pub(super) async fn lost_successor(
    bucket: &Bucket,
    line: ArchiveLine,
) -> Result<String, RestoreError> {
    Ok(match bucket.has_lost_successor(line).await? {
        true => format!(
            "warning: a later timeline followed timeline {line}, but it was deleted from the bucket, so its changes are missing\n"
        ),
        false => String::new(),
    })
}

/// Fails if the timeline has no base. That counts as damage only if an earlier proof shows that it had one. Otherwise
/// the first base may still be uploading.
async fn check_has_base(bucket: &Bucket, line: ArchiveLine) -> Result<(), RestoreError> {
    if bucket.newest_base(line).await?.is_some() {
        return Ok(());
    }
    Err(match bucket.last_proof(line).await? {
        Some(_) => RestoreError::Damaged(format!("every base of timeline {line} is missing")),
        None => anyhow!(
            "timeline {line} has no complete base yet. If none is being uploaded, run `quorate archive base`"
        )
        .into(),
    })
}

/// Why a successful restore is only a partial proof.
fn shortcoming(is_newest: bool, gaps: &[Gap], rivals: Option<String>) -> Option<Failure> {
    let gaps = gaps.iter();
    let gaps = gaps.map(|gap| format!("an earlier gap remains: {gap}"));
    let unconfirmed = (!is_newest).then(|| UNCONFIRMED.to_owned());
    let all = Vec::from_iter(unconfirmed.into_iter().chain(gaps).chain(rivals));
    (!all.is_empty()).then(|| Failure::partial(all.join("; ")))
}

/// Says so if a restore would have to choose between `line` and other timelines. An automatic one can't.
fn rivals(line: ArchiveLine, all: &[Timeline]) -> Option<String> {
    let mut others = descent::current(all);
    others.retain(|it| it.line != line);
    (!others.is_empty()).then(|| {
        format!(
            "a restore of this cluster needs --line {line}, and an automatic one would wait, because another timeline \
             could also be the current one: {}. Delete that timeline's folder, or pass --line to accept this",
            choice::described(others)
        )
    })
}

/// A warning for each older timeline that has writes which a restore or `--force-new-cluster` left behind.
fn left_behind(line: ArchiveLine, all: &[Timeline]) -> String {
    let current = descent::current(all);
    let older = all
        .iter()
        .take_while(|it| it.line != line)
        .filter(|it| it.has_data() && it.first_base.is_some() && !current.contains(it));
    String::from_iter(older.filter_map(|it| {
        let holds = if !descent::is_inherited(all, it.line, it.end.revision) {
            "still holds"
        } else if descent::was_forked(all, it.line) {
            // Not every entry is a write.
            "may still hold"
        } else {
            return None;
        };
        Some(format!(
            "warning: an older timeline {holds} writes that the newest moment lacks: {}\n",
            choice::described([it])
        ))
    }))
}

/// Saves the outcome for the members to read. After a failure, it also asks for a new base.
async fn save(
    bucket: &Bucket,
    line: ArchiveLine,
    outcome: &Result<Proof, String>,
    is_compared: bool,
    env: &Env,
) -> Result<(), BucketError> {
    let (Ok(Proof { text, .. }) | Err(text)) = outcome;
    let gaps = match outcome {
        Ok(proof) => proof.gaps.clone(),
        Err(_) => from_archive::gaps(&bucket.survey(line).await?),
    };
    let gaps = Vec::from_iter(gaps.iter().map(|gap| gap.before.index));
    let record = json!({"proven": outcome.is_ok(), "compared": is_compared, "result": text, "gaps_after": gaps});
    // Read the timeline's position before saving the proof. The leader may upload a base as soon as it sees the failed
    // proof. With the earlier position, that base also satisfies the request below.
    let damaged = match outcome {
        Ok(_) => None,
        Err(_) => bucket.timeline(line).await?,
    };
    let path = names::proof(line, env.clock.unix_ms(), outcome.is_ok());
    bucket.put(&path, format!("{record}\n").into()).await?;
    if let Some(timeline) = damaged {
        let random = env.randomness.next_u64();
        bucket
            .request_base(&timeline, Reason::FailedProof, random)
            .await?;
    }
    Ok(())
}

/// Finds the timeline that the cluster writes, and verifies it. `all` must have been read before the cluster's state.
async fn prove_cluster(
    bucket: &Bucket,
    all: &[Timeline],
    cluster_state: &ClusterState,
    limit: Duration,
    env: &Env,
) -> Result<(ArchiveLine, Result<Proof, RestoreError>), RestoreError> {
    let ResponseHeader {
        cluster_id,
        revision,
        ..
    } = cluster_state.header;
    let mut own = Vec::new();
    for timeline in all.iter().filter(|it| !it.is_false_start(all)) {
        if writer(bucket, timeline)
            .await?
            .is_none_or(|id| id == cluster_id)
        {
            own.push(timeline);
        }
    }
    // Several timelines can have this cluster's ID, because a cluster that was restored or restarted empty can have the
    // same ID as before. Prefer the latest one.
    let mut ranked = own.clone();
    ranked.sort_by_key(|timeline| {
        let is_followed = |it: &&Timeline| it.relation_to_ended(timeline).is_some();
        let is_plausible = timeline.end.revision <= revision;
        (
            !own.iter().any(is_followed),
            is_plausible,
            timeline.written_ms,
        )
    });
    let Some(likeliest) = ranked.pop() else {
        return Err(match all {
            [] => anyhow!("the archive has no complete base yet, or this is the wrong URL"),
            _ => anyhow!(
                "the cluster at --endpoints is not the one that writes {}",
                choice::described(all)
            ),
        }
        .into());
    };
    let attempt = async |line: ArchiveLine, limit: Duration| {
        wait_for(bucket, line, cluster_state.applied, limit, env).await?;
        Box::pin(prove(bucket, line, Some(cluster_state), env)).await
    };
    let outcome = attempt(likeliest.line, limit).await;
    if outcome.is_err() {
        // Try the other timelines, because the latest may belong to a practice restore with the same cluster ID. Ignore
        // their failures: a mismatch is no sign of damage if another cluster wrote that timeline.
        ranked.retain(|it| it.has_data() && it.end.revision <= revision);
        for other in ranked.into_iter().rev() {
            if let Ok(proof) = attempt(other.line, Duration::ZERO).await {
                return Ok((other.line, Ok(proof)));
            }
        }
    }
    Ok((likeliest.line, outcome))
}

/// The ID of the cluster that writes a timeline, if the bucket shows it.
async fn writer(bucket: &Bucket, timeline: &Timeline) -> Result<Option<ClusterId>, BucketError> {
    Ok(match (&timeline.origin, timeline.last_log) {
        (Some(origin), _) => Some(origin.cluster),
        (None, Some(name)) => bucket
            .log(timeline.line, name)
            .await?
            .ok()
            .map(|it| it.cluster),
        (None, None) => None,
    })
}

/// Sends all calls to the first member that responds, because the responses must be consistent with each other.
async fn read_cluster_state(session: &Session, limit: Duration) -> Result<ClusterState, Failure> {
    let mut failure =
        Failure::error("the cluster keeps compacting, so its hash cannot be compared");
    for endpoint in &session.global.endpoints {
        if let Err(error) = session.client_of(endpoint)?.status(StatusRequest {}).await {
            failure = error.into();
            continue;
        }
        let client = session.client_with_timeout(std::slice::from_ref(endpoint), limit)?;
        for _ in 0..ATTEMPTS_MAX {
            let hash = client.hash_kv(HashKvRequest { revision: 0 }).await?;
            let applied = client.status(StatusRequest {}).await?.raft_applied_index;
            // Detect a concurrent compaction, which would change the revision's hash. Such a compaction makes this read
            // fail.
            let oldest = RangeRequest {
                key: "\0".into(),
                revision: hash.compact_revision.max(1),
                serializable: true,
                ..RangeRequest::default()
            };
            match client.range(oldest).await {
                Ok(read) => {
                    let header = read.header.unwrap_or_default();
                    return Ok(ClusterState {
                        applied,
                        header,
                        hash,
                    });
                }
                Err(error) => failure = error.into(),
            }
        }
    }
    Err(failure)
}

async fn wait_for(
    bucket: &Bucket,
    line: ArchiveLine,
    index: u64,
    limit: Duration,
    env: &Env,
) -> Result<(), RestoreError> {
    let (began, deadline) = (Instant::now(), Instant::now() + limit);
    loop {
        if let Some(&chapter) = bucket.chapters(line).await?.last()
            && !bucket.logs(line, chapter, index).await?.is_empty()
        {
            return Ok(());
        }
        if Instant::now() >= deadline {
            return Err(anyhow!(
                "timeline {line} has not reached the cluster's entry {index} after {limit:?}: is this the cluster that writes it?"
            )
            .into());
        }
        sleep(POLL).await;
        if began.elapsed() >= ASK_AFTER {
            let left = deadline.saturating_duration_since(Instant::now());
            verify_newest::is_confirmed(bucket, line, left, env).await?;
        }
    }
}

/// Fails if the timeline has a gap. A gap is tolerated, and returned, once there is a base after it and the last proof
/// has reported it.
///
/// So each gap fails only one proof, instead of every proof until retention removes the gap.
async fn known_gaps(bucket: &Bucket, line: ArchiveLine) -> Result<Vec<Gap>, RestoreError> {
    // The leader can delete old chapters while the bucket is being listed. So report missing objects only if a second
    // listing also has some missing.
    if from_archive::gaps(&bucket.survey(line).await?).is_empty() {
        return Ok(Vec::new());
    }
    let gaps = from_archive::gaps(&bucket.survey(line).await?);
    let reported = reported_gaps(bucket, line).await?;
    let is_new = |gap: &&Gap| gap.after.is_none() || !reported.contains(&gap.before.index);
    let new = Vec::from_iter(gaps.iter().filter(is_new).map(Gap::to_string));
    match new.is_empty() {
        true => Ok(gaps),
        false => Err(RestoreError::Damaged(new.join("; "))),
    }
}

/// The entries after which the last proof found a gap.
async fn reported_gaps(bucket: &Bucket, line: ArchiveLine) -> Result<Vec<u64>, BucketError> {
    let Some((proof, _)) = bucket.last_proof(line).await? else {
        return Ok(Vec::new());
    };
    let path = format!("{}/{}", names::proofs(line), proof.name());
    let bytes = bucket.get(&path).await?.unwrap_or_default();
    let record = serde_json::from_slice::<Value>(&bytes).unwrap_or_default();
    let entries = record["gaps_after"].as_array().into_iter().flatten();
    Ok(entries.filter_map(Value::as_u64).collect())
}

async fn prove(
    bucket: &Bucket,
    line: ArchiveLine,
    cluster_state: Option<&ClusterState>,
    env: &Env,
) -> Result<Proof, RestoreError> {
    let meter = Meter::start();
    check_has_base(bucket, line).await?;
    let gaps = known_gaps(bucket, line).await?;
    let dir = disk::private_temporary_dir().context("cannot create a directory in TMPDIR")?;
    let state = dir.path().join("state");
    env.disk.create_dir_all(&state)?;
    let goal = cluster_state.map_or(Goal::Newest, |cluster_state| {
        Goal::Entry(cluster_state.applied)
    });
    let show = |progress| meter.show(progress);
    let (machine, reached) = from_archive::rebuild(bucket, line, goal, &state, env, &show).await?;
    if !reached.damage.is_empty() {
        return Err(RestoreError::Damaged(reached.damage.join("; ")));
    }
    let store = machine.store();
    // The checkpoints matched, so the archive agrees with the cluster that wrote it. A mismatch here therefore means
    // that the endpoints belong to a different cluster.
    if let Some(ClusterState { header, hash, .. }) = cluster_state
        && (reached.cluster.is_some_and(|id| id != header.cluster_id)
            || !(hash.hash_revision..=header.revision).contains(&store.revision())
            || hash.compact_revision.max(0) != store.compact_revision().max(0))
    {
        return Err(anyhow!(
            "the cluster at --endpoints is not the one that writes timeline {line}"
        )
        .into());
    }
    let damaged = |error: &dyn std::fmt::Display| {
        RestoreError::Damaged(format!("the restored state cannot be read: {error}"))
    };
    KeyCensus::take(&store, || true).map_err(|error| damaged(&error))?;
    let view = store.view().map_err(|error| damaged(&error))?;
    let revision = cluster_state
        .map_or(0, |cluster_state| cluster_state.hash.hash_revision)
        .min(view.revision());
    // If the newest revision is also the compaction revision, its hash can only be requested as revision 0.
    let revision = if revision == view.revision() {
        0
    } else {
        revision
    };
    let hash = hash_kv(&view, revision, &Abandoned::default()).map_err(|error| damaged(&error))?;
    let hash = hash.context("hashing was interrupted")?;
    let compared = match cluster_state.map(|cluster_state| cluster_state.hash.hash) {
        Some(theirs) if theirs != hash.hash => {
            let (revision, own) = (hash.revision, hash.hash);
            let text = format!(
                "HashKV at revision {revision} is {own} after a restore, but {theirs} in the cluster"
            );
            return Err(RestoreError::Damaged(text));
        }
        Some(_) => ", as in the cluster",
        None => "",
    };
    let text = format!(
        "restored {} of line {line}: {}, {} matched; HashKV at revision {} is {}{compared}",
        reached.point,
        counted(store.keys(), "key"),
        counted(reached.marks, "checkpoint"),
        hash.revision,
        hash.hash
    );
    Ok(Proof { text, gaps })
}
