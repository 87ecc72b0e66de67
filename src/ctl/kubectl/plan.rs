//! What a restore brings back, and its report.

use super::get::documents;
use super::history::History;
use super::text::{note, shell_word};
use crate::ctl::print::counted;
use crate::kubernetes::{Location, Object, manifest, resource};
use crate::types::Revision;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// `kubectl apply` copies an object into an annotation, and those are limited to 256 KiB.
const APPLY_BYTES_MAX: usize = 250 << 10;

/// An object to bring back.
pub(super) struct Found {
    pub(super) object: Object,
    /// The revision that it is taken from.
    pub(super) revision: Revision,
    /// Whether it exists at the end of the history, and is not being deleted.
    pub(super) exists: bool,
    pub(super) is_terminating: bool,
}

#[derive(Default)]
pub(super) struct Plan {
    /// Whether objects that still exist are left out.
    pub(super) only_missing: bool,
    pub(super) objects: BTreeMap<Location, Found>,
    /// How many objects are left out, by reason.
    pub(super) left_out: BTreeMap<&'static str, u64>,
    pub(super) warnings: BTreeSet<String>,
    /// What to run before `kubectl apply`.
    pub(super) commands: Vec<String>,
}

impl Plan {
    pub(super) fn add(&mut self, history: &History<'_>, location: &Location, revision: Revision) {
        match history.at(location, revision) {
            Some(Ok(object)) => {
                let exists = history.is_intact(location);
                self.objects.entry(location.clone()).or_insert(Found {
                    object,
                    revision,
                    exists,
                    is_terminating: !exists && history.latest(location).is_some(),
                });
            }
            Some(Err(_)) if self.only_missing && history.is_intact(location) => {}
            Some(Err(why)) => self.warn(location, &format!("cannot come back: it is {why}.")),
            None => {}
        }
    }

    pub(super) fn warn(&mut self, location: &Location, text: &str) {
        self.warnings
            .insert(format!("{} {text}", resource::short(location)));
    }

    /// Says what will not be as it was.
    fn warn_of_differences(&mut self, location: &Location, found: &Found) {
        let (object, kind) = (&found.object, found.object.built_in_kind());
        if kind == "Service" && object.text("/spec/type") == "LoadBalancer" && !found.exists {
            self.warn(
                location,
                "gets a new load balancer, usually with a different address.",
            );
        }
        if manifest::is_token(object) {
            self.warn(
                location,
                "gets a new token. Copies of the old one stop working.",
            );
        }
        // Kubernetes stores a kind in its beta version for a release after it becomes stable.
        let version = object.text("/apiVersion");
        if !kind.is_empty() && (version.contains("alpha") || version.contains("beta")) {
            let text =
                format!("is stored as {version}. If kubectl rejects that, change its apiVersion.");
            self.warn(location, &text);
        }
    }

    /// Prints the report, and returns the manifests.
    pub(super) fn finish(mut self) -> String {
        let (mut manifests, mut counts) = (Vec::new(), BTreeMap::<_, u64>::new());
        for (location, found) in std::mem::take(&mut self.objects) {
            self.warn_of_differences(&location, &found);
            let manifest = manifest::of(found.object);
            if manifest.has_unknown_fields() {
                let text = "has fields that this version doesn't know, and kubectl rejects them. Look for \"unknown field\".";
                self.warn(&location, text);
            }
            *counts
                .entry(resource::plural(&location.folder))
                .or_default() += 1;
            manifests.push(manifest);
        }
        manifests.sort_by_key(manifest::rank);
        let mut counts = Vec::from_iter(counts);
        counts.sort_by_key(|(_, count)| Reverse(*count));
        let counts: Vec<_> = counts
            .iter()
            .map(|(name, count)| format!("{name} {count}"))
            .collect();
        let total = counted(manifests.len() as u64, "object");
        note(format!("  {total}: {}", counts.join(", ")).trim_end_matches([':', ' ']));
        for (reason, count) in &self.left_out {
            note(&format!("  {count} left out: {reason}"));
        }
        for warning in &self.warnings {
            note(&format!("  ! {warning}"));
        }
        if !manifests.is_empty() {
            self.commands.extend(apply_commands(&manifests));
            note("Save the output as FILE, then run:");
            for command in &self.commands {
                note(&format!("  {command}"));
            }
        }
        documents(&manifests)
    }
}

fn apply_commands(manifests: &[Object]) -> Vec<String> {
    let is_large = |object: &Object| object.0.to_string().len() > APPLY_BYTES_MAX;
    let apply = match manifests.iter().any(is_large) {
        true => "kubectl apply --server-side -f FILE",
        false => "kubectl apply -f FILE",
    };
    let of = |kind| {
        manifests
            .iter()
            .filter(move |it| it.built_in_kind() == kind)
    };
    let name = |it: &Object| shell_word(it.text("/metadata/name"));
    let definitions: Vec<_> = of("CustomResourceDefinition").map(name).collect();
    if definitions.is_empty() || of("").next().is_none() {
        return vec![apply.to_owned()];
    }
    vec![
        format!("{apply}    # errors about custom resources are expected"),
        format!(
            "kubectl wait --for=condition=Established --timeout=10m crd {}",
            definitions.join(" ")
        ),
        apply.to_owned(),
    ]
}
