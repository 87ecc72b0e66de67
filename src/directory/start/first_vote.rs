//! Prevents a double vote at the first start of an initial member.
//!
//! A data directory that was never bootstrapped may belong to a member that voted earlier and then lost its disk. So
//! the member first asks the other initial members. If one knows its id with a different incarnation, the start fails.
//!
//! The number of responses must be a majority of all initial members, *not counting the asker* (or all the others, in a
//! cluster of one or two). Before any earlier directory of this member could vote, the same number of members had to
//! record its incarnation, and any two such sets of members intersect. As a result, the very first start of a
//! three-member cluster needs all three. Afterward two suffice, as usual. While it waits, the member reports which
//! members are missing and why.
//!
//! After a restore by hand, the operator has declared the old cluster lost, so a majority is enough. Its members agree on
//! an attempt (`src/raft/peer/identity/attempt.rs`). If one has begun without this member, it joins as a latecomer.
//!
//! Pods of a StatefulSet need a response from every initial member, and give up as soon as one belongs to another
//! cluster. Each pod reads the replica count separately, so two pods can have different lists of initial members. Both
//! lists contain the first pod, so only one of them can form a cluster. A pod that gives up asks to join
//! instead.

use super::agreement::{self, Standing, Standings, Step};
use crate::keep_own_setting;
use quorate_base::config::Config;
use quorate_base::types::NodeId;
use quorate_raft::{MemberNode, RestoreAttempt};
use quorate_store::history::Fork;
use std::collections::BTreeMap;
use std::time::Duration;

/// Who must confirm a first start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needed {
    /// A majority that includes this member, after a restore by hand.
    Majority,
    /// A majority without this member.
    Most,
    All,
}

/// What the last call to another initial member has shown.
#[derive(Clone)]
pub enum Reply {
    /// It has durably recorded this directory's incarnation, and has the same data.
    Confirms,
    /// Its leader has admitted this member as the latecomer of a restore.
    Admits,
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

pub struct Founders<'a> {
    pub config: &'a Config,
    pub me: NodeId,
    pub members: &'a BTreeMap<NodeId, MemberNode>,
    pub needed: Needed,
    pub replies: BTreeMap<NodeId, Reply>,
    pub own: Standing,
    /// How long the verdict has been [`Verdict::Linger`].
    pub waited: Duration,
    /// Whether this member has just tried in vain to join as a latecomer.
    pub has_claimed: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    Vote,
    /// Start again with [`Needed::Most`].
    AskMost,
    /// Propose an attempt in this round, with these members' incarnations.
    Propose(u64, BTreeMap<NodeId, u64>),
    Support(RestoreAttempt),
    /// Join the attempt, and vote.
    Join(RestoreAttempt),
    /// Try to join as a latecomer.
    Claim,
    /// A majority is there, and the others get a moment to arrive.
    Linger,
    Wait(String),
    /// Give up, and ask to join this pod's cluster.
    Yield(NodeId, String),
    Fail(String),
}

pub fn decide(founders: &Founders<'_>) -> Verdict {
    let size = founders.members.len();
    let needed = match founders.needed {
        Needed::Majority => return founders.agree(),
        Needed::Most => (size / 2 + 1).min(size - 1),
        Needed::All => size - 1,
    };
    let mut confirmed = 0;
    for (node, reply) in &founders.replies {
        match reply {
            Reply::Admits => return Verdict::Vote,
            Reply::Refuses(why) => return Verdict::Fail(why.clone()),
            Reply::HasCluster(response) => return Verdict::Yield(*node, response.clone()),
            Reply::Confirms => confirmed += 1,
            Reply::SameBackup(..) | Reply::NeedsMost | Reply::Absent(_) => {}
        }
    }
    if confirmed >= needed {
        return Verdict::Vote;
    }
    let missing = founders.missing();
    // Match on the text, because the library has no error type for a response that isn't HTTP/2 or gRPC.
    let is_garbled = |why: &str| {
        why.contains("frame with invalid size") || why.contains("invalid compression flag")
    };
    let hint = match is_garbled(&missing) {
        true => ". That is no member's response: a proxy between members must pass TCP through",
        false => "",
    };
    Verdict::Wait(format!(
        "first start: {confirmed} of {needed} other initial members have responded; waiting for {missing}{hint}"
    ))
}

