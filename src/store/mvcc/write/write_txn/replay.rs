//! The steps for importing an etcd's history with its original revisions.
//!
//! ```text
//! start_at(C)    the source was compacted to C, so older keys have only their last version
//! settle         sets or deletes such a version, without an event
//! replay         adds a change of revision C or later to the current command
//! compact(C)     runs once revision C is complete
//! ```

use super::{ROW_BYTES, WriteTxn, len};
use crate::auth::AuthStore;
use crate::mvcc::Error;
use crate::mvcc::auth::rows;
use crate::mvcc::leases::pending::PendingLease;
use crate::mvcc::prefix_quota::quota::Charge;
use crate::mvcc::store::row::Meta;
use crate::storage::keys;
use bytes::Bytes;
use quorate_base::types::{Lease, Revision};
use std::sync::Arc;

impl WriteTxn<'_> {
    /// Advances an empty store to the revision before `compacted`, so that the next change gets revision `compacted`.
    pub fn start_at(&mut self, compacted: Revision) {
        let head = &mut self.changes.head;
        let before = compacted - 1;
        if before > head.revision {
            head.revision = before;
            head.compact(before);
            self.forget_compacted();
        }
    }

    /// Jumps to a higher revision. The skipped revisions have no changes.
    pub fn skip_to(&mut self, revision: Revision) {
        let head = &mut self.changes.head;
        head.revision = head.revision.max(revision);
    }

    /// Sets a key's initial state, without an event. Returns the version that it replaced.
    pub fn settle(
        &mut self,
        key: Bytes,
        now: Option<(Meta, Bytes)>,
    ) -> Result<Option<Meta>, Error> {
        self.has_imported = true;
        let old = self.old(&key, false)?;
        let mut now = now.map(|(meta, value)| self.live(meta, value));
        if let Some(live) = &mut now {
            // On a running member, store even a large value inline. Otherwise the value would be held by an event below
            // the events floor, and the member may be removing such events at this moment.
            live.is_large &= self.changes.head.applied.is_none();
            self.changes
                .settled
                .extend(live.is_large.then(|| (key.clone(), live.clone())));
        }
        self.changes
            .replaced
            .extend(old.iter().filter(|it| it.is_large).map(|it| it.meta));
        self.batch_bytes += 3 * len(&key) + now.as_ref().map_or(0, |live| len(&live.value));
        self.count_live(&key, old.as_ref(), now.as_ref());
        let before = old.as_ref().map(|it| it.value_bytes);
        let after = now.as_ref().map(|it| len(&it.value));
        // The replaced version isn't kept as history, so don't charge it as old bytes.
        self.charge(&key, || Charge {
            old: 0,
            ..Charge::of(&key, before, after)
        });
        let was = old.as_ref().map(|old| old.meta.lease);
        self.changes.overlay.settle(key, was, now);
        Ok(old.map(|old| old.meta))
    }

    /// Applies change `sub` of the current command's revision: a put, or a deletion if `now` is `None`. The
    /// version's numbers are not validated. Returns the version that it replaced.
    pub fn replay(
        &mut self,
        key: Bytes,
        sub: u32,
        now: Option<(Meta, Bytes)>,
    ) -> Result<Option<Meta>, Error> {
        let old = self.old(&key, false)?;
        let before = old.as_ref().map(|old| old.meta);
        let now = now.map(|(meta, value)| self.live(meta, value));
        (self.sub, self.has_imported) = (sub, true);
        self.change(key, old, now);
        Ok(before)
    }

    /// Imports a lease with its remaining TTL.
    pub fn settle_lease(&mut self, lease: Lease) {
        self.changes.head.live_bytes += ROW_BYTES;
        let now = Some(lease);
        self.set_lease(lease.id, PendingLease { now, is_new: true });
    }

    /// Imports all users and roles.
    pub fn settle_auth(&mut self, auth: AuthStore) -> Result<(), Error> {
        self.set_row(keys::AUTH.to_vec(), Some(rows::state_row(auth.state())));
        for (name, user) in auth.users() {
            let key = keys::of(keys::USER_PREFIX, name.as_bytes());
            self.set_row(key, Some(rows::user_row(user)));
            let key = keys::of(keys::AUTHOR_PREFIX, &user.number.to_be_bytes());
            self.set_row(key, Some(name.as_bytes().to_vec()));
        }
        for (name, role) in auth.roles() {
            let key = keys::of(keys::ROLE_PREFIX, name.as_bytes());
            self.set_row(key, Some(rows::role_row(role)));
        }
        self.changes.auth = Arc::new(auth);
        Ok(())
    }
}
