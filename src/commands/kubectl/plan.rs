//! The objects that a restore brings back, and the report that it prints.

use super::history::History;
use super::options::Include;
use super::text::{note, shell_word};
use crate::kubernetes::location::{DEFINITIONS, NAMESPACES};
use crate::kubernetes::progress::Progress;
use crate::kubernetes::{Location, Object, resource};
use quorate_base::types::Revision;
use quorate_ctl::print::counted;
use serde_json::Value;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// An object to bring back.
pub(super) struct Found {
    pub(super) object: Object,
    /// The revision that it is taken from.
    pub(super) revision: Revision,
    /// The object of that name at the end of the history, if there is a readable one.
    pub(super) now: Option<Object>,
    /// Whether it exists at the end of the history, and is not being deleted.
    pub(super) exists: bool,
    pub(super) is_terminating: bool,
    /// The owner references that are safe to print.
    pub(super) owners: Vec<Value>,
    /// The work that it would repeat if it were created again.
    pub(super) progress: Option<Progress>,
}

impl Found {
    pub(super) fn new(object: Object, revision: Revision) -> Self {
        Self {
            object,
            revision,
            now: None,
            exists: false,
            is_terminating: false,
            owners: Vec::new(),
            progress: None,
        }
    }

    /// Whether another object has its name now.
    pub(super) fn is_replaced(&self) -> bool {
        let now = self.now.as_ref();
        now.is_some_and(|now| now.uid() != self.object.uid())
    }
}

/// The report lists its commands in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    SaveDisks,
    Detach,
    Stop,
    Delete,
    Wait,
    Prepare,
    Apply,
    Link,
    Start,
    /// This comes last, because every other command changes who manages a field.
    Managers,
}

#[derive(Default)]
pub(super) struct Plan {
    /// Whether objects that still exist are left out.
    pub(super) only_missing: bool,
    pub(super) included: Vec<Include>,
    /// Existing objects that the commands delete because of an immutable field, and their dependents.
    pub(super) deleted: BTreeSet<Location>,
    pub(super) objects: BTreeMap<Location, Found>,
    /// Existing objects that the commands take away from an owner that is being deleted.
    pub(super) detached: BTreeMap<Location, Object>,
    /// How many events are left out.
    pub(super) events: u64,
    /// Warnings about disks that can still be saved.
    urgent: BTreeSet<(Location, String)>,
    warnings: BTreeSet<(Location, String)>,
    /// Report lines that list several objects, keyed by the text before and after the list.
    lists: BTreeMap<(String, String), BTreeSet<Location>>,
    commands: Vec<(Stage, String)>,
    /// The objects that get the same merge patch, keyed by stage, namespace and patch.
    patches: BTreeMap<(Stage, String, String), Vec<Location>>,
}

impl Plan {
    pub(super) fn add(&mut self, history: &History<'_>, location: &Location, revision: Revision) {
        if self.objects.contains_key(location) {
            return;
        }
        let exists = history.is_intact(location);
        match history.at(location, revision) {
            Some(Ok(object)) => {
                let found = Found {
                    now: history.current(location).and_then(Result::ok),
                    exists,
                    is_terminating: !exists && history.exists(location),
                    ..Found::new(object, revision)
                };
                self.objects.insert(location.clone(), found);
            }
            Some(Err(_)) if self.only_missing && exists => self.leave_out(location, "still there"),
            Some(Err(why)) => {
                history.mark_incomplete(location, &why);
                self.warn(location, &format!("cannot come back: it is {why}."));
            }
            None => {}
        }
    }

    /// Whether the object's namespace or definition is being deleted, which deletes the object too.
    pub(super) fn is_swept(&self, location: &Location) -> bool {
        let containers = [
            Location::new(NAMESPACES, "", &location.namespace),
            Location::new(DEFINITIONS, "", &resource::plural(&location.folder)),
        ];
        let mut containers = containers.iter().filter_map(|it| self.objects.get(it));
        containers.any(|it| it.is_terminating)
    }

    pub(super) fn leave_out(&mut self, location: &Location, reason: &str) {
        self.objects.remove(location);
        self.list(&format!("left out ({reason}): "), location, "");
    }

    pub(super) fn includes(&self, what: Include) -> bool {
        self.included.contains(&what)
    }

