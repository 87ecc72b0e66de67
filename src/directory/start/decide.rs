//! Decides how a member starts. The first matching row applies:
//!
//! | the data directory holds | and | who must answer | the member |
//! |---|---|---|---|
//! | a member | | nobody | restarts, and ignores the flags that describe the initial cluster |
//! | restored data | | nobody | founds the cluster that it was restored for |
//! | etcd's data | `--take-over-etcd` | every listed member | stages the newest member's data |
//! | nothing | `--join`, or its member was removed for its silence | the leader | joins, or takes part in a restore |
//! | nothing | it is a pod, and a cluster is running | the leader | joins |
//! | nothing | `--archive-auto-restore`, and the archive has data | every voter and listed member | stages the archive's data |
//! | nothing | `--allow-join`, and a listed member runs in a restored cluster | the leader | joins |
//! | nothing | `--initial-cluster-state existing` | the leader | joins |
//! | nothing | a member's files are elsewhere in it | nobody | fails, and says where |
//! | nothing | the archive has data, or cannot be written to | the archive | waits |
//! | nothing | `startFromSnapshot` | nobody | stages the file's data |
//! | nothing | | nobody | founds an empty cluster |
//!
//! [Staged](crate::staging) data moves into place with one rename, and the second row then applies. So one of the rows
//! matches even after a kill. A member that founds or joins then has an ID, and is a candidate until its
//! [first vote](super::first_vote):
//!
//! | the candidate | who must confirm it |
//! |---|---|
//! | joins | the leader |
//! | was restored by hand, for three or more members | a majority, with itself |
//! | is a pod | every other founder. If one rejects it, it starts over |
//! | is any other founder | a majority, without itself |

use super::facts::{Entry, Facts};
use super::step::{Needed, Question, Row, Stage, StartMode, Step};
use super::{empty, first_vote, join, pod, restore, takeover};
use crate::data_dir::Contents;
use crate::{Deployment, InitialCluster, NewCluster};
use quorate_base::config::{AllowJoin, ClusterState};
use quorate_base::types::{ClusterId, HexId};
use std::time::Duration;

/// The pause before a pod that has found a running cluster asks to be admitted.
const ADMISSION_PAUSE: Duration = Duration::from_millis(100);
/// The pause between two requests of a newcomer.
const ENTRY_PAUSE: Duration = Duration::from_secs(1);

/// The next step of a starting member. It asks for each fact only when a row needs it.
pub fn decide(facts: &Facts<'_>) -> Step {
    rows(facts).unwrap_or_else(|step| step)
}

fn rows(facts: &Facts<'_>) -> Row<Step> {
    let (directory, shown) = (&facts.directory, facts.config.data_dir.display());
    if let Some(candidacy) = &facts.candidacy {
        return first_vote::rows(facts, candidacy);
    }
    if let Some(refusal) = &facts.refusal {
        return pod::after_refusal(facts, refusal);
    }
    Ok(match &directory.contents {
        Contents::Member { cluster, node } => {
            pod::is_in_same_cluster(facts, *cluster)?;
            Step::Open(StartMode::Restart(*cluster, *node))
        }
        Contents::Restored(Some(planned)) if directory.has_restored => {
            found(facts, planned.clone())
        }
        Contents::Restored(Some(restored)) => with_restored_data(facts, restored)?,
        Contents::Restored(None) => found(facts, NewCluster::of(&listed(facts, None)?.0)?),
        // Ignore `--initial-cluster-state existing` here, because members that were once added to the etcd cluster still
        // have that flag.
        Contents::Etcd if facts.config.take_over_etcd => {
            takeover::take_over(facts, NewCluster::of(&listed(facts, None)?.0)?)?
        }
        Contents::Etcd => Step::Fail(format!(
            "data directory {shown} belongs to etcd: stop etcd and add --take-over-etcd to keep its data, or choose \
             another --data-dir"
        )),
        Contents::UnfinishedRestore if directory.can_restore => without_data(facts, 0)?,
        Contents::UnfinishedRestore if facts.snapshot.is_some() => {
            Step::Stage(Stage::DiscardUnfinished)
        }
        Contents::UnfinishedRestore => Step::Fail(format!(
            "a restore into data directory {shown} did not finish: run the restore again"
        )),
        Contents::Nothing { incarnation } => without_data(facts, *incarnation)?,
    })
}

