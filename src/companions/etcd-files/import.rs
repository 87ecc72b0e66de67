//! Imports an etcd database into a member's state, preserving all revisions and versions.

use super::EtcdError;
use super::contents::Contents;
use super::hash::{Ended, FileHash, Sum, hash};
use super::row::{self, EtcdRecord};
use super::{open, sum};
use crate::bbolt::Database;
use quorate_base::env::DiskFile;
use quorate_base::env::threads::both;
use quorate_base::types::{LeaseId, Revision};
use quorate_store::backup::Report;
use quorate_store::mvcc::hash::hash_kv::{Abandoned, hash_kv};
use quorate_store::mvcc::prefix_quota::count::count;
use quorate_store::mvcc::write::replay::Replay;
use quorate_store::mvcc::{
    Error, Quotas, ReadView, RequestError, StoreOptions, Writer, feature_level,
};
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender};

/// The size of a write batch, chosen to fit in the CPU cache.
const BATCH_BYTES: u64 = 1 << 20;
/// The reader thread runs ahead of the import by up to `PIECES` pieces of this size. A row's size is counted as the
/// length of its value plus `ROW_BYTES`.
const PIECE_BYTES: usize = 1 << 20;
const ROW_BYTES: usize = 100;
const PIECES: usize = 4;
/// Maximum number of missing leases to track.
const MISSING_MAX: usize = 1000;

/// A summary of a completed import.
#[derive(Clone, Debug, PartialEq)]
pub struct Imported {
    pub revision: Revision,
    pub keys: u64,
    /// The hash, which was verified to be the same for the file and the new state.
    pub hash: FileHash,
    pub contents: Contents,
    /// The number of keys attached to a lease that the file doesn't contain. These keys never expire.
    pub without_lease: usize,
}

/// Creates the store for an import. Its level is fixed, so that every later release makes the same state from the same file.
pub fn empty_store(dir: &Path) -> Result<Writer, Error> {
    let mut writer = Writer::open(dir, &StoreOptions::filling())?;
    let mut txn = writer.begin();
    txn.raise_level(feature_level::FLOOR)?;
    txn.commit()?;
    Ok(writer)
}

/// Imports a file into a new store. `report` periodically receives the progress, in thousandths. Also returns the
/// file's [`sum`], which is computed concurrently. After an error, the partly written store must be discarded.
pub fn import(
    file: &dyn DiskFile,
    check_sha: bool,
    writer: &mut Writer,
    report: Report<'_>,
) -> Result<(Imported, [u8; 32]), EtcdError> {
    let database = open(file)?;
    let is_damaged = AtomicBool::new(false);
    let (sha256, imported) = both(
        || {
            let sha256 = sum(file, &database, check_sha);
            is_damaged.store(sha256.is_err(), Ordering::Relaxed);
            sha256
        },
        || fill(&database, &is_damaged, writer, report),
    );
    // If both the checksum and the import failed, report the checksum error, because corruption is the root cause.
    let sha256 = sha256?;
    Ok((imported?, sha256))
}

fn fill(
    database: &Database<'_>,
    is_damaged: &AtomicBool,
    writer: &mut Writer,
    report: Report<'_>,
) -> Result<Imported, EtcdError> {
    let contents = Contents::read(database)?;
    let mut txn = writer.begin();
    let replay = Replay::begin(&mut txn, contents.compacted);
    for lease in &contents.leases {
        txn.settle_lease(*lease);
    }
    if let Some(auth) = &contents.auth {
        txn.settle_auth(auth.clone())?;
    }
    txn.commit()?;
    let compacted = contents.compacted;
    let (pieces, read) = mpsc::sync_channel(PIECES);
    let (later, taken) = both(
        // Move the sender into the reader, so that the channel closes when the reader finishes.
        move || read_ahead(database, is_damaged, compacted, &pieces),
        || take(read, writer, replay, &contents, report),
    );
    let Taken { ended, missing } = taken?;
    if let Some(parent) = contents.parent {
        let mut txn = writer.begin();
        txn.descend_from(parent);
        txn.commit()?;
    }
    add_quotas(writer, &contents.quotas)?;
    writer.rest();
    let store = writer.store();
    store.flush()?;
    let view = store.newest();
    let (merged, hash) = both(
        || store.merge(),
        || hash_of_both(database, &view, compacted, ended, &later),
    );
    merged?;
    let hash = hash?;
    let mut without_lease = 0;
    for id in &missing {
        without_lease += view.keys_of_lease(*id)?.len();
    }
    Ok(Imported {
        revision: view.revision(),
        keys: view.head().digest.keys,
        hash,
        without_lease,
        contents,
    })
}

