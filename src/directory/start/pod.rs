//! The rows of a StatefulSet's pod. It joins the existing cluster, or founds one with all the other desired pods.

use super::facts::{Admission, Facts, Set};
use super::step::{Question, Row, Stage, Step};
use crate::InitialCluster;
use crate::data_dir::Contents;
use quorate_base::config::ClusterState;
use quorate_base::types::{ClusterId, HexId};
use std::time::Duration;

/// The pause between two rounds of polling.
const PAUSE: Duration = Duration::from_secs(1);
/// After another pod has rejected this pod's new cluster: how long this pod waits for a running member to join, before
/// it tries again.
///
/// No such member may exist yet. The rejecting pod might be about to force a new cluster, or might have read another
/// replica count and be bootstrapping too.
const CLUSTER_WAIT: Duration = Duration::from_secs(20);

/// The set's desired members, and whether this pod founds or joins their cluster.
pub(super) fn listed(
    facts: &Facts<'_>,
    joins_as: Option<u64>,
) -> Row<(InitialCluster, ClusterState)> {
    let set = facts.pass.set.as_ref();
    let listed = match set.ok_or(Step::Ask(Question::Set(joins_as)))? {
        Ok(set) => state_of(set).map(|state| (set.initial.clone(), state)),
        Err(error) => Err(format!(
            "this pod has no data and cannot read the StatefulSet's size: {error}"
        )),
    };
    listed.map_err(|reason| Step::retry(reason, PAUSE))
}

/// The error says why the pod waits. A new cluster forms once all desired pods are running with empty data directories.
fn state_of(set: &Set) -> Result<ClusterState, String> {
    let has = |admission| set.admissions.contains(&admission);
    let not_yet = set.admissions.iter().find_map(|it| match it {
        Admission::NotYet(reason) => Some(reason),
        _ => None,
    });
    let reason = if set.initial.own_urls().is_err() {
        "the StatefulSet no longer includes this pod"
    } else if has(Admission::Admitted) {
        return Ok(ClusterState::Existing);
    } else if let Some(reason) = not_yet {
        return Err(format!("waiting to join the cluster: {reason}"));
    } else if has(Admission::Rejects) {
        "waiting to join the cluster: other pods reject this pod's connections. With peer certificates, that is normal \
         until DNS knows this pod's address. If it lasts, check their logs and the peer TLS settings"
    } else if has(Admission::Follows) {
        "waiting to join the cluster, which has no leader: a majority of its members must be running"
    } else if set.others.len() >= set.initial.members.len() {
        // A terminating pod might hold the data of an existing cluster.
        "waiting for scaled-down pods to terminate"
    } else {
        return Ok(ClusterState::New);
    };
    Err(reason.to_owned())
}

/// Waits while a pod with a lower ordinal belongs to another cluster. That happens if the first pod's volume was
/// deleted while the set was scaled down. Without this wait, the returning members would form a second cluster.
pub(super) fn is_in_same_cluster(facts: &Facts<'_>, own: ClusterId) -> Row<()> {
    let mut clusters = facts
        .answers_of(&facts.directory.lower_pods, &[])?
        .iter()
        .filter_map(|(pod, answer)| Some((pod, answer.founded()?)));
    let Some((pod, theirs)) = clusters.find(|it| it.1 != own) else {
        return Ok(());
    };
    let (own, name, theirs) = (HexId(own), &pod.name, HexId(theirs));
    let reason = format!(
        "this pod has data from cluster {own}, but {name} is in cluster {theirs}: delete this volume to join that cluster"
    );
    Err(Step::wait(reason, PAUSE))
}

/// A pod can miss a running cluster, because DNS lags behind new pods. Another pod then rejects its new cluster.
///
/// That is fatal if this pod brings data of its own, because joining would discard the data.
pub(super) fn after_refusal(facts: &Facts<'_>, refusal: &str) -> Row<Step> {
    let directory = &facts.directory;
    let is_restored = matches!(directory.contents, Contents::Restored(_));
    if is_restored && (facts.snapshot.is_none() || directory.is_from_etcd || directory.has_restored)
    {
        return Ok(Step::Fail(refusal.to_owned()));
    }
    if facts.now >= PAUSE
        && let Ok(set) = facts
            .pass
            .set
            .as_ref()
            .ok_or(Step::Ask(Question::Set(None)))?
        && facts
            .answers_of(&set.others, &set.others)?
            .iter()
            .any(|it| it.1.founded().is_some())
    {
        return Ok(Step::Stage(match is_restored {
            true => Stage::DiscardSnapshot,
            false => Stage::StartOver,
        }));
    }
    Ok(match facts.now < CLUSTER_WAIT {
        true => Step::retry(
            "waiting to join the cluster: its members are still starting",
            PAUSE,
        ),
        false => Step::Stage(Stage::StartOver),
    })
}

#[cfg(test)]
mod tests {
    use super::super::plan::Peer;
    use super::*;

    fn next(
        me: u32,
        (wanted, pods): (u32, u32),
        admissions: &[Admission],
    ) -> Result<ClusterState, String> {
        let others = (0..pods.max(wanted)).filter(|it| *it != me);
        state_of(&Set {
            initial: InitialCluster {
                members: (0..wanted).map(|it| (it.to_string(), Vec::new())).collect(),
                token: String::new(),
                name: me.to_string(),
            },
            others: others.map(|it| Peer::new(&it.to_string(), &[])).collect(),
            admissions: admissions.to_vec(),
        })
    }

    #[test]
    fn pod_bootstraps_only_if_no_other_pod_has_a_cluster() {
        use Admission::{Admitted, Follows, Nothing, Rejects};
        let not_yet = || Admission::NotYet("later".to_owned());
        assert_eq!(next(0, (1, 1), &[]), Ok(ClusterState::New));
        assert_eq!(next(2, (3, 3), &[Nothing, Nothing]), Ok(ClusterState::New));
        // Kubernetes hasn't created all pods yet.
        assert_eq!(next(0, (3, 1), &[Nothing, Nothing]), Ok(ClusterState::New));
        assert_eq!(
            next(2, (3, 3), &[Admitted, Follows]),
            Ok(ClusterState::Existing)
        );
        let waits = |me, size, answers: &[Admission], word: &str| {
            let why = next(me, size, answers).unwrap_err();
            assert!(why.contains(word), "{why}");
        };
        waits(2, (3, 3), &[not_yet(), Follows], "later");
        waits(2, (3, 3), &[Nothing, Follows], "majority");
        waits(2, (3, 3), &[Nothing, Rejects], "until DNS knows");
        waits(3, (3, 4), &[Admitted], "no longer includes");
        waits(0, (1, 3), &[Nothing, Nothing], "scaled-down pods");
        waits(0, (1, 2), &[Nothing], "scaled-down pods");
    }
}
