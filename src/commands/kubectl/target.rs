//! From types, names, labels and a Helm release on the command line to the objects that they select.

use super::history::History;
use super::options::Objects;
use super::text::{nearest, printable};
use super::timeline::Timeline;
use super::types;
use crate::kubernetes::labels::Selector;
use crate::kubernetes::location::NAMESPACES;
use crate::kubernetes::stored::Unreadable;
use crate::kubernetes::{Location, Object, Selection, resource};
use quorate_base::types::Revision;
use quorate_ctl::outcome::Failure;

/// The objects that the user asked for.
pub(super) struct Target {
    /// The keys to read: one selection for each type and name. Never empty, and either all have a name or none.
    parts: Vec<Selection>,
    /// `None` stands for all namespaces. A release lives in this namespace, but can have objects anywhere.
    namespace: Option<String>,
    pub(super) release: Option<String>,
    labels: Selector,
}

pub(super) async fn select(timeline: &Timeline<'_>, objects: &Objects) -> Result<Target, Failure> {
    let has_default = !objects.words.is_empty() || objects.release.is_some();
    let default = has_default.then(|| "default".to_owned());
    let namespace = objects.namespace.clone().or(default);
    let mut target = Target {
        parts: Vec::new(),
        namespace: namespace.filter(|_| !objects.all_namespaces),
        release: objects.release.clone(),
        labels: objects.selector.clone().unwrap_or_default(),
    };
    for (typed, name) in types::with_names(&objects.words)? {
        target.parts.push(Selection {
            folder: types::folder(timeline, typed).await?,
            namespace: target
                .namespace
                .clone()
                .filter(|_| target.release.is_none()),
            name: name.map(str::to_owned),
        });
    }
    match target.is_named() && target.is_filtered() {
        true => Err(Failure::bad_arguments(
            "names cannot be combined with --selector or --release",
        )),
        false => Ok(target),
    }
}

/// The name of the release, if Helm keeps the record of one of its versions at this location.
fn recorded_release(location: &Location) -> Option<&str> {
    let rest = location.name.strip_prefix("sh.helm.release.v1.")?;
    let (name, version) = rest.rsplit_once(".v")?;
    let is_storage = matches!(location.folder.as_str(), "secrets" | "configmaps");
    (is_storage && version.parse::<u64>().is_ok()).then_some(name)
}

/// The namespace and name of the Helm release that installed an object.
fn owning_release(object: &Object) -> Option<(&str, &str)> {
    let annotation = |name: &str| object.0["metadata"]["annotations"][name].as_str();
    annotation("meta.helm.sh/release-namespace").zip(annotation("meta.helm.sh/release-name"))
}

impl Target {
    fn is_filtered(&self) -> bool {
        self.release.is_some() || !self.labels.is_empty()
    }

    /// Whether nothing but a namespace narrows the selection.
    pub(super) fn is_everything(&self) -> bool {
        !self.is_filtered() && self.parts.iter().any(|it| it.folder.is_none())
    }

    pub(super) fn is_named(&self) -> bool {
        self.parts.iter().any(|it| it.name.is_some())
    }

    /// Whether the user asked for one object.
    pub(super) fn is_single(&self) -> bool {
        let is_one = matches!(&self.parts[..], [only] if only.folder.is_some());
        is_one && self.is_named() && self.namespace.is_some()
    }

