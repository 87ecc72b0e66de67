//! Receives a snapshot: answers what is here already, takes in the rest, and checks the whole.
//!
//! Every file must have the checksum of the offer before anything is installed, resumed files too.
//! A file that is received from its first byte is checksummed and synced on the way; the others are
//! read again.

use super::channel::ExpectedConnection;
use super::dir::{DATA, SnapshotDir, SnapshotFile, checksum};
use super::label::Label;
use super::manifest::{OLDEST_SNAPSHOT_FORMAT, SNAPSHOT_FORMAT_VERSION};
use super::snapshots::{Snapshot, Snapshots};
use super::writer::{Checksums, receive_files};
use crate::env::disk::free_bytes_min;
use crate::env::{Disk, Stream, Traffic};
use crate::mvcc::Store;
use crate::proto::peer;
use crate::raft::consensus::status::Status as MemberStatus;
use crate::raft::fatal::FatalError;
use crate::raft::type_config::{Vote, vote_of};
use crate::raft::wire::{self, WireError};
use crate::types::Position;
use parking_lot::Mutex as SyncMutex;
use std::cmp::Ordering;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tokio::time::timeout;
use tonic::Status;
use tonic::transport::server::Connected;

/// A checkpoint has tens of files a gigabyte; far more is nonsense.
const FILES_MAX: usize = 100_000;
/// Longest time from the call that announces files to the connection that carries them.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// Rejects an offer that this version cannot install, or whose names are not plain file names.
fn check_offer(offer: &peer::SnapshotOffer) -> Result<(), Refused> {
    if offer.format_version > SNAPSHOT_FORMAT_VERSION {
        return Err(Refused::Newer(format!(
            "the snapshot has format {}, newer than this version supports \
                 (up to {SNAPSHOT_FORMAT_VERSION}): upgrade this member",
            offer.format_version
        )));
    }
    if offer.format_version < OLDEST_SNAPSHOT_FORMAT {
        return Err(Status::failed_precondition("the snapshot format is too old").into());
    }
    let sane = |name: &str| {
        !name.is_empty()
            && name.len() < 128
            && name
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
            && !name.starts_with('.')
    };
    if !sane(&offer.snapshot_id)
        || offer.files.len() > FILES_MAX
        || !offer.files.iter().all(|file| sane(&file.name))
    {
        return Err(
            Status::invalid_argument("snapshot offer has invalid names or too many files").into(),
        );
    }
    if let Some(position) = offer.membership_position
        && let Err(error) = wire::decode_membership(&offer.membership)
    {
        return Err(match error {
            WireError::NewerFormat { .. } => Refused::Newer(error.to_string()),
            WireError::Malformed(_) => {
                let index = position.index;
                Status::invalid_argument(format!("membership at {index}: {error}")).into()
            }
        });
    }
    Ok(())
}

fn internal(error: impl std::fmt::Display) -> Status {
    Status::internal(format!("snapshot: {error}"))
}

/// Receives one snapshot at a time, that of the newest offer. A new offer ends an older transfer,
/// whose sender may have been deposed because its disk hangs.
#[derive(Clone)]
pub struct SnapshotReceiver {
    snapshots: Snapshots,
    current: Arc<Mutex<Option<Receiving>>>,
    expected: Arc<SyncMutex<Option<ExpectedConnection>>>,
    newest: Arc<watch::Sender<OfferNumber>>,
}

/// Of the newest offer.
#[derive(Clone, Copy, Default)]
struct OfferNumber {
    /// The term of the leader that made it.
    term: u64,
    number: u64,
}

/// Why a snapshot is refused.
#[derive(Debug)]
pub(in crate::raft) enum Refused {
    /// A newer build made it. This build can never read it, so the member has to stop.
    Newer(String),
    Status(Status),
}

impl From<Status> for Refused {
    fn from(status: Status) -> Self {
        Self::Status(status)
    }
}

impl Refused {
    /// The answer to the sender. A reason to stop this member is reported through `fatal`.
    pub(in crate::raft) fn into_status(self, fatal: &mpsc::Sender<FatalError>) -> Status {
        match self {
            Self::Status(status) => status,
            Self::Newer(reason) => {
                let status = Status::failed_precondition(reason.as_str());
                // Full: an earlier reason is on its way already.
                fatal.try_send(FatalError::NewerFormat(reason)).ok();
                status
            }
        }
    }
}

