//! Seeded sequences of losses, restores, drills and returning disks, against a real bucket.

use super::origin::{Origin, Source};
use super::revisions::Restorer;
use super::succession::OwnData;
use super::{ArchiveLine, Bucket, Point, descent, names};
use proptest::prelude::*;
use proptest::sample::Index;
use quorate_base::env::Env;
use quorate_store::mvcc::{Restoration, RestoredFrom};
use std::collections::BTreeSet;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Automatic,
    Advised,
    /// By hand, without a bump.
    Plain,
    DrillElsewhere,
    /// In another network, while production keeps archiving.
    DrillWithSameUrls,
}

const KINDS: &[Kind] = &[
    Kind::Automatic,
    Kind::Advised,
    Kind::Plain,
    Kind::DrillElsewhere,
    Kind::DrillWithSameUrls,
];

struct World {
    bucket: Bucket,
    now_ms: u64,
    /// The disks of every production cluster so far. The last one serves.
    disks: Vec<(OwnData, Point)>,
    /// The highest revision that production's clients have seen.
    seen: i64,
}

impl World {
    async fn upload(&self, line: ArchiveLine, point: Point) {
        let path = names::base(line, point);
        self.bucket.put(&path, "base".into()).await.unwrap();
    }

    async fn begin_timeline(&self, own: &mut OwnData, source: Source, start: Point) {
        let line = ArchiveLine {
            started_ms: self.now_ms,
            random: 0,
        };
        let origin = Origin {
            restoration: own.restoration,
            peers: own.peers.clone(),
            ..descent::origin(
                own.cluster,
                start,
                source,
                &self.bucket.timelines().await.unwrap(),
            )
        };
        let bytes = origin.encode().unwrap();
        self.bucket
            .put(&names::origin(line), bytes.into())
            .await
            .unwrap();
        self.upload(line, start).await;
        own.line = Some(line);
    }

    /// Production takes writes, and archives all but the last ones.
    async fn write(&mut self) {
        let (own, point) = self.disks.last_mut().unwrap();
        point.index += 10;
        point.revision += 10;
        let (line, point) = (own.line, *point);
        self.seen = self.seen.max(point.revision + 3);
        if let Some(line) = line {
            self.upload(line, point).await;
        }
    }

    async fn first_revision(&self, kind: Kind, restored: i64) -> i64 {
        let group = restored.cast_unsigned();
        let restorers = match kind {
            Kind::Automatic => vec![Restorer::Automatic],
            Kind::Advised => {
                Vec::from_iter((1..=3).map(|member| Restorer::ByHand { group, member }))
            }
            Kind::Plain | Kind::DrillElsewhere | Kind::DrillWithSameUrls => return restored,
        };
        let mut answers = BTreeSet::new();
        for restorer in restorers {
            let first = self.bucket.used_revisions().await.unwrap().continue_at(
                restored,
                restorer,
                self.now_ms,
            );
            assert!(first > self.seen, "{kind:?} reuses revision {first}");
            self.bucket.reserve(first, restorer).await.unwrap();
            answers.insert(first);
        }
        assert_eq!(answers.len(), 1, "the members disagree");
        answers.pop_first().unwrap()
    }

    async fn restore(&mut self, kind: Kind, source: Index, is_archived: bool) {
        if kind == Kind::DrillWithSameUrls && self.disks.last().unwrap().0.line.is_none() {
            return;
        }
        self.now_ms += 1000;
        let all = self.bucket.timelines().await.unwrap();
        let (line, revision) = (source.get(&all).line, source.get(&all).end.revision);
        let start = Point {
            index: 1,
            revision: self.first_revision(kind, revision).await,
            unix_ms: self.now_ms,
        };
        let mut own = OwnData {
            restoration: Some(Restoration {
                id: self.now_ms,
                at_ms: self.now_ms,
                revision,
                ..Restoration::default()
            }),
            peers: BTreeSet::from([u64::from(kind == Kind::DrillElsewhere)]),
            ..OwnData::default()
        };
        if is_archived {
            let source = Source::Restored(RestoredFrom {
                line,
                entry: None,
                revision,
            });
            self.begin_timeline(&mut own, source, start).await;
        }
        match kind {
            Kind::DrillElsewhere => return,
            Kind::DrillWithSameUrls => {}
            Kind::Automatic | Kind::Advised | Kind::Plain => self.disks.push((own, start)),
        }
        self.write().await;
    }

    /// Checks that each cluster, if its disks came back, would learn from the bucket whether it was replaced, and from
    /// each other cluster which of them is newer.
    async fn check_returning_disks(&self) {
        let lines = self.bucket.lines().await.unwrap();
        for (number, (own, _)) in self.disks.iter().enumerate() {
            let is_replaced = self.disks[number + 1..]
                .iter()
                .any(|it| it.0.line.is_some());
            let successor = self.bucket.successor(own, lines.clone()).await.unwrap();
            assert_eq!(successor.is_some(), is_replaced, "cluster {number}");
            for (other, (peer, _)) in self.disks.iter().enumerate() {
                assert_eq!(
                    peer.restoration.is_some_and(|it| own.precedes(it)),
                    other > number
                );
            }
        }
    }
}

async fn play(steps: &[(Kind, Index, bool)]) {
    let dir = tempfile::tempdir().unwrap();
    let url = format!("file://{}", dir.path().display());
    let mut world = World {
        bucket: Bucket::open(&url.parse().unwrap(), false, &Env::real()).unwrap(),
        now_ms: 1000,
        disks: Vec::new(),
        seen: 0,
    };
    let mut own = OwnData {
        peers: BTreeSet::from([0]),
        ..OwnData::default()
    };
    let start = Point {
        index: 1,
        revision: 1,
        unix_ms: 1000,
    };
    world.begin_timeline(&mut own, Source::Empty, start).await;
    world.disks.push((own, start));
    world.write().await;
    for &(kind, source, is_archived) in steps {
        Box::pin(world.restore(kind, source, is_archived)).await;
        Box::pin(world.check_returning_disks()).await;
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 40,
        rng_seed: prop::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn revisions_rise_and_only_the_last_cluster_serves(
        steps in prop::collection::vec((prop::sample::select(KINDS), any::<Index>(), any::<bool>()), 2..8),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(Box::pin(play(&steps)));
    }
}

#[test]
fn sample_origin_of_a_restored_cluster_keeps_its_bytes() {
    let sample: &[u8] = include_bytes!("../../../tests/data/origin/restored.json");
    let origin = Origin::decode(sample).unwrap();
    assert_eq!(
        (origin.restoration.unwrap().id, origin.peers.len()),
        (77, 2)
    );
    assert_eq!(origin.encode().unwrap(), sample);
}

#[test]
fn sample_origin_of_a_fork_keeps_its_bytes() {
    let sample: &[u8] = include_bytes!("../../../tests/data/origin/forked.json");
    let origin = Origin::decode(sample).unwrap();
    assert!(origin.forked);
    assert_eq!(origin.encode().unwrap(), sample);
}

#[test]
fn sample_origin_of_a_kept_cluster_keeps_its_bytes() {
    let sample: &[u8] = include_bytes!("../../../tests/data/origin/kept.json");
    let origin = Origin::decode(sample).unwrap();
    assert_eq!(origin.given_up.len(), 1);
    assert_eq!(origin.encode().unwrap(), sample);
}
