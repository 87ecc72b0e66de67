//! `kubectl past get`: objects as they were.

use super::history::History;
use super::options::{Format, Get, Output};
use super::target::{self, Target};
use super::text::{note, printable, table};
use super::timeline::Timeline;
use super::{Answer, manifests};
use crate::kubernetes::{Location, Object, resource, yaml};
use quorate_base::types::Revision;
use quorate_ctl::outcome::Failure;
use quorate_ctl::print::counted;
use serde_json::{Value, json};

pub(super) async fn run(timeline: &Timeline<'_>, options: &Get) -> Result<Answer, Failure> {
    let target = target::select(timeline, &options.objects).await?;
    let at = options.at.map(|at| timeline.resolve(at)).transpose()?;
    if let Some(at) = at {
        note(&format!("As of {}.", timeline.moment_text(at)));
    }
    let history = target
        .history_since(timeline, at.unwrap_or(timeline.oldest()))
        .await?;
    let mut found = Vec::new();
    for location in history.locations() {
        if let Some(revision) = at.or_else(|| last_intact(timeline, &history, location)) {
            match target.matches(&history, location, revision) {
                Ok(true) => found.push((location, revision)),
                Ok(false) => {}
                Err(why) => history.mark_incomplete(location, &why),
            }
        }
    }
    if found.is_empty() {
        return Err(target.not_found_at(timeline, at).await);
    }
    let locations: Vec<_> = found.iter().map(|it| it.0).collect();
    let mut failure = target.missing_names(timeline, &locations).await;
    let objects = || objects(timeline, &history, &target, &found, options);
    let text = match &options.output {
        None => list(timeline, &history, &target, &found),
        Some(Output::Name) => locations
            .iter()
            .map(|it| printable(&resource::short(it)) + "\n")
            .collect(),
        Some(Output::Objects(format)) => match (&objects().await?[..], format) {
            ([], _) => String::new(),
            ([only], Format::Json) if target.is_single() => json_text(&only.0),
            (all, _) => printed(all, *format),
        },
        Some(Output::Template(template)) => {
            let exact = match &objects().await?[..] {
                [] => Ok(String::new()),
                [only] if target.is_single() => template.render(&only.0),
                all => template.render(&json_list(all)),
            };
            let exact =
                exact.map_err(|why| Failure::error(format!("cannot apply the template: {why}")))?;
            let text = printable_lines(&exact);
            if text != exact {
                failure.get_or_insert(Failure::error(
                    "control characters were replaced with escapes. Use -o json for the exact values",
                ));
            }
            text
        }
    };
    Ok(Answer { text, failure })
}

/// The revision to show if the user names none.
fn last_intact(
    timeline: &Timeline<'_>,
    history: &History<'_>,
    location: &Location,
) -> Option<Revision> {
    if history.is_intact(location) {
        return Some(timeline.newest());
    }
    match history.deletion(location) {
        Some(deletion) => timeline.available(deletion - 1),
        // The object's deletion began before the available history, so use its oldest known version.
        None => Some(history.versions(location).first()?.revision),
    }
}

fn list(
    timeline: &Timeline<'_>,
    history: &History<'_>,
    target: &Target,
    found: &[(&Location, Revision)],
) -> String {
    let row = |&(location, revision): &(&Location, Revision)| {
        let last = history.versions(location).last();
        let (state, since) = match (last, history.deletion(location)) {
            (Some(last), deletion) if last.value.is_none() => {
                ("deleted", deletion.or(Some(last.revision)))
            }
            (_, deletion) if !history.is_intact(location) => ("terminating", deletion),
            (_, Some(deletion)) => ("deleted and created again", Some(deletion)),
            (Some(last), None) if last.revision > revision => ("changed", Some(last.revision)),
            _ => ("exists", None),
        };
        let since = since.map(|since| timeline.clock.text(timeline.clock.written(since)));
        [
            target.label(location),
            state.to_owned(),
            since.unwrap_or_default(),
        ]
    };
    let unreadable =
        |it: &(&Location, Revision)| Some((target.label(it.0), history.current(it.0)?.err()?));
    let unreadable: Vec<_> = found.iter().filter_map(unreadable).collect();
    if let Some((label, why)) = unreadable.first() {
        let count = counted(unreadable.len() as u64, "unreadable object");
        note(&format!(
            "! The state of {count} is uncertain. For example, {label} is {why}."
        ));
    }
    let rows: Vec<_> = found.iter().map(row).collect();
    table(["OBJECT", "STATE", "SINCE"], &rows).concat()
}

