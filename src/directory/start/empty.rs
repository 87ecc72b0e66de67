//! Keeps a cluster from bootstrapping empty while its archive has data.
//!
//! A member that has lost its disk looks like a new member. If it bootstrapped, it would serve no keys and require no
//! login. So it waits while the archive has data. It also waits until a test write succeeds, because an unmounted share
//! looks like an empty archive. Meanwhile it looks for its cluster. If the cluster is running, the member doesn't
//! bootstrap, and so doesn't need the bucket.
//!
//! An [`Override`] ends the wait, but only once. Members that run with one post a notice in the archive, and withdraw it
//! when they run without. While there is such a notice, the operator needs a code, which fits only the archive's present
//! timelines.

use super::facts::{Facts, Found, Seen};
use super::plan::Peer;
use super::step::{Question, Row, Stage, Step, Wait};
use crate::{Deployment, InitialCluster};
use quorate_archive::notices::Override;
use quorate_base::config::{Archive, ArchiveSettings, Config};
use quorate_base::shell::{self, Target};
use quorate_base::types::{ClusterId, HexId, Revision};
use std::time::Duration;

/// How soon a member that has missed a running cluster tries again to join it.
const JOIN_RETRY: Duration = Duration::from_secs(2);
/// How long a pod waits here before it decides again, because the StatefulSet's members may have changed.
const POD_REFRESH: Duration = Duration::from_secs(30);
/// How long a member with an override tries to read the archive, to see whether that override was left set. After that
/// it starts anyway, because operators also use the override to start a cluster while its archive is down.
const UNREADABLE_WAIT: Duration = Duration::from_secs(8);

/// What the operator has allowed.
#[derive(Clone, Copy)]
struct Allowed<'a> {
    by_override: Option<Override>,
    codes: &'a [String],
    /// Automatic restore is on, but found the archive empty. If data appears there after all, it is restored.
    can_restore: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    Bootstrap,
    /// The member may be able to join or to restore now.
    DecideAgain,
}

/// The setting that starts an empty cluster without these checks.
pub fn start_empty_setting(config: &Config) -> &'static str {
    Deployment::of(config).advice(
        "--archive-start-empty",
        "QUORATE_ARCHIVE_START_EMPTY=true (archive.startEmpty in the chart)",
    )
}

pub fn override_of(facts: &Facts<'_>) -> Option<Override> {
    match facts.snapshot {
        Some(_) => Some(Override::StartFromSnapshot),
        None => (facts.config.archive_start_empty).then_some(Override::StartEmpty),
    }
}

/// Lets this member go on to found `cluster`. Returns the highest revision in the archive, for a member that is about to
/// restore a snapshot.
pub(super) fn if_archive_allows(
    facts: &Facts<'_>,
    initial: &InitialCluster,
    cluster: ClusterId,
) -> Row<Revision> {
    let config = facts.config;
    let archive = match &config.archive {
        Archive::To(archive) if !config.founds_unchecked => archive,
        _ => return Ok(0),
    };
    let (Some(seen), Some(since)) = (&facts.round.archive, facts.pass.checking_since) else {
        return Err(Step::Ask(Question::Archive(Peer::others_in(initial))));
    };
    let allowed = Allowed {
        by_override: override_of(facts),
        codes: &config.keep_own_data,
        can_restore: facts.directory.can_restore && facts.restore.is_archive_empty,
    };
    let running = Vec::from_iter(facts.answers.iter().filter_map(|it| it.1.running()));
    let waited = facts.since(since);
    match next_after(seen, allowed, waited) {
        _ if running.contains(&cluster) => return Ok(seen.highest),
        Some(Next::Bootstrap) => return Ok(seen.highest),
        Some(Next::DecideAgain) => return Err(Step::Stage(Stage::StartOver)),
        None => {}
    }
    let can_join = (facts.is_pod() || config.looks_for_cluster) && !running.is_empty();
    let (reason, advice) =
        report(config, archive, seen, allowed, running.first().copied()).unwrap_or_default();
    Err(Step::Wait(Wait {
        reason,
        advice,
        ends_pass: (can_join && waited >= JOIN_RETRY) || (facts.is_pod() && waited >= POD_REFRESH),
        ..Wait::default()
    }))
}