    /// Leaves an object out, and names the flag that includes it.
    pub(super) fn hold_back(&mut self, location: &Location, reason: &str, what: Include) {
        self.objects.remove(location);
        let advice = format!(". To restore anyway, add {}.", what.flag());
        self.list(&format!("left out ({reason}): "), location, &advice);
    }

    pub(super) fn warn(&mut self, location: &Location, text: &str) {
        self.warnings.insert((location.clone(), text.to_owned()));
    }

    /// Adds a warning at the top of the report.
    pub(super) fn warn_first(&mut self, location: &Location, text: &str) {
        self.urgent.insert((location.clone(), text.to_owned()));
    }

    /// Adds the object to the report line that has the form `before`, object names, `after`.
    pub(super) fn list(&mut self, before: &str, location: &Location, after: &str) {
        let line = self.lists.entry((before.to_owned(), after.to_owned()));
        line.or_default().insert(location.clone());
    }

    pub(super) fn run(&mut self, stage: Stage, command: String) {
        let command = (stage, command);
        if !self.commands.contains(&command) {
            self.commands.push(command);
        }
    }

    /// Adds a command that applies a merge patch. `patch` is already quoted for the shell.
    pub(super) fn patch(&mut self, stage: Stage, location: &Location, patch: String) {
        let key = (stage, location.namespace.clone(), patch);
        let objects = self.patches.entry(key).or_default();
        if !objects.contains(location) {
            objects.push(location.clone());
        }
    }

    pub(super) fn commands(&self) -> Vec<String> {
        let mut commands = self.commands.clone();
        for ((stage, namespace, patch), objects) in &self.patches {
            let objects = objects.iter().map(|it| shell_word(&resource::short(it)));
            let mut words: Vec<_> = objects.collect();
            words.extend((!namespace.is_empty()).then(|| format!("-n {}", shell_word(namespace))));
            let command = format!("kubectl patch {} --type=merge -p {patch}", words.join(" "));
            commands.push((*stage, command));
        }
        commands.sort_by_key(|it| it.0);
        commands.into_iter().map(|it| it.1).collect()
    }

    /// The lines of the report that come before the commands.
    fn lines(&self) -> (Vec<String>, Vec<String>) {
        let warned = self.urgent.iter().chain(&self.warnings).map(|it| &it.0);
        let all = warned.chain(self.objects.keys());
        let all = all.chain(self.lists.values().flatten());
        let namespaces = all.map(|it| &it.namespace).filter(|it| !it.is_empty());
        let has_several = namespaces.collect::<BTreeSet<_>>().len() > 1;
        let label = |it: &Location| match has_several && !it.namespace.is_empty() {
            true => format!("{} -n {}", resource::short(it), it.namespace),
            false => resource::short(it),
        };
        let warning = |(at, text): &(Location, String)| format!("! {} {text}", label(at));
        let lists = self.lists.iter().map(|((before, after), objects)| {
            let names: Vec<_> = objects.iter().map(label).collect();
            format!("{before}{}{after}", names.join(", "))
        });
        let mut rest: Vec<_> = lists.chain(self.warnings.iter().map(warning)).collect();
        if self.events > 0 {
            rest.push(format!("left out: {}", counted(self.events, "event")));
        }
        rest.sort_by_key(|line| line.starts_with('!'));
        (self.urgent.iter().map(warning).collect(), rest)
    }

    pub(super) fn print_warnings(&self) {
        for line in self.lines().1 {
            note(&line);
        }
    }

    pub(super) fn print_report(&self) {
        let mut counts = BTreeMap::<_, u64>::new();
        for location in self.objects.keys() {
            let name = resource::plural(&location.folder);
            *counts.entry(name).or_default() += 1;
        }
        let mut counts = Vec::from_iter(counts);
        counts.sort_by_key(|(_, count)| Reverse(*count));
        let counts: Vec<_> = counts
            .iter()
            .map(|(name, count)| format!("{name} {count}"))
            .collect();
        let total = counted(self.objects.len() as u64, "object");
        let total = format!("{total}: {}", counts.join(", "));
        let total = total.trim_end_matches([':', ' ']).to_owned();
        let (urgent, rest) = self.lines();
        for line in urgent.into_iter().chain([total]).chain(rest) {
            note(&format!("  {line}"));
        }
        if !self.objects.is_empty() {
            note("Save the output as FILE, then run:");
            for command in self.commands() {
                note(&format!("  {command}"));
            }
        }
    }
}
