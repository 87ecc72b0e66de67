//! `--archive-auto-restore`: members that have all lost their data restore the archive together.
//!
//! A member without data shows its [`Status`] on the peer port, and repeats these steps:
//!
//! 1. It asks the members that its flags list. If one is running, the member starts as it would without the setting,
//!    and doesn't need the bucket. It does the same if the archive has no timeline.
//! 2. If none has data, it rebuilds the archive's newest state. That shows the lost cluster's voters, and the
//!    members that it had removed. The [roll] is the voters, the replicas, and everyone whom a member's flags list,
//!    except for those that were removed.
//! 3. The voter with the lowest peer URL is the *picker*. Once everyone is empty, it writes a request for a new base
//!    to the bucket, which any live leader would answer. If the archive stays unchanged, the picker makes a [`Plan`]: the
//!    timeline, the entry, the revision bump, the members and a random cluster token. The members are those of the
//!    roll, except for learners and replicas.
//! 4. Each member of the plan checks it against its own rebuilt state, stages the result together with the
//!    plan, and shows the plan in its status.
//! 5. A member that sees the same plan on all members moves its data into place, and bootstraps the new cluster.
//!
//! In every other case the member waits, and reports the cause and the [manual] command.
//!
//! # Why there is never a second live cluster
//!
//! * **The old cluster is gone.** Step 5 needs every old voter to hold the plan, which only a member without data can
//!   do. A member that doesn't answer is never assumed to be gone, even if nothing writes to the bucket.
//! * **A copy of the members is noticed.** The same peer URLs can exist twice, for example `localhost` or a StatefulSet's
//!   names in two Kubernetes clusters. The original's leader then answers the request of step 3, and the copies wait.
//!   That needs an original that can reach the bucket, so give a copy its own archive.
//! * **No answer is outdated.** The answer that counts is the plan itself. Its token is new, so no earlier process can
//!   have given that answer. It is stored in the data directory, so a restart keeps it and a new disk doesn't have it.
//! * **An answer is binding.** A member that holds a plan starts nothing else. It drops the plan only if the picker
//!   holds another, a member of the plan runs in another cluster, or the archive has changed while all still wait.
//! * **Two plans cannot both succeed.** Both contain every old voter, and a directory holds one plan. After step 5,
//!   the usual check of a first start also requires a majority of directories with the same cluster ID and data.
//! * **One membership change that the bucket missed is harmless**, because the old voters are still at least half of
//!   the new ones. After several, a majority could consist of members that neither the archive nor any flag names. No
//!   member can detect that. To make it less likely, all listed members must answer too, unless they were removed. A
//!   learner or a removed member that has the old cluster's data blocks the restore. So does a silent replica, because
//!   swaps make such changes without an operator. Only an operator can declare it dead, with `quorate archive forget`.
//!
//! # Crashes
//!
//! Before step 4, a member starts over. After it, the member resumes with its plan. One that loses its disk again, even
//! the picker, takes the plan from any member that still holds it. If all have already moved on, it waits for the
//! operator. A member without the setting never counts as empty, so the others wait.

use super::answer::{Answer, Listed, Status};
use super::facts::{Facts, REFRESH, Restore};
use super::manual;
use super::plan::{Peer, Plan, Tip};
use super::roll::{self, Roll};
use super::step::{Question, Row, Stage, Step, Wait};
use crate::{InitialCluster, NewCluster};
use quorate_base::config::{Archive, ArchiveSettings};
use quorate_base::types::{ClusterId, HexId};
use std::time::Duration;

/// The pause between two rounds of questions.
const PAUSE: Duration = Duration::from_millis(250);
/// How often a newcomer interrupts the restore to look for a running cluster.
const NEWCOMER_REFRESH: Duration = Duration::from_secs(2);
/// Members rarely start together, so the log suggests a restore by hand only after a wait this long.
const ADVISE_AFTER: Duration = Duration::from_secs(15);

type Answers = [(Peer, Answer)];

