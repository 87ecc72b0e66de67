//! An operator deletes ten thousand keys by mistake, and restores them with `quorate revert`. A thousand watchers
//! follow the keys, and members are killed one at a time.

use super::Plan;
use crate::cluster::local::{CLUSTER_TIMEOUT, Cluster};
use crate::cluster::process;
use crate::cluster::program::Program;
use crate::wait::{Attempt, until, until_ok};
use crate::workload::client::{ClientContext, Members};
use crate::workload::observer;
use crate::workload::tempo::Tempo;
use crate::workload::watcher::{self, Watch};
use anyhow::{Context as _, Result, bail, ensure};
use lab_judges::judge::case::Case;
use lab_judges::judge::finding::Finding;
use lab_judges::judge::watch;
use lab_judges::record::call::Range;
use lab_judges::record::recorder::Recorder;
use lab_judges::record::recording::Recording;
use lab_judges::record::timeline::Life;
use lab_judges::record::watch::{Kind, WatchRequest, WatchStream};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

const WATCHERS: usize = 1000;
/// Each directory has a hundred keys and ten watchers.
const DIRECTORIES: usize = 100;
const KEYS_EACH: usize = 100;
const ALL: &str = "undo/";
/// The interval between a watcher's progress requests. It is long, because there are so many watchers.
const ASKS_EVERY: Duration = Duration::from_secs(2);
/// The number of revisions that must be written between two kills.
const STEPS: i64 = 20;
/// The deletion and the revert repeat until there have been this many kills.
const KILLS_MIN: usize = 3;

/// Checks that watchers get every event exactly once across a revert, and end up with the original values.
pub async fn run(plan: &Plan) -> Result<String> {
    let mut cluster = plan.cluster(3).await?;
    let then = fill(&cluster).await?;
    let urls = cluster.nodes().map(|node| (node, cluster.client_url(node)));
    let (stop, stopped) = tokio::sync::watch::channel(false);
    let context = ClientContext {
        lacks: Vec::new(),
        members: Members::new(urls),
        recorder: Recorder::default(),
        stop: stopped,
        seed: plan.seed,
        auth_lock: Arc::default(),
        tempo: Tempo::default(),
    };
    let recorder = context.recorder.clone();
    let mut names = Vec::new();
    let mut watchers = JoinSet::new();
    let all = cluster.nodes().map(observer);
    for watch in all.chain((0..WATCHERS).map(|number| watch_of(number, then))) {
        names.push(watch.name.clone());
        watchers.spawn(watcher::watch(context.clone(), watch));
    }
    wait_for_watchers(&recorder, &names, then).await?;

    let endpoints = cluster.client_urls().join(",");
    let mut kills = 0;
    let mut rounds = 0;
    while kills < KILLS_MIN {
        let log = plan.dir.join("quorate.log");
        let change = async {
            ctl(&endpoints, &["del", "--prefix", ALL], &log).await?;
            let to = then.to_string();
            let revert = ["revert", "--prefix", ALL, "--to", &to, "--yes"];
            ctl(&endpoints, &revert, &log).await
        };
        tokio::select! {
            changed = change => changed?,
            failed = kill_in_turn(&mut cluster, &recorder, &mut kills) => failed?,
        }
        rounds += 1;
    }
    let nodes: Vec<usize> = cluster.nodes().collect();
    cluster.wait_serving(&nodes, CLUSTER_TIMEOUT).await?;
    let (last, _) = cluster.client(1, CLUSTER_TIMEOUT)?.get(ALL).await?;
    wait_for_watchers(&recorder, &names, last).await?;
    stop.send_replace(true);
    watchers.join_all().await;

    let notes = std::mem::take(&mut *recorder.notes());
    let recording = Recording {
        watches: notes.watches,
        lives: notes.lives,
        ..Recording::default()
    };
    let wrong = watch::judge(&Case::new(&recording));
    if let Some(finding) = wrong.iter().find(|finding| finding.verdict.fails_run()) {
        bail!("{}", in_words(finding));
    }
    let events = check_final_values(&recording, &values())?;
    Ok(format!(
        "{} keys were deleted and put back {rounds} times while members were killed {kills} times; {WATCHERS} watchers were \
         told of {events} changes, each once, and have the old values",
        DIRECTORIES * KEYS_EACH
    ))
}

fn directory(number: usize) -> String {
    format!("{ALL}{number:02}/")
}

/// Every key, with its value before the deletion and after the revert.
fn values() -> BTreeMap<String, String> {
    let keys =
        (0..DIRECTORIES).flat_map(|directory| (0..KEYS_EACH).map(move |key| (directory, key)));
    keys.map(|(number, key)| {
        (
            format!("{}{key:02}", directory(number)),
            format!("{number}.{key}"),
        )
    })
    .collect()
}

/// Writes all keys, and returns the last revision.
async fn fill(cluster: &Cluster) -> Result<i64> {
    let mut member_client = cluster.client(1, CLUSTER_TIMEOUT)?;
    let mut last = 0;
    let pairs = values()
        .into_iter()
        .map(|(key, value)| (key.into(), value.into()));
    let pairs: Vec<_> = pairs.collect();
    for step in pairs.chunks(KEYS_EACH) {
        last = member_client.put_all(step.to_vec()).await.context("fill")?;
    }
    Ok(last)
}

/// Watches one directory from `then`, the revision at which all keys exist. The watch doesn't start at `then + 1`,
/// because a watch at a future revision would get no progress notifications.
fn watch_of(number: usize, then: i64) -> Watch {
    Watch {
        name: format!("undo.{number}"),
        workload: "undo",
        node: 1 + number % 3,
        request: WatchRequest {
            range: Range::prefix(directory(number % DIRECTORIES)),
            start_revision: then,
            ..WatchRequest::default()
        },
        reopens_after: None,
        once: false,
        progress_period: ASKS_EVERY,
    }
}

