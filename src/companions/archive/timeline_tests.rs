//! Life stories of clusters that share a bucket: which timeline a restore chooses, and what retention deletes.

use super::choice::line_for;
use super::clock::{self, Located};
use super::descent;
use super::origin::{Origin, Relation, Source};
use super::requests::{Reason, Request};
use super::retention::delete_old;
use super::{ArchiveLine, Bucket, CHAPTER_MS_MAX, Goal, LogName, Point, names};
use proptest::prelude::*;
use quorate_base::env::Env;
use quorate_store::mvcc::RestoredFrom;
use std::collections::BTreeMap;
use std::time::Duration;

const SAMPLE: &[u8] = include_bytes!("../../../tests/data/origin/version-1.json");

/// An archive in a directory, where a test sets the bucket's clock. A chapter's index is the day of its upload.
struct Story {
    dir: tempfile::TempDir,
    bucket: Bucket,
    lines: u64,
}

fn on(day: u64, revision: i64) -> Point {
    Point {
        index: day,
        revision,
        unix_ms: day * CHAPTER_MS_MAX,
    }
}

fn restored(line: ArchiveLine, revision: i64) -> Source {
    Source::Restored(RestoredFrom {
        line,
        entry: None,
        revision,
    })
}

impl Story {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let url = format!("file://{}", dir.path().display());
        let bucket = Bucket::open(&url.parse().unwrap(), false, &Env::real()).unwrap();
        Self {
            dir,
            bucket,
            lines: 0,
        }
    }

    #[allow(clippy::disallowed_methods, reason = "the test sets the age of files")]
    async fn put(&self, path: &str, bytes: Vec<u8>, day: u64) {
        self.bucket.put(path, bytes.into()).await.unwrap();
        let written = std::time::UNIX_EPOCH + Duration::from_millis(day * CHAPTER_MS_MAX);
        let file = std::fs::File::open(self.dir.path().join(path)).unwrap();
        file.set_modified(written).unwrap();
    }

    /// Uploads only an origin. Each timeline's name is older than the last, as if the clock kept being set back.
    async fn begin(&mut self, source: Source, start: Point) -> ArchiveLine {
        self.lines += 1;
        let line = ArchiveLine {
            started_ms: 1000 - self.lines,
            random: 0,
        };
        let origin = descent::origin(7, start, source, &self.bucket.timelines().await.unwrap());
        self.put(&names::origin(line), origin.encode().unwrap(), start.index)
            .await;
        line
    }

    async fn bases(&self, line: ArchiveLine, bases: &[Point]) {
        for base in bases {
            self.put(&names::base(line, *base), "base".into(), base.index)
                .await;
        }
    }

    async fn live(&mut self, source: Source, bases: &[Point]) -> ArchiveLine {
        let line = self.begin(source, bases[0]).await;
        self.bases(line, bases).await;
        line
    }

    /// A timeline of a version that writes no origin.
    async fn released(&self, bases: &[Point]) -> ArchiveLine {
        let line = ArchiveLine {
            started_ms: bases[0].unix_ms,
            random: 1,
        };
        self.bases(line, bases).await;
        line
    }

    async fn prove(&self, line: ArchiveLine, day: u64, is_proven: bool) {
        // The verifier's clock runs backward, because only the bucket's clock may count.
        self.put(&names::proof(line, 1000 - day, is_proven), "{}".into(), day)
            .await;
    }

    async fn choose(&self, goal: Goal) -> Result<ArchiveLine, String> {
        let (all, mut times) = (self.bucket.timelines().await.unwrap(), BTreeMap::new());
        if let Goal::Time(time) = goal {
            for it in &all {
                let located = self.bucket.locate(it.line, &it.chapters, time).await;
                times.insert(it.line, located.unwrap());
            }
        }
        line_for(goal, &all, &times)
    }

    async fn assert_refuses(&self, goal: Goal, named: [ArchiveLine; 2]) {
        let refusal = self.choose(goal).await.unwrap_err();
        assert!(
            named.iter().all(|it| refusal.contains(&it.to_string())),
            "{refusal}"
        );
    }

    /// Applies a retention of 30 days as the writer of `own`, and returns the days of the bases left in `line`.
    async fn kept(&self, own: ArchiveLine, line: ArchiveLine) -> Vec<u64> {
        let newest = self.bucket.chapters(own).await.unwrap().pop().unwrap();
        let keep = Duration::from_millis(30 * CHAPTER_MS_MAX);
        assert_eq!(
            delete_old(&self.bucket, own, newest, keep).await.unwrap(),
            0
        );
        let chapters = self.bucket.chapters(line).await.unwrap();
        Vec::from_iter(chapters.iter().map(|it| it.index))
    }
}

