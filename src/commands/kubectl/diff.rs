//! `kubectl past diff`: how objects differ between two times, and who last touched each field.

use super::change::{self, Change, Field, What};
use super::clock::When;
use super::history::Decoded;
use super::options::Period;
use super::text::{VALUE_CHARS_MAX, note, printable, table, whole};
use super::timeline::Timeline;
use super::{Answer, target};
use crate::kubernetes::difference::{Path, Step};
use crate::kubernetes::yaml;
use quorate_ctl::outcome::Failure;
use serde_json::Value;
use similar::{Algorithm, ChangeTag, capture_diff_slices_deadline, group_diff_ops};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The number of unchanged lines to show around a changed line.
const CONTEXT_LINES: usize = 2;
/// The time limit for a line diff. After it, the algorithm returns a diff that may not be minimal.
const LINES_TIME_MAX: Duration = Duration::from_secs(1);

pub(super) async fn run(timeline: &Timeline<'_>, options: &Period) -> Result<Answer, Failure> {
    let target = target::select(timeline, &options.objects).await?;
    let (from, to) = timeline.period(options)?;
    let span = timeline.span_text(from, to);
    let history = target.history(timeline, from, to).await?;
    let found = target.during(timeline, &history, (from, to)).await?;
    let failure = target.missing_names(timeline, &found).await;
    let (mut rows, mut details) = (Vec::new(), vec![String::new()]);
    for location in found {
        let value = |revision| history.version_at(location, revision).map(|it| &it.value);
        if value(from) == value(to) {
            continue;
        }
        let [old, new] = [from, to].map(|revision| history.at(location, revision));
        let differences = change::compare(old.as_ref(), new.as_ref(), options);
        let changes = change::of(timeline, &history, location, from, options);
        let by_subject: BTreeMap<_, _> = changes.iter().map(|it| (subject(&it.what), it)).collect();
        let label = target.label(location);
        for what in &differences {
            let last = by_subject.get(&subject(what)).copied();
            let last = last.or_else(|| changes.iter().rfind(|it| overlaps(&it.what, what)));
            let time = timeline
                .clock
                .text(last.map_or(When::Unknown, |it| it.when));
            let (field, (change, lines)) = match what {
                What::Field(field) => (field.path(), describe(field)),
                other => (String::new(), (other.text(), String::new())),
            };
            rows.push([
                time,
                label.clone(),
                field,
                change,
                last.map(Change::by).unwrap_or_default(),
            ]);
            details.push(lines);
        }
        for key in unchanged_secrets(old.as_ref(), new.as_ref()).filter(|_| !differences.is_empty())
        {
            rows.push([
                String::new(),
                label.clone(),
                key,
                "unchanged".to_owned(),
                String::new(),
            ]);
            details.push(String::new());
        }
    }
    if rows.is_empty() {
        note(&format!("Unchanged {span}."));
        let text = String::new();
        return Ok(Answer { text, failure });
    }
    note(&format!("Differences {span}:"));
    let lines = table(["TIME", target.header(), "FIELD", "CHANGE", "BY"], &rows);
    let lines = lines.into_iter().zip(details);
    let text = lines.map(|(line, below)| line + &below).collect();
    Ok(Answer { text, failure })
}

fn subject(what: &What) -> String {
    match what {
        What::Field(field) => field.path(),
        other => other.text(),
    }
}

/// Whether `change` could have contributed to `difference`. For example, editing a container contributes to the
/// difference that shows the container as added.
fn overlaps(change: &What, difference: &What) -> bool {
    match (change, difference) {
        (What::Field(one), What::Field(other)) => {
            let (one, other) = (&one.difference.path, &other.difference.path);
            one.starts_with(other) || other.starts_with(one)
        }
        (other, _) => matches!(other, What::Created),
    }
}

/// The paths of a Secret's values that are the same in both versions.
fn unchanged_secrets<'o>(
    old: Option<&'o Decoded>,
    new: Option<&'o Decoded>,
) -> impl Iterator<Item = String> {
    let data = |version: Option<&'o Decoded>| {
        let secret = version?.as_ref().ok().filter(|it| it.is_secret())?;
        secret.0["data"].as_object()
    };
    data(old).zip(data(new)).into_iter().flat_map(|(old, new)| {
        let same = old
            .iter()
            .filter(|(key, value)| new.get(*key) == Some(value));
        same.map(|(key, _)| Path(&["data", key].map(|it| Step::Field(it.to_owned()))).to_string())
    })
}

/// Returns the field's table cell, and extra lines to print below its row for values that don't fit in the cell.
fn describe(field: &Field) -> (String, String) {
    let values = [&field.difference.old, &field.difference.new];
    let is_long = |value: &&Value| {
        let is_file = value
            .as_str()
            .is_some_and(|text| text.trim_end().contains('\n'));
        is_file || value.is_object() || whole(value).chars().count() > VALUE_CHARS_MAX
    };
    if field.is_secret || !values.iter().any(is_long) {
        return (field.summary(), String::new());
    }
    let cell = match values {
        [Value::Null, _] => "added:",
        [_, Value::Null] => "removed:",
        _ => "changed:",
    };
    let [old, new] = values.map(|value| match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => yaml::write(other),
    });
    (cell.to_owned(), changed_lines(&old, &new))
}

fn changed_lines(old: &str, new: &str) -> String {
    let [old, new] = [old, new].map(|text| text.split_inclusive('\n').collect::<Vec<_>>());
    let deadline = (Instant::now() + LINES_TIME_MAX).into_std();
    let operations = capture_diff_slices_deadline(Algorithm::Myers, &old, &new, Some(deadline));
    let hunks = group_diff_ops(operations, CONTEXT_LINES)
        .into_iter()
        .map(|hunk| {
            let lines = hunk.iter().flat_map(|it| it.iter_changes(&old, &new));
            let lines = lines.map(|line| {
                let sign = match line.tag() {
                    ChangeTag::Equal => ' ',
                    ChangeTag::Delete => '-',
                    ChangeTag::Insert => '+',
                };
                format!(
                    "    {sign} {}\n",
                    printable(line.value().trim_end_matches('\n'))
                )
            });
            lines.collect::<String>()
        });
    hunks.collect::<Vec<_>>().join("      ...\n")
}
