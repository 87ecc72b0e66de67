//! Which objects a restore needs, and where it stops.

use super::error::RestoreError;
use anyhow::anyhow;
use quorate_archive::clock::{Located, Place};
use quorate_archive::{ArchiveLine, Bucket, Goal, LogName, Point};
use std::cmp::Reverse;

/// A goal in one timeline.
#[derive(Clone, Copy)]
pub(super) struct Target {
    pub(super) line: ArchiveLine,
    pub(super) goal: Goal,
    /// If the goal is a time, its position in the log. A clock may have been stepped, so the time alone doesn't say
    /// which entries come before the goal.
    place: Option<Place>,
    /// The restore must reach at least this entry, because the bucket is known to have had it.
    pub(super) entry_min: u64,
}

pub(super) struct Plan {
    pub(super) target: Target,
    pub(super) base: Point,
    /// The log objects, sorted by first entry and then longest first. They can overlap, and can extend beyond the goal.
    pub(super) objects: Vec<LogName>,
    /// The chapters that follow the base's chapter.
    pub(super) later: Vec<Point>,
}

impl Target {
    /// Also returns the timeline's chapters.
    pub(super) async fn find(
        bucket: &Bucket,
        line: ArchiveLine,
        goal: Goal,
    ) -> Result<(Self, Vec<Point>), RestoreError> {
        // Read the timeline's end before listing its chapters. Otherwise a running cluster could add a chapter in
        // between, and the end would lie in a chapter that isn't listed.
        let furthest = match goal {
            Goal::Newest | Goal::Time(_) => furthest_known(bucket, line).await?,
            Goal::Revision(_) | Goal::Entry(_) => 0,
        };
        let chapters = bucket.chapters(line).await?;
        let place = match goal {
            Goal::Time(time) => match bucket.locate(line, &chapters, time).await? {
                Located::At(place) => Some(place),
                Located::Nowhere => {
                    return Err(anyhow!("timeline {line} doesn't have {goal}").into());
                }
                Located::Unclear(one, other) => {
                    return Err(anyhow!(
                        "a clock was set back, so {goal} could be around revision {} or around revision {}. Pass a \
                         revision to --at",
                        one.revision,
                        other.revision
                    )
                    .into());
                }
            },
            _ => None,
        };
        let within = place.filter(|place| !place.is_after_end);
        let target = Self {
            line,
            goal,
            place,
            entry_min: within.map_or(furthest, |place| place.point.index),
        };
        Ok((target, chapters))
    }

    /// Whether the restore must stop before `point`.
    pub(super) fn is_before(&self, point: Point) -> bool {
        self.place
            .is_none_or(|place| point.index > place.point.index)
            && self.goal.is_before(point)
    }

    /// Whether a restore can start from this chapter's base.
    pub(super) fn can_start_at(&self, chapter: Point) -> bool {
        match self.place {
            Some(place) if chapter.index < place.since => true,
            Some(place) if chapter.index > place.point.index => false,
            _ => !self.goal.is_before(chapter),
        }
    }

    /// Whether `point` is exactly the goal, so that nothing after it needs to be read.
    pub(super) fn is_at(&self, point: Point) -> bool {
        match self.place {
            Some(place) => {
                point.index >= place.point.index && self.goal == Goal::Time(point.unix_ms)
            }
            None => self.goal == Goal::Entry(point.index),
        }
    }
}

/// The last entry that the timeline is known to have had. Its current end can be lower, so this also checks the end
/// that each later timeline recorded for it when that timeline began.
async fn furthest_known(bucket: &Bucket, line: ArchiveLine) -> Result<u64, RestoreError> {
    let mut last = bucket.timeline(line).await?.map_or(0, |it| it.end.index);
    for other in bucket.lines().await?.into_iter().filter(|it| *it != line) {
        let seen = bucket.origin(other).await?.and_then(|it| it.seen(line));
        last = last.max(seen.map_or(0, |seen| seen.entry));
    }
    Ok(last)
}

impl Plan {
    /// Plans a restore. `chapters` must begin with the chapter whose base the restore starts from.
    pub(super) async fn make(
        bucket: &Bucket,
        target: Target,
        chapters: &[Point],
    ) -> Result<Self, RestoreError> {
        let base = chapters[0];
        let before = chapters.iter().take_while(|it| !target.is_before(**it));
        let count = before.count();
        let mut objects = Vec::new();
        // Include the first chapter whose base is beyond the goal, because its log can begin with entries from before
        // the goal.
        for &chapter in chapters.iter().take(count + 1) {
            objects.extend(bucket.logs(target.line, chapter, base.index + 1).await?);
        }
        objects.sort_unstable_by_key(|it| (it.first, Reverse(it.end.index), it.end.unix_ms));
        Ok(Self {
            target,
            base,
            objects,
            later: chapters[1..].to_vec(),
        })
    }

    /// About how many objects the restore reads.
    pub(super) fn objects_needed(&self) -> u64 {
        let objects = self.objects.iter();
        let before = objects.take_while(|it| !self.target.is_before(it.end));
        self.objects.len().min(before.count() + 1) as u64
    }
}
