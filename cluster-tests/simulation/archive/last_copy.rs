//! Judges a run in which every member's state stayed damaged. That is acceptable only if the archive had no usable copy
//! to repair them from.

use super::restore::Restorer;
use crate::world::World;
use anyhow::{Context as _, Result};
use lab_judges::judge::finding::{Finding, Violation};
use lab_judges::judge::liveness::LostCopies;
use quorate_archive::Goal;

const PROMISE: &str = "Members repair themselves from the archive if it has the last copy.";

pub(crate) fn judge(world: &World, lost: &LostCopies) -> Result<Finding> {
    let bucket = world.bucket().context("the run has no archive")?;
    let restorer = Restorer::new(bucket.objects.clone(), &world.setup().root)?;
    let timelines = restorer.wait(restorer.bucket.timelines())?;
    if timelines.iter().all(|it| it.first_base.is_none()) {
        return Ok(Finding::not_applicable(
            "archive",
            PROMISE,
            "it has no base",
        ));
    }
    let line = restorer.choose(None, Goal::Newest)?;
    let (reached, ..) = restorer.read(line, Goal::Newest, i64::MAX)?;
    let (needed, index) = (lost.needed_index, reached.point.index);
    let summary = format!("a repair needs index {needed}, and the archive has {index}");
    let unused = Violation::new("No member took the archive's copy", &summary);
    let violations = Vec::from_iter((index >= needed).then_some(unused));
    Ok(Finding::of("archive", PROMISE, 1, summary, violations))
}