/// Restores the archive, unless there is no need. It then returns the cluster that a listed member runs in, if any.
pub(super) fn unless_running(
    facts: &Facts<'_>,
    initial: &InitialCluster,
) -> Row<Option<ClusterId>> {
    let restore = &facts.restore;
    let archive = match &facts.config.archive {
        Archive::To(archive) if facts.directory.can_restore && !restore.is_archive_empty => archive,
        _ => return Ok(None),
    };
    let listed = listed_in(initial)?;
    let Some(own) = restore.status.as_ref().filter(|it| it.listed == listed) else {
        return Err(Step::Stage(Stage::Offer(Box::new(Status {
            member: Peer::new(&initial.name, initial.own_urls()?),
            archive: archive.url.to_string(),
            plan: None,
            listed,
        }))));
    };
    let round = Restoring {
        facts,
        restore,
        archive,
        own,
        roll: roll::call(&restore.record, own, &facts.answers),
    };
    if let Some(plan) = &own.plan {
        return Err(round.follow(plan)?);
    }
    match round.running()? {
        Some(cluster) => Ok(Some(cluster)),
        None => Err(round.find_plan()?),
    }
}

struct Restoring<'a> {
    facts: &'a Facts<'a>,
    restore: &'a Restore,
    archive: &'a ArchiveSettings,
    own: &'a Status,
    roll: Roll,
}

