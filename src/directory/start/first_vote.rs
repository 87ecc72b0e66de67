//! The rows of a candidate: a member that has an ID, but has never voted. They prevent a double vote.
//!
//! A member that joins *claims* its ID: an entry in the cluster's log binds the ID to this data directory. So if two
//! directories have the same flags, or one replaces a lost one, only the first ever takes part.
//!
//! A founder has no log to claim its ID in, although it may have voted earlier and then lost its disk. So it first asks
//! the other initial members. If one knows its ID with a different incarnation, the start fails.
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

use super::agreement::{self, Standings};
use super::facts::{Candidacy, Facts, Reply};
use super::step::{Move, Needed, Question, Row, Stage, Step};
use crate::keep_own_setting;
use quorate_base::config::Config;
use quorate_base::types::NodeId;
use quorate_store::history::Fork;
use std::time::Duration;

/// The pause between two rounds of a restore by hand. Other candidates decide again as soon as a member replies.
const PAUSE: Duration = Duration::from_millis(50);

pub(super) fn rows(facts: &Facts<'_>, candidacy: &Candidacy) -> Row<Step> {
    // The other members of its attempt have recorded its incarnation.
    if candidacy.own.has_joined && candidacy.needed != Needed::Leader {
        return Ok(Step::Vote);
    }
    if !facts.round.has_answers {
        return Err(Step::Ask(Question::Confirmations));
    }
    let size = candidacy.members.len();
    let needed = match candidacy.needed {
        Needed::Leader => 1,
        Needed::Majority => return Ok(candidacy.agree(facts)),
        Needed::Most => (size / 2 + 1).min(size - 1),
        Needed::All => size - 1,
    };
    let mut confirmed = 0;
    for (node, reply) in &candidacy.replies {
        match reply {
            Reply::Refuses(why) => return Ok(Step::Fail(why.clone())),
            Reply::HasCluster(response) => {
                let pod = &candidacy.members[node].name;
                return Ok(Step::Yield(format!(
                    "{pod} is not bootstrapping the same cluster: {response}"
                )));
            }
            Reply::Confirms => confirmed += 1,
            Reply::SameBackup(..) | Reply::NeedsMost | Reply::Absent(_) => {}
        }
    }
    if confirmed >= needed {
        return Ok(Step::Vote);
    }
    let missing = candidacy.missing();
    // Match on the text, because the library has no error type for a response that isn't HTTP/2 or gRPC.
    let is_garbled = |why: &str| {
        why.contains("frame with invalid size") || why.contains("invalid compression flag")
    };
    let hint = match is_garbled(&missing) {
        true => ". That is no member's response: a proxy between members must pass TCP through",
        false => "",
    };
    let reason = match candidacy.needed {
        Needed::Leader => "joining: waiting for a leader to confirm this member".to_owned(),
        _ => format!(
            "first start: {confirmed} of {needed} other initial members have responded; waiting for {missing}{hint}"
        ),
    };
    Ok(Step::wait(reason, Duration::ZERO))
}

impl Candidacy {
    /// The step after a restore by hand. It fails once at least half of the members refuse.
    ///
    /// The pass lasts only while a majority is there, and gives the other members a moment to arrive.
    fn agree(&self, facts: &Facts<'_>) -> Step {
        let (size, mut all) = (
            self.members.len(),
            Standings::from([(self.me, self.own.clone())]),
        );
        let (mut refusals, take) = (Vec::new(), |it| Step::Stage(Stage::Candidate(it)));
        for (node, reply) in &self.replies {
            match reply {
                Reply::SameBackup(standing, _) => drop(all.insert(*node, standing.clone())),
                Reply::NeedsMost => return take(Move::AskMost),
                Reply::Refuses(why) => refusals.push(why),
                _ => {}
            }
        }
        let undecided = all.values().filter(|it| !it.has_joined).count();
        match agreement::decide(self.me, &all, size, facts.since(facts.pass.began)) {
            agreement::Step::Propose { round, founders } => take(Move::Propose(round, founders)),
            agreement::Step::Support(attempt) => take(Move::Support(attempt)),
            agreement::Step::Join(attempt) => take(Move::Join(attempt)),
            agreement::Step::AwaitChoice(node) => match self.replies.get(&node) {
                Some(Reply::SameBackup(_, Some(fork))) => {
                    Step::retry(self.choice(facts.config, node, fork), PAUSE)
                }
                _ => Step::wait("", PAUSE),
            },
            agreement::Step::Wait if undecided > size / 2 => Step::wait("", PAUSE),
            agreement::Step::Wait if undecided < all.len() && !facts.round.has_late_claim => {
                Step::Ask(Question::LateClaim)
            }
            agreement::Step::Wait => match refusals.get(size - size / 2 - 1) {
                Some(why) => Step::Fail((*why).clone()),
                None => {
                    let (majority, missing) = (size / 2 + 1, self.missing());
                    let reason = format!(
                        "first start: {majority} of {size} members must restore this backup; waiting for {missing}"
                    );
                    Step::retry(reason, PAUSE)
                }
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

    fn choice(&self, config: &Config, node: NodeId, fork: &Fork) -> String {
        format!(
            "first start: {name} has writes from after this same restore, and a new cluster would lose them: {}. To keep them, stop \
             the restored members, start {name} with --force-new-cluster, and add the others again with empty data directories. \
             To lose them, add {} on the restored members",
            fork.explain("this member", &self.place(node)),
            keep_own_setting(config, fork.theirs.code()),
            name = self.members[&node].name
        )
    }
}

#[cfg(test)]
mod tests {
    use super::super::agreement::Standing;
    use super::super::facts::Directory;
    use super::*;
    use crate::data_dir::Contents;
    use quorate_raft::MemberNode;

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
        let candidacy = Candidacy {
            cluster: 7,
            me: 1,
            members: (1..=3).map(member).collect(),
            needed: Needed::Most,
            replies: [
                (2, Reply::Absent("connection refused".to_owned())),
                (3, Reply::Confirms),
            ]
            .into(),
            own: Standing::default(),
        };
        let config = Config::default();
        let mut facts = Facts::new(
            &config,
            None,
            Directory::holding(Contents::Nothing { incarnation: 0 }),
        );
        facts.round.has_answers = true;
        let expected = "first start: 1 of 2 other initial members have responded; waiting for n2 at \
                        http://10.0.0.2:2380 (connection refused)";
        let step = rows(&facts, &candidacy);
        assert!(
            matches!(&step, Ok(Step::Wait(it)) if it.reason == expected),
            "{step:?}"
        );
    }
}