/// Returns `None` while the member must wait.
fn next_after(seen: &Seen, allowed: Allowed<'_>, waited: Duration) -> Option<Next> {
    let is_overridden = allowed.by_override.is_some()
        && seen
            .is_left_set
            .map_or(waited >= UNREADABLE_WAIT, |is_left_set| !is_left_set);
    let has_code = (seen.code.as_ref()).is_some_and(|code| allowed.codes.contains(code));
    match seen.found {
        _ if seen.awaits_highest => None,
        Some(Found::Nothing) => Some(Next::Bootstrap),
        Some(Found::Data(_)) if allowed.can_restore => Some(Next::DecideAgain),
        // The archive responds, and a restore takes precedence.
        None if allowed.can_restore && seen.code.is_some() => None,
        _ => (is_overridden || has_code).then_some(Next::Bootstrap),
    }
}

/// The reason and the advice, if there is something to say.
fn report(
    config: &Config,
    archive: &ArchiveSettings,
    seen: &Seen,
    allowed: Allowed<'_>,
    other: Option<ClusterId>,
) -> Option<(String, String)> {
    let found = seen.found.as_ref()?;
    let (url, deployment) = (archive.url.to_string(), Deployment::of(config));
    let setting = start_empty_setting(config);
    let (instead_of, anyway) = match (allowed.by_override, &seen.code) {
        (None, _) => (
            "starting empty",
            format!("To start empty anyway, restart all members with {setting}"),
        ),
        // The override is about to take effect, unless the archive responds.
        (Some(_), None) => return None,
        (Some(which), Some(code)) => {
            let (instead_of, name) = match which {
                Override::StartEmpty => ("starting empty", setting),
                Override::StartFromSnapshot => ("restoring the snapshot", "startFromSnapshot"),
            };
            let flag = deployment.advice("--keep-own-data", "QUORATE_KEEP_OWN_DATA");
            let anyway = format!(
                "{name} works only once, and was left set after an earlier start. To use it again, restart all \
                 members with {flag}={code}"
            );
            (instead_of, anyway)
        }
    };
    let (cause, advice) = match (found, other) {
        (Found::Nothing, _) => return None,
        (_, Some(other)) => (
            format!("another listed member runs in cluster {}", HexId(other)),
            "To join it, add this member with `quorate member add`, and start it with the settings that this prints"
                .to_owned(),
        ),
        (Found::Data(line), None) => (
            format!("the archive {url} has data in timeline {line}"),
            format!(
                "To get it back, restart all members with {}, or stop them and restore each with `{}` and its member \
                 flags (see docs/restore.md). {anyway}",
                deployment.advice("--archive-auto-restore", "QUORATE_ARCHIVE_AUTO_RESTORE=true"),
                shell::command(&Target::NONE, ["snapshot", "restore", &url])
            ),
        ),
        (Found::Error(error), None) => (
            format!("cannot tell whether the archive {url} has data: {error}"),
            format!(
                "Check the URL, the credentials or the mount. This member keeps trying. {anyway}"
            ),
        ),
    };
    let reason = format!("this member has no data, and waits instead of {instead_of}: {cause}");
    Some((reason, format!(". {advice}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_archive::ArchiveLine;

    #[test]
    fn override_works_once_and_then_needs_the_code() {
        let (data, down) = (
            Some(Found::Data(ArchiveLine::default())),
            Some(Found::Error(String::new())),
        );
        let (start, restore) = (Some(Next::Bootstrap), Some(Next::DecideAgain));
        // Whether the override was left set, what was found, the operator's code, whether a restore is possible, and the
        // seconds waited.
        let table = [
            (Some(false), &None, "", false, 0, start),
            (Some(false), &data, "", false, 0, start),
            (Some(false), &None, "", true, 0, None),
            (Some(false), &data, "", true, 0, restore),
            (Some(true), &Some(Found::Nothing), "", false, 0, start),
            (Some(true), &data, "", false, 99, None),
            (Some(true), &down, "", false, 99, None),
            (Some(true), &data, "earlier", false, 99, None),
            (Some(true), &data, "present", false, 0, start),
            (None, &down, "", false, 1, None),
            (None, &down, "", false, 99, start),
            (None, &None, "", true, 99, start),
        ];
        for (row, (is_left_set, found, code, can_restore, seconds, next)) in (1..).zip(table) {
            let seen = Seen {
                is_left_set,
                code: is_left_set.map(|_| "present".to_owned()),
                found: found.clone(),
                ..Seen::default()
            };
            let allowed = Allowed {
                by_override: Some(Override::StartEmpty),
                codes: &[code.to_owned()],
                can_restore,
            };
            let waited = Duration::from_secs(seconds);
            assert_eq!(next_after(&seen, allowed, waited), next, "row {row}");
        }
    }
}