/// The transfer under way.
pub(super) struct Receiving {
    /// The number of its offer.
    pub(super) number: u64,
    pub(super) id: String,
    pub(super) dir: PathBuf,
    pub(super) label: Label,
    pub(super) files: Vec<(SnapshotFile, u32)>,
    /// Bytes of each file that are here already.
    pub(super) held: Vec<u64>,
    pub(super) ticket: u64,
    /// Delivers the connection that carries the rest.
    pub(super) connection: oneshot::Receiver<Stream>,
}

impl SnapshotReceiver {
    pub fn new(snapshots: Snapshots) -> Self {
        Self {
            snapshots,
            current: Arc::default(),
            expected: Arc::default(),
            newest: Arc::default(),
        }
    }

    /// Numbers a new offer, which ends the transfers of earlier ones. A deposed leader's offer is
    /// refused.
    fn supersede(&self, term: u64) -> Result<u64, Status> {
        let mut taken = None;
        self.newest.send_if_modified(|newest| {
            if term < newest.term {
                return false;
            }
            let number = newest.number + 1;
            *newest = OfferNumber { term, number };
            taken = Some(number);
            true
        });
        taken.ok_or_else(|| Status::aborted(SUPERSEDED))
    }

    /// Accepts an offer from the leader of `term`. Returns how much of each file is here already,
    /// and the ticket for the connection with the rest.
    pub(in crate::raft) async fn offered(
        &self,
        term: u64,
        offer: peer::SnapshotOffer,
    ) -> Result<(Vec<u64>, u64), Refused> {
        check_offer(&offer)?;
        let membership = offer.membership_position.map(|position| {
            (
                wire::position_from_proto(position),
                offer.membership.clone(),
            )
        });
        let label = Label {
            last: offer.last.map(wire::position_from_proto),
            membership,
        };
        let files: Vec<_> = offer
            .files
            .into_iter()
            .map(|file| {
                (
                    SnapshotFile {
                        name: file.name,
                        bytes: file.bytes,
                    },
                    file.crc32c,
                )
            })
            .collect();
        let number = self.supersede(term)?;
        let mut current = self.current.lock().await;
        if self.newest.borrow().number != number {
            return Err(Status::aborted(SUPERSEDED).into());
        }
        let name = format!("recv-{}", offer.snapshot_id);
        let dir = self.snapshots.dir().join(&name);
        let (snapshots, names) = (self.snapshots.clone(), files.clone());
        let held = self
            .snapshots
            .worker()
            .run(move || prepare(&snapshots, &name, &names))
            .await
            .map_err(internal)?
            .map_err(internal)?;
        let ticket = self.snapshots.fresh_number();
        let (waiting, connection) = oneshot::channel();
        *self.expected.lock() = Some(ExpectedConnection { ticket, waiting });
        *current = Some(Receiving {
            number,
            id: offer.snapshot_id,
            dir,
            label,
            files,
            held: held.clone(),
            ticket,
            connection,
        });
        Ok((held, ticket))
    }

    /// Hands a connection with files to the transfer that waits for it, by the ticket of its offer.
    pub(in crate::raft) fn connected(&self, ticket: u64, stream: Stream) {
        let mut expected = self.expected.lock();
        let waiting = expected.take_if(|expected| expected.ticket == ticket);
        drop(expected);
        match waiting {
            // The transfer may be gone: another offer has taken its place.
            Some(expected) => drop(expected.waiting.send(stream)),
            None => tracing::debug!(
                peer = stream.peer(),
                "received snapshot files without an offer"
            ),
        }
    }