impl Founders<'_> {
    /// The verdict after a restore by hand. It fails once at least half of the members refuse.
    fn agree(&self) -> Verdict {
        let (size, mut all) = (
            self.members.len(),
            Standings::from([(self.me, self.own.clone())]),
        );
        let mut refusals = Vec::new();
        for (node, reply) in &self.replies {
            match reply {
                Reply::SameBackup(standing, _) => drop(all.insert(*node, standing.clone())),
                Reply::NeedsMost => return Verdict::AskMost,
                Reply::Refuses(why) => refusals.push(why),
                _ => {}
            }
        }
        let undecided = all.values().filter(|it| !it.has_joined).count();
        match agreement::decide(self.me, &all, size, self.waited) {
            Step::Propose { round, founders } => Verdict::Propose(round, founders),
            Step::Support(attempt) => Verdict::Support(attempt),
            Step::Join(attempt) => Verdict::Join(attempt),
            Step::AwaitChoice(node) => match self.replies.get(&node) {
                Some(Reply::SameBackup(_, Some(fork))) => Verdict::Wait(self.choice(node, fork)),
                _ => Verdict::Linger,
            },
            Step::Wait if undecided > size / 2 => Verdict::Linger,
            Step::Wait if undecided < all.len() && !self.has_claimed => Verdict::Claim,
            Step::Wait => match refusals.get(size - size / 2 - 1) {
                Some(why) => Verdict::Fail((*why).clone()),
                None => Verdict::Wait(format!(
                    "first start: {} of {size} members must restore this backup; waiting for {}",
                    size / 2 + 1,
                    self.missing()
                )),
            },
        }
    }

    fn place(&self, node: NodeId) -> String {
        let member = &self.members[&node];
        format!("{} at {}", member.name, member.peer_urls.join(","))
    }

    fn missing(&self) -> String {
        let missing = self.replies.iter().filter_map(|(node, reply)| match reply {
            Reply::Refuses(why) | Reply::Absent(why) => {
                Some(format!("{} ({why})", self.place(*node)))
            }
            _ => None,
        });
        Vec::from_iter(missing).join(", ")
    }

    fn choice(&self, node: NodeId, fork: &Fork) -> String {
        format!(
            "first start: {name} has writes from after this same restore, and a new cluster would lose them: {}. To keep them, stop \
             the restored members, start {name} with --force-new-cluster, and add the others again with empty data directories. \
             To lose them, add {} on the restored members",
            fork.explain("this member", &self.place(node)),
            keep_own_setting(self.config, fork.theirs.code()),
            name = self.members[&node].name
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_names_each_missing_member_with_its_url_and_error() {
        let member = |number: u64| {
            let node = MemberNode {
                name: format!("n{number}"),
                peer_urls: vec![format!("http://10.0.0.{number}:2380")],
                ..MemberNode::default()
            };
            (number, node)
        };
        let founders = Founders {
            config: &Config::default(),
            me: 1,
            members: &(1..=3).map(member).collect(),
            needed: Needed::Most,
            replies: [
                (2, Reply::Absent("connection refused".to_owned())),
                (3, Reply::Confirms),
            ]
            .into(),
            own: Standing::default(),
            waited: Duration::ZERO,
            has_claimed: false,
        };
        let expected = "first start: 1 of 2 other initial members have responded; waiting for n2 at \
                        http://10.0.0.2:2380 (connection refused)";
        assert_eq!(decide(&founders), Verdict::Wait(expected.to_owned()));
    }
}
