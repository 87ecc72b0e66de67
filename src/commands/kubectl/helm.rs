//! What Helm's records say about a release, and which of its objects a restore can't cover.

use super::history::{History, Version};
use super::plan::Plan;
use super::target::Target;
use crate::kubernetes::{Location, Object, manifest};
use quorate_base::types::Revision;

/// When `helm uninstall` began, if `record` is a release record that the uninstall has marked.
pub(super) fn uninstall(history: &History<'_>, record: &Location) -> Option<Revision> {
    if !record.name.starts_with("sh.helm.release.") {
        return None;
    }
    let versions = history.versions(record).iter().rev();
    let stored = versions.skip_while(|it| it.value.is_none());
    let marked = stored.take_while(|it| {
        let version = history.decode(record, it);
        matches!(version, Some(Ok(object)) if manifest::is_uninstalled(&object))
    });
    // Without an earlier version, there is nothing to go back to.
    let first = marked.last()?.revision;
    history.version_at(record, first - 1).map(|_| first)
}

/// When an install or an upgrade last wrote one of Helm's records.
pub(super) fn deployed(history: &History<'_>, record: &Location) -> Option<Revision> {
    // An uninstall can also mark older records as superseded.
    let is_current = |it: &Object| {
        !manifest::is_uninstalled(it)
            && !it.is_terminating()
            && it.text("/metadata/labels/status") != "superseded"
    };
    let mut versions = history.versions(record).iter();
    let found = versions
        .rfind(|it| matches!(history.decode(record, it), Some(Ok(object)) if is_current(&object)));
    found.map(|it| it.revision)
}

/// When the last uninstall began, even if the release was installed again afterward.
pub(super) fn last_uninstall(history: &History<'_>, target: &Target) -> Option<Revision> {
    let began = |record: &Location| {
        let is_marked =
            |it: &Version| Some(manifest::is_uninstalled(&history.decode(record, it)?.ok()?));
        let mut pairs = history.versions(record).windows(2);
        let pair =
            pairs.rfind(|it| is_marked(&it[0]) == Some(false) && is_marked(&it[1]) == Some(true));
        pair.map(|it| it[1].revision)
    };
    let records = history
        .locations()
        .filter(|it| target.is_release_record(it));
    records.filter_map(began).max()
}

/// Names the records and objects that the release has gained since `at`, because applying manifests removes nothing.
pub(super) fn warn_of_additions(
    plan: &mut Plan,
    history: &History<'_>,
    target: &Target,
    at: Revision,
) {
    let advice = ". To undo an upgrade, use `helm rollback` instead, or Helm will list two versions as deployed.";
    for location in history
        .locations()
        .filter(|it| history.version_at(it, at).is_none())
    {
        if target.may_match(history, location, Revision::MAX) {
            plan.list(
                "! Added to the release later, and not removed: ",
                location,
                advice,
            );
        }
    }
}

/// Names the hooks that were deleted after `at`. Helm doesn't mark them with their release, so they can't be selected.
pub(super) fn warn_of_hooks(plan: &mut Plan, history: &History<'_>, target: &Target, at: Revision) {
    let is_near = |it: &Location| {
        target
            .namespace_in_effect()
            .is_none_or(|own| *own == it.namespace)
    };
    for location in history
        .locations()
        .filter(|it| is_near(it) && !history.is_intact(it))
    {
        if let Some(Ok(object)) = history.at(location, at)
            && !object
                .text("/metadata/annotations/helm.sh~1hook")
                .is_empty()
            && !target.may_match(history, location, at)
        {
            let advice = ", because Helm's hooks don't name their release. Restore those by name, or the whole namespace.";
            plan.list("! Not included: ", location, advice);
        }
    }
}
