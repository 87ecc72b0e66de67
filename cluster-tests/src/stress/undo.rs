//! Somebody deletes ten thousand keys by mistake, under a thousand watchers, and puts them back with `quorate revert`, while
//! one member after the other is killed.

use super::Plan;
use crate::cluster::local::{Cluster, PATIENCE};
use crate::cluster::process;
use crate::cluster::program::Program;
use crate::history::call::Range;
use crate::history::recorder::Recorder;
use crate::history::recording::Recording;
use crate::history::timeline::Life;
use crate::history::watch::{Kind, WatchRequest, WatchStream};
use crate::judge::case::Case;
use crate::judge::finding::Finding;
use crate::judge::watch;
use crate::wait::{Look, until, until_ok};
use crate::workload::client::{ClientContext, Members};
use crate::workload::observer;
use crate::workload::watcher::{self, Watch};
use anyhow::{Context as _, Result, bail, ensure};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

const WATCHERS: usize = 1000;
/// Each with a hundred keys and ten watchers.
const DIRECTORIES: usize = 100;
const KEYS_EACH: usize = 100;
const ALL: &str = "undo/";
/// Together they ask as often as few others do.
const ASKS_EVERY: Duration = Duration::from_secs(2);
/// Transactions between two kills.
const STEPS: i64 = 20;
/// It is deleted and put back until so many members were killed meanwhile.
const KILLS_MIN: usize = 3;

/// # Errors
/// A watcher misses something, is told something twice, or ends with other values than there were.
pub async fn tell(plan: &Plan) -> Result<String> {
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
        rights: Arc::default(),
    };
    let recorder = context.recorder.clone();
    let mut names = Vec::new();
    let mut watchers = JoinSet::new();
    let all = cluster.nodes().map(observer);
    for watch in all.chain((0..WATCHERS).map(|number| watch_of(number, then))) {
        names.push(watch.name.clone());
        watchers.spawn(watcher::watch(context.clone(), watch));
    }
    told(&recorder, &names, then).await?;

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
    cluster.wait_serving(&nodes, PATIENCE).await?;
    let (last, _) = cluster.door(1, PATIENCE)?.get(ALL).await?;
    told(&recorder, &names, last).await?;
    stop.send_replace(true);
    while watchers.join_next().await.is_some() {}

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
    let events = all_know(&recording, &values())?;
    Ok(format!(
        "{} keys were deleted and put back {rounds} times while members were killed {kills} times; {WATCHERS} watchers were \
         told of {events} changes, each once, and have the old values",
        DIRECTORIES * KEYS_EACH
    ))
}

fn directory(number: usize) -> String {
    format!("{ALL}{number:02}/")
}

/// Every key with what it holds before and after.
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

/// Answers the revision at which all is there.
async fn fill(cluster: &Cluster) -> Result<i64> {
    let mut door = cluster.door(1, PATIENCE)?;
    let mut last = 0;
    let pairs = values()
        .into_iter()
        .map(|(key, value)| (key.into(), value.into()));
    let pairs: Vec<_> = pairs.collect();
    for step in pairs.chunks(KEYS_EACH) {
        last = door.put_all(step.to_vec()).await.context("fill")?;
    }
    Ok(last)
}

/// Of one directory, from the revision on at which all is there: of what is yet to come no progress is told.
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
        asks_every: ASKS_EVERY,
    }
}

/// Waits until all of them know everything up to a revision.
async fn told(recorder: &Recorder, watchers: &[String], revision: i64) -> Result<()> {
    until(
        format!("all watchers to be told of revision {revision}"),
        PATIENCE,
        async || {
            let behind = |name: &&String| recorder.told(name) < revision;
            match watchers.iter().filter(behind).count() {
                0 => Look::Ready(()),
                some => Look::NotYet(format!("{some} are behind")),
            }
        },
    )
    .await
}

/// `quorate`, as somebody would type it: again, if it met a member that died.
async fn ctl(endpoints: &str, command: &[&str], log: &Path) -> Result<()> {
    let words = ["--endpoints", endpoints]
        .into_iter()
        .chain(command.iter().copied());
    let words: Vec<String> = words.map(str::to_owned).collect();
    let program = Program::Quorate.binary()?;
    until_ok(command.join(" "), PATIENCE, async || {
        let ended = process::run(program.clone(), words.clone(), log.to_owned(), PATIENCE);
        ended.await.map(drop)
    })
    .await
}

/// Kills one member after the other, for as long as it is awaited; the next one when the last one serves again, and the undo
/// went on.
async fn kill_in_turn(cluster: &mut Cluster, recorder: &Recorder, kills: &mut usize) -> Result<()> {
    loop {
        let node = 1 + *kills % cluster.node_count();
        let member = cluster.member(node)?;
        member.kill();
        recorder.life(node, Life::Down);
        member.start()?;
        recorder.life(node, Life::Up);
        *kills += 1;
        cluster.wait_serving(&[node], PATIENCE).await?;
        let heard = || {
            let observers = cluster
                .nodes()
                .map(|node| recorder.told(&observer(node).name));
            observers.max().unwrap_or(0)
        };
        let next = heard() + STEPS;
        until("the undo to go on", PATIENCE, async || match heard() {
            now if now >= next => Look::Ready(()),
            now => Look::NotYet(format!("it is at revision {now}")),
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

/// Every watcher of a directory, who knew its old values, has them again after all that it was told. Answers how much that
/// was.
fn all_know(recording: &Recording, old: &BTreeMap<String, String>) -> Result<usize> {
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
    use crate::history::call::Pair;
    use crate::history::watch::{Event, Tidings, Told};

    /// A thousand watchers; the first one is told of these.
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
                told.push(Told {
                    at: 1,
                    revision: *revision,
                    what: Tidings::Events {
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
    fn who_does_not_hear_of_the_way_back_is_found() {
        let know = |events: &[_]| all_know(&recording(events), &values());
        let (gone, back) = ((Kind::Delete, 2, ""), (Kind::Put, 3, "0.0"));
        assert_eq!(know(&[gone, back]).unwrap(), 2);
        assert!(know(&[gone]).is_err());
        assert!(know(&[gone, (Kind::Put, 3, "another")]).is_err());
    }
}
