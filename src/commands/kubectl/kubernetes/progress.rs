//! Whether creating an object again would repeat work that is already done.

use super::manifest;
use super::object::Object;
use serde_json::Value;

/// Where custom resources that run once record their end, as those of Tekton, Velero and Argo Workflows do.
const END_TIMES: [&str; 3] = [
    "/status/completionTime",
    "/status/completionTimestamp",
    "/status/finishedAt",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Progress {
    /// The history doesn't show how it ended.
    Unknown,
    Partial,
    Finished,
}

impl Progress {
    pub fn text(self) -> &'static str {
        match self {
            Self::Unknown => "may have finished since, and would run again",
            Self::Partial => "partly finished, and would start over",
            Self::Finished => "finished, and would run again",
        }
    }
}

/// Whether it is a job, or a pod that is meant to end.
pub fn runs_once(object: &Object) -> bool {
    match object.built_in_kind() {
        "Job" => true,
        "Pod" => matches!(object.text("/spec/restartPolicy"), "Never" | "OnFailure"),
        _ => false,
    }
}

/// The work that one version shows as done.
pub fn of(object: &Object) -> Option<Progress> {
    let is_decided = |it: &Value| {
        (it["type"] == "SuccessCriteriaMet" || it["type"] == "FailureTarget")
            && it["status"] == "True"
    };
    let has_successes = object.0["status"]["succeeded"].as_u64().unwrap_or(0) > 0
        || !object
            .items("/status/uncountedTerminatedPods/succeeded")
            .is_empty();
    match object.built_in_kind() {
        _ if manifest::is_finished(object) => Some(Progress::Finished),
        "Job" if object.items("/status/conditions").iter().any(is_decided) => {
            Some(Progress::Finished)
        }
        "Job" if has_successes => Some(Progress::Partial),
        "" if END_TIMES.iter().any(|it| !object.text(it).is_empty()) => Some(Progress::Finished),
        _ => None,
    }
}

/// Like `of`, for a version after the restored one. It ignores terminating pods, because a kubelet gives every deleted
/// pod a final phase, whether or not its work was done.
pub fn of_later(object: &Object) -> Option<Progress> {
    of(object).filter(|_| object.built_in_kind() != "Pod" || !object.is_terminating())
}
