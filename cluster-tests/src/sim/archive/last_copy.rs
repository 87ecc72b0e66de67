//! Members that have no intact state among them can stay damaged only if the archive has none for them either.

use super::restore::Restorer;
use crate::judge::finding::{Finding, Violation};
use crate::judge::liveness::LostCopies;
use crate::sim::world::World;
use anyhow::{Context as _, Result};
use quorate_store::archive::Goal;

const PROMISE: &str = "Members repair themselves from the archive if it has the last copy.";

pub(in crate::sim) fn judge(world: &World, lost: &LostCopies) -> Result<Finding> {
    let bucket = world.bucket().context("the run has no archive")?;
    let restorer = Restorer::new(bucket.objects.clone(), &world.setup().root)?;
    let line = restorer.choose(None, Goal::Newest);
    let restored = line.and_then(|line| restorer.read(line, Goal::Newest, i64::MAX));
    let (needed, mut violations) = (lost.needed_index, Vec::new());
    let summary = match restored {
        Ok((reached, _)) => {
            let index = reached.point.index;
            let summary = format!("a repair needs index {needed}, and the archive has {index}");
            if index >= needed {
                violations.push(Violation::new(
                    "No member took the archive's copy",
                    &summary,
                ));
            }
            summary
        }
        Err(error) => format!("the archive has no copy: {error:#}"),
    };
    Ok(Finding::of("archive", PROMISE, 1, summary, violations))
}