/// The quotas come last, because the history may exceed them.
fn add_quotas(writer: &mut Writer, limits: &Quotas) -> Result<(), Error> {
    if limits.is_empty() {
        return Ok(());
    }
    let counted = count(&writer.store().newest(), limits, &Abandoned::default())?;
    let mut txn = writer.begin();
    txn.raise_level(feature_level::QUOTAS)?;
    txn.settle_quotas(counted.unwrap_or_default());
    txn.commit().map(drop)
}

/// A run of consecutive rows.
struct Piece {
    rows: Vec<EtcdRecord>,
    /// The fraction of the file that has been read, in thousandths.
    progress: u64,
}

/// Sends all rows to `pieces`, blocking while the channel is full. An error is sent as the last item. Returns the
/// checksum of the rows after the compacted revision.
fn read_ahead(
    database: &Database<'_>,
    is_damaged: &AtomicBool,
    compacted: Revision,
    pieces: &SyncSender<Result<Piece, EtcdError>>,
) -> Sum {
    let mut later = Sum::default();
    let mut send_all = || -> Result<(), EtcdError> {
        let Some(mut rows) = database.bucket(row::BUCKET)? else {
            return Ok(());
        };
        loop {
            let (mut piece, mut bytes) = (Vec::new(), 0);
            while bytes < PIECE_BYTES && rows.advance()? {
                bytes += ROW_BYTES + rows.value().len();
                let row = row::read(&rows)?;
                if row.place.0 > compacted {
                    later.add(rows.key(), rows.value());
                }
                piece.push(row);
            }
            if is_damaged.load(Ordering::Relaxed) {
                return Err(EtcdError::Sha);
            }
            let is_last = bytes < PIECE_BYTES;
            let piece = Piece {
                rows: piece,
                progress: rows.progress(),
            };
            // Sending fails if the receiver has stopped on an error.
            if pieces.send(Ok(piece)).is_err() || is_last {
                return Ok(());
            }
        }
    };
    if let Err(error) = send_all() {
        pieces.send(Err(error)).unwrap_or_default();
    }
    later
}

/// The superseded versions and missing leases found while replaying the rows.
#[derive(Default)]
struct Taken {
    ended: Ended,
    /// Leases that keys refer to but the file doesn't contain.
    missing: BTreeSet<LeaseId>,
}

fn take(
    pieces: Receiver<Result<Piece, EtcdError>>,
    writer: &mut Writer,
    mut replay: Replay,
    contents: &Contents,
    report: Report<'_>,
) -> Result<Taken, EtcdError> {
    let leases: BTreeSet<LeaseId> = contents.leases.iter().map(|lease| lease.id).collect();
    let mut taken = Taken::default();
    let mut txn = writer.begin();
    for piece in pieces {
        let piece = piece?;
        for row in piece.rows {
            let revision = row.place.0;
            if revision != replay.revision() {
                txn.finish_command();
                if txn.batch_bytes() > BATCH_BYTES {
                    txn.commit()?;
                    txn = writer.begin();
                }
            }
            if let Some((meta, _)) = &row.now
                && meta.lease != 0
                && !leases.contains(&meta.lease)
                && taken.missing.len() < MISSING_MAX
            {
                taken.missing.insert(meta.lease);
            }
            if let Some(old) = replay.take(&mut txn, row)? {
                let version = (old.modified, old.sub);
                taken.ended.add(version, revision, contents.compacted);
            }
        }
        report(piece.progress)?;
    }
    txn.finish_command();
    replay.compact(&mut txn)?;
    txn.commit()?;
    Ok(taken)
}

/// Hashes both the file and the imported state, and fails if the hashes differ.
fn hash_of_both(
    database: &Database<'_>,
    view: &ReadView<'_>,
    compacted: Revision,
    ended: Ended,
    later: &Sum,
) -> Result<FileHash, EtcdError> {
    let any_live = view.head().digest.keys > 0;
    let (there, here) = both(
        || hash(database, compacted, ended, any_live, later),
        || hash_kv(view, 0, &Abandoned::default()).map_err(failed),
    );
    let there = there?;
    let here = here?.map_or(0, |here| here.hash);
    if here != there.hash {
        let there = there.hash;
        return Err(EtcdError::Differs { here, there });
    }
    Ok(there)
}

/// Converts an error from hashing. A request for the latest revision should never be rejected.
fn failed(error: RequestError) -> EtcdError {
    match error {
        RequestError::Failed(error) => error.into(),
        RequestError::Refused(_) => EtcdError::History {
            revision: 0,
            what: "cannot compute its hash",
        },
    }
}
