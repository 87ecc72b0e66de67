//! What a starting member has learned, grouped by how long it stays valid.

use super::agreement::Standing;
use super::answer::{Answer, Status, TakeoverStatus};
use super::plan::{Peer, Tip};
use super::roll::Record;
use super::step::{Joining, Needed, Question, Row, Step};
use crate::data_dir::Contents;
use crate::{Deployment, InitialCluster};
use quorate_archive::ArchiveLine;
use quorate_base::config::Config;
use quorate_base::types::{ClusterId, NodeId, Revision};
use quorate_proto::peer::RosterResponse;
use quorate_raft::MemberNode;
use quorate_store::history::Fork;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

/// How often a waiting member checks whether the archive or the StatefulSet has changed.
pub(super) const REFRESH: Duration = Duration::from_secs(10);
/// The pause after a failure of the bucket or the disk. It doubles up to the maximum.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(30);

pub struct Facts<'a> {
    pub config: &'a Config,
    /// The file of the chart's `startFromSnapshot`.
    pub snapshot: Option<&'a Path>,
    /// All times count from the first round.
    pub now: Duration,
    pub directory: Directory,
    /// Set while this member has an ID, but may not vote yet.
    pub candidacy: Option<Candidacy>,
    /// Why another pod has just rejected this pod's new cluster.
    pub refusal: Option<String>,
    /// The other members' last answers.
    pub answers: Vec<(Peer, Answer)>,
    pub restore: Restore,
    pub etcd: Option<TakeoverStatus>,
    /// The last failure's cause and pause, and until when the member only polls the other members.
    pub failure: Option<(String, Duration, Duration)>,
    pub pass: Pass,
    pub round: Round,
}

pub struct Directory {
    pub contents: Contents,
    /// Whether `--archive-auto-restore` is set, and the directory holds nothing that must be kept.
    pub can_restore: bool,
    /// Whether the data began with an automatic restore. Its cluster then doesn't match the flags.
    pub has_restored: bool,
    /// Whether the data began with a takeover from etcd.
    pub is_from_etcd: bool,
    /// Whether it must ask for admission: because of `--join`, or because its member was removed for its silence.
    pub is_newcomer: bool,
    /// For a pod, the pods with a lower ordinal.
    pub lower_pods: Vec<Peer>,
}

#[cfg(test)]
impl Directory {
    pub(super) fn holding(contents: Contents) -> Self {
        Self {
            contents,
            can_restore: false,
            has_restored: false,
            is_from_etcd: false,
            is_newcomer: false,
            lower_pods: Vec::new(),
        }
    }
}

/// Who the members are. That is costly to ask, and stays valid until a step ends the pass.
#[derive(Default)]
pub struct Pass {
    pub began: Duration,
    pub discovered: Option<InitialCluster>,
    pub set: Option<Result<Set, String>>,
    pub entry: Option<Entry>,
    /// The error for a member's files in the wrong place, if there are any.
    pub misplaced: Option<Result<(), String>>,
    /// When this member first asked for a running cluster's members.
    pub looking_since: Option<Duration>,
    /// Whether a member list has shown that this member was added and has never run.
    pub was_added: bool,
    /// When this member first asked whether the archive is empty and writable.
    pub checking_since: Option<Duration>,
}

/// What must be asked again after each wait and each change.
#[derive(Default)]
pub struct Round {
    pub began: Duration,
    pub has_answers: bool,
    pub has_answers_after_tip: bool,
    pub has_late_claim: bool,
    pub has_notices: bool,
    pub is_archive_due: bool,
    pub has_timelines: Option<bool>,
    pub tip: Option<Tip>,
    /// The leader's member list, or what went wrong at each listed member.
    pub roster: Option<Result<RosterResponse, BTreeMap<String, String>>>,
    pub archive: Option<Seen>,
}

/// The progress of an automatic restore.
#[derive(Clone, Default)]
pub struct Restore {
    pub status: Option<Status>,
    pub record: Record,
    /// The tip and the last entry of the state in the staging directory, until a plan uses it.
    pub rebuilt: Option<(Tip, u64)>,
    /// The tip that an earlier round has read.
    pub earlier_tip: Option<Tip>,
    /// The tip when this member, as the picker, asked whether a cluster still writes to the archive.
    pub probed: Option<Tip>,
    pub has_seen_timelines: bool,
    /// There is nothing to restore.
    pub is_archive_empty: bool,
    pub archive_due: Duration,
    /// Whether this round has brought the restore closer, and when a round last has.
    pub has_progressed: bool,
    pub last_progress: Duration,
}

/// What the last call to another member has shown.
#[derive(Clone)]
pub enum Reply {
    /// It has durably recorded this directory's incarnation. A founder also has the same data.
    Confirms,
    /// It has restored the same backup. The fork describes any writes that it has from after the restore.
    SameBackup(Standing, Option<Box<Fork>>),
    /// It has the same data, but from a kind of restore for which a majority isn't enough.
    NeedsMost,
    /// It can't form a cluster with this directory, for this reason.
    Refuses(String),
    /// It is a pod that belongs to another cluster, and gave this response.
    HasCluster(String),
    Absent(String),
}

pub struct Candidacy {
    pub cluster: ClusterId,
    pub me: NodeId,
    pub members: BTreeMap<NodeId, MemberNode>,
    pub needed: Needed,
    pub replies: BTreeMap<NodeId, Reply>,
    pub own: Standing,
}

