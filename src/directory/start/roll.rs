//! Who must confirm that it is empty, and who the restored cluster's members are.
//!
//! Flags go out of date when members are replaced, and each member has its own. So members show each other their lists,
//! and all reach the same result from the archive and those lists.

use super::answer::{Answer, Listed, Status};
use super::plan::{Peer, Tip};
use quorate_archive::notices::{Notice, Notices};
use quorate_base::types::{ClusterId, NodeId};
use std::collections::BTreeSet;

/// What the archive records about the lost cluster's members. It is empty until the archive has been read.
#[derive(Clone, Debug, Default)]
pub struct Record {
    /// Sorted by peer URL, so the picker is the first.
    pub voters: Vec<Peer>,
    /// All members without a vote.
    pub learners: Vec<Peer>,
    /// Those of them that are replicas. They can have become voters by themselves, too late for the archive.
    pub replicas: Vec<Peer>,
    /// The IDs of all members, present and removed.
    pub ids: BTreeSet<NodeId>,
    pub notices: Notices,
    pub cluster: Option<ClusterId>,
    /// Where the archive ended.
    pub tip: Option<Tip>,
}

pub(super) struct Roll {
    /// The restored cluster's members, with the picker first.
    pub members: Vec<Peer>,
    /// The other members to ask next.
    pub asked: Vec<Peer>,
    /// Those of this member's own list that weren't removed. If one is running, this member belongs to its cluster.
    pub decisive: Vec<Peer>,
    /// The answers that count. Nothing is restored unless all of them are empty.
    pub answers: Vec<(Peer, Answer)>,
}

impl Record {
    /// Whether `peer` is a replica that an operator has declared dead. It is still asked, but only data holds up the restore.
    fn has_forgotten(&self, peer: &Peer) -> bool {
        let has_notice = |peer_url: &String| {
            self.tip.as_ref().is_some_and(|Tip { timeline, end }| {
                self.notices.has(Notice::Gone {
                    peer_url,
                    timeline,
                    end: *end,
                })
            })
        };
        let mut replicas = self.replicas.iter().filter(|it| it.is(peer));
        replicas.any(|it| it.urls.iter().any(has_notice))
    }

    /// Whether `peer` has left the cluster, or has moved to another URL. Its ID shows that only if it is a founder, so
    /// running members also post notices.
    fn has_removed(&self, peer: &Peer, listed: &[&Listed]) -> bool {
        let has_notice = |url: &String| self.notices.has(Notice::Removed(url));
        let was_founder = |it: &&Listed| it.peer.is(peer) && self.ids.contains(&it.id);
        !peer.is_among(&self.voters)
            && !peer.is_among(&self.learners)
            && (peer.urls.iter().all(has_notice) || listed.iter().any(was_founder))
    }
}