fn without_data(facts: &Facts<'_>, incarnation: u64) -> Row<Step> {
    if facts.directory.is_newcomer {
        return as_newcomer(facts, incarnation);
    }
    let (initial, state) = listed(facts, Some(incarnation))?;
    let running = match facts.is_pod() && state == ClusterState::Existing {
        // The leader has already admitted this pod.
        true => None,
        false => restore::unless_running(facts, &initial)?,
    };
    if running.is_some() && facts.is_pod() {
        return Ok(Step::retry("", ADMISSION_PAUSE));
    }
    join::if_running(facts, &initial, state)?;
    nothing_is_misplaced(facts)?;
    let new_cluster = NewCluster::of(&initial)?;
    // A founder that had become a replica is left out of a restored cluster.
    if running.is_some_and(|it| it != new_cluster.cluster)
        && facts.config.allow_join != AllowJoin::No
    {
        return as_newcomer(facts, incarnation);
    }
    may_found(facts, &initial, &new_cluster, running)?;
    let archived = match running {
        None => empty::if_archive_allows(facts, &initial, new_cluster.cluster)?,
        Some(_) => 0,
    };
    Ok(match facts.snapshot {
        Some(_) => Step::Stage(Stage::Snapshot(new_cluster, archived)),
        None => found(facts, new_cluster),
    })
}

fn found(facts: &Facts<'_>, new_cluster: NewCluster) -> Step {
    let needed = match Deployment::of(facts.config).founds_together() {
        true => Needed::All,
        false => Needed::Most,
    };
    Step::Open(StartMode::Found(new_cluster, needed))
}

/// A newcomer never founds an empty cluster.
fn as_newcomer(facts: &Facts<'_>, incarnation: u64) -> Row<Step> {
    nothing_is_misplaced(facts)?;
    let entry = facts.pass.entry.as_ref();
    let why = match entry.ok_or(Step::Ask(Question::Entry(incarnation)))? {
        Entry::Admitted(joining) => return Ok(Step::Open(StartMode::Join(joining.clone()))),
        Entry::NotYet(why) => why,
        // This machine may have been a voter of a cluster that has lost all its data. The others then need it for the
        // restore.
        Entry::Nothing(why) => {
            restore::unless_running(facts, &InitialCluster::of(facts.config))?;
            why
        }
    };
    Ok(Step::retry(
        format!("waiting to join the cluster: {why}"),
        ENTRY_PAUSE,
    ))
}

fn with_restored_data(facts: &Facts<'_>, restored: &NewCluster) -> Row<Step> {
    let listed = listed(facts, None)?.0.members.len();
    let mut names = Vec::from_iter(restored.members.values().map(|it| it.name.as_str()));
    names.sort_unstable();
    // Members that were restored for a smaller cluster would each found their own.
    if listed > names.len() {
        return Ok(Step::Fail(format!(
            "data directory {} was restored for a cluster containing only {}, but --initial-cluster lists {listed} \
             members: delete the directory, and restore each member with the full --initial-cluster",
            facts.config.data_dir.display(),
            names.join(", ")
        )));
    }
    // Only an operator can know that the missing members aren't still running the old cluster. A pod never qualifies,
    // because slow DNS can make running members look lost.
    let is_by_hand = facts.snapshot.is_none()
        && !Deployment::of(facts.config).founds_together()
        && !facts.directory.is_from_etcd;
    Ok(match is_by_hand && names.len() > 2 {
        true => Step::Open(StartMode::Found(restored.clone(), Needed::Majority)),
        false => found(facts, restored.clone()),
    })
}

/// The initial members according to discovery, the StatefulSet or the flags, and whether their cluster is running.
/// `joins_as` is the incarnation of an empty directory. It is `None` for a member that has data, which cannot join.
fn listed(facts: &Facts<'_>, joins_as: Option<u64>) -> Row<(InitialCluster, ClusterState)> {
    let initial = match facts.config.discovery {
        _ if facts.is_pod() => return pod::listed(facts, joins_as),
        Some(_) => (facts.pass.discovered.clone()).ok_or(Step::Ask(Question::Discovery))?,
        None => InitialCluster::of(facts.config),
    };
    Ok((initial, facts.config.initial_cluster_state))
}

fn nothing_is_misplaced(facts: &Facts<'_>) -> Row<()> {
    let checked = facts.pass.misplaced.clone();
    checked
        .ok_or(Step::Ask(Question::Misplaced))?
        .map_err(Step::Fail)
}

/// `running` is the cluster that a listed member is known to run in.
fn may_found(
    facts: &Facts<'_>,
    initial: &InitialCluster,
    new_cluster: &NewCluster,
    running: Option<ClusterId>,
) -> Row<()> {
    // An automatically restored cluster has a different ID from the one that the flags produce. If this member
    // bootstrapped with the flags' ID, the running members wouldn't reject it, because they wouldn't recognize it.
    // Enough empty members could then form a second cluster.
    if let Some(running) = running.filter(|running| *running != new_cluster.cluster) {
        return Err(Step::Fail(format!(
            "member {} has already been bootstrapped: a member of cluster {} is running; to bring this machine back, \
             remove its member, add it again and start it with --initial-cluster-state existing; if the cluster has \
             lost its quorum for good, first restart the survivor with the highest revision with \
             --force-new-cluster",
            initial.name,
            HexId(running)
        )));
    }
    match facts.config.take_over_etcd && facts.snapshot.is_none() {
        true => Err(Step::Fail(format!(
            "--take-over-etcd is set, but {} has no data: is the volume mounted?",
            facts.config.data_dir.display()
        ))),
        false => Ok(()),
    }
}
