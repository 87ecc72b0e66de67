//! `--take-over-etcd`: the members of a stopped etcd cluster become the initial members of a Quorate cluster.
//!
//! 1. The members compare where their etcd logs end. They wait while any etcd runs.
//! 2. The newest log has every acknowledged write. Its member converts the data, and the others copy the result.
//! 3. Once all have the data, each renames `member` to `member.etcd`, and its staging directory to `member`.
//!
//! After a crash, a member keeps a complete staging directory, because the others may rely on it. It discards a partial
//! one.

use super::answer::{Answer, TakeoverStatus};
use super::facts::Facts;
use super::plan::Peer;
use super::step::{Question, Row, Stage, Step};
use crate::NewCluster;
use anyhow::ensure;
use quorate_base::types::HexId;
use std::cmp::Reverse;
use std::time::Duration;

/// The pause between two rounds of polling.
const PAUSE: Duration = Duration::from_millis(100);

pub(super) fn take_over(facts: &Facts<'_>, new_cluster: NewCluster) -> Row<Step> {
    let Some(mine) = facts.etcd else {
        return Ok(Step::Ask(Question::Etcd(new_cluster)));
    };
    let others = new_cluster
        .members
        .iter()
        .filter(|it| *it.0 != new_cluster.node);
    let (ids, others): (Vec<_>, Vec<_>) = others
        .map(|(id, it)| (*id, Peer::new(&it.name, &it.peer_urls)))
        .unzip();
    let answers = facts.answers_of(&others, &[])?;
    let (mut met, mut missing) = (Vec::new(), Vec::new());
    for (id, peer) in ids.into_iter().zip(&others) {
        let why = match answers.iter().find(|it| it.0 == *peer).map(|it| &it.1) {
            Some(Answer::Etcd(theirs)) => {
                check(peer, theirs, &mine)?;
                met.push((id, peer, theirs));
                continue;
            }
            // That member has already finished the takeover, so it must have seen that all members have the data.
            Some(Answer::Starting(cluster) | Answer::Running(cluster, _))
                if *cluster == mine.cluster && mine.origin.is_some() =>
            {
                return Ok(Step::Stage(Stage::InstallEtcd));
            }
            Some(Answer::Silent(why)) => why.as_str(),
            _ => "it is not taking over from etcd",
        };
        missing.push(format!("{peer} ({why})"));
    }
    if !missing.is_empty() {
        return Ok(wait_for(&missing.join(", ")));
    }
    let newer = met
        .iter()
        .filter(|it| (it.2.end, Reverse(it.0)) > (mine.end, Reverse(new_cluster.node)));
    let newest = newer.max_by_key(|it| (it.2.end, Reverse(it.0)));
    Ok(match newest.map(|it| (it.1, it.2.origin)) {
        None if mine.origin.is_none() => Step::Stage(Stage::Convert),
        Some((newest, None)) => wait_for(&format!("{newest} (converting its data)")),
        Some((newest, Some(origin))) if mine.origin != Some(origin) => match facts.recent_failure()
        {
            Some(cause) => wait_for(&format!("{newest} ({cause})")),
            None => Step::Stage(Stage::Copy(newest.clone(), origin)),
        },
        None | Some(_) => match met.iter().find(|it| it.2.origin != mine.origin) {
            Some((_, behind, _)) => wait_for(&format!("{behind} (copying the data)")),
            None => Step::Stage(Stage::InstallEtcd),
        },
    })
}

fn wait_for(awaited: &str) -> Step {
    let reason = format!("taking over etcd's data: nothing has changed yet; waiting for {awaited}");
    Step::wait(reason, PAUSE)
}

fn check(
    other_member: &Peer,
    theirs: &TakeoverStatus,
    mine: &TakeoverStatus,
) -> anyhow::Result<()> {
    ensure!(
        theirs.cluster == mine.cluster,
        "{other_member} is bootstrapping another cluster: give all members the same --initial-cluster \
         and --initial-cluster-token"
    );
    ensure!(
        theirs.etcd == mine.etcd,
        "{other_member} has data from a different etcd cluster ({}; this member has {})",
        HexId(theirs.etcd),
        HexId(mine.etcd)
    );
    Ok(())
}
