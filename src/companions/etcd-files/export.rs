//! Streams a member's state as an etcd snapshot.
//!
//! The snapshot isn't written to a file first. But a database starts with a pointer to its last page, which depends on
//! the lengths of all rows. So the export makes two passes, and the first needs only the lengths. The `key` bucket is
//! in revision order:
//!
//! 1. Each version that was live at the compacted revision, under its original revision. The state stores these by key,
//!    so references to them are sorted first ([`super::sort`]).
//! 2. Every later change. The state already stores these in revision order.
//!
//! Members, alarms and cluster versions are omitted, because etcd would misread them or mistake them for those of the
//! restored cluster.

use super::contents::{
    HOLD_KEY, LINEAGE_KEY, LeaseRow, QUOTAS_KEY, REVOCATIONS_KEY, UNKNOWN_AUTH_KEY,
};
use super::row::{BUCKET, Place};
use super::sort::{Entry, Merge, Sorted, Sorter};
use crate::bbolt::write::Measure;
use crate::bbolt::{Layout, Writer};
use bytes::{Bytes, BytesMut};
use prost::Message;
use quorate_base::env::Disk;
use quorate_base::memory::Budget;
use quorate_base::sha256::Sha256;
use quorate_base::tls::KeptRevocations;
use quorate_base::types::Lease;
use quorate_proto::authpb;
use quorate_store::auth::{Password, Role, User};
use quorate_store::backup::write::{PIECE_BYTES, Piece};
use quorate_store::mvcc::Lineage;
use quorate_store::mvcc::hash::etcd_record::{put_change, put_deletion, put_pair, put_place};
use quorate_store::mvcc::hash::hash_kv::Abandoned;
use quorate_store::mvcc::{self, Change, FeatureLevel, HeldView, Meta, ReadView};
use quorate_store::storage::varint::{put_bytes, put_u64};
use std::io;
use std::path::Path;
use std::sync::Arc;

/// The number of rows to process between checks for cancellation.
const ROWS_A_STEP: usize = 1000;

/// What a backup records that the state doesn't have.
#[derive(Clone, Default)]
pub struct Remarks {
    /// See [`is_auth_unknown`](super::contents::is_auth_unknown).
    pub is_auth_unknown: bool,
    /// See [`Contents::held_level`](super::contents::Contents::held_level).
    pub held_level: Option<FeatureLevel>,
    pub revocations: KeptRevocations,
}

/// An export in progress. All methods block.
pub struct Export {
    view: HeldView,
    walk: Walk,
    writer: Option<Writer>,
    /// Bytes that have been produced but not returned yet.
    pub(super) ready: BytesMut,
    remaining: u64,
    /// `None` once the SHA-256 has been returned.
    sha: Option<Sha256>,
}

impl Export {
    /// Computes the snapshot's size, which reads the whole state. `path` is used for a temporary file, which is
    /// unlinked as soon as it is created. Returns `None` if the export was abandoned.
    pub fn begin(
        view: HeldView,
        disk: Arc<dyn Disk>,
        path: &Path,
        budget: Budget,
        abandoned: &Abandoned,
    ) -> io::Result<Option<Self>> {
        Self::begin_marked(view, disk, path, budget, abandoned, Remarks::default())
    }

    /// Like [`Self::begin`], with remarks.
    pub fn begin_marked(
        view: HeldView,
        disk: Arc<dyn Disk>,
        path: &Path,
        budget: Budget,
        abandoned: &Abandoned,
        remarks: Remarks,
    ) -> io::Result<Option<Self>> {
        let state = view.view();
        let kept = sorted(state, Sorter::new(disk, path, budget), abandoned)?;
        let leases: Arc<[Lease]> = state.leases().map_err(failed)?.into();
        let mut measure = Layout::measure();
        let mut walk = Walk::new(&kept, &leases, remarks.clone())?;
        while !abandoned.is_set() && walk.step(state, &mut Target::Measure(&mut measure))? {}
        if abandoned.is_set() {
            return Ok(None);
        }
        let layout = measure.finish()?;
        let mut ready = BytesMut::new();
        let writer = Writer::new(layout, &mut |bytes| {
            ready.extend_from_slice(bytes);
            Ok(())
        })?;
        Ok(Some(Self {
            walk: Walk::new(&kept, &leases, remarks)?,
            view,
            writer: Some(writer),
            ready,
            remaining: layout.bytes(),
            sha: Some(Sha256::new()),
        }))
    }

