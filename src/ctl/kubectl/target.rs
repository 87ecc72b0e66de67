//! From `TYPE/NAME` and `--namespace` to a selection of objects.

use super::options::Objects;
use super::text::printable;
use super::timeline::Timeline;
use crate::ctl::outcome::Failure;
use crate::kubernetes::location::DEFINITIONS;
use crate::kubernetes::resource::{self, Resource};
use crate::kubernetes::{Location, Selection};
use crate::types::Revision;

pub(super) async fn select(
    timeline: &Timeline<'_>,
    objects: &Objects,
) -> Result<Selection, Failure> {
    let namespace = objects
        .namespace
        .clone()
        .filter(|_| !objects.all_namespaces);
    let Some(typed) = &objects.typed else {
        return Ok(Selection {
            namespace,
            ..Selection::default()
        });
    };
    let (kind, name) = match (typed.split_once('/'), &objects.name) {
        (Some(_), Some(_)) => {
            return Err(Failure::bad_arguments(
                "expected one object, as TYPE/NAME or TYPE NAME",
            ));
        }
        (Some((kind, name)), None) => (kind, Some(name.to_owned())),
        (None, name) => (typed.as_str(), name.clone()),
    };
    let default = (!objects.all_namespaces).then(|| "default".to_owned());
    Ok(Selection {
        folder: folder(timeline, kind).await?,
        namespace: namespace.or(default),
        name,
    })
}

async fn folder(timeline: &Timeline<'_>, typed: &str) -> Result<Option<String>, Failure> {
    if typed == "all" {
        return Ok(None);
    }
    if let Some(resource) = Resource::find_built_in(typed) {
        return Ok(Some(resource.folder.clone()));
    }
    let definitions = Selection::folder(DEFINITIONS);
    let history = timeline
        .history_since(&definitions, timeline.oldest())
        .await?;
    let known = history.locations().filter_map(|it| history.last_known(it));
    let resources = known.map(|definition| Resource::custom(&definition));
    let mut folders: Vec<_> = resources
        .filter(|it| it.is_called(typed))
        .map(|it| it.folder)
        .collect();
    if folders.len() > 1 {
        let names: Vec<_> = folders.iter().map(|it| resource::plural(it)).collect();
        let names = printable(&names.join(" or "));
        return Err(Failure::error(format!(
            "{typed:?} is ambiguous: use {names}"
        )));
    }
    let unknown = || Failure::error(format!("there is no resource type {typed:?}"));
    folders.pop().map(Some).ok_or_else(unknown)
}

/// Whether a command shows the object. Events and leases appear only if they are asked for by type.
pub(super) fn is_shown(selection: &Selection, location: &Location) -> bool {
    selection.folder.is_some() || !location.is_bookkeeping()
}

/// The selection for an error message: `cm/pricing in namespace shop`.
pub(super) fn describe(selection: &Selection) -> String {
    let what = match (&selection.folder, &selection.name) {
        (Some(folder), Some(name)) => resource::short(&Location::new(folder, "", name)),
        (Some(folder), None) => resource::plural(folder),
        (None, _) => "objects".to_owned(),
    };
    match namespace_of(selection) {
        Some(namespace) => printable(&format!("{what} in namespace {namespace}")),
        None => printable(&what),
    }
}

/// The selected namespace, unless the type is known to have none.
fn namespace_of(selection: &Selection) -> Option<&String> {
    let is_cluster_wide = selection
        .folder
        .as_deref()
        .is_some_and(resource::is_cluster_wide);
    selection.namespace.as_ref().filter(|_| !is_cluster_wide)
}

/// `when` is the time or span that was searched.
pub(super) fn not_found(selection: &Selection, when: &str) -> Failure {
    let advice = match namespace_of(selection) {
        Some(_) => "Try -A for all namespaces, or pass an older snapshot with --file",
        None => "For earlier times, pass a snapshot with --file",
    };
    Failure::error(format!("found no {} {when}. {advice}", describe(selection)))
}

pub(super) fn not_found_at(
    timeline: &Timeline<'_>,
    selection: &Selection,
    at: Option<Revision>,
) -> Failure {
    let when = match at {
        Some(at) => format!("at {}", timeline.moment_text(at)),
        None => format!("since {}", timeline.moment_text(timeline.oldest())),
    };
    not_found(selection, &when)
}

/// An object's name in a table, with its namespace unless the user named one.
pub(super) fn label(selection: &Selection, location: &Location) -> String {
    let short = resource::short(location);
    printable(
        &match selection.namespace.is_some() || location.namespace.is_empty() {
            true => short,
            false => format!("{short} -n {}", location.namespace),
        },
    )
}

/// Whether the user asked for one object.
pub(super) fn is_single(selection: &Selection) -> bool {
    selection.name.is_some() && selection.namespace.is_some()
}