/// A StatefulSet, as Kubernetes and the other pods describe it.
pub struct Set {
    /// The desired pods.
    pub initial: InitialCluster,
    /// All other pods that might exist, including those that were scaled down.
    pub others: Vec<Peer>,
    pub admissions: Vec<Admission>,
}

/// Another pod's response to a request for admission.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Admission {
    /// No response: the other pod is down, or has no data either.
    Nothing,
    /// The other pod rejects this pod's calls. That hides its state, so it might be a member.
    Rejects,
    /// The pod is a member, but not the leader.
    Follows,
    /// The pod is the leader, but hasn't admitted this pod yet.
    NotYet(String),
    Admitted,
}

/// The response to a newcomer's request for admission.
pub enum Entry {
    Admitted(Joining),
    /// The cluster is running.
    NotYet(String),
    Nothing(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    /// The archive is writable, and has no data.
    Nothing,
    Data(ArchiveLine),
    Error(String),
}

/// What this member has learned from the archive so far.
#[derive(Clone, Debug, Default)]
pub struct Seen {
    /// Whether a member had this member's override while its cluster ran.
    pub is_left_set: Option<bool>,
    /// The code for `--keep-own-data` that gives up the archive's present timelines.
    pub code: Option<String>,
    pub found: Option<Found>,
    /// The highest revision that the archive knows of. It is only read before a snapshot is restored.
    pub highest: Revision,
    /// All members must restore above the same revision, so none of them can start without that answer.
    pub awaits_highest: bool,
}

impl<'a> Facts<'a> {
    pub fn new(config: &'a Config, snapshot: Option<&'a Path>, directory: Directory) -> Self {
        let mut facts = Self {
            config,
            snapshot,
            now: Duration::ZERO,
            directory,
            candidacy: None,
            refusal: None,
            answers: Vec::new(),
            restore: Restore::default(),
            etcd: None,
            failure: None,
            pass: Pass::default(),
            round: Round::default(),
        };
        facts.next_round();
        facts
    }

    /// What this member tells the others.
    pub fn answer(&self) -> Answer {
        if let Some(candidacy) = &self.candidacy {
            return Answer::Starting(candidacy.cluster);
        }
        let status = self.restore.status.as_ref();
        match (self.etcd, status.filter(|_| !self.restore.is_archive_empty)) {
            (Some(status), _) => Answer::Etcd(status),
            (None, Some(status)) => Answer::Empty(Box::new(status.clone())),
            (None, None) => Answer::Silent("it has not decided how to start".to_owned()),
        }
    }

    pub fn next_round(&mut self) {
        let (round, restore) = (std::mem::take(&mut self.round), &mut self.restore);
        restore.earlier_tip = round.tip.or(restore.earlier_tip.take());
        if std::mem::take(&mut restore.has_progressed) {
            restore.last_progress = self.now;
        }
        self.round.began = self.now;
        self.round.is_archive_due = self.now >= restore.archive_due;
    }

    pub fn next_pass(&mut self) {
        self.pass = Pass {
            began: self.now,
            ..Pass::default()
        };
    }

    pub fn start_over(&mut self) {
        (self.refusal, self.restore.is_archive_empty) = (None, false);
        self.restore.archive_due = Duration::ZERO;
        self.next_pass();
    }

    pub fn note_answers(&mut self, answers: Vec<(Peer, Answer)>) {
        self.restore.has_seen_timelines |= answers.iter().any(|it| it.1.plan().is_some());
        self.round.has_answers = true;
        self.round.has_answers_after_tip = self.round.tip.is_some();
        self.answers = answers;
    }

    pub fn note_timelines(&mut self, has_timelines: bool) {
        self.round.has_timelines = Some(has_timelines);
        self.restore.has_seen_timelines |= has_timelines;
        self.restore.is_archive_empty = !self.restore.has_seen_timelines;
        self.restore.archive_due = self.now + REFRESH;
    }

    pub fn note_tip(&mut self, tip: Tip) {
        self.round.tip = Some(tip);
        self.restore.archive_due = self.now + REFRESH;
    }

    pub fn note_failure(&mut self, cause: String) {
        let last = self.failure.as_ref();
        let pause = last.map_or(RETRY_MIN, |last| (last.1 * 2).min(RETRY_MAX));
        // A long download that keeps failing must not run nonstop.
        let until = self.now + pause.max(self.since(self.round.began) / 4);
        self.failure = Some((cause, pause, until));
        self.restore.archive_due = Duration::ZERO;
    }

    pub(super) fn recent_failure(&self) -> Option<&str> {
        let (cause, _, until) = self.failure.as_ref()?;
        (self.now < *until).then_some(cause)
    }

    pub(super) fn since(&self, then: Duration) -> Duration {
        self.now.saturating_sub(then)
    }

    pub(super) fn has_fixed_list(&self) -> bool {
        Deployment::of(self.config).has_fixed_list()
    }

    /// Whether a StatefulSet lists the members.
    pub(super) fn is_pod(&self) -> bool {
        !self.has_fixed_list() && self.config.discovery.is_none()
    }

    /// This round's answers.
    pub(super) fn answers_of(&self, peers: &[Peer], decisive: &[Peer]) -> Row<&[(Peer, Answer)]> {
        match self.round.has_answers {
            true => Ok(&self.answers),
            false => Err(Step::Ask(Question::Peers {
                peers: peers.to_vec(),
                decisive: decisive.to_vec(),
            })),
        }
    }
}
