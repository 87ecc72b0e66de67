//! Turns a backup's state into the initial state of a new cluster. Data, quotas, users and roles are kept. The old
//! cluster's members, alarms, tokens, archive progress and downgrade target are dropped.

use super::lineage::Lineage;
use super::restoration::Restoration;
use super::restored_from::RestoredFrom;
use crate::mvcc::Error;
use crate::mvcc::Head;
use crate::mvcc::Writer;
use crate::mvcc::count::key_census::KeyCensus;
use crate::mvcc::store::{Membership, StoreOptions, membership_row};
use crate::storage::{Bounds, Family, Scan, keys};
use quorate_base::canary::{Canary, planted};
use quorate_base::types::Revision;
use std::path::Path;

/// Key prefixes of the `meta` rows that belong to the old cluster.
const OF_THE_CLUSTER: &[&[u8]] = &[
    keys::MEMBERSHIP,
    keys::MEMBER_PREFIX,
    keys::CLAIM_PREFIX,
    keys::REMOVED_PREFIX,
    keys::LAPSED_PREFIX,
    keys::ALARM_PREFIX,
    keys::DOWNGRADE,
    // The new cluster's log starts over, so it needs its own archive timeline.
    keys::ARCHIVED,
    // Drop the tokens, because the new cluster must not accept tokens that it didn't issue.
    keys::TOKENS,
    keys::TOKEN_PREFIX,
    // A waiter may have won after the backup, so its key must stay.
    keys::WAITER_PREFIX,
];

