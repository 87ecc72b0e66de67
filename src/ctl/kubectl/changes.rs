//! `kubectl past changes`: every change in a period, oldest first.

use super::change::{self, Change, What};
use super::clock::When;
use super::options::Changes;
use super::text::{arguments, note, table};
use super::timeline::Timeline;
use super::{consumers, patterns, target};
use crate::ctl::outcome::Failure;
use crate::kubernetes::{Location, Selection};

pub(super) async fn run(timeline: &Timeline<'_>, options: &Changes) -> Result<String, Failure> {
    let period = &options.period;
    let selection = target::select(timeline, &period.objects).await?;
    let (from, to) = timeline.period(period)?;
    let span = timeline.span_text(from, to);
    let history = timeline.history(&selection, from, to).await?;
    if history.locations().next().is_none() {
        return Err(target::not_found(&selection, &span));
    }
    let mut changes = Vec::new();
    for location in history
        .locations()
        .filter(|it| target::is_shown(&selection, it))
    {
        let own = change::of(timeline, &history, location, from, period);
        changes.extend(own.into_iter().map(|change| (location, change)));
    }
    changes.sort_by_key(|(_, change)| change.revision);
    let mut previous = When::Unknown;
    for (_, change) in &mut changes {
        change.when = change.when.following(previous);
        previous = change.when;
    }
    if changes.is_empty() {
        note(&format!("No changes {span}."));
        return Ok(String::new());
    }
    if options.count {
        return Ok(patterns::counts(&selection, &changes));
    }
    if options.fights {
        return Ok(patterns::fights(&selection, &changes));
    }
    let mut output = list(timeline, &selection, &changes);
    if let Some((location, last)) = changes.last().filter(|_| target::is_single(&selection)) {
        output += &consumers::outdated(timeline, location, last.revision).await?;
        output += &way_back(timeline, location, last).unwrap_or_default();
    }
    Ok(output)
}

fn list(timeline: &Timeline<'_>, selection: &Selection, changes: &[(&Location, Change)]) -> String {
    let row = |(location, change): &(&Location, Change)| {
        [
            timeline.clock.text(change.when),
            change.revision.to_string(),
            target::label(selection, location),
            change.what.text(),
            change.by(),
        ]
    };
    let object = if target::is_single(selection) {
        ""
    } else {
        "OBJECT"
    };
    let rows: Vec<_> = changes.iter().map(row).collect();
    table(["TIME", "REVISION", object, "CHANGE", "BY"], &rows).concat()
}

/// The command that undoes the last change.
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
            let command = timeline.command(&format!("get {object} --at {before} -o yaml"));
            Some(format!(
                "To undo the last change: {command} | kubectl replace -f -\n"
            ))
        }
    }
}
