//! Explains to the operator that members have two conflicting histories, and how to keep either one.

use quorate_base::shell::{Target, command};
use quorate_base::types::{HexId, NodeId};
use quorate_proto::peer::HistoryConflict;
use quorate_raft::{Conflict, Member};

/// `allies` are this member and the peers that answer it, which share its history.
pub(crate) fn explain(
    conflict: &Conflict,
    members: &[Member],
    allies: &[NodeId],
) -> HistoryConflict {
    let among = |ids: &[NodeId]| Vec::from_iter(members.iter().filter(|it| ids.contains(&it.id)));
    let (own, theirs) = (among(allies), among(&conflict.members));
    let voters = |members: &[&Member]| members.iter().filter(|it| !it.is_learner).count();
    let is_majority = |side: &[&Member]| 2 * voters(side) > voters(&Vec::from_iter(members));
    let fork = &conflict.fork;
    HistoryConflict {
        members: conflict.members.clone(),
        difference: fork.explain(&names(&own), &names(&theirs)),
        keep_own: format!(
            "To keep {}, {}.",
            fork.own,
            keep(&own, is_majority(&own), &theirs)
        ),
        keep_theirs: format!(
            "To keep {}, {}.",
            fork.theirs,
            keep(&theirs, is_majority(&theirs), &own)
        ),
    }
}

/// The whole text, for the log and `/readyz`.
pub fn conflict_text(conflict: &HistoryConflict) -> String {
    format!(
        "{}. Nothing has been deleted, and `quorate snapshot rescue FILE DATA-DIR` saves a stopped member's side. {} {}",
        conflict.difference, conflict.keep_own, conflict.keep_theirs
    )
}

fn keep(kept: &[&Member], is_majority: bool, given_up: &[&Member]) -> String {
    if !is_majority {
        return format!(
            "stop all members, start {} with --force-new-cluster, and add the others again with empty data directories",
            names(&kept[..kept.len().min(1)])
        );
    }
    // Both sides of the conflict have the same member IDs, so the endpoints decide which history is kept.
    let side = Target::endpoints(kept.iter().flat_map(|it| &it.client_urls));
    let remove = |id| command(&side, ["member", "remove", &HexId(id).to_string()]);
    let commands = given_up.iter().map(|it| format!("`{}`", remove(it.id)));
    format!(
        "run {} on that side, and add {} again with an empty data directory",
        Vec::from_iter(commands).join(" and "),
        names(given_up)
    )
}

fn names(members: &[&Member]) -> String {
    let mut names = Vec::from_iter(members.iter().map(|it| it.label()));
    names.sort();
    names.join(" and ")
}
