//! Decides whether an [`Older`] state is from the cluster's own past.
//!
//! Cluster IDs can't tell: a restore changes them, and all clusters with default flags have the same one. The histories
//! can. But etcd doesn't describe its history, nor does a member of an older release, and then only the keys remain.

use super::compared::Compared;
use super::older::Older;
use super::{is_unimplemented, shown};
use crate::session::retry::retry;
use bytes::Bytes;
use quorate_base::types::Revision;
use quorate_client::{Client, ClientError, Reason};
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::quorate::{DiffRequest, Difference, LineageRequest};
use quorate_store::history::{Ancestry, History, ancestry};
use quorate_undo::key_of;
use std::iter::successors;

pub(super) enum Origin {
    Own,
    /// With the evidence.
    Foreign(String),
    Unproven,
}

/// The cluster's history, or `None` if the server doesn't describe it.
async fn history_of(client: &Client) -> Result<Option<History>, ClientError> {
    match retry(|| client.lineage(LineageRequest {})).await {
        Ok(answer) => Ok(History::decode(&answer.history)),
        Err(error) if is_unimplemented(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

/// `now` is the cluster's revision. This reads only `range`, so it needs no other permission than the command itself.
pub(super) async fn of(
    client: &Client,
    older: &Older,
    range: (&Bytes, &Bytes),
    now: Revision,
) -> Result<Origin, ClientError> {
    if older.revision > now {
        let evidence = format!("the cluster is only at revision {now}");
        return Ok(Origin::Foreign(evidence));
    }
    let by_keys = match by_keys(client, older, range, older.revision).await {
        Err(error) if error.reason() == Reason::Compacted => {
            by_keys(client, older, range, now).await?
        }
        // The cluster had exactly these keys, so it doesn't matter where the copy comes from.
        Ok(Origin::Own) => return Ok(Origin::Own),
        found => found?,
    };
    if matches!(by_keys, Origin::Foreign(_)) {
        return Ok(by_keys);
    }
    let live = history_of(client).await?;
    let by_history = live.map(|it| by_history(&older.history, it, &older.timelines));
    Ok(match by_history {
        Some(Ancestry::Past) => Origin::Own,
        Some(Ancestry::Foreign) => Origin::Foreign(
            "its history is another cluster's, or a branch that this one has left".to_owned(),
        ),
        Some(Ancestry::Unknown) | None => by_keys,
    })
}

/// A cluster remembers only its last restore. The archive's `timelines` lead back through the earlier ones.
fn by_history(older: &History, live: History, timelines: &[History]) -> Ancestry {
    let own = ancestry(older, &live);
    let before_restore = |history: &History| {
        let parent = history.lineage.parent?;
        let is_parent = |it: &&History| it.lineage.root == Some(parent.root);
        let grandparent = timelines.iter().find(is_parent)?.lineage.parent;
        let revision = parent.revision.min(history.revision);
        Some(History::descending_from(grandparent, revision))
    };
    let mut ancestors = successors(Some(live), before_restore).take(timelines.len() + 1);
    match ancestors.any(|it| ancestry(older, &it) == Ancestry::Past) {
        true => Ancestry::Past,
        false => own,
    }
}

/// Compares the older state with the cluster's keys at `revision`, which is the same or a later one.
async fn by_keys(
    client: &Client,
    older: &Older,
    (key, range_end): (&Bytes, &Bytes),
    revision: Revision,
) -> Result<Origin, ClientError> {
    let request = DiffRequest {
        key: key.clone(),
        range_end: range_end.clone(),
        to: revision,
        ..DiffRequest::default()
    };
    let mut pairs = Compared::new(client, Some(older), &request, true);
    let mut found = Origin::Unproven;
    while let Some(pair) = pairs.next_key().await? {
        match testimony(&pair, older.revision, revision) {
            Ancestry::Past => found = Origin::Own,
            Ancestry::Unknown => {}
            Ancestry::Foreign => {
                let key = shown(key_of(&pair));
                return Ok(Origin::Foreign(format!("it disagrees about {key}")));
            }
        }
    }
    Ok(found)
}

/// What one key shows, given its versions at the revisions `then` and `now`.
fn testimony(pair: &Difference, then: Revision, now: Revision) -> Ancestry {
    let created = |it: &KeyValue| it.create_revision;
    let is_unchanged = |it: &KeyValue| it.mod_revision <= then;
    match &pair.now {
        Some(_) if pair.then == pair.now => Ancestry::Past,
        Some(live) if is_unchanged(live) => Ancestry::Foreign,
        Some(live)
            if created(live) <= then && pair.then.as_ref().map(created) != Some(created(live)) =>
        {
            Ancestry::Foreign
        }
        None if then == now => Ancestry::Foreign,
        _ => Ancestry::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_store::mvcc::{Lineage, Parent};
    use std::sync::Arc;

    #[test]
    fn only_an_unchanged_key_shows_a_common_past() {
        use Ancestry::{Foreign, Past, Unknown};
        // Each version is a create revision, a mod revision and a value. The older state is at revision 5.
        for (then, now, revision, expected) in [
            (Some((2, 3, "a")), Some((2, 3, "a")), 9, Past),
            (Some((2, 3, "a")), Some((2, 3, "b")), 9, Foreign),
            (Some((2, 3, "a")), Some((4, 4, "a")), 9, Foreign),
            (Some((2, 3, "a")), Some((4, 7, "a")), 9, Foreign),
            (None, Some((4, 7, "a")), 9, Foreign),
            (Some((2, 3, "a")), None, 5, Foreign),
            (Some((2, 3, "a")), None, 9, Unknown),
            (Some((2, 3, "a")), Some((2, 7, "b")), 9, Unknown),
            (Some((2, 3, "a")), Some((7, 7, "a")), 9, Unknown),
        ] {
            let version = |(create_revision, mod_revision, value): (_, _, &'static str)| KeyValue {
                create_revision,
                mod_revision,
                value: value.into(),
                ..KeyValue::default()
            };
            let pair = Difference {
                then: then.map(version),
                now: now.map(version),
                ..Difference::default()
            };
            assert_eq!(testimony(&pair, 5, revision), expected, "{pair:?}");
        }
    }

    #[test]
    fn archive_leads_back_through_several_restores() {
        let history = |root, parent: Option<(u64, Revision)>, revision| History {
            lineage: Arc::new(Lineage {
                root: Some(root),
                parent: parent.map(|(root, revision)| Parent {
                    root,
                    tag: root,
                    revision,
                }),
                runs: Vec::new(),
            }),
            revision,
            ..History::default()
        };
        let live = history(3, Some((2, 20)), 30);
        let timelines = [history(1, None, 1), history(2, Some((1, 10)), 10)];
        let verdict =
            |revision, known| by_history(&history(1, None, revision), live.clone(), known);
        assert_eq!(verdict(8, &timelines), Ancestry::Past);
        // The first restore dropped this revision.
        assert_eq!(verdict(11, &timelines), Ancestry::Foreign);
        assert_eq!(verdict(8, &timelines[..1]), Ancestry::Foreign);
    }
}