/// Durably resets the state in `dir`, as if only the first entry of a new cluster's log had been applied. That
/// entry is `initial_membership`. Also reads and verifies all live keys, unless the caller just did
/// (`is_checked`).
///
/// The entry must count as already applied, so that openraft treats it as purged. An empty member that joins later is
/// then sent a snapshot, which it needs because the new log alone cannot rebuild the state.
///
/// A positive `bump` raises the revision by that amount and marks all older revisions as compacted. Clients that
/// saw the old cluster after the backup then still see revisions increase, and watchers learn that they missed
/// events.
///
/// The `restoration` is stored with the backup's revision and previous restore filled in.
pub fn reset_cluster(
    dir: &Path,
    options: &StoreOptions,
    bump: Revision,
    initial_membership: &Membership,
    is_checked: bool,
    restoration: Option<Restoration>,
) -> Result<Head, Error> {
    let mut writer = Writer::open(dir, options)?;
    if !is_checked {
        KeyCensus::take(writer.store(), || true)?;
    }
    let mut head = writer.head().clone();
    head.applied = Some(initial_membership.0);
    head.digest.change(keys::MEMBERSHIP, &initial_membership.1);
    if bump > 0 {
        head.revision = head.revision.saturating_add(bump);
        head.compacted_event_bytes = head.event_bytes;
        if let Some(ended) = &mut head.ended {
            ended.compacted = ended.total;
        }
        head.compact(head.revision);
    }
    let store = writer.store().clone();
    let engine = &store.engine;
    let mut batch = engine.batch();
    let mut quotas = writer.latest.quotas.clone();
    quotas.compact(head.compacted);
    writer.stored_quotas.write(&quotas, &head, &mut batch);
    let view = engine.latest();
    let mut rows = view.cursor(Family::Meta, Bounds::default(), Scan::Short)?;
    while let Some(key) = rows.key() {
        let stays = planted(Canary::ArchiveLineReused) && key == keys::ARCHIVED;
        if OF_THE_CLUSTER.iter().any(|prefix| key.starts_with(prefix)) && !stays {
            batch.delete(Family::Meta, key);
        }
        rows.advance()?;
    }
    drop(rows);
    if let Some(source) = RestoredFrom::of_backup(&view, writer.head())? {
        batch.put(Family::Meta, keys::RESTORED_FROM, &source.row());
    }
    drop(view);
    if let Some(mut restoration) = restoration {
        restoration.revision = writer.head().revision;
        let inherited = Restoration::of(writer.store())?.map(Restoration::order_ms);
        restoration.previous_ms = restoration.previous_ms.max(inherited);
        batch.put(Family::Meta, keys::RESTORATION, &restoration.encode());
    }
    let lineage = Lineage {
        parent: writer.latest.lineage.as_parent(writer.head().revision),
        ..Lineage::default()
    };
    batch.put(Family::Meta, keys::LINEAGE, &lineage.encode());
    batch.put(Family::Meta, keys::HEAD, &head.encode());
    batch.put(
        Family::Meta,
        keys::MEMBERSHIP,
        &membership_row(initial_membership),
    );
    engine.write(batch)?;
    engine.flush()?;
    Ok(head)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::leases::rows as lease_rows;
    use crate::mvcc::{Alarm, AlarmKind, MemberAttributes, Members};
    use crate::storage::EngineOptions;
    use bytes::Bytes;
    use quorate_base::types::{KeyRange, Position, RangeQuery};

    fn options() -> StoreOptions {
        StoreOptions {
            engine: EngineOptions::small(),
            ..StoreOptions::default()
        }
    }

    /// Creates a store with one leased key, a published member, a removed member and an alarm.
    fn one_put(dir: &Path) {
        let mut writer = Writer::open(dir, &options()).unwrap();
        let mut txn = writer.begin();
        let position = Position { term: 4, index: 9 };
        txn.begin_entry(position).unwrap();
        txn.set_membership(position, Bytes::from_static(b"members"));
        let member = MemberAttributes {
            node: 1,
            name: "n1".to_owned(),
            client_urls: Vec::new(),
        };
        txn.publish_member(member).unwrap();
        txn.claim_member(1, 77).unwrap();
        txn.remove_member(2);
        let alarm = Alarm {
            kind: AlarmKind::NoSpace,
            member: 1,
        };
        txn.set_alarm(alarm, true).unwrap();
        txn.grant_lease(7, 60).unwrap();
        txn.put("k".into(), "v".into(), 7, false).unwrap();
        txn.finish_command();
        txn.commit().unwrap();
        writer.store().flush().unwrap();
    }

    fn initial_membership() -> Membership {
        let first = Position { term: 0, index: 0 };
        (first, Bytes::from_static(b"founders"))
    }

    #[test]
    fn reset_keeps_the_data_and_drops_the_cluster_state() {
        let dir = tempfile::tempdir().unwrap();
        one_put(dir.path());
        reset_cluster(
            dir.path(),
            &options(),
            0,
            &initial_membership(),
            false,
            None,
        )
        .unwrap();
        let mut writer = Writer::open(dir.path(), &options()).unwrap();
        assert_eq!(writer.head().applied, Some(initial_membership().0));
        assert_eq!(writer.head().revision, 2);
        assert_eq!(writer.membership(), Some(&initial_membership()));
        let store = writer.store().clone();
        assert_eq!(*store.members(), Members::default());
        assert!(store.alarms().is_empty());
        // The lease and its key are kept.
        let leases = lease_rows::lease(&store.engine.latest(), 7).unwrap();
        assert_eq!(leases.unwrap().ttl, 60);
        let mut txn = writer.begin();
        txn.begin_entry(Position { term: 1, index: 1 }).unwrap();
        txn.put("k".into(), "w".into(), 0, false).unwrap();
        txn.finish_command();
        txn.commit().unwrap();
        let query = RangeQuery {
            revision: 2,
            ..RangeQuery::latest(KeyRange::single("k".into()))
        };
        let found = store.view().unwrap().range(&query).unwrap();
        assert_eq!(found.kvs[0].value, "v");
    }

    #[test]
    fn restores_keep_their_order_if_the_clock_goes_back() {
        let dir = tempfile::tempdir().unwrap();
        one_put(dir.path());
        let orders = [9000, 5000, 1000].map(|at_ms| {
            let restoration = Some(Restoration {
                at_ms,
                ..Restoration::default()
            });
            reset_cluster(
                dir.path(),
                &options(),
                0,
                &initial_membership(),
                false,
                restoration,
            )
            .unwrap();
            let writer = Writer::open(dir.path(), &options()).unwrap();
            Restoration::of(writer.store()).unwrap().unwrap().order_ms()
        });
        assert_eq!(orders, [9000, 9001, 9002]);
    }

    #[test]
    fn revision_bump_compacts_all_older_revisions() {
        let dir = tempfile::tempdir().unwrap();
        one_put(dir.path());
        let head = reset_cluster(
            dir.path(),
            &options(),
            1_000,
            &initial_membership(),
            false,
            None,
        )
        .unwrap();
        assert_eq!((head.revision, head.compacted), (1_002, 1_002));
        let mut writer = Writer::open(dir.path(), &options()).unwrap();
        let store = writer.store().clone();
        let at = |revision| {
            let query = RangeQuery {
                revision,
                ..RangeQuery::latest(KeyRange::single("k".into()))
            };
            store.view().unwrap().range(&query)
        };
        assert!(at(2).is_err());
        assert_eq!(at(1_002).unwrap().kvs[0].mod_revision, 2);
        store.remove_compacted().unwrap();
        let mut txn = writer.begin();
        txn.begin_entry(Position { term: 1, index: 1 }).unwrap();
        txn.put("k".into(), "w".into(), 0, false).unwrap();
        txn.finish_command();
        txn.commit().unwrap();
        assert_eq!(at(1_002).unwrap().kvs[0].value, "v");
        assert_eq!(at(0).unwrap().kvs[0].mod_revision, 1_003);
    }
}