    /// The number of bytes left, excluding the SHA-256.
    pub fn remaining(&self) -> u64 {
        self.remaining
    }

    /// Returns the next piece, or `None` after the SHA-256.
    pub fn next_piece(&mut self) -> io::Result<Option<Piece>> {
        while self.ready.len() < PIECE_BYTES
            && let Some(mut writer) = self.writer.take()
        {
            let ready = &mut self.ready;
            let mut target = Target::Write(&mut writer, ready);
            if self.walk.step(self.view.view(), &mut target)? {
                self.writer = Some(writer);
            } else {
                writer.finish(&mut |bytes| {
                    ready.extend_from_slice(bytes);
                    Ok(())
                })?;
            }
        }
        let Some(mut sha) = self.sha.take() else {
            return Ok(None);
        };
        if self.ready.is_empty() {
            let bytes = Bytes::copy_from_slice(&sha.finalize());
            return Ok(Some(Piece {
                bytes,
                remaining: 0,
            }));
        }
        let length = self.ready.len().min(PIECE_BYTES);
        let bytes = self.ready.split_to(length).freeze();
        sha.update(&bytes);
        self.sha = Some(sha);
        self.remaining = self.remaining.saturating_sub(length as u64);
        Ok(Some(Piece {
            bytes,
            remaining: self.remaining,
        }))
    }
}

fn failed(error: mvcc::Error) -> io::Error {
    io::Error::other(error)
}

/// Collects references to all versions that survived the last compaction, in revision order. Like etcd, this includes
/// deletions at the compacted revision itself, because a watch that starts there must receive them.
fn sorted(state: &ReadView<'_>, mut sorter: Sorter, abandoned: &Abandoned) -> io::Result<Sorted> {
    let (mut record, mut rows, mut pushed) = (Vec::new(), 0_usize, Ok(()));
    let visited = state.each_kept_version(&mut |key, meta, value| {
        rows += 1;
        record.clear();
        put_pair(&mut record, key, meta, value);
        pushed = u32::try_from(record.len())
            .map_err(io::Error::other)
            .and_then(|record_bytes| {
                sorter.push(Entry {
                    place: (meta.modified, meta.sub),
                    key: key.into(),
                    record_bytes,
                })
            });
        pushed.is_ok() && !(rows.is_multiple_of(ROWS_A_STEP) && abandoned.is_set())
    });
    visited.map_err(failed)?;
    pushed?;
    let compacted = state.compacted();
    let mut events = state.events(compacted.max(1)).map_err(failed)?;
    while let Some((place, event)) = events.placed().map_err(failed)?
        && place.0 == compacted
    {
        if matches!(event.change, Change::Delete) {
            sorter.push(Entry {
                place,
                key: event.key.into(),
                record_bytes: 0,
            })?;
        }
        events.advance().map_err(failed)?;
    }
    Ok(sorter.finish())
}

/// Where the rows go. The first pass measures them, and the second writes them.
enum Target<'t> {
    Measure(&'t mut Measure),
    Write(&'t mut Writer, &'t mut BytesMut),
}