    /// The objects of the selected types and names. Labels and releases are not checked, because they change over time.
    pub(super) async fn history<'t>(
        &self,
        timeline: &'t Timeline<'_>,
        from: Revision,
        to: Revision,
    ) -> Result<History<'t>, Failure> {
        let mut all = timeline.history(&self.parts[0], from, to).await?;
        for part in &self.parts[1..] {
            let more = timeline.history(part, from, to).await?;
            for location in more.locations() {
                if all.versions(location).is_empty() {
                    let versions = more.versions(location).iter();
                    all.extend(versions.map(|it| (location.clone(), it.clone())).collect());
                }
            }
        }
        Ok(all)
    }

    pub(super) async fn history_since<'t>(
        &self,
        timeline: &'t Timeline<'_>,
        from: Revision,
    ) -> Result<History<'t>, Failure> {
        self.history(timeline, from, timeline.newest()).await
    }

    fn is_own_release(&self, namespace: &str, name: &str) -> bool {
        self.release.as_deref() == Some(name)
            && self.namespace.as_ref().is_none_or(|it| it == namespace)
    }

    /// Whether Helm keeps the record of a version of the selected release at this location.
    pub(super) fn is_release_record(&self, location: &Location) -> bool {
        recorded_release(location).is_some_and(|it| self.is_own_release(&location.namespace, it))
    }

    /// Whether the object exists at `revision` and is selected then. Fails if that depends on an unreadable version.
    /// Events and leases are selected only if the user names their type.
    pub(super) fn matches(
        &self,
        history: &History<'_>,
        location: &Location,
        revision: Revision,
    ) -> Result<bool, Unreadable> {
        let has_type = |part: &Selection| part.folder.as_ref() == Some(&location.folder);
        let is_shown = !location.is_bookkeeping() || self.parts.iter().any(has_type);
        let Some(version) = history.version_at(location, revision).filter(|_| is_shown) else {
            return Ok(false);
        };
        let object = || history.decode(location, version).transpose();
        let is_in_release = match (&self.release, recorded_release(location)) {
            (None, _) => true,
            (Some(_), Some(_)) => self.is_release_record(location),
            (Some(_), None) => object()?.is_some_and(|it| {
                owning_release(&it)
                    .is_some_and(|(namespace, name)| self.is_own_release(namespace, name))
            }),
        };
        Ok(is_in_release
            && (self.labels.is_empty() || object()?.is_some_and(|it| self.labels.matches(&it))))
    }

    /// Like [`Self::matches`], but an unreadable version counts as a match, because it can't be ruled out.
    pub(super) fn may_match(
        &self,
        history: &History<'_>,
        location: &Location,
        revision: Revision,
    ) -> bool {
        self.matches(history, location, revision).unwrap_or(true)
    }

    /// The objects that are selected at any time in a period, so that the removal of a label still shows. Fails if there
    /// are none.
    pub(super) async fn during<'h>(
        &self,
        timeline: &Timeline<'_>,
        history: &'h History<'_>,
        (from, to): (Revision, Revision),
    ) -> Result<Vec<&'h Location>, Failure> {
        let (mut found, mut undecided) = (Vec::new(), Vec::new());
        for location in history.locations() {
            let mut unreadable = None;
            let is_selected = history.versions(location).iter().any(|version| {
                let verdict = self.matches(history, location, version.revision);
                verdict.unwrap_or_else(|why| {
                    unreadable = Some(why);
                    false
                })
            });
            match is_selected {
                true => found.push(location),
                false => undecided.extend(unreadable.map(|why| (location, why))),
            }
        }
        for (location, why) in undecided {
            // If other objects were found, ignore an unreadable one that didn't change, because it would add nothing to
            // a list of changes.
            if found.is_empty()
                || history
                    .versions(location)
                    .iter()
                    .any(|it| it.revision > from)
            {
                history.mark_incomplete(location, &why);
            }
        }
        if history.locations().next().is_none() || self.is_filtered() && found.is_empty() {
            return Err(self
                .not_found(timeline, &timeline.span_text(from, to))
                .await);
        }
        Ok(found)
    }

    /// An object's name in a table, with its namespace unless that is the one the user named.
    pub(super) fn label(&self, location: &Location) -> String {
        let (short, namespace) = (resource::short(location), &location.namespace);
        match namespace.is_empty() || self.namespace.as_ref() == Some(namespace) {
            true => printable(&short),
            false => printable(&format!("{short} -n {namespace}")),
        }
    }

    /// The header for a column of labels. It is empty for a single object, which leaves the column out.
    pub(super) fn header(&self) -> &'static str {
        if self.is_single() { "" } else { "OBJECT" }
    }

    /// The selection for an error message: `cm/pricing in namespace shop`.
    pub(super) fn describe(&self) -> String {
        let what = |part: &Selection| match (&part.folder, &part.name) {
            (Some(folder), Some(name)) => resource::short(&Location::new(folder, "", name)),
            (Some(folder), None) => resource::plural(folder),
            (None, Some(name)) => format!("object named {name}"),
            (None, None) => "objects".to_owned(),
        };
        let mut text = Vec::from_iter(self.parts.iter().map(what)).join(" or ");
        if !self.labels.is_empty() {
            text += &format!(" with the labels {:?}", self.labels.text());
        }
        if let Some(release) = &self.release {
            text += &format!(" of the Helm release {release}");
        }
        if let Some(namespace) = self.namespace_in_effect() {
            text += &format!(" in namespace {namespace}");
        }
        printable(&text)
    }

    /// The selected namespace, unless the resource types are known to be cluster-scoped.
    pub(super) fn namespace_in_effect(&self) -> Option<&String> {
        let is_cluster_wide = |part: &Selection| {
            part.folder
                .as_deref()
                .is_some_and(resource::is_cluster_wide)
        };
        let matters = self.release.is_some() || !self.parts.iter().all(is_cluster_wide);
        self.namespace.as_ref().filter(|_| matters)
    }

    /// The error for a selection that matches nothing. `when` describes the time or period that was searched.
    async fn not_found(&self, timeline: &Timeline<'_>, when: &str) -> Failure {
        let advice = match self.namespace_in_effect() {
            Some(_) => "Try -A for all namespaces, or pass an older snapshot with --file",
            None => "For earlier times, pass a snapshot with --file",
        };
        let (what, guess) = (self.describe(), self.guess(timeline).await);
        Failure::error(format!("found no {what} {when}.{guess} {advice}"))
    }

    pub(super) async fn not_found_at(
        &self,
        timeline: &Timeline<'_>,
        at: Option<Revision>,
    ) -> Failure {
        let when = match at {
            Some(at) => format!("at {}", timeline.moment_text(at)),
            None => format!("since {}", timeline.moment_text(timeline.oldest())),
        };
        self.not_found(timeline, &when).await
    }

    /// The error for the names on the command line that are not among `found`, if there are any.
    pub(super) async fn missing_names(
        &self,
        timeline: &Timeline<'_>,
        found: &[&Location],
    ) -> Option<Failure> {
        let is_missing =
            |part: &&Selection| part.name.is_some() && !found.iter().any(|it| part.contains(it));
        let missing = Self {
            parts: self.parts.iter().filter(is_missing).cloned().collect(),
            namespace: self.namespace.clone(),
            release: None,
            labels: Selector::default(),
        };
        if missing.parts.is_empty() {
            return None;
        }
        let (what, guess) = (missing.describe(), missing.guess(timeline).await);
        Some(Failure::error(format!(
            "the result is incomplete: it has no {what}.{guess}"
        )))
    }

    /// A question that suggests a correction for a mistyped name, release or namespace. It is empty if nothing is close.
    async fn guess(&self, timeline: &Timeline<'_>) -> String {
        let mut guesses = Vec::new();
        for part in &self.parts {
            if let (Some(folder), Some(name)) = (&part.folder, &part.name) {
                let others = Selection {
                    name: None,
                    ..part.clone()
                };
                let name = similar(timeline, &others, name, |it| Some(it.name.as_str())).await;
                guesses.extend(name.map(|it| resource::short(&Location::new(folder, "", &it))));
            }
        }
        if let Some(release) = &self.release {
            let records = Selection {
                namespace: self.namespace.clone(),
                ..Selection::folder("secrets")
            };
            let name = similar(timeline, &records, release, recorded_release).await;
            guesses.extend(name.map(|it| format!("--release {it}")));
        }
        if let Some(namespace) = self.namespace_in_effect().filter(|_| guesses.is_empty()) {
            let namespaces = Selection::folder(NAMESPACES);
            let name = similar(timeline, &namespaces, namespace, |it| {
                Some(it.name.as_str())
            })
            .await;
            guesses.extend(name.map(|it| format!("-n {it}")));
        }
        match guesses.is_empty() {
            true => String::new(),
            false => printable(&format!(" Did you mean {}?", guesses.join(" and "))),
        }
    }
}

/// The name closest to `typed` among the selected objects. A failed read gives no suggestion, so that it doesn't
/// replace the error that is being reported.
async fn similar(
    timeline: &Timeline<'_>,
    among: &Selection,
    typed: &str,
    name_of: fn(&Location) -> Option<&str>,
) -> Option<String> {
    let history = timeline
        .history_since(among, timeline.oldest())
        .await
        .ok()?;
    nearest(typed, history.locations().filter_map(name_of)).map(str::to_owned)
}