/// Decides from the archive's `record`, this member's `own` status and the others' last `answers`.
pub(super) fn call(record: &Record, own: &Status, answers: &[(Peer, Answer)]) -> Roll {
    let me = &own.member;
    let answer_of = |peer: &Peer| answers.iter().find(|it| it.0.is(peer)).map(|it| &it.1);
    let status_of = |peer: &Peer| match answer_of(peer) {
        _ if peer.is(me) => Some(own),
        Some(Answer::Empty(status)) => Some(&**status),
        _ => None,
    };
    let statuses = answers.iter().filter_map(|it| status_of(&it.0));
    let listed = Vec::from_iter(statuses.chain([own]).flat_map(|it| &it.listed));
    let is_removed = |peer: &Peer| record.has_removed(peer, &listed) || record.has_forgotten(peer);
    // `first`, everyone whom their flags list, and so on.
    let named_by = |first: &[Peer]| {
        let (mut named, mut queue) = (Vec::new(), Vec::from_iter(first));
        let mut next = 0;
        while let Some(&peer) = queue.get(next) {
            next += 1;
            // Use the name and URLs that each member reports, because the archive and the flags can be outdated.
            let status = status_of(peer);
            let reported = status.map_or(peer, |it| &it.member);
            if !reported.is_among(&named) {
                named.push(reported.clone());
                let theirs = status.into_iter().flat_map(|it| &it.listed);
                queue.extend(theirs.map(|it| &it.peer).filter(|it| !is_removed(it)));
            }
        }
        named
    };
    let replicas = record.replicas.iter().filter(|it| !is_removed(it));
    let first = record.voters.iter().chain(replicas).chain([me]);
    let required = named_by(&Vec::from_iter(first.cloned()));
    // Start from the voters alone, which are the same for every member.
    let mut members = match record.voters.is_empty() {
        true => required.clone(),
        false => named_by(&record.voters),
    };
    members.retain(|it| !it.is_among(&record.learners));

    let (mut asked, mut counted) = (Vec::new(), Vec::new());
    let answered = answers.iter().map(|it| &it.0);
    for peer in required.iter().chain(&record.learners).chain(answered) {
        if peer.is(me) || peer.is_among(&asked) {
            continue;
        }
        let (is_required, is_learner) = (peer.is_among(&required), peer.is_among(&record.learners));
        let answer = answer_of(peer).cloned();
        let answer =
            answer.unwrap_or_else(|| Answer::Silent("it has not been asked yet".to_owned()));
        let counts = match answer {
            _ if is_required => true,
            Answer::Silent(_) | Answer::Etcd(_) => is_learner && answer_of(peer).is_none(),
            _ if is_learner => true,
            Answer::Empty(_) => false,
            // A removed member may have been added again, too late for the archive. But if it runs in another cluster,
            // its machine was only reused.
            Answer::Starting(id) | Answer::Running(id, _) => {
                record.cluster.is_none_or(|it| it == id)
            }
        };
        if counts {
            counted.push((peer.clone(), answer));
        }
        if counts || is_learner {
            asked.push(peer.clone());
        }
    }
    let own_list = own.listed.iter().map(|it| &it.peer);
    Roll {
        members,
        asked,
        decisive: own_list.filter(|it| !is_removed(it)).cloned().collect(),
        answers: counted,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOST_CLUSTER: ClusterId = 7;

    /// Members are named by one character, which is also their ID as a founder.
    fn peer(name: char) -> Peer {
        Peer {
            name: name.to_string(),
            urls: vec![format!("http://{name}")],
        }
    }

    fn names<'p>(peers: impl IntoIterator<Item = &'p Peer>) -> String {
        peers.into_iter().map(|it| it.name.as_str()).collect()
    }

    /// `1:123` is an empty member 1 whose flags list 1, 2 and 3.
    fn status(text: &str) -> Status {
        let listed = text[2..].chars().map(|name| Listed {
            peer: peer(name),
            id: name.into(),
        });
        Status {
            member: peer(text.chars().next().unwrap()),
            archive: String::new(),
            plan: None,
            listed: listed.collect(),
        }
    }

    /// `2?` is silent, `2!` runs in the lost cluster, and `2*` in another one.
    fn answer(text: &str) -> (Peer, Answer) {
        let answer = match &text[1..2] {
            "?" => Answer::Silent(String::new()),
            "!" => Answer::Running(LOST_CLUSTER, 1),
            "*" => Answer::Running(LOST_CLUSTER + 1, 1),
            _ => Answer::Empty(Box::new(status(text))),
        };
        (peer(text.chars().next().unwrap()), answer)
    }

    /// The voters, the learners, the founders that were removed, and the members with a notice. A learner is a replica if
    /// its name is a letter.
    fn record([voters, learners, founders, noticed]: [&str; 4]) -> Record {
        let urls = Vec::from_iter(noticed.chars().flat_map(|it| peer(it).urls));
        Record {
            voters: voters.chars().map(peer).collect(),
            learners: learners.chars().map(peer).collect(),
            replicas: learners
                .chars()
                .filter(char::is_ascii_alphabetic)
                .map(peer)
                .collect(),
            ids: founders.chars().map(NodeId::from).collect(),
            notices: urls.iter().map(|it| Notice::Removed(it)).collect(),
            cluster: Some(LOST_CLUSTER),
            tip: None,
        }
    }

    /// Each row has the record, the machines, and then the restored members and those that hold up the restore. Every
    /// empty member must reach that result.
    #[test]
    fn members_agree_on_whom_to_wait_for_and_whom_to_restore() {
        #[rustfmt::skip]
        let table = [
            ("nothing changed", ["123", "", "", ""], "1:123 2:123 3:123", "123", ""),
            ("a silent voter", ["123", "", "", ""], "1:123 2? 3:123", "123", "2"),
            ("a replaced founder", ["134", "", "2", ""], "1:123 2? 3:123 4:134", "134", ""),
            ("a replaced member with a notice", ["134", "", "", "2"], "1:123 2? 3:123 4:134", "134", ""),
            ("no record of the removal", ["134", "", "", ""], "1:123 2? 3:123 4:134", "1342", "2"),
            ("added again at its URL", ["123", "", "2", "2"], "1:123 2? 3:123", "123", "2"),
            ("added again, too late for the archive", ["13", "", "2", "2"], "1:123 2! 3:123", "13", "2"),
            ("a removed member that is empty", ["134", "", "", "2"], "1:123 2:1235 3:123 4:134", "134", ""),
            ("its machine serves another cluster", ["134", "", "", "2"], "1:123 2* 3:123 4:134", "134", ""),
            ("only one member's flags name it", ["123", "", "", ""], "1:123 2:123 3:1234 4:1234", "1234", ""),
            ("and it names another", ["123", "", "", ""], "1:123 2:123 3:1234 4:12345 5?", "12345", "5"),
            ("a silent learner", ["123", "4", "", ""], "1:123 2:123 3:123 4?", "123", ""),
            ("a listed learner", ["123", "4", "", ""], "1:123 2:1234 3:123 4?", "123", "4"),
            ("a learner with data", ["123", "4", "", ""], "1:123 2:123 3:123 4!", "123", "4"),
            ("a silent replica", ["123", "r", "", ""], "1:123 2:123 3:123 r?", "123", "r"),
            ("an empty replica", ["123", "r", "", ""], "1:123 2:123 3:123 r:123r", "123", ""),
            ("a demoted founder", ["124", "r", "", ""], "1:12r 2:12r 4:12r4 r:12r", "124", ""),
            ("a release that shows no list", ["123", "", "", ""], "1:123 2: 3:123", "123", ""),
        ];
        for (case, archived, machines, members, awaited) in table {
            let record = record(archived);
            let is_deciding = |it: &&str| it.contains(':') && members.contains(&it[..1]);
            for own in machines.split(' ').filter(is_deciding) {
                let others = machines.split(' ').filter(|it| *it != own);
                let roll = call(&record, &status(own), &Vec::from_iter(others.map(answer)));
                let doubted = (roll.answers.iter()).filter(|it| !matches!(it.1, Answer::Empty(_)));
                let found = (names(&roll.members), names(doubted.map(|it| &it.0)));
                assert_eq!(found, (members.into(), awaited.into()), "{case}, for {own}");
            }
        }
    }

    #[test]
    fn forgotten_replica_may_be_silent_for_one_restore_but_must_not_have_data() {
        let awaited = |forgotten: &str, end, machines: [&str; 2]| {
            let (peer_url, timeline) = (&format!("http://{forgotten}"), "t");
            let record = Record {
                notices: Notices::from_iter([Notice::Gone {
                    peer_url,
                    timeline,
                    end: 9,
                }]),
                tip: Some(Tip {
                    timeline: timeline.to_owned(),
                    end,
                }),
                ..record(["12", "r", "", ""])
            };
            let roll = call(&record, &status("1:12r"), &machines.map(answer));
            let doubted = (roll.answers.iter()).filter(|it| !matches!(it.1, Answer::Empty(_)));
            names(doubted.map(|it| &it.0))
        };
        assert_eq!(awaited("r", 9, ["2:12r", "r?"]), "");
        assert_eq!(awaited("r", 9, ["2:12r", "r!"]), "r");
        assert_eq!(awaited("r", 10, ["2:12r", "r?"]), "r");
        assert_eq!(
            awaited("2", 9, ["2?", "r:12r"]),
            "2",
            "a voter is never forgotten"
        );
    }

    #[test]
    fn member_that_was_not_asked_yet_is_awaited_and_a_removed_one_is_not_asked_again() {
        let (record, own) = (record(["134", "5", "2", ""]), status("1:123"));
        let roll = call(&record, &own, &["2?", "3:123"].map(answer));
        assert_eq!(names(&roll.asked), "345");
        assert_eq!(names(&roll.decisive), "13");
        let silent = (roll.answers.iter()).filter(|it| matches!(it.1, Answer::Silent(_)));
        assert_eq!(names(silent.map(|it| &it.0)), "45");
    }
}
