//! The fields whose earlier value makes a controller delete something that is alive now.

use super::managers;
use super::manifest::{self, LAST_APPLIED};
use super::object::Object;
use serde_json::{Map, Value};

pub const REPLICAS: &str = "/spec/replicas";
const UNLIMITED: u64 = u64::MAX;

#[derive(Debug, PartialEq)]
pub struct Hazard {
    pub pointer: String,
    /// The harm, as text that completes "which could …".
    pub harm: &'static str,
}

/// What makes an earlier value harmful, given that it differs from the present one.
#[derive(Clone, Copy)]
enum Test {
    /// It is lower. An absent field counts as this number.
    Lower(u64),
    /// It is another number. An absent field counts as zero.
    Moved,
    Is(&'static str),
    IsTrue,
    IsSet,
    /// It has an entry that the present map lacks.
    AddsEntries,
    /// It lacks an item of the present list.
    DropsItems,
}

impl Test {
    fn is_met(self, old: &Value, now: &Value) -> bool {
        match self {
            Self::Lower(absent) => old.as_u64().unwrap_or(absent) < now.as_u64().unwrap_or(absent),
            Self::Moved => old.as_u64().unwrap_or(0) != now.as_u64().unwrap_or(0),
            Self::Is(text) => old.as_str() == Some(text),
            Self::IsTrue => old.as_bool() == Some(true),
            Self::IsSet => !old.is_null(),
            Self::AddsEntries => {
                let mut entries = old.as_object().into_iter().flatten();
                entries.any(|(name, value)| now.get(name) != Some(value))
            }
            Self::DropsItems => {
                let mut items = now.as_array().into_iter().flatten();
                items.any(|item| !old.as_array().is_some_and(|all| all.contains(item)))
            }
        }
    }
}

const PODS: &str = "delete pods";
const DISKS: &str = "delete pods, claims and disks";
const ROLLOUTS: &str = "delete rollout history";
const JOBS: &str = "delete jobs and their logs";
const STOP: &str = "stop running work";
const SHRINK: &str = "scale a workload down";

#[rustfmt::skip]
const RULES: &[(&str, &str, Test, &str)] = &[
    ("Deployment", REPLICAS, Test::Lower(1), PODS),
    ("Deployment", "/spec/revisionHistoryLimit", Test::Lower(10), ROLLOUTS),
    ("ReplicaSet", REPLICAS, Test::Lower(1), PODS),
    ("ReplicationController", REPLICAS, Test::Lower(1), PODS),
    ("StatefulSet", REPLICAS, Test::Lower(1), DISKS),
    ("StatefulSet", "/spec/ordinals/start", Test::Moved, DISKS),
    ("StatefulSet", "/spec/persistentVolumeClaimRetentionPolicy/whenScaled", Test::Is("Delete"), "delete claims"),
    ("StatefulSet", "/spec/persistentVolumeClaimRetentionPolicy/whenDeleted", Test::Is("Delete"), "delete claims"),
    ("StatefulSet", "/spec/revisionHistoryLimit", Test::Lower(10), ROLLOUTS),
    ("DaemonSet", "/spec/template/spec/nodeName", Test::IsSet, PODS),
    ("DaemonSet", "/spec/template/spec/nodeSelector", Test::AddsEntries, PODS),
    ("DaemonSet", "/spec/template/spec/affinity/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution", Test::IsSet, PODS),
    ("DaemonSet", "/spec/template/spec/tolerations", Test::DropsItems, PODS),
    ("DaemonSet", "/spec/revisionHistoryLimit", Test::Lower(10), ROLLOUTS),
    ("HorizontalPodAutoscaler", "/spec/minReplicas", Test::Lower(1), SHRINK),
    ("HorizontalPodAutoscaler", "/spec/maxReplicas", Test::Lower(1), SHRINK),
    ("HorizontalPodAutoscaler", "/spec/scaleTargetRef", Test::IsSet, SHRINK),
    ("Job", "/spec/parallelism", Test::Lower(1), STOP),
    ("Job", "/spec/completions", Test::Lower(1), STOP),
    ("Job", "/spec/suspend", Test::IsTrue, STOP),
    ("Job", "/spec/activeDeadlineSeconds", Test::Lower(UNLIMITED), STOP),
    ("Job", "/spec/backoffLimit", Test::Lower(6), STOP),
    ("Job", "/spec/maxFailedIndexes", Test::Lower(UNLIMITED), STOP),
    ("Job", "/spec/ttlSecondsAfterFinished", Test::Lower(UNLIMITED), "delete the job and its logs"),
    ("CronJob", "/spec/successfulJobsHistoryLimit", Test::Lower(3), JOBS),
    ("CronJob", "/spec/failedJobsHistoryLimit", Test::Lower(1), JOBS),
    ("CronJob", "/spec/concurrencyPolicy", Test::Is("Replace"), STOP),
    ("Pod", "/spec/activeDeadlineSeconds", Test::Lower(UNLIMITED), STOP),
    ("DeviceTaintRule", "/spec/taint/effect", Test::Is("NoExecute"), PODS),
];

/// The value at a JSON pointer, or null.
pub fn field<'o>(object: &'o Object, pointer: &str) -> &'o Value {
    object.0.pointer(pointer).unwrap_or_default()
}

