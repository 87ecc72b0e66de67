//! What happened to an object, one field at a time.

use super::clock::When;
use super::history::{Decoded, History};
use super::options::Period;
use super::text::{briefly, printable};
use super::timeline::Timeline;
use crate::kubernetes::difference::{self, Difference, Path, Step};
use crate::kubernetes::managers::{self, Author};
use crate::kubernetes::stored::Unreadable;
use crate::kubernetes::{Location, Object, manifest};
use base64::prelude::{BASE64_STANDARD, Engine};
use quorate_base::types::Revision;
use serde_json::Value;

pub(super) struct Change {
    pub(super) revision: Revision,
    pub(super) when: When,
    pub(super) what: What,
    pub(super) manager: Option<String>,
}

pub(super) enum What {
    Created,
    DeletionRequested,
    Deleted,
    /// The object's UID changed during a gap in the history, so it was deleted and created again.
    Recreated,
    Unreadable(Unreadable),
    Field(Field),
}

pub(super) struct Field {
    pub(super) difference: Difference,
    /// Whether the field's values are secret and must not be shown.
    pub(super) is_secret: bool,
}

impl Change {
    pub(super) fn by(&self) -> String {
        printable(self.manager.as_deref().unwrap_or("(not recorded)"))
    }
}

impl What {
    pub(super) fn text(&self) -> String {
        match self {
            Self::Created => "created".to_owned(),
            Self::DeletionRequested => "deletion requested".to_owned(),
            Self::Deleted => "deleted".to_owned(),
            Self::Recreated => "deleted and created again".to_owned(),
            Self::Unreadable(why) => {
                printable(&format!("written, but one of the two versions is {why}"))
            }
            Self::Field(field) => format!("{} {}", field.short_path(), field.summary()),
        }
    }
}

impl Field {
    pub(super) fn path(&self) -> String {
        Path(&self.difference.path).to_string()
    }

    /// The end of the field's path, starting at the last list in it. That is enough to recognize the field.
    fn short_path(&self) -> String {
        let path = &self.difference.path;
        let last_item = path.iter().rposition(|it| matches!(it, Step::Item(_)));
        let is_obvious = matches!(self.difference.name(0), "spec" | "metadata") && path.len() > 1;
        let start = last_item.map_or(usize::from(is_obvious), |item| item.saturating_sub(1));
        Path(&path[start..]).to_string()
    }

    /// The old and the new value, short enough for a table.
    pub(super) fn values(&self) -> [String; 2] {
        match self.is_secret {
            true => ["(hidden)"; 2].map(str::to_owned),
            false => briefly(&self.difference.old, &self.difference.new),
        }
    }

    pub(super) fn summary(&self) -> String {
        let is_whole = |value: &Value| self.is_secret || value.is_object();
        match (&self.difference.old, &self.difference.new) {
            (Value::Null, new) if is_whole(new) => "added".to_owned(),
            (old, Value::Null) if is_whole(old) => "removed".to_owned(),
            _ if self.is_secret => "changed".to_owned(),
            _ => self.values().join(" -> "),
        }
    }
}

/// What differs between two versions. `None` is an object that doesn't exist.
pub(super) fn compare(old: Option<&Decoded>, new: Option<&Decoded>, options: &Period) -> Vec<What> {
    let (old, new) = match (old, new) {
        (None, None) => return Vec::new(),
        (None, Some(_)) => return vec![What::Created],
        (Some(_), None) => return vec![What::Deleted],
        (Some(Err(why)), _) | (_, Some(Err(why))) => return vec![What::Unreadable(why.clone())],
        (Some(Ok(old)), Some(Ok(new))) => (old, new),
    };
    let mut found = Vec::new();
    found.extend((old.uid() != new.uid()).then_some(What::Recreated));
    found
        .extend((new.is_terminating() && !old.is_terminating()).then_some(What::DeletionRequested));
    let hides_secrets = (old.is_secret() || new.is_secret()) && !options.objects.show_secrets;
    let [old, new] = [old, new].map(|it| manifest::without_noise(readable(it), options.full));
    found.extend(
        difference::between(&old, &new)
            .into_iter()
            .map(|difference| {
                let is_secret = hides_secrets
                    && Object::is_secret_field(difference.name(0), difference.name(1));
                What::Field(Field {
                    difference,
                    is_secret,
                })
            }),
    );
    found
}

/// A Secret's values as text instead of base64, where they are text.
fn readable(object: &Object) -> Object {
    let mut copy = object.clone();
    let data = copy.0.get_mut("data").and_then(Value::as_object_mut);
    for (_, value) in data.filter(|_| object.is_secret()).into_iter().flatten() {
        let bytes = value
            .as_str()
            .and_then(|it| BASE64_STANDARD.decode(it).ok());
        if let Some(Ok(text)) = bytes.map(String::from_utf8) {
            *value = text.into();
        }
    }
    copy
}

/// An object's changes after a revision, oldest first.
pub(super) fn of(
    timeline: &Timeline<'_>,
    history: &History<'_>,
    location: &Location,
    after: Revision,
    options: &Period,
) -> Vec<Change> {
    let versions = history.versions(location).iter();
    let mut later = versions.filter(|it| it.revision > after).peekable();
    let mut old = later.peek().and_then(|_| history.at(location, after));
    let mut changes = Vec::<Change>::new();
    for version in later {
        let (revision, new) = (version.revision, history.decode(location, version));
        let is_one_write = timeline.is_continuous(revision);
        for what in compare(old.as_ref(), new.as_ref(), options) {
            if let What::Unreadable(why) = &what {
                history.mark_incomplete(location, why);
            }
            let author = match (&what, &old, &new) {
                (What::Created, _, Some(Ok(new))) => managers::creator(new),
                (What::Field(field), Some(Ok(old)), Some(Ok(new))) => {
                    managers::author_of(&field.difference, (old, new), is_one_write)
                }
                _ => None,
            };
            let (manager, time) = author
                .map(|Author { manager, unix_ms }| (manager, unix_ms))
                .unzip();
            // Show the author as unknown rather than absent, because the unreadable version may well record one.
            let is_hidden = matches!(what, What::Unreadable(_)) || matches!(new, Some(Err(_)));
            let manager = manager.or_else(|| is_hidden.then(|| "(unknown)".to_owned()));
            let when = time
                .flatten()
                .map_or_else(|| timeline.clock.written(revision), When::About);
            let when = changes
                .last()
                .map_or(when, |last| when.following(last.when));
            changes.push(Change {
                revision,
                when,
                what,
                manager,
            });
        }
        old = new;
    }
    changes
}