#[tokio::test]
async fn newest_timeline_follows_descent_and_never_an_empty_start() {
    let mut story = Story::new();
    let first = story.live(Source::Empty, &[on(1, 1), on(2, 50)]).await;
    let empty = story.live(Source::Empty, &[on(3, 1), on(9, 900)]).await;
    story.assert_refuses(Goal::Newest, [first, empty]).await;
    let broken = Source::Continued { line: empty };
    let still_empty = story.live(broken, &[on(10, 901)]).await;
    story
        .assert_refuses(Goal::Newest, [first, still_empty])
        .await;

    let rollback = story.begin(restored(first, 20), on(11, 20)).await;
    story.assert_refuses(Goal::Newest, [first, rollback]).await;
    let refusal = story.choose(Goal::Newest).await.unwrap_err();
    assert!(
        refusal.contains(&format!("--line {first} --at 20")),
        "{refusal}"
    );
    story.bases(rollback, &[on(11, 20)]).await;
    assert_eq!(story.choose(Goal::Newest).await, Ok(rollback));
    let last = story
        .live(Source::Continued { line: rollback }, &[on(12, 21)])
        .await;
    assert_eq!(story.choose(Goal::Newest).await, Ok(last));
    let order = story.bucket.timelines().await.unwrap();
    let order = Vec::from_iter(order.iter().map(|it| it.line));
    assert_eq!(order, [first, empty, still_empty, rollback, last]);
}

#[tokio::test]
async fn origin_of_a_leader_that_failed_at_once_is_ignored() {
    let mut story = Story::new();
    story.begin(Source::Unknown, on(1, 5)).await;
    let line = story.live(Source::Unknown, &[on(1, 6)]).await;
    assert_eq!(story.choose(Goal::Newest).await, Ok(line));
    let next = story.begin(Source::Continued { line }, on(3, 7)).await;
    story.assert_refuses(Goal::Newest, [line, next]).await;
    story.bases(line, &[on(2, 7)]).await;
    assert_eq!(story.choose(Goal::Newest).await, Ok(line));
}

#[tokio::test]
async fn drill_is_a_candidate_until_production_has_outlived_it() {
    let mut story = Story::new();
    let production = story.live(Source::Empty, &[on(1, 1), on(2, 50)]).await;
    let drill = story.live(restored(production, 50), &[on(3, 50)]).await;
    story.bases(production, &[on(4, 50)]).await;
    story
        .assert_refuses(Goal::Newest, [production, drill])
        .await;
    story.bases(production, &[on(6, 60)]).await;
    assert_eq!(story.choose(Goal::Newest).await, Ok(production));
    story.bases(drill, &[on(40, 70), on(90, 70)]).await;
    story
        .assert_refuses(Goal::Newest, [production, drill])
        .await;
    assert_eq!(story.kept(drill, production).await, [4, 6]);
}

#[tokio::test]
async fn old_disks_that_start_again_do_not_turn_their_successor_into_a_drill() {
    for is_continued in [false, true] {
        let mut story = Story::new();
        let old = story.live(Source::Empty, &[on(1, 1), on(2, 50)]).await;
        let new = story
            .live(restored(old, 20), &[on(3, 20), on(30, 900)])
            .await;
        let revived = match is_continued {
            true => {
                story
                    .begin(Source::Continued { line: old }, on(40, 50))
                    .await
            }
            false => old,
        };
        story.bases(revived, &[on(40, 50)]).await;
        story.assert_refuses(Goal::Newest, [revived, new]).await;
    }
}

#[tokio::test]
async fn empty_cluster_that_ran_on_after_a_restore_is_a_candidate_only_if_it_got_data() {
    let mut story = Story::new();
    let old = story.live(Source::Empty, &[on(1, 1), on(2, 50)]).await;
    let empty = story.live(Source::Empty, &[on(3, 1)]).await;
    let new = story.live(restored(old, 50), &[on(4, 50)]).await;
    story.bases(empty, &[on(5, 1)]).await;
    assert_eq!(story.choose(Goal::Newest).await, Ok(new));
    story.bases(empty, &[on(6, 2)]).await;
    story.assert_refuses(Goal::Newest, [empty, new]).await;
}