/// The harmful differences between two versions. A custom resource has its replica count at the pointer `scale`.
pub fn between(old: &Object, now: &Object, scale: &str) -> Vec<Hazard> {
    let custom = ("", scale, Test::Lower(1), DISKS);
    let kind = old.built_in_kind();
    let mut found = Vec::new();
    for &(of, pointer, test, harm) in [custom].iter().chain(RULES) {
        if of != kind || [PODS, STOP].contains(&harm) && is_idle(now) {
            continue;
        }
        let (then, present) = (field(old, pointer), field(now, pointer));
        if then != present && test.is_met(then, present) {
            let pointer = pointer.to_owned();
            found.push(Hazard { pointer, harm });
        }
    }
    found
}

/// Whether the workload's controller reports that it has no pods to lose, as after a mistyped node selector.
fn is_idle(now: &Object) -> bool {
    let number = |pointer: &str| field(now, pointer).as_u64().unwrap_or(0);
    match now.built_in_kind() {
        "DaemonSet" => {
            number("/status/observedGeneration") > 0
                && number("/status/currentNumberScheduled") == 0
        }
        "CronJob" => now.items("/status/active").is_empty(),
        _ => false,
    }
}

/// Gives `old` the present value of a field, and its present managers.
pub fn keep(old: &mut Object, now: &Object, pointer: &str) {
    old.put(pointer, field(now, pointer).clone());
    managers::carry_over(old, now, pointer);
    keep_last_applied(old, now, pointer);
}

/// Copies a kept field's entry from the current last-applied annotation to the restored one. The next client-side apply
/// removes the fields that the annotation has and the new manifest lacks, so that entry must not change.
fn keep_last_applied(old: &mut Object, now: &Object, pointer: &str) {
    let parsed = |it: &Object| -> Option<Object> {
        serde_json::from_str(manifest::last_applied(it)?)
            .ok()
            .map(Object)
    };
    let Some(mut applied) = parsed(old) else {
        return;
    };
    let present = parsed(now).unwrap_or(Object(Value::Null));
    if field(&applied, pointer) == field(&present, pointer) {
        return;
    }
    applied.put(pointer, field(&present, pointer).clone());
    // Remove empty parents from the annotation. Otherwise the next apply would delete them, along with the kept field.
    let mut child = pointer;
    while let Some((parent, _)) = child.rsplit_once('/') {
        if field(&applied, parent)
            .as_object()
            .is_some_and(Map::is_empty)
        {
            applied.put(parent, Value::Null);
        }
        child = parent;
    }
    old.set(
        "/metadata/annotations",
        LAST_APPLIED,
        format!("{}\n", applied.0),
    );
}