    /// Receives the files of the offer with this ticket and returns the verified snapshot, ready to
    /// be installed. Counts their bytes as `traffic`.
    pub(in crate::raft) async fn receive(
        &self,
        ticket: u64,
        traffic: &Arc<Traffic>,
    ) -> Result<Snapshot, Refused> {
        let mut newest = self.newest.subscribe();
        let mut current = self.current.try_lock().map_err(|_| busy())?;
        let offered = current.take_if(|offered| offered.ticket == ticket);
        let mut receiving = offered.ok_or_else(|| {
            Status::failed_precondition("this snapshot is not currently on offer")
        })?;
        let number = receiving.number;
        let checksums = tokio::select! {
            checksums = self.receive_rest(&mut receiving, traffic) => checksums?,
            _ = newest.wait_for(|newest| newest.number > number) => {
                return Err(Status::aborted(SUPERSEDED).into());
            }
        };
        let snapshots = self.snapshots.clone();
        let verify = move || verify(&snapshots, receiving, &checksums);
        self.snapshots
            .worker()
            .run(verify)
            .await
            .map_err(internal)?
    }

    async fn receive_rest(
        &self,
        receiving: &mut Receiving,
        traffic: &Arc<Traffic>,
    ) -> Result<Checksums, Status> {
        let connected = timeout(CONNECT_TIMEOUT, &mut receiving.connection).await;
        let stream = connected
            .map_err(|_| Status::deadline_exceeded("timed out waiting for the snapshot files"))?
            .map_err(|_| Status::aborted(SUPERSEDED))?;
        if let Some(counted) = stream.connect_info() {
            counted.belongs_to(|| traffic.clone());
        }
        let files: Vec<_> = receiving
            .files
            .iter()
            .map(|(file, _)| file.clone())
            .collect();
        let disk = (self.snapshots.disk().clone(), self.snapshots.worker());
        let received = receive_files(stream, &files, &receiving.held, &receiving.dir, disk).await;
        received.map_err(|error| match error.kind() {
            io::ErrorKind::TimedOut => Status::deadline_exceeded("the snapshot sender has stalled"),
            io::ErrorKind::UnexpectedEof => Status::unavailable("the snapshot sender disconnected"),
            _ => internal(error),
        })
    }
}

/// This member's vote, if it is higher than the sender's: a deposed leader must not disturb the
/// transfer of the new one.
pub(in crate::raft) fn higher_vote(status: &MemberStatus, vote: &Vote) -> Option<Vote> {
    let own = vote_of(status.term, status.voted_for, status.vote_committed);
    let is_lower = vote.partial_cmp(&own).is_none_or(Ordering::is_lt);
    is_lower.then_some(own)
}

/// Validates a snapshot's position, because it comes from the network.
pub(in crate::raft) fn check_position(
    last: Option<Position>,
    vote: &Vote,
    committed: Option<Position>,
) -> Result<(), Status> {
    let Some(last) = last else { return Ok(()) };
    if last.term > vote.leader_id.term {
        return Err(Status::invalid_argument(
            "the snapshot has entries from a later term than its sender's",
        ));
    }
    if committed.is_some_and(|committed| last > committed && last.index <= committed.index) {
        return Err(Status::invalid_argument(
            "the snapshot conflicts with committed entries",
        ));
    }
    Ok(())
}

const SUPERSEDED: &str = "superseded by a newer snapshot";

fn busy() -> Status {
    Status::resource_exhausted("another snapshot is already being received")
}

/// Creates the directory and the files, and reuses equal files of other half-received snapshots.
/// Returns how much of each file is here. A snapshot that does not fit is refused and its parts are
/// removed, for a full disk would stop the writes of all members.
pub(super) fn prepare(
    snapshots: &Snapshots,
    name: &str,
    files: &[(SnapshotFile, u32)],
) -> io::Result<Vec<u64>> {
    let disk = snapshots.disk();
    let data = snapshots.dir().join(name).join(DATA);
    disk.create_dir_all(&data)?;
    for other in disk.list(snapshots.dir())? {
        if other.starts_with("recv-") && other != name {
            let other = snapshots.dir().join(other);
            carry_over(disk.as_ref(), &other.join(DATA), &data, files)?;
            disk.remove_dir_all(&other)?;
        }
    }
    let mut held = Vec::with_capacity(files.len());
    for (file, _) in files {
        let path = data.join(&file.name);
        if disk.exists(&path)? {
            held.push(disk.open(&path)?.len()?.min(file.bytes));
        } else {
            disk.create(&path)?;
            held.push(0);
        }
    }
    let missing = files
        .iter()
        .zip(&held)
        .map(|((file, _), held)| file.bytes - held);
    let missing = missing.fold(0, u64::saturating_add);
    let free = disk.free_bytes(&data)?;
    let reserve = free_bytes_min(disk.capacity_bytes(&data)?);
    if free < missing.saturating_add(reserve) {
        disk.remove_dir_all(&snapshots.dir().join(name))?;
        let why =
            format!("not enough disk space for a snapshot: {missing} bytes needed, {free} free");
        return Err(io::Error::new(io::ErrorKind::StorageFull, why));
    }
    Ok(held)
}

