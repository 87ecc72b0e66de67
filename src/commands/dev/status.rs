//! The cluster's state in a few words, for the terminal's status line and for faults that target the leader.

use super::members::Members;
use super::places::name;
use quorate_diagnosis::frame::Frame;
use std::fmt;

/// A summary of one frame.
#[derive(Clone, Debug)]
pub(super) struct Status {
    pub(super) leader: Option<usize>,
    state: String,
    roles: Vec<String>,
}

impl Default for Status {
    fn default() -> Self {
        Self {
            leader: None,
            state: "Starting".to_owned(),
            roles: Vec::new(),
        }
    }
}

impl Status {
    pub(super) fn of(frame: &Frame, members: &Members) -> Self {
        let role = |member| {
            let standing = frame.of.iter().find(|it| it.id == members.id(member));
            standing.map_or("starting", |standing| standing.role)
        };
        // Check the leader's own role too, because followers keep reporting a dead leader until they start an election.
        let leader = members
            .present()
            .into_iter()
            .find(|member| members.id(*member) == frame.leader && role(*member) == "leader");
        let describe = |member| match role(member) {
            role @ ("killed" | "paused" | "destroyed") => role,
            _ if members.is_cut_off(member) => "cut off",
            "silent" => "unreachable",
            role => role,
        };
        let roles = Vec::from_iter(members.listed().into_iter().map(|it| (it, describe(it))));
        Self {
            leader,
            state: frame.verdict.status.clone(),
            roles: listed(&roles),
        }
    }
}

/// Each member with its role. A larger cluster's followers and replicas are only counted, so that the status line fits in
/// 80 columns.
fn listed(roles: &[(usize, &str)]) -> Vec<String> {
    let count = |role: &str| roles.iter().filter(|it| it.1 == role).count();
    let mut counted = vec!["follower", "replica"];
    counted.retain(|role| roles.len() > 3 && count(role) > 1);
    let named = roles.iter().filter(|(_, role)| !counted.contains(role));
    named
        .map(|(member, role)| format!("{} {role}", name(*member)))
        .chain(
            counted
                .iter()
                .map(|role| format!("{} {role}s", count(role))),
        )
        .collect()
}

impl fmt::Display for Status {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} | {}", self.state, self.roles.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn followers_are_counted_only_in_a_larger_cluster() {
        let roles = [
            "follower", "leader", "follower", "killed", "replica", "replica",
        ];
        let roles = Vec::from_iter((1..).zip(roles));
        assert_eq!(
            listed(&roles),
            ["n2 leader", "n4 killed", "2 followers", "2 replicas"]
        );
        assert_eq!(
            listed(&roles[..3]),
            ["n1 follower", "n2 leader", "n3 follower"]
        );
    }
}