/// Waits until all watchers have caught up to `revision`.
async fn wait_for_watchers(recorder: &Recorder, watchers: &[String], revision: i64) -> Result<()> {
    until(
        format!("all watchers to be told of revision {revision}"),
        CLUSTER_TIMEOUT,
        async || {
            let behind = |name: &&String| recorder.watcher_revision(name) < revision;
            match watchers.iter().filter(behind).count() {
                0 => Attempt::Ready(()),
                some => Attempt::NotYet(format!("{some} are behind")),
            }
        },
    )
    .await
}

/// Runs a `quorate` command, and retries it if it fails, as an operator would after a member died.
async fn ctl(endpoints: &str, command: &[&str], log: &Path) -> Result<()> {
    let words = ["--endpoints", endpoints]
        .into_iter()
        .chain(command.iter().copied());
    let words: Vec<String> = words.map(str::to_owned).collect();
    let program = Program::Quorate.binary()?;
    until_ok(command.join(" "), CLUSTER_TIMEOUT, async || {
        let ended = process::run(
            program.clone(),
            words.clone(),
            log.to_owned(),
            CLUSTER_TIMEOUT,
        );
        ended.await.map(drop)
    })
    .await
}

/// Kills and restarts the members in turn, until the future is dropped. Each kill waits until the previous member
/// serves again and the revert has made progress.
async fn kill_in_turn(cluster: &mut Cluster, recorder: &Recorder, kills: &mut usize) -> Result<()> {
    loop {
        let node = 1 + *kills % cluster.node_count();
        let member = cluster.member(node)?;
        member.kill();
        recorder.life(node, Life::Down);
        member.start()?;
        recorder.life(node, Life::Up);
        *kills += 1;
        cluster.wait_serving(&[node], CLUSTER_TIMEOUT).await?;
        let heard = || {
            let observers = cluster
                .nodes()
                .map(|node| recorder.watcher_revision(&observer(node).name));
            observers.max().unwrap_or(0)
        };
        let next = heard() + STEPS;
        until("the undo to go on", CLUSTER_TIMEOUT, async || {
            match heard() {
                now if now >= next => Attempt::Ready(()),
                now => Attempt::NotYet(format!("it is at revision {now}")),
            }
        })
        .await?;
    }
}

fn in_words(finding: &Finding) -> String {
    let violations = finding.violations.iter();
    let violations = violations.map(|one| format!("{}: {}", one.title, one.explanation));
    let violations: Vec<String> = violations.collect();
    format!("{}: {}", finding.judge, violations.join("; "))
}

/// Replays each watcher's events on the `old` values of the keys that it watches. The revert undoes the deletion, so
/// the result must equal those `old` values. Returns the total number of events.
fn check_final_values(recording: &Recording, old: &BTreeMap<String, String>) -> Result<usize> {
    let mut streams: BTreeMap<&str, Vec<&WatchStream>> = BTreeMap::new();
    for stream in recording
        .watches
        .iter()
        .filter(|stream| stream.workload == "undo")
    {
        streams.entry(&stream.watcher).or_default().push(stream);
    }
    ensure!(streams.len() == WATCHERS, "{} watchers", streams.len());
    let mut count = 0;
    for (watcher, mut streams) in streams {
        streams.sort_by_key(|stream| stream.opened);
        let range = streams.first().map(|stream| &stream.request.range);
        let range = range.context("no stream")?;
        let mut expected = old.clone();
        expected.retain(|key, _| range.contains(key));
        let mut known = expected.clone();
        for (_, event) in streams.iter().flat_map(|stream| stream.events()) {
            count += 1;
            match event.kind {
                Kind::Put => known.insert(event.kv.key.clone(), event.kv.value.clone()),
                Kind::Delete => known.remove(&event.kv.key),
            };
        }
        ensure!(
            known == expected,
            "{watcher} ends with {} keys of {}, or with other values",
            known.len(),
            expected.len()
        );
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    use super::*;
    use lab_judges::record::call::Pair;
    use lab_judges::record::watch::{Event, ReceivedResponse, ResponseBody};

    /// A recording of a thousand watchers, in which only the first receives these events.
    fn recording(events: &[(Kind, i64, &str)]) -> Recording {
        let mut recording = Recording::default();
        for number in 0..WATCHERS {
            let watch = watch_of(number, 1);
            let mut told = Vec::new();
            for (kind, revision, value) in events.iter().filter(|_| number == 0) {
                let kv = Pair {
                    key: "undo/00/00".to_owned(),
                    value: (*value).to_owned(),
                    mod_revision: *revision,
                    ..Pair::default()
                };
                let event = Event {
                    kind: *kind,
                    kv,
                    previous: None,
                };
                told.push(ReceivedResponse {
                    at: 1,
                    revision: *revision,
                    what: ResponseBody::Events {
                        events: vec![event],
                        fragment: false,
                    },
                });
            }
            recording.watches.push(WatchStream {
                watcher: watch.name,
                workload: watch.workload.to_owned(),
                node: watch.node,
                opened: 0,
                request: watch.request,
                told,
                ended: None,
            });
        }
        recording
    }

    #[test]
    fn flags_a_watcher_that_misses_the_revert() {
        let know = |events: &[_]| check_final_values(&recording(events), &values());
        let (gone, back) = ((Kind::Delete, 2, ""), (Kind::Put, 3, "0.0"));
        assert_eq!(know(&[gone, back]).unwrap(), 2);
        assert!(know(&[gone]).is_err());
        assert!(know(&[gone, (Kind::Put, 3, "another")]).is_err());
    }
}
