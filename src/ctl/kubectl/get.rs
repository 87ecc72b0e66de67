//! `kubectl past get`: objects as they were.

use super::history::History;
use super::options::{Get, Output};
use super::target;
use super::text::{note, printable, table};
use super::timeline::Timeline;
use crate::ctl::outcome::Failure;
use crate::kubernetes::{Location, Object, Selection, manifest, resource, yaml};
use crate::types::Revision;
use serde_json::{Value, json};

pub(super) async fn run(timeline: &Timeline<'_>, options: &Get) -> Result<String, Failure> {
    let selection = target::select(timeline, &options.objects).await?;
    let at = options.at.map(|at| timeline.resolve(at)).transpose()?;
    if let Some(at) = at {
        note(&format!("As of {}.", timeline.moment_text(at)));
    }
    let history = timeline
        .history_since(&selection, at.unwrap_or(timeline.oldest()))
        .await?;
    let shown = history
        .locations()
        .filter(|it| target::is_shown(&selection, it));
    let with_revision = |location| {
        let revision = at.or_else(|| last_intact(timeline, &history, location))?;
        history
            .version_at(location, revision)
            .map(|_| (location, revision))
    };
    let found: Vec<_> = shown.filter_map(with_revision).collect();
    if found.is_empty() {
        return Err(target::not_found_at(timeline, &selection, at));
    }
    let objects = || objects(&history, &selection, &found, options);
    Ok(match options.output {
        None => list(timeline, &history, &selection, &found),
        Some(Output::Name) => found
            .iter()
            .map(|it| printable(&resource::short(it.0)) + "\n")
            .collect(),
        Some(Output::Yaml) => documents(&objects()?),
        Some(Output::Json) => {
            let mut items: Vec<Value> = objects()?.into_iter().map(|it| it.0).collect();
            let json = match target::is_single(&selection) {
                true => items.pop().unwrap_or_default(),
                false => json!({"apiVersion": "v1", "kind": "List", "items": items}),
            };
            escaped(&format!("{json:#}\n"))
        }
    })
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
        // Its deletion began before the history.
        None => Some(history.versions(location).first()?.revision),
    }
}

fn list(
    timeline: &Timeline<'_>,
    history: &History<'_>,
    selection: &Selection,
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
            target::label(selection, location),
            state.to_owned(),
            since.unwrap_or_default(),
        ]
    };
    let rows: Vec<_> = found.iter().map(row).collect();
    table(["OBJECT", "STATE", "SINCE"], &rows).concat()
}

fn objects(
    history: &History<'_>,
    selection: &Selection,
    found: &[(&Location, Revision)],
    options: &Get,
) -> Result<Vec<Object>, Failure> {
    let mut objects = Vec::new();
    for &(location, revision) in found {
        let label = target::label(selection, location);
        let mut object = match history.at(location, revision) {
            Some(Ok(object)) => object,
            Some(Err(why)) if found.len() == 1 => {
                return Err(Failure::error(printable(&format!("{label} is {why}"))));
            }
            Some(Err(why)) => {
                note(&format!("! {label} is left out: it is {why}."));
                continue;
            }
            None => continue,
        };
        if !options.full {
            if !matches!(
                object.text("/spec/persistentVolumeReclaimPolicy"),
                "" | "Retain"
            ) {
                note(&format!(
                    "! {label} is shown with the reclaim policy Retain, because Delete could destroy its disk."
                ));
            }
            object = manifest::of(object);
        } else if !object.text("/spec/claimRef/uid").is_empty() {
            note(&format!(
                "! Don't apply {label} like this: the UID of a deleted claim can destroy its disk."
            ));
        }
        if object.has_unknown_fields() {
            note(&format!(
                "! {label} has fields that this version doesn't know."
            ));
        }
        if !options.objects.show_secrets {
            object.hide_secrets();
        }
        objects.push(object);
    }
    if !options.objects.show_secrets && objects.iter().any(Object::is_secret) {
        note("! The values of Secrets are hidden. Add --show-secrets to print them.");
    }
    Ok(objects)
}

pub(super) fn documents(objects: &[Object]) -> String {
    let documents: Vec<_> = objects.iter().map(|it| yaml::write(&it.0)).collect();
    documents.join("---\n")
}

/// JSON allows some control characters unescaped, but a terminal would act on them.
fn escaped(json: &str) -> String {
    let mut out = String::new();
    for character in json.chars() {
        match yaml::is_printable(character) || character == '\n' {
            true => out.push(character),
            false => out += &format!("\\u{:04x}", u32::from(character)),
        }
    }
    out
}
