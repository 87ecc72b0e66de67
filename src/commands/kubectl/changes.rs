//! `kubectl past changes`: every change in a period, oldest first.

use super::change::{self, Change, What};
use super::clock::When;
use super::options::Changes;
use super::target::{self, Target};
use super::text::{arguments, note, table};
use super::timeline::Timeline;
use super::{Answer, consumers, patterns};
use crate::kubernetes::Location;
use quorate_ctl::outcome::Failure;

pub(super) async fn run(timeline: &Timeline<'_>, options: &Changes) -> Result<Answer, Failure> {
    let period = &options.period;
    let target = target::select(timeline, &period.objects).await?;
    let (from, to) = timeline.period(period)?;
    let history = target.history(timeline, from, to).await?;
    let found = target.during(timeline, &history, (from, to)).await?;
    let failure = target.missing_names(timeline, &found).await;
    let mut changes = Vec::new();
    for location in found {
        let own = change::of(timeline, &history, location, from, period);
        changes.extend(own.into_iter().map(|change| (location, change)));
    }
    changes.sort_by_key(|(_, change)| change.revision);
    let mut previous = When::Unknown;
    for (_, change) in &mut changes {
        change.when = change.when.following(previous);
        previous = change.when;
    }
    let text = match changes.last() {
        None => {
            note(&format!("No changes {}.", timeline.span_text(from, to)));
            String::new()
        }
        Some(_) if options.count => patterns::counts(&target, &changes),
        Some(_) if options.fights => patterns::fights(&target, &changes),
        Some((location, last)) => {
            let mut text = list(timeline, &target, &changes);
            if target.is_single() {
                text += &consumers::outdated(timeline, location, last.revision).await?;
                text += &way_back(timeline, location, last).unwrap_or_default();
            }
            text
        }
    };
    Ok(Answer { text, failure })
}

fn list(timeline: &Timeline<'_>, target: &Target, changes: &[(&Location, Change)]) -> String {
    let row = |(location, change): &(&Location, Change)| {
        [
            timeline.clock.text(change.when),
            change.revision.to_string(),
            target.label(location),
            change.what.text(),
            change.by(),
        ]
    };
    let object = target.header();
    let rows: Vec<_> = changes.iter().map(row).collect();
    table(["TIME", "REVISION", object, "CHANGE", "BY"], &rows).concat()
}

/// The command that undoes the last change. It is always `restore`, because piping an object into kubectl would
/// overwrite its last-applied annotation and its field manager.
fn way_back(timeline: &Timeline<'_>, location: &Location, last: &Change) -> Option<String> {
    let secrets = if location.folder == "secrets" {
        " --show-secrets"
    } else {
        ""
    };
    let object = arguments(location) + secrets;
    match last.what {
        What::Created | What::Unreadable(_) => None,
        What::Deleted | What::DeletionRequested => {
            let command = timeline.command(&format!("restore {object}"));
            Some(format!("To get it back: {command}\n"))
        }
        What::Recreated | What::Field(_) => {
            let before = timeline.available(last.revision - 1)?;
            let command = timeline.command(&format!("restore {object} --at {before}"));
            Some(format!("To undo the last change: {command}\n"))
        }
    }
}