impl Restoring<'_> {
    /// This member's cluster, if that is running.
    fn running(&self) -> Row<Option<ClusterId>> {
        let (
            facts,
            Roll {
                asked, decisive, ..
            },
        ) = (self.facts, &self.roll);
        let answers = facts.answers_of(asked, decisive)?.iter();
        let running = answers
            .filter(|it| it.0.is_among(decisive))
            .find_map(|it| it.1.running());
        // A removed member's machine may serve another cluster by now.
        let may_be_removed = facts.has_fixed_list() && self.restore.record.voters.is_empty();
        match running.is_some() && may_be_removed && !facts.round.has_notices {
            true => Err(Step::Ask(Question::Notices)),
            false => Ok(running),
        }
    }

    /// The step of a member that holds no plan.
    fn find_plan(&self) -> Row<Step> {
        let (facts, restore, me) = (self.facts, self.restore, &self.own.member);
        let (offered, is_due) = (offered_plan(&self.roll.answers), facts.round.is_archive_due);
        let planned = offered
            .as_ref()
            .map(|plan| plan.new_cluster(me))
            .transpose();
        let doubts = doubts(
            &self.roll.answers,
            planned.iter().flatten().next().map(|it| it.cluster),
        );
        self.unless_failed(doubts.as_ref().filter(|_| restore.has_seen_timelines))?;
        // An unmounted network share also looks like an empty archive.
        if offered.is_none()
            && is_due
            && !facts
                .round
                .has_timelines
                .ok_or(Step::Ask(Question::Timelines))?
        {
            return Ok(back_off(
                "the archive's timelines have disappeared: restart this member if you deleted them to start empty",
            ));
        }
        if let Some(snapshot) = facts.snapshot {
            return Ok(self.wait(&format!(
                "both the archive and the snapshot {} have data: turn off startFromSnapshot or the automatic restore",
                snapshot.display()
            ), false));
        }
        planned.map_err(back_off)?;
        if let Some(doubts) = doubts {
            self.read_in_doubt()?;
            return Ok(self.wait(&doubts, false));
        }
        let picker = restore.rebuilt.as_ref().and(restore.record.voters.first());
        let picker = picker.filter(|_| offered.is_none());
        if restore.probed.is_none() && picker.is_some_and(|it| it.is(me)) {
            return Ok(Step::Stage(Stage::Probe));
        }
        let awaited = picker.filter(|it| !it.is(me));
        let wait = awaited.map(|it| {
            self.wait(
                &format!("{it} has not picked the entry yet (see its log)"),
                true,
            )
        });
        let wait = match wait {
            Some(wait) if !is_due => return Ok(wait),
            wait => wait,
        };
        // Read after everyone has answered, so that no member can have written to the archive since.
        let tip = self.tip()?;
        if offered.is_none() && restore.probed.as_ref().is_some_and(|it| it != tip) {
            return Ok(back_off(format!(
                "timeline {} has changed although all members are empty, so a cluster with the same peer URLs may be \
                 running elsewhere (if none is, restart this member)",
                tip.timeline
            )));
        }
        let Some((_, entry)) = restore.rebuilt.as_ref().filter(|it| it.0 == *tip) else {
            return Ok(Step::Stage(Stage::Rebuild(tip.clone())));
        };
        let Some(plan) = offered else {
            return Ok(wait.unwrap_or_else(|| Step::Stage(Stage::Pick(self.roll.members.clone()))));
        };
        let has_voters = (restore.record.voters.iter()).all(|voter| voter.is_among(&plan.members));
        Ok(
            match (&plan.tip, plan.entry) == (tip, *entry) && has_voters {
                true => Step::Stage(Stage::Adopt(Box::new(plan))),
                false => back_off(format!(
                    "another member has restored entry {} of timeline {}, which is not the archive's newest state",
                    plan.entry, plan.tip.timeline
                )),
            },
        )
    }

    /// Reads the archive although not everyone is empty, because only the archive shows which of them were removed.
    fn read_in_doubt(&self) -> Row<()> {
        let has_data = self.roll.answers.iter().any(|(peer, answer)| {
            peer.is_among(&self.roll.decisive)
                && matches!(answer, Answer::Starting(_) | Answer::Running(..))
        });
        if !self.facts.round.is_archive_due || !self.facts.has_fixed_list() || has_data {
            return Ok(());
        }
        if self.silent_replica().is_some() && !self.facts.round.has_notices {
            return Err(Step::Ask(Question::Notices));
        }
        let tip = self.tip()?;
        // Don't chase a cluster that is still uploading.
        let is_still = self.restore.earlier_tip.as_ref() == Some(tip);
        match (self.restore.rebuilt.as_ref()).is_none_or(|it| it.0 != *tip && is_still) {
            true => Err(Step::Stage(Stage::Rebuild(tip.clone()))),
            false => Ok(()),
        }
    }

    /// A silent replica, if only such members hold up the restore. A StatefulSet brings its replicas back by itself.
    fn silent_replica(&self) -> Option<&Peer> {
        let doubted = || (self.roll.answers.iter()).filter(|it| !matches!(it.1, Answer::Empty(_)));
        let is_silent_replica = |(peer, answer): &(Peer, Answer)| {
            matches!(answer, Answer::Silent(_)) && peer.is_among(&self.restore.record.replicas)
        };
        let applies = self.facts.has_fixed_list() && self.own.plan.is_none();
        (applies && doubted().all(is_silent_replica)).then_some(&doubted().next()?.0)
    }

    /// The step of a member that holds a plan.
    fn follow(&self, plan: &Plan) -> Row<Step> {
        let (round, planned) = (
            &self.facts.round,
            plan.new_cluster(&self.own.member)?.cluster,
        );
        let mut others = plan.members.clone();
        others.retain(|it| !it.is(&self.own.member));
        let answers = self.facts.answers_of(&others, &others)?;
        if let Some(cluster) = answers.iter().find_map(|it| it.1.running()) {
            return Ok(Step::Stage(match cluster == planned {
                true => Stage::InstallRestore,
                false => Stage::DropPlan("another cluster is running"),
            }));
        }
        let is_replaced = answers.iter().any(|(peer, answer)| {
            plan.is_picked_by(peer) && answer.plan().is_some_and(|theirs| theirs != plan)
        });
        if is_replaced {
            return Ok(Step::Stage(Stage::DropPlan(
                "the first voter has started over",
            )));
        }
        if let Some(doubts) = doubts(answers, Some(planned)) {
            return Ok(self.wait(&doubts, false));
        }
        let is_empty = |it: &(Peer, Answer)| matches!(it.1, Answer::Empty(_));
        let late = answers
            .iter()
            .find(|it| is_empty(it) && it.1.plan() != Some(plan));
        // The plan can be dropped only while all members are still empty. Once one has installed its data, the plan is
        // final.
        if answers.iter().all(is_empty)
            && (late.is_none() || round.is_archive_due || round.tip.is_some())
        {
            self.unless_failed(None)?;
            if *self.tip()? != plan.tip {
                // The planned cluster may have started since the last answers, and changed the archive itself.
                return Ok(match round.has_answers_after_tip {
                    true => Step::Stage(Stage::DropPlan("the archive has changed")),
                    false => Step::Ask(Question::Peers {
                        peers: others.clone(),
                        decisive: others,
                    }),
                });
            }
        }
        Ok(match late {
            Some((peer, _)) => self.wait(&format!("{peer} has not finished its restore"), true),
            None => Step::Stage(Stage::InstallRestore),
        })
    }

    fn tip(&self) -> Row<&Tip> {
        self.facts
            .round
            .tip
            .as_ref()
            .ok_or(Step::Ask(Question::Tip))
    }

    fn unless_failed(&self, doubts: Option<&String>) -> Row<()> {
        match (self.facts.recent_failure(), doubts) {
            (None, _) => Ok(()),
            (Some(cause), None) => Err(self.wait(cause, false)),
            (Some(cause), Some(doubts)) => Err(self.wait(&format!("{doubts}: {cause}"), false)),
        }
    }

    fn wait(&self, cause: &str, is_expected: bool) -> Step {
        let (facts, plan) = (self.facts, self.own.plan.as_ref());
        let members = plan.map_or(&self.roll.members, |plan| &plan.members);
        let is_stuck = !is_expected && facts.since(self.restore.last_progress) >= ADVISE_AFTER;
        let age = facts.since(facts.pass.began);
        Step::Wait(Wait {
            reason: format!("waiting to restore the archive: {cause}"),
            advice: match self.silent_replica() {
                Some(replica) => manual::forget(self.archive, replica),
                None => manual::advice(facts.config, self.archive, &self.own.member, members),
            },
            is_early: !is_stuck && self.facts.recent_failure().is_none(),
            is_expected,
            pause: PAUSE,
            ends_pass: (facts.is_pod() && age >= REFRESH)
                || (facts.directory.is_newcomer && age >= NEWCOMER_REFRESH),
        })
    }
}