/// Whether `old` is a rule that evicts pods, and has since been deleted or changed to other devices or tolerations.
pub fn evicts(old: &Object, now: Option<&Object>) -> bool {
    let reach = [
        "/spec/deviceSelector",
        "/spec/taint/key",
        "/spec/taint/value",
    ];
    old.built_in_kind() == "DeviceTaintRule"
        && old.text("/spec/taint/effect") == "NoExecute"
        && now.is_none_or(|now| reach.iter().any(|it| field(old, it) != field(now, it)))
}

/// The UID of a pod's controller, if it is one that replaces deleted pods under new names and deletes surplus pods.
pub fn counted_by(pod: &Object) -> Option<&str> {
    let owners = pod.items("/metadata/ownerReferences");
    let controller = owners.iter().find(|it| it["controller"] == true)?;
    let kinds = ["ReplicaSet", "ReplicationController", "DaemonSet", "Job"];
    let counts = pod.built_in_kind() == "Pod" && kinds.contains(&controller["kind"].as_str()?);
    controller["uid"].as_str().filter(|_| counts)
}

/// Whether a CronJob's controller could find a missed run after the restore. The controller counts from the last run,
/// using the restored schedule. A recreated CronJob counts from its creation, so it has missed nothing.
pub fn may_catch_up(old: &Object, now: &Object) -> bool {
    let timing = ["schedule", "timeZone", "suspend", "startingDeadlineSeconds"];
    let (then, present) = (&old.0["spec"], &now.0["spec"]);
    old.built_in_kind() == "CronJob"
        && then["suspend"] != true
        && timing.iter().any(|it| then[*it] != present[*it])
}

/// How many replicas a restored workload needs, so that it deletes none of the pods that it adopts. `orphans` are the
/// pods and ReplicaSets in its namespace that have no controller, as after `kubectl delete --cascade=orphan`.
pub fn replicas_to_adopt(workload: &Object, orphans: &[Object]) -> u64 {
    let selected = |kind: &'static str| {
        let all = orphans.iter();
        all.filter(move |it| it.built_in_kind() == kind && selects(workload, it))
    };
    match workload.built_in_kind() {
        "Deployment" => selected("ReplicaSet")
            .filter_map(|it| field(it, REPLICAS).as_u64())
            .fold(0, u64::saturating_add),
        "ReplicaSet" | "ReplicationController" => selected("Pod").count() as u64,
        "StatefulSet" => {
            let prefix = format!("{}-", workload.text("/metadata/name"));
            let start = field(workload, "/spec/ordinals/start").as_u64();
            let needed = selected("Pod").filter_map(|pod| {
                let ordinal = pod.text("/metadata/name").strip_prefix(prefix.as_str())?;
                (u64::from(ordinal.parse::<u32>().ok()?) + 1).checked_sub(start.unwrap_or(0))
            });
            needed.max().unwrap_or(0)
        }
        _ => 0,
    }
}

fn selects(workload: &Object, object: &Object) -> bool {
    let (selector, labels) = (
        field(workload, "/spec/selector"),
        field(object, "/metadata/labels"),
    );
    let required = match workload.built_in_kind() {
        "ReplicationController" => selector,
        _ => &selector["matchLabels"],
    };
    let holds = |term: &Value| {
        let label = &labels[term["key"].as_str().unwrap_or_default()];
        let is_listed = term["values"]
            .as_array()
            .is_some_and(|it| it.contains(label));
        match term["operator"].as_str() {
            Some("In") => is_listed,
            Some("NotIn") => !is_listed,
            Some("Exists") => !label.is_null(),
            _ => label.is_null(),
        }
    };
    selector.is_object()
        && !Test::AddsEntries.is_met(required, labels)
        && workload
            .items("/spec/selector/matchExpressions")
            .iter()
            .all(holds)
}