impl Target<'_> {
    /// Whether a full piece is ready to send. A step then stops early, because values can be large and unsent bytes
    /// stay in memory.
    fn is_full(&self) -> bool {
        matches!(self, Self::Write(_, ready) if ready.len() >= PIECE_BYTES)
    }

    fn bucket(&mut self, name: &[u8]) -> io::Result<()> {
        match self {
            Self::Measure(measure) => measure.bucket(name),
            Self::Write(writer, ready) => writer.bucket(name, &mut |bytes| {
                ready.extend_from_slice(bytes);
                Ok(())
            }),
        }
    }

    fn row(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        match self {
            Self::Measure(measure) => measure.row(key, value.len()),
            Self::Write(writer, ready) => writer.row(key, value, &mut |bytes| {
                ready.extend_from_slice(bytes);
                Ok(())
            }),
        }
    }
}

#[derive(Clone, Copy)]
enum Stage {
    Auth,
    Kept,
    /// Exporting the changes after the compacted revision. The next change is at or after this position.
    Changes(Place),
    /// The number of leases written so far.
    Leases(usize),
    Marks,
}

/// Iterates over all of the snapshot's rows, in steps.
struct Walk {
    stage: Stage,
    kept: Merge,
    leases: Arc<[Lease]>,
    remarks: Remarks,
    key: Vec<u8>,
    value: Vec<u8>,
}

impl Walk {
    fn new(kept: &Sorted, leases: &Arc<[Lease]>, remarks: Remarks) -> io::Result<Self> {
        Ok(Self {
            stage: Stage::Auth,
            kept: kept.merge()?,
            leases: Arc::clone(leases),
            remarks,
            key: Vec::new(),
            value: Vec::new(),
        })
    }

    /// Processes the next group of rows. Returns false when all are done.
    fn step(&mut self, state: &ReadView<'_>, target: &mut Target<'_>) -> io::Result<bool> {
        self.stage = match self.stage {
            Stage::Auth => {
                auth(state, target)?;
                target.bucket(BUCKET)?;
                Stage::Kept
            }
            Stage::Kept => {
                if self.kept(state, target)? {
                    Stage::Kept
                } else {
                    Stage::Changes((state.compacted().max(0) + 1, 0))
                }
            }
            Stage::Changes(from) => match self.changes(state, from, target)? {
                Some(next) => Stage::Changes(next),
                None => {
                    target.bucket(b"lease")?;
                    Stage::Leases(0)
                }
            },
            Stage::Leases(from) => {
                let leases = self.leases.iter().skip(from).take(ROWS_A_STEP);
                let mut written = from;
                for lease in leases {
                    let row = LeaseRow {
                        id: lease.id,
                        ttl: lease.ttl,
                        remaining: lease.remaining,
                    };
                    target.row(&lease.id.to_be_bytes(), &row.encode_to_vec())?;
                    written += 1;
                }
                if written == self.leases.len() {
                    Stage::Marks
                } else {
                    Stage::Leases(written)
                }
            }
            Stage::Marks => {
                marks(state, target)?;
                if self.remarks.is_auth_unknown {
                    target.row(UNKNOWN_AUTH_KEY, &[1])?;
                }
                if let Some(level) = self.remarks.held_level {
                    target.row(HOLD_KEY, &u64::from(level).to_be_bytes())?;
                }
                if let Some(text) = self.remarks.revocations.text() {
                    target.row(REVOCATIONS_KEY, text.as_bytes())?;
                }
                return Ok(false);
            }
        };
        Ok(true)
    }

    /// Processes some of the versions that the compaction kept. Returns false when none are left.
    fn kept(&mut self, state: &ReadView<'_>, target: &mut Target<'_>) -> io::Result<bool> {
        for _ in 0..ROWS_A_STEP {
            let Some(entry) = self.kept.next()? else {
                return Ok(false);
            };
            self.key.clear();
            put_place(&mut self.key, entry.place, entry.record_bytes == 0);
            self.value.clear();
            match target {
                _ if entry.record_bytes == 0 => put_deletion(&mut self.value, &entry.key),
                // Measuring doesn't need the value.
                Target::Measure(measure) => {
                    measure.row(&self.key, entry.record_bytes as usize)?;
                    continue;
                }
                Target::Write(..) => {
                    let value = &mut self.value;
                    let put = |meta: &Meta, bytes: &[u8]| put_pair(value, &entry.key, meta, bytes);
                    let found = state.version(&entry.key, entry.place.0, put);
                    found.map_err(failed)?;
                }
            }
            target.row(&self.key, &self.value)?;
            if target.is_full() {
                break;
            }
        }
        Ok(true)
    }

