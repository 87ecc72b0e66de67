//! The laboratory's names for faults, such as `isolate-leader`. They choose their members by role.
//!
//! Unlike in the laboratory, a fault lasts until it is healed.

use super::fault::{Asked, Fault};
use super::leader;
use super::live::Live;
use super::members::Members;
use anyhow::{Result, ensure};
use parking_lot::Mutex;
use quorate_base::env::Network;
use quorate_fault_injection::links::topology::Topology;
use std::ops::Range;
use std::sync::Arc;

#[derive(Clone, Copy, Debug)]
enum Action {
    Each(fn(usize) -> Fault),
    /// Cuts the members off from the others, in both directions or in one.
    Apart,
    Deaf,
    Mute,
    /// Splits the others in two halves, which both reach the member.
    Bridge,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Who {
    Leader,
    Follower,
    /// Any member. It needs no leader.
    One,
    Minority,
    LeaderInMinority,
    LeaderInMajority,
    /// Enough followers that the leader has no majority.
    Followers,
    All,
}

const NAMED: [(&str, Action, Who); 18] = [
    ("kill-leader", Action::Each(Fault::Kill), Who::Leader),
    ("kill-one", Action::Each(Fault::Kill), Who::One),
    (
        "kill-majority",
        Action::Each(Fault::Kill),
        Who::LeaderInMajority,
    ),
    ("kill-followers", Action::Each(Fault::Kill), Who::Followers),
    ("kill-all", Action::Each(Fault::Kill), Who::All),
    ("pause-leader", Action::Each(Fault::Pause), Who::Leader),
    ("pause-follower", Action::Each(Fault::Pause), Who::Follower),
    ("isolate-leader", Action::Each(Fault::Cut), Who::Leader),
    ("isolate-follower", Action::Each(Fault::Cut), Who::Follower),
    ("damage-log", Action::Each(Fault::Damage), Who::One),
    ("destroy-machine", Action::Each(Fault::Destroy), Who::One),
    ("minority", Action::Apart, Who::Minority),
    ("majority", Action::Apart, Who::LeaderInMinority),
    ("bridge", Action::Bridge, Who::Follower),
    ("leader-deaf", Action::Deaf, Who::Leader),
    ("leader-mute", Action::Mute, Who::Leader),
    ("follower-deaf", Action::Deaf, Who::Follower),
    ("follower-mute", Action::Mute, Who::Follower),
];

/// The names, separated by commas.
pub(super) fn names() -> String {
    NAMED.map(|it| it.0).join(", ")
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Named(Action, Who);

impl Named {
    pub(super) fn find(name: &str) -> Option<Self> {
        let found = NAMED.iter().find(|it| it.0 == name);
        found.map(|it| Self(it.1, it.2))
    }

    /// Reads a request, if it has one of these names.
    pub(super) fn read(body: &[u8]) -> Option<Result<Self, String>> {
        let asked: Asked = serde_json::from_slice(body).ok()?;
        let named = Self::find(&asked.fault)?;
        Some(match asked.member.is_empty() && asked.other.is_empty() {
            true => Ok(named),
            false => Err(format!(
                "{} chooses its own members: name none",
                asked.fault
            )),
        })
    }

    /// Returns the members that it was aimed at.
    pub(super) async fn inject(
        self,
        live: &Live,
        members: &Mutex<Members>,
        network: &Arc<dyn Network>,
    ) -> Result<Vec<usize>> {
        let Self(action, who) = self;
        let leader = match who {
            Who::One | Who::All => None,
            _ => Some(leader::find(members, network).await?),
        };
        let mut order = match who {
            Who::All => members.lock().present(),
            _ => members.lock().voters(),
        };
        let usable = members.lock().usable();
        order.sort_by_key(|it| (Some(*it) != leader, !usable.contains(it)));
        let hit = order.get(who.places(order.len())).unwrap_or_default();
        ensure!(!hit.is_empty(), "this fault needs more voters");
        let Action::Each(fault) = action else {
            live.partition(&action.topology(hit, &order));
            return Ok(hit.to_vec());
        };
        for fault in hit.iter().map(|it| fault(*it)) {
            if !members.lock().is_in_effect(fault) {
                live.inject(fault)?;
            }
        }
        Ok(hit.to_vec())
    }
}

impl Who {
    /// The places in a list of `count` members that begins with the leader.
    fn places(self, count: usize) -> Range<usize> {
        let (majority, minority) = (count / 2 + 1, count.saturating_sub(1) / 2);
        match self {
            Self::Leader | Self::One => 0..1,
            Self::Follower => 1..2,
            Self::Minority => 1..1 + minority,
            Self::LeaderInMinority => 0..minority,
            Self::LeaderInMajority => 0..majority,
            Self::Followers => 1..count + 2 - majority,
            Self::All => 0..count,
        }
    }
}

impl Action {
    /// The links to cut among `voters`. Replicas still reach everybody.
    fn topology(self, hit: &[usize], voters: &[usize]) -> Topology {
        let rest = Vec::from_iter(voters.iter().copied().filter(|it| !hit.contains(it)));
        let (one, other) = match self {
            Self::Bridge => rest.split_at(rest.len() / 2),
            _ => (hit, &rest[..]),
        };
        let mut topology = Topology::healed();
        for (a, b) in one.iter().flat_map(|a| other.iter().map(move |b| (*a, *b))) {
            topology = match self {
                Self::Deaf => topology.and_one_way(b, a),
                Self::Mute => topology.and_one_way(a, b),
                _ => topology.and_one_way(a, b).and_one_way(b, a),
            };
        }
        topology
    }
}
