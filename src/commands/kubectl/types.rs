//! The resource types on the command line.

use super::text::{nearest, printable};
use super::timeline::Timeline;
use crate::kubernetes::Selection;
use crate::kubernetes::location::DEFINITIONS;
use crate::kubernetes::resource::{self, Resource};
use quorate_ctl::outcome::Failure;

/// Stands for every type.
const ALL: &str = "all";

/// Pairs types with names, from `TYPE[,TYPE]... [NAME]...` or `TYPE/NAME...`. The result is never empty.
pub(super) fn with_names(words: &[String]) -> Result<Vec<(&str, Option<&str>)>, Failure> {
    let pairs: Option<Vec<_>> = match words {
        [] => Some(vec![(ALL, None)]),
        _ if words.iter().any(|it| it.contains('/')) => {
            let pairs = words.iter().map(|word| word.split_once('/'));
            pairs
                .map(|it| it.map(|(typed, name)| (typed, Some(name))))
                .collect()
        }
        [types] => Some(types.split_terminator(',').map(|it| (it, None)).collect()),
        [types, names @ ..] => {
            let mut pairs = Vec::new();
            for typed in types.split_terminator(',') {
                pairs.extend(names.iter().map(|name| (typed, Some(name.as_str()))));
            }
            Some(pairs)
        }
    };
    let is_valid = |(typed, name): &(&str, Option<&str>)| {
        !typed.is_empty() && !typed.contains(',') && *name != Some("")
    };
    let pairs = pairs.filter(|it| !it.is_empty() && it.iter().all(is_valid));
    pairs.ok_or_else(|| {
        Failure::bad_arguments(
            "expected types and then names, such as `deploy,svc web`, or pairs such as `deploy/web svc/web`",
        )
    })
}

/// The folder in which a type is stored, or `None` for all types.
pub(super) async fn folder(
    timeline: &Timeline<'_>,
    typed: &str,
) -> Result<Option<String>, Failure> {
    if typed == ALL {
        return Ok(None);
    }
    if let Some(resource) = Resource::find_built_in(typed) {
        return Ok(Some(resource.folder.clone()));
    }
    let definitions = Selection::folder(DEFINITIONS);
    let history = timeline
        .history_since(&definitions, timeline.oldest())
        .await?;
    let (mut custom, mut unreadable) = (Vec::new(), Vec::new());
    for location in history.locations() {
        match history.last_stored(location) {
            Some(Ok(definition)) => custom.push(Resource::custom(&definition)),
            Some(Err(why)) => {
                custom.extend(Resource::by_definition_name(&location.name));
                unreadable.push((location, why));
            }
            None => {}
        }
    }
    let called: Vec<_> = custom.iter().filter(|it| it.is_called(typed)).collect();
    let text = match &called[..] {
        [only] => return Ok(Some(only.folder.clone())),
        [] => {
            for (location, why) in &unreadable {
                history.mark_incomplete(location, why);
            }
            let verdict = if unreadable.is_empty() {
                "there is"
            } else {
                "found"
            };
            let guess = guess(typed, &custom).map(|it| format!(". Did you mean {it:?}?"));
            format!(
                "{verdict} no resource type {typed:?}{}",
                guess.unwrap_or_default()
            )
        }
        several => {
            let names = several.iter().map(|it| resource::plural(&it.folder));
            format!(
                "{typed:?} is ambiguous: use {}",
                Vec::from_iter(names).join(" or ")
            )
        }
    };
    Err(Failure::error(printable(&text)))
}

fn guess(typed: &str, custom: &[Resource]) -> Option<String> {
    let mut names: Vec<_> = Resource::all_built_in().flat_map(Resource::names).collect();
    names.extend(custom.iter().flat_map(Resource::names));
    nearest(&typed.to_lowercase(), names.iter().map(String::as_str)).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(line: &str) -> Option<String> {
        let words: Vec<_> = line.split(' ').map(str::to_owned).collect();
        let pairs = with_names(&words).ok()?.into_iter();
        let pairs = pairs.map(|(typed, name)| format!("{typed}/{}", name.unwrap_or("*")));
        Some(Vec::from_iter(pairs).join(" "))
    }

    #[test]
    fn every_type_is_paired_with_every_name() {
        for (line, expected) in [
            ("cm", "cm/*"),
            ("cm,svc,", "cm/* svc/*"),
            ("cm,svc a b", "cm/a cm/b svc/a svc/b"),
            ("cm/a svc/b", "cm/a svc/b"),
        ] {
            assert_eq!(pairs(line).as_deref(), Some(expected));
        }
        for wrong in [
            "", ",", "cm/", "/a", "cm ", "cm/a b", "cm svc/a", "cm,svc/a",
        ] {
            assert_eq!(pairs(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn only_close_types_are_suggested() {
        let custom = Vec::from_iter(Resource::by_definition_name("widgets.example.com"));
        for (typed, meant) in [
            ("deplyo", Some("deploy")),
            ("Secrtes", Some("secrets")),
            ("scv", Some("svc")),
            ("deployments.app", Some("deployments.apps")),
            ("widgets.exmaple.com", Some("widgets.example.com")),
            ("bananas", None),
        ] {
            assert_eq!(guess(typed, &custom).as_deref(), meant, "{typed}");
        }
    }
}
