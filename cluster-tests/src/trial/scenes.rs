//! The operations during which a store is killed, and what must hold after it restarts.

use super::Subject;
use super::features::{Writer, backup};
use anyhow::{Context as _, Result};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use lab_comparisons::requests::{compact, watch, with};
use lab_comparisons::traps::listener::Listener;
use lab_judges::feature::Feature;
use lab_judges::judge::finding::Violation;
use lab_runs::cluster::local::{CLUSTER_TIMEOUT, Cluster};
use lab_runs::cluster::process;
use quorate_proto::etcdserverpb::DefragmentRequest;
use quorate_proto::mvccpb::event::EventType;
use std::collections::BTreeMap;
use std::path::Path;
use tokio::time::timeout;

const KEYS: [&str; 4] = ["/judge/a", "/judge/b", "/judge/c", "/judge/d"];
/// The last write before a compaction deletes this key, so a tombstone is the only record of the latest revision.
const DELETED: &str = "/judge/deleted";
pub(super) const DOES_NOT_START: &str = "A member does not start again after a crash";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scene {
    FirstStart,
    Restart,
    Writes,
    Compaction,
    Defragmentation,
    Backup,
    /// A member of three catches up after missing this many writes.
    Snapshot(usize),
}

impl Scene {
    pub(super) fn all(behind: usize) -> [(Self, &'static str, &'static str); 7] {
        [
            (Self::FirstStart, "crash-first-start", "its first start"),
            (Self::Restart, "crash-restart", "a restart"),
            (Self::Writes, "crash-writes", "writes"),
            (Self::Compaction, "crash-compaction", "a compaction"),
            (
                Self::Defragmentation,
                "crash-defragmentation",
                "a defragmentation",
            ),
            (Self::Backup, "crash-backup", "a backup"),
            (
                Self::Snapshot(behind),
                "crash-snapshot",
                "catching up by snapshot",
            ),
        ]
    }

    pub(super) fn excuse(self, subject: &Subject) -> Option<String> {
        let needs: &[Feature] = match self {
            Self::Snapshot(_) if subject.members < 3 => {
                return Some("needs three members".to_owned());
            }
            Self::Snapshot(0) => return Some("needs --behind".to_owned()),
            Self::Snapshot(_) => &[Feature::Put, Feature::Status],
            Self::Compaction => &[Feature::Compaction],
            Self::Defragmentation => &[Feature::Defragmentation],
            Self::Backup => &[Feature::Backups],
            _ if subject.has(Feature::GuardedWrites) => &[],
            _ => &[Feature::Put, Feature::Delete],
        };
        Feature::excuse(needs, &subject.lacks)
    }
}

/// One run of a scene, on its own cluster.
#[derive(Debug)]
pub(super) struct SceneRun {
    pub(super) cluster: Cluster,
    /// The member that will crash.
    pub(super) victim: usize,
    scene: Scene,
    writer: Writer,
    /// The acknowledged values and mod revisions. A key is omitted while a write to it is unanswered, because its value
    /// is then unknown.
    acknowledged: BTreeMap<&'static str, Option<(String, i64)>>,
    revision: i64,
}

impl SceneRun {
    /// Sets up the cluster and its data for the operation.
    pub(super) async fn prepare(scene: Scene, subject: &Subject, dir: &Path) -> Result<Self> {
        let nodes = if matches!(scene, Scene::Snapshot(_)) {
            3
        } else {
            1
        };
        let mut spec = subject.store.spec(nodes, dir)?;
        spec.supervised = true;
        let cluster = Cluster::prepare(spec).await?;
        let mut run = Self {
            writer: Writer::new(cluster.client(1, CLUSTER_TIMEOUT)?, &subject.lacks),
            cluster,
            victim: 1,
            scene,
            acknowledged: BTreeMap::new(),
            revision: 0,
        };
        if scene == Scene::FirstStart {
            return Ok(run);
        }
        let all: Vec<usize> = run.cluster.nodes().collect();
        for &node in &all {
            run.cluster.member(node)?.start()?;
        }
        run.cluster.wait_serving(&all, CLUSTER_TIMEOUT).await?;
        if let Scene::Snapshot(behind) = scene {
            run.leave_behind(behind, &all).await?;
        }
        for key in KEYS.iter().chain(&KEYS).chain(&[DELETED]) {
            run.write(key, true).await?;
        }
        run.write(DELETED, false).await?;
        if scene == Scene::Restart {
            process::kill(run.cluster.member(1)?);
        }
        Ok(run)
    }

