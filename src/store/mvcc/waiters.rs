//! Which member serves each waiting Lock or Campaign call, so that its key can leave the queue if that member is gone.
//!
//! ```text
//! waiter/<key>    version, the key's mod revision and lease, member, run
//! ```
//!
//! The command that puts the key also writes the row, if an older key is ahead. A row promises that no caller has been told
//! that the key holds its lock. So a call removes its row before it wins, and another member abandons the row before it
//! deletes the key. Whichever of those comes first in the log excludes the other.
//!
//! A member can crash after the entry that lets its call win. The log can't show whether the response was sent, so that key
//! stays until its lease ends. A key that is first at once gets no row, because a second entry would only move that moment.
//!
//! A row counts only while the key has its mod revision. So writes and deletes needn't know about rows, and no row decides
//! what a command does to a key.

use crate::mvcc::auth::rows::{begun, decode};
use crate::mvcc::store::meta_rows::each_under;
use crate::mvcc::{Error, ReadView};
use crate::storage::varint::{put_i64, put_u64};
use crate::storage::{Family, keys};
use bytes::Bytes;
use quorate_base::types::{KeyRange, LeaseId, NodeId, Revision};

/// One run of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Host {
    pub member: NodeId,
    /// A random number.
    pub run: u64,
}

impl Host {
    /// The host of an abandoned row. No member has this ID.
    pub const NONE: Self = Self { member: 0, run: 0 };
}

/// Makes a transaction write the row of `key`, if it puts that key and `queue` has an older one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Join {
    pub key: Bytes,
    pub queue: KeyRange,
    pub host: Host,
}

/// A change to the row of `key`. It is rejected with `KeyNotFound` if it comes too late.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WaiterChange {
    pub key: Bytes,
    /// The key's mod revision.
    pub written: Revision,
    pub step: WaiterStep,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaiterStep {
    /// Writes the row. Members propose a [`Join`] instead, but stored logs can have this step.
    Wait(Host),
    Win,
    /// Lets the key be deleted. If the key has changed or is gone, this removes the row.
    Abandon,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Waiter {
    pub written: Revision,
    pub lease: LeaseId,
    pub host: Host,
}

impl Waiter {
    pub(in crate::mvcc) fn row(self) -> Vec<u8> {
        let mut row = begun();
        put_i64(&mut row, self.written);
        put_i64(&mut row, self.lease);
        put_u64(&mut row, self.host.member);
        put_u64(&mut row, self.host.run);
        row
    }

    pub(in crate::mvcc) fn read(row: &[u8]) -> Result<Self, Error> {
        decode(row, "meta/waiter", |input| {
            Ok(Self {
                written: input.i64()?,
                lease: input.i64()?,
                host: Host {
                    member: input.u64()?,
                    run: input.u64()?,
                },
            })
        })
    }
}

impl ReadView<'_> {
    pub fn waiter(&self, key: &[u8]) -> Result<Option<Waiter>, Error> {
        let row = (self.rows()).get(Family::Meta, &keys::of(keys::WAITER_PREFIX, key))?;
        row.map(|row| Waiter::read(&row)).transpose()
    }

    /// Every row, with its key.
    pub fn waiters(&self) -> Result<Vec<(Bytes, Waiter)>, Error> {
        let mut all = Vec::new();
        each_under(self.rows(), keys::WAITER_PREFIX, &mut |key, row| {
            all.push((Bytes::copy_from_slice(key), Waiter::read(row)?));
            Ok(())
        })?;
        Ok(all)
    }

    /// Whether the key still has the mod revision that its row names.
    pub fn is_unchanged(&self, key: &[u8], waiter: Waiter) -> Result<bool, Error> {
        let meta = self.source().get_meta(key)?;
        Ok(meta.is_some_and(|it| it.modified == waiter.written))
    }
}