/// The objects to print. The values of Secrets are hidden here, so that no format or template can reach them.
async fn objects(
    timeline: &Timeline<'_>,
    history: &History<'_>,
    target: &Target,
    found: &[(&Location, Revision)],
    options: &Get,
) -> Result<Vec<Object>, Failure> {
    // Templates are mostly used for the fields that a manifest lacks, such as the status.
    let is_template = matches!(options.output, Some(Output::Template(_)));
    let mut stored = Vec::new();
    for &(location, revision) in found {
        let label = target.label(location);
        match history.at(location, revision) {
            Some(Ok(object)) => {
                if !is_template {
                    warn_before_applying(&label, &object, options.full);
                }
                stored.push((location.clone(), object, revision));
            }
            Some(Err(why)) => {
                note(&format!("! {label} is left out: it is {why}."));
                history.mark_incomplete(location, &why);
            }
            None => {}
        }
    }
    let hides = !options.objects.show_secrets && stored.iter().any(|it| it.1.is_secret());
    let mut objects = match options.full || is_template || stored.is_empty() {
        true => stored.into_iter().map(|it| it.1).collect(),
        false => manifests::shown(timeline, stored, !hides).await?,
    };
    if hides {
        objects.iter_mut().for_each(Object::hide_secrets);
        note("! The values of Secrets are hidden. Add --show-secrets to print them.");
    }
    Ok(objects)
}

fn warn_before_applying(label: &str, object: &Object, is_full: bool) {
    let policy = object.text("/spec/persistentVolumeReclaimPolicy");
    if !is_full && !matches!(policy, "" | "Retain") {
        note(&format!(
            "! {label} is shown with the reclaim policy Retain, because Delete could destroy its disk."
        ));
    }
    if is_full && !object.text("/spec/claimRef/uid").is_empty() {
        note(&format!(
            "! Don't apply {label} like this: the UID of a deleted claim can destroy its disk."
        ));
    }
    // A manifest has no status, so unknown fields there don't matter.
    let mut shown = object.clone();
    if !is_full {
        shown.remove("", &["status"]);
    }
    if shown.has_unknown_fields() {
        note(&format!(
            "! {label} has fields that this version doesn't know."
        ));
    }
}

pub(super) fn printed(objects: &[Object], format: Format) -> String {
    match format {
        Format::Yaml => documents(objects),
        Format::Json => json_text(&json_list(objects)),
    }
}

pub(super) fn documents(objects: &[Object]) -> String {
    let documents: Vec<_> = objects.iter().map(|it| yaml::write(&it.0)).collect();
    documents.join("---\n")
}

fn json_list(objects: &[Object]) -> Value {
    let items: Vec<_> = objects.iter().map(|it| &it.0).collect();
    json!({"apiVersion": "v1", "kind": "List", "items": items})
}

/// Escapes everything that a terminal would act on, except line endings and tabs.
fn printable_lines(text: &str) -> String {
    let line = |line: &str| {
        let body = line.strip_suffix("\r\n").or(line.strip_suffix('\n'));
        let body = body.unwrap_or(line);
        printable(body) + &line[body.len()..]
    };
    text.split_inclusive('\n').map(line).collect()
}

/// JSON allows some control characters unescaped, but a terminal would act on them.
fn json_text(json: &Value) -> String {
    let mut out = String::new();
    for character in format!("{json:#}\n").chars() {
        match yaml::is_printable(character) || character == '\n' {
            true => out.push(character),
            false => out += &format!("\\u{:04x}", u32::from(character)),
        }
    }
    out
}