#[tokio::test]
async fn only_revisions_before_a_restore_are_inherited() {
    let mut story = Story::new();
    let old = story.live(Source::Empty, &[on(1, 1), on(2, 50)]).await;
    let new = story.live(restored(old, 20), &[on(3, 1020)]).await;
    let last = story
        .live(Source::Continued { line: new }, &[on(4, 1030)])
        .await;
    let all = story.bucket.timelines().await.unwrap();
    let points = [(old, 20), (old, 21), (new, 1020), (last, 1030)];
    assert_eq!(
        points.map(|(line, revision)| descent::is_inherited(&all, line, revision)),
        [true, false, true, true]
    );
}

#[tokio::test]
async fn entries_that_only_the_previous_chapter_has_can_be_chosen() {
    let mut story = Story::new();
    let line = story.live(Source::Empty, &[on(1, 1)]).await;
    for (chapter, end) in [(on(1, 1), on(9, 9)), (on(5, 5), on(7, 7))] {
        let first = chapter.index + 1;
        let name = LogName {
            end,
            first,
            chapter,
        };
        story.put(&name.path(line), "log".into(), 9).await;
    }
    assert_eq!(story.choose(Goal::Entry(9)).await, Ok(line));
}

#[tokio::test]
async fn time_or_revision_that_two_branches_have_is_ambiguous() {
    let mut story = Story::new();
    let old = story.live(Source::Empty, &[on(10, 1), on(20, 50)]).await;
    let new = story
        .live(restored(old, 30), &[on(18, 30), on(30, 40)])
        .await;
    let day = |day| Goal::Time(day * CHAPTER_MS_MAX);
    for (goal, line) in [
        (day(15), old),
        (day(25), new),
        (day(99), new),
        (Goal::Revision(45), old),
    ] {
        assert_eq!(story.choose(goal).await, Ok(line), "{goal}");
    }
    for goal in [day(19), Goal::Revision(35), day(5), Goal::Revision(51)] {
        story.assert_refuses(goal, [old, new]).await;
    }
}

#[tokio::test]
async fn timeline_without_an_origin_replaces_only_one_that_it_has_caught_up_with() {
    for (bases, is_chosen) in [
        ([on(3, 50), on(9, 50)], true),
        ([on(3, 20), on(9, 30)], false),
        ([on(3, 1), on(9, 900)], false),
    ] {
        let story = Story::new();
        story.released(&[on(1, 1), on(2, 50)]).await;
        let new = story.released(&bases).await;
        assert_eq!(
            story.choose(Goal::Newest).await.ok(),
            is_chosen.then_some(new)
        );
    }
}

#[tokio::test]
async fn last_backup_is_deleted_only_by_a_descendant_that_covers_the_retention() {
    let mut story = Story::new();
    let old = story
        .live(Source::Empty, &[on(1, 1), on(2, 40), on(3, 50)])
        .await;
    let stranger = story
        .live(Source::Empty, &[on(10, 1), on(50, 900), on(99, 901)])
        .await;
    assert_eq!(story.kept(stranger, old).await, [2, 3]);
    story.prove(old, 4, true).await;
    assert_eq!(story.kept(stranger, old).await, [3]);

    let own = story.live(restored(old, 45), &[on(100, 45)]).await;
    assert_eq!(story.kept(own, old).await, [3]);
    story.bases(own, &[on(140, 46)]).await;
    assert!(story.kept(own, old).await.is_empty());
    assert_eq!(story.bucket.lines().await.unwrap(), [stranger, own].into());
    assert_eq!(story.kept(own, stranger).await, [50, 99]);
}

#[tokio::test]
async fn parent_of_a_timeline_without_a_base_is_kept_whole() {
    let mut story = Story::new();
    let old = story
        .live(Source::Empty, &[on(1, 1), on(2, 40), on(3, 50)])
        .await;
    story.begin(restored(old, 20), on(4, 20)).await;
    let own = story.live(Source::Empty, &[on(10, 1), on(99, 1)]).await;
    assert_eq!(story.kept(own, old).await, [1, 2, 3]);
}

#[tokio::test]
async fn nothing_is_deleted_after_a_failed_proof_until_one_succeeds() {
    let mut story = Story::new();
    let own = story
        .live(Source::Empty, &[on(1, 1), on(2, 40), on(99, 50)])
        .await;
    story.prove(own, 98, false).await;
    assert_eq!(story.kept(own, own).await, [1, 2, 99]);
    story.prove(own, 100, true).await;
    assert_eq!(story.kept(own, own).await, [2, 99]);
}