/// Reuses whole files of an interrupted transfer. RocksDB never changes a table file, so the next
/// snapshot of the same store has most of them again; under load there is always a next one.
fn carry_over(
    disk: &dyn Disk,
    from: &Path,
    to: &Path,
    files: &[(SnapshotFile, u32)],
) -> io::Result<()> {
    for (file, crc32c) in files {
        let (old, new) = (from.join(&file.name), to.join(&file.name));
        if !disk.exists(&old)? || disk.exists(&new)? {
            continue;
        }
        let open = disk.open(&old)?;
        if open.len()? == file.bytes && checksum(open.as_ref(), file.bytes)? == *crc32c {
            drop(open);
            disk.rename(&old, &new)?;
        }
    }
    Ok(())
}

/// Checks sizes, checksums and the label, makes everything durable, and renames the directory so
/// that no later offer touches it. A snapshot that does not match is removed, so that the next
/// offer starts anew.
pub(super) fn verify(
    snapshots: &Snapshots,
    receiving: Receiving,
    checksums: &Checksums,
) -> Result<Snapshot, Refused> {
    match check(snapshots, &receiving, checksums) {
        Ok(()) => {}
        Err(reason) => {
            snapshots
                .disk()
                .remove_dir_all(&receiving.dir)
                .map_err(internal)?;
            return Err(reason);
        }
    }
    let dir = snapshots
        .dir()
        .join(snapshots.fresh_name(&format!("inst-{}-", receiving.id)));
    let disk = snapshots.disk();
    disk.rename(&receiving.dir, &dir).map_err(internal)?;
    disk.sync_dir(snapshots.dir()).map_err(internal)?;
    let files = receiving.files.into_iter().map(|(file, _)| file).collect();
    let snapshot = SnapshotDir::new(receiving.id, dir, files, snapshots.resources().clone());
    // openraft drops a snapshot that it does not need without a word; then the directory goes too.
    snapshot.retire();
    Ok(Snapshot {
        meta: receiving.label.to_meta().map_err(internal)?,
        snapshot,
    })
}

fn check(
    snapshots: &Snapshots,
    receiving: &Receiving,
    checksums: &Checksums,
) -> Result<(), Refused> {
    let disk = snapshots.disk();
    let data = receiving.dir.join(DATA);
    for (number, (file, expected)) in receiving.files.iter().enumerate() {
        let whole = || -> io::Result<bool> {
            let open = disk.open(&data.join(&file.name))?;
            if open.len()? != file.bytes {
                return Ok(false);
            }
            if let Some(checksum) = checksums.get(&number) {
                return Ok(checksum == expected);
            }
            let whole = checksum(open.as_ref(), file.bytes)? == *expected;
            open.sync()?;
            Ok(whole)
        };
        if !whole().map_err(internal)? {
            let reason = format!("snapshot: {} arrived damaged", file.name);
            return Err(Status::data_loss(reason).into());
        }
    }
    disk.sync_dir(&data).map_err(internal)?;
    // openraft believes the label, so the data must agree with it.
    let held = Store::read_checkpoint(&data).map_err(|error| {
        if error.is_newer_format() {
            return Refused::Newer(error.to_string());
        }
        internal(error).into()
    })?;
    let held = Label {
        last: held.applied,
        membership: held.membership,
    };
    let same = held.to_meta().map_err(internal)? == receiving.label.to_meta().map_err(internal)?;
    if !same {
        return Err(internal(format!(
            "it is labelled {:?} but contains {:?}",
            receiving.label.last, held.last
        ))
        .into());
    }
    Ok(())
}