fn back_off(cause: impl std::fmt::Display) -> Step {
    Step::Stage(Stage::BackOff(format!("{cause:#}")))
}

fn listed_in(initial: &InitialCluster) -> anyhow::Result<Vec<Listed>> {
    let founders = NewCluster::of(initial)?.members.into_iter();
    let listed = founders.map(|(id, member)| Listed {
        peer: Peer {
            name: member.name,
            urls: member.peer_urls,
        },
        id,
    });
    Ok(listed.collect())
}

/// One of the plans that the members hold. A plan is preferred if the member that picked it still holds it.
fn offered_plan(answers: &Answers) -> Option<Plan> {
    let held = answers.iter();
    let held = held.filter_map(|(peer, answer)| Some((peer, answer.plan()?)));
    let (_, plan) = held.max_by_key(|(peer, plan)| plan.is_picked_by(peer))?;
    Some(plan.clone())
}

/// Describes the members that are neither empty nor starting the `planned` cluster.
fn doubts(answers: &Answers, planned: Option<ClusterId>) -> Option<String> {
    let doubts = answers.iter().filter_map(|(peer, answer)| match answer {
        Answer::Empty(_) => None,
        Answer::Starting(cluster) if Some(*cluster) == planned => None,
        Answer::Starting(cluster) => Some(format!(
            "{peer} is starting cluster {} (it has data, or lacks --archive-auto-restore)",
            HexId(*cluster)
        )),
        Answer::Running(cluster, _) => {
            Some(format!("{peer} has data from cluster {}", HexId(*cluster)))
        }
        Answer::Etcd(_) => Some(format!("{peer} has etcd's data")),
        Answer::Silent(why) => Some(format!("{peer} has not confirmed that it is empty ({why})")),
    });
    let doubts = Vec::from_iter(doubts);
    (!doubts.is_empty()).then(|| doubts.join("; "))
}