#[tokio::test]
async fn only_a_later_base_answers_a_request() {
    let mut story = Story::new();
    let line = story.live(Source::Empty, &[on(1, 1)]).await;
    let open = async || story.bucket.base_requests(line).await.unwrap().len();
    assert_eq!(open().await, 0);
    let timeline = story.bucket.timeline(line).await.unwrap().unwrap();
    story
        .bucket
        .request_base(&timeline, Reason::Operator, 1)
        .await
        .unwrap();
    assert_eq!(open().await, 1);
    story.bases(line, &[on(2, 1)]).await;
    assert_eq!(open().await, 0);
}

/// Entry N is at revision N, and was applied at `seconds[N - 1]`.
fn points(seconds: &[u64]) -> Vec<Point> {
    let point = |(index, second): (u64, &u64)| Point {
        index,
        revision: index.cast_signed(),
        unix_ms: second * 1000,
    };
    Vec::from_iter((1..).zip(seconds).map(point))
}

#[test]
fn time_is_found_in_each_stretch_of_a_stepped_clock() {
    let set_back: &[u64] = &[10, 20, 30, 15, 25, 40];
    let booted_ahead: &[u64] = &[7210, 7220, 30, 40];
    let visited_future: &[u64] = &[10, 20, 9030, 9060, 70, 80];
    let visited_past: &[u64] = &[9010, 9020, 30, 60, 9070, 9080];
    let cases: [(&[u64], u64, &[u64]); 12] = [
        (set_back, 12, &[1]),
        (set_back, 22, &[2, 4]),
        (set_back, 35, &[5]),
        (booted_ahead, 35, &[3]),
        (booted_ahead, 25, &[]),
        (visited_future, 15, &[1]),
        (visited_future, 45, &[2, 3]),
        (visited_future, 75, &[5]),
        (visited_future, 99, &[6]),
        (visited_past, 9015, &[1]),
        (visited_past, 9075, &[5]),
        // Members' clocks differ a little.
        (&[10, 30, 29, 40], 29, &[1]),
    ];
    for (seconds, second, expected) in cases {
        let found = match clock::locate(second * 1000, &points(seconds)) {
            Located::Nowhere => vec![],
            Located::At(place) => vec![place.point.index],
            Located::Unclear(one, other) => vec![one.index, other.index],
        };
        assert_eq!(found, expected, "{second} in {seconds:?}");
    }
}

#[test]
fn slow_copy_for_a_base_is_not_a_clock_step() {
    let all = points(&[10, 11, 19, 13]);
    let log = |chapter, first, end| LogName {
        end,
        first,
        chapter,
    };
    let logs = vec![log(all[0], 2, all[1]), log(all[2], 4, all[3])];
    assert_eq!(
        clock::points(&[all[0], all[2]], logs),
        [all[0], all[1], all[3]]
    );
}

#[test]
fn sample_origin_keeps_its_meaning_and_its_bytes() {
    let origin = Origin::decode(SAMPLE).unwrap();
    let parent = origin.seen(origin.source.parent().unwrap()).unwrap();
    assert_eq!((parent.entry, parent.relation), (24, Relation::Ancestor));
    assert_eq!(origin.encode().unwrap(), SAMPLE);
    let newer = Origin {
        version: 2,
        ..origin
    };
    assert_eq!(Origin::decode(&newer.encode().unwrap()), None);
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: prop::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn damaged_origins_and_request_names_cause_no_panic(
        place in any::<prop::sample::Index>(),
        byte in any::<u8>(),
        name in "(proof|operator|x)?[-0-9é]{0,30}",
    ) {
        let mut bytes = SAMPLE.to_vec();
        let place = place.index(bytes.len() - 1);
        prop_assert_eq!(Origin::decode(&bytes[..place]), None);
        bytes[place] = byte;
        if let Some(origin) = Origin::decode(&bytes) {
            prop_assert_eq!(Origin::decode(&origin.encode().unwrap()), Some(origin));
        }
        prop_assert!(Request::parse(&name).is_none_or(|it| name.contains(&it.entry.to_string())));
    }

    #[test]
    fn located_point_is_never_later_than_the_time(
        seconds in prop::collection::vec(0..60_u64, 0..12),
        time in 0..70_000_u64,
    ) {
        if let Located::At(place) = clock::locate(time, &points(&seconds)) {
            prop_assert!(place.point.unix_ms <= time && place.since <= place.point.index);
        }
    }
}
