//! What `quorate doctor` gets from a member. Scripts read it as JSON, so the fields are stable.

use super::advice::Advice;
use super::frame::{Frame, MemberState, id_text};
use super::verdict::Verdict;
use quorate_base::telemetry::time_text;
use quorate_base::tls::ListDigest;
use quorate_base::types::HexId;
use quorate_node::{Member, MemberIdentity, UpgradeStatus};
use quorate_proto::peer::RevocationList;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    pub time: String,
    pub cluster_id: String,
    /// The name of the member that made the diagnosis.
    pub seen_by: String,
    /// The addresses at which clients can reach that member.
    pub addresses: Vec<String>,
    pub term: u64,
    #[serde(flatten)]
    pub verdict: Verdict,
    /// `None` without a quorum, and from 0.2.0.
    pub can_lose: Option<CanLose>,
    /// Sorted by name.
    pub members: Vec<MemberRow>,
    pub advice: Vec<Advice>,
    pub upgrade: Option<UpgradeStatus>,
}

/// How many voters can fail without stopping writes.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CanLose {
    pub at_once: usize,
    /// If each vote has time to move to a replica.
    pub in_turn: usize,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MovedVote {
    /// The name of the member that got it.
    pub to: String,
    pub time: String,
    pub is_automatic: bool,
}

/// The optional fields are `None` for a member that doesn't respond.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberRow {
    pub name: String,
    pub id: String,
    /// `healthy`, `unknown` without a recent report, or a word or two for what is wrong.
    pub state: String,
    pub votes: bool,
    pub is_replica: bool,
    /// Set if it is a replica whose vote has moved to another member, whether or not it responds.
    pub moved_vote: Option<MovedVote>,
    pub role: Option<String>,
    pub revision: Option<i64>,
    pub sync_p99_ms: Option<f64>,
    pub size_bytes: Option<u64>,
    pub free_bytes: Option<u64>,
    pub version: Option<String>,
    pub commit: Option<String>,
    /// When the member's process started. This tells apart two processes that have the same member ID.
    pub started_ms: Option<u64>,
    pub leader_priority: Option<i32>,
    /// What is revoked on the `client` and the `peer` port, if that asks for certificates. Also `None` for 0.2.0.
    pub revocations: Option<BTreeMap<String, Vec<ListDigest>>>,
}

fn revocations(state: &MemberState) -> Option<BTreeMap<String, Vec<ListDigest>>> {
    let condition = state
        .evidence
        .condition
        .as_ref()
        .filter(|_| state.silent == 0)?;
    let digest = |it: &RevocationList| ListDigest {
        authority: it.authority.clone(),
        entries: usize::try_from(it.entries).unwrap_or(usize::MAX),
        digest: it.digest.clone(),
    };
    let ports = condition.revocations.as_ref()?.ports.iter();
    Some(
        ports
            .map(|it| (it.port.clone(), it.lists.iter().map(digest).collect()))
            .collect(),
    )
}

fn moved_vote(member: &Member, members: &[Member]) -> Option<MovedVote> {
    let vote = member.lost_vote.filter(|_| member.is_replica)?;
    let heir = members.iter().find(|it| it.id == vote.to);
    Some(MovedVote {
        to: heir.map_or_else(|| HexId(vote.to).to_string(), Member::label),
        time: time_text(vote.at_ms),
        is_automatic: vote.is_automatic,
    })
}

impl Report {
    /// A copy whose evidence names clients.
    pub(super) fn for_root(&self) -> Self {
        let mut report = self.clone();
        for finding in &mut report.verdict.findings {
            finding.evidence = finding.full_evidence();
            finding.private_evidence.clear();
        }
        report
    }

    pub(super) fn new(
        frame: &Frame,
        members: &[Member],
        me: &MemberIdentity,
        addresses: &[String],
        advice: Vec<Advice>,
    ) -> Self {
        let row = |(state, member): (&MemberState, &Member)| {
            let details = state.details.as_ref().filter(|_| state.silent == 0);
            let trouble = frame.verdict.unhealthy.get(&id_text(state.id));
            let role = match state.role {
                "leader" if state.id != frame.leader => "former leader",
                role => role,
            };
            MemberRow {
                name: member.label(),
                id: HexId(member.id).to_string(),
                state: trouble.map_or("healthy", String::as_str).to_owned(),
                votes: state.evidence.votes,
                is_replica: member.is_replica,
                moved_vote: moved_vote(member, members),
                role: (state.silent == 0).then(|| role.to_owned()),
                revision: details.map(|_| state.evidence.revision),
                started_ms: details.map(|it| it.started).filter(|it| *it > 0),
                leader_priority: state
                    .evidence
                    .condition
                    .as_ref()
                    .map(|it| it.leader_priority),
                revocations: revocations(state),
                sync_p99_ms: state.disk,
                size_bytes: details.map(|it| it.size),
                free_bytes: details
                    .map(|it| it.free)
                    .filter(|free| *free > 0 || state.full),
                commit: details
                    .map(|it| it.commit.clone())
                    .filter(|it| !it.is_empty()),
                version: details
                    .map(|it| it.version.clone())
                    .filter(|it| !it.is_empty()),
            }
        };
        let mut members = Vec::from_iter(frame.of.iter().zip(members).map(row));
        members.sort_by(|a, b| a.name.cmp(&b.name));
        Self {
            time: time_text(frame.t),
            cluster_id: HexId(me.cluster_id).to_string(),
            seen_by: me.name.clone(),
            addresses: addresses.to_vec(),
            term: frame.term,
            verdict: frame.verdict.clone(),
            can_lose: frame.margin.spare.map(|at_once| CanLose {
                at_once,
                in_turn: frame.in_turn,
            }),
            members,
            advice,
            upgrade: frame.upgrade.clone(),
        }
    }
}