    /// Processes some of the changes after the compaction. Returns the position to resume from, or `None` at the end.
    fn changes(
        &mut self,
        state: &ReadView<'_>,
        from: Place,
        target: &mut Target<'_>,
    ) -> io::Result<Option<Place>> {
        let mut events = state.events_from(from).map_err(failed)?;
        for _ in 0..ROWS_A_STEP {
            let Some((place, event)) = events.placed().map_err(failed)? else {
                return Ok(None);
            };
            self.key.clear();
            put_place(&mut self.key, place, matches!(event.change, Change::Delete));
            self.value.clear();
            put_change(&mut self.value, place, &event);
            target.row(&self.key, &self.value)?;
            events.advance().map_err(failed)?;
            if target.is_full() {
                break;
            }
        }
        let next = events.placed().map_err(failed)?;
        Ok(next.map(|(place, _)| place))
    }
}

/// Writes the compaction markers. etcd needs them to recover the current revision if compaction removed all rows of
/// that revision. Also adds the quotas, and which history this is a backup of.
fn marks(state: &ReadView<'_>, target: &mut Target<'_>) -> io::Result<()> {
    target.bucket(b"meta")?;
    let compacted = state.compacted();
    let (mut mark, mut quotas) = (Vec::new(), Vec::new());
    if compacted >= 0 {
        put_place(&mut mark, (compacted, 0), false);
        target.row(b"finishedCompactRev", &mark)?;
    }
    for quota in state.quotas().iter() {
        put_bytes(&mut quotas, &quota.prefix);
        put_u64(&mut quotas, quota.limit);
    }
    if !quotas.is_empty() {
        target.row(QUOTAS_KEY, &quotas)?;
    }
    if compacted >= 0 {
        target.row(b"scheduledCompactRev", &mark)?;
    }
    if let Some(parent) = state.as_parent() {
        let lineage = Lineage {
            parent: Some(parent),
            ..Lineage::default()
        };
        target.row(LINEAGE_KEY, &lineage.encode())?;
    }
    Ok(())
}

fn auth(state: &ReadView<'_>, target: &mut Target<'_>) -> io::Result<()> {
    let auth = state.auth();
    target.bucket(b"auth")?;
    target.row(b"authEnabled", &[u8::from(auth.is_enabled())])?;
    target.row(b"authRevision", &auth.state().revision.to_be_bytes())?;
    target.bucket(b"authRoles")?;
    for (name, role) in auth.roles() {
        target.row(name.as_bytes(), &role_row(name, role).encode_to_vec())?;
    }
    target.bucket(b"authUsers")?;
    for (name, user) in auth.users() {
        target.row(name.as_bytes(), &user_row(name, user).encode_to_vec())?;
    }
    Ok(())
}

fn role_row(name: &str, role: &Role) -> authpb::Role {
    let permission = |held: &quorate_store::auth::Permission| authpb::Permission {
        perm_type: held.access.number().into(),
        key: held.range.start.clone(),
        range_end: held.range.wire_end(),
    };
    authpb::Role {
        name: Bytes::copy_from_slice(name.as_bytes()),
        key_permission: role.permissions().iter().map(permission).collect(),
    }
}

fn user_row(name: &str, user: &User) -> authpb::User {
    let (password, no_password) = match &user.password {
        Password::Never => (Bytes::new(), true),
        Password::Hash(hash) => (hash.clone(), false),
    };
    authpb::User {
        name: Bytes::copy_from_slice(name.as_bytes()),
        password,
        roles: user.roles.iter().map(ToString::to_string).collect(),
        options: Some(authpb::UserAddOptions { no_password }),
    }
}