    async fn leave_behind(&mut self, writes: usize, all: &[usize]) -> Result<()> {
        let leader = self.cluster.wait_leader(all, CLUSTER_TIMEOUT).await?;
        self.victim = leader % all.len() + 1;
        process::kill(self.cluster.member(self.victim)?);
        self.writer.client = self.cluster.client(leader, CLUSTER_TIMEOUT)?;
        let put = async |number| {
            self.writer
                .client
                .clone()
                .put(format!("/judge/{}", number % 50), "x")
                .await
        };
        let puts = stream::iter(0..writes).map(put).buffer_unordered(32);
        Ok(puts.try_for_each(async |_| Ok(())).await?)
    }

    async fn write(&mut self, key: &'static str, exists: bool) -> Result<()> {
        let value = exists.then(|| format!("after {}", self.revision));
        self.acknowledged.remove(key);
        self.revision = self.writer.write(key, value.as_deref()).await?;
        self.acknowledged
            .insert(key, value.map(|value| (value, self.revision)));
        Ok(())
    }

    /// Runs the operation. It is safe to cancel at any point.
    pub(super) async fn perform(&mut self) -> Result<()> {
        let client = &mut self.writer.client;
        match self.scene {
            Scene::FirstStart | Scene::Restart | Scene::Snapshot(_) => self.start().await?,
            Scene::Writes => {
                for (key, exists) in KEYS.into_iter().zip([true, true, false, true]) {
                    self.write(key, exists).await?;
                }
            }
            Scene::Compaction => {
                client
                    .kv
                    .compact(with(compact(self.revision), |it| it.physical = true))
                    .await?;
            }
            Scene::Defragmentation => {
                client.maintenance.defragment(DefragmentRequest {}).await?;
            }
            Scene::Backup => drop(timeout(CLUSTER_TIMEOUT, backup(client)).await??),
        }
        Ok(())
    }

    async fn start(&mut self) -> Result<()> {
        self.cluster.member(self.victim)?.start()?;
        self.cluster
            .wait_serving(&[self.victim], CLUSTER_TIMEOUT)
            .await
    }

    /// Restarts the crashed member, and returns the violations found.
    pub(super) async fn check(&mut self, subject: &Subject) -> Result<Vec<Violation>> {
        if let Err(error) = self.start().await {
            return Ok(vec![Violation::new(DOES_NOT_START, format!("{error:#}"))]);
        }
        let mut wrong = Vec::new();
        let checked = timeout(2 * CLUSTER_TIMEOUT, self.examine(subject, &mut wrong)).await;
        match checked.context("the member stopped responding").flatten() {
            Err(error) if wrong.is_empty() => Err(error),
            _ => Ok(wrong),
        }
    }

    async fn examine(&mut self, subject: &Subject, wrong: &mut Vec<Violation>) -> Result<()> {
        self.writer.client = self.cluster.client(self.victim, CLUSTER_TIMEOUT)?;
        for (key, expected) in &self.acknowledged {
            let found = self.writer.client.get(*key).await?.1;
            let found = found.map(|it| {
                (
                    String::from_utf8_lossy(&it.value).into_owned(),
                    it.mod_revision,
                )
            });
            if found != *expected {
                let title = match (&found, expected) {
                    (Some(found), Some(expected)) if found.0 == expected.0 => {
                        "A write is applied twice after a crash"
                    }
                    _ => "An acknowledged write is lost in a crash",
                };
                let shown = |it: &Option<(String, i64)>| {
                    it.as_ref().map_or("missing".to_owned(), |(value, at)| {
                        format!("{value:?} at revision {at}")
                    })
                };
                wrong.push(Violation::new(
                    title,
                    format!("{key} was {}, and is {}", shown(expected), shown(&found)),
                ));
            }
        }
        let before = self.revision;
        self.write(DELETED, true).await?;
        if self.revision <= before {
            let why = format!(
                "revision {before} was acknowledged, and the next write got {}",
                self.revision
            );
            wrong.push(Violation::new("A revision is reused after a crash", why));
        } else if self.scene == Scene::Compaction && subject.has(Feature::Watch) {
            let mut listener =
                Listener::open(&self.writer.client, watch(DELETED, "", before)).await?;
            // A store may also refuse to watch from the compacted revision.
            if let Ok(first) = listener.next_event().await
                && first != (EventType::Delete, before)
            {
                let why =
                    format!("a watch from the deletion at revision {before} began with {first:?}");
                wrong.push(Violation::new(
                    "A watch skips a deletion after a crash",
                    why,
                ));
            }
        }
        if self.cluster.node_count() > 1
            && subject.has(Feature::Hashes)
            && let Err(error) = self
                .cluster
                .wait_same_state(&[1, 2, 3], CLUSTER_TIMEOUT)
                .await
        {
            wrong.push(Violation::new(
                "Members differ after a crash",
                format!("{error:#}"),
            ));
        }
        Ok(())
    }
}
