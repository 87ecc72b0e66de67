//! Receives a snapshot: tells the sender which bytes are already on disk, receives the rest, and verifies the result.
//!
//! Before anything is installed, every file must match its checksum in the offer, including resumed files. A file that
//! is received from its first byte is checksummed as it arrives. Other files are read back from disk.

use super::channel::ExpectedConnection;
use super::dir::{SnapshotDir, checksum};
use super::file::{DATA, SnapshotFile};
use super::label::Label;
use super::manifest::{OLDEST_SNAPSHOT_FORMAT, SNAPSHOT_FORMAT_VERSION};
use super::snapshots::{Snapshot, Snapshots};
use super::writer::{Checksums, UNSYNCED_MAX, receive_files};
use crate::fatal::FatalError;
use crate::type_config::Vote;
use crate::wire::{self, WireError};
use parking_lot::Mutex as SyncMutex;
use quorate_base::disk_space::Purpose;
use quorate_base::env::{Disk, Stream, Traffic};
use quorate_base::mark::reached;
use quorate_base::types::Position;
use quorate_proto::peer;
use quorate_store::mvcc::Store;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tokio::time::timeout;
use tonic::Status;
use tonic::transport::server::Connected;

/// The maximum number of files in an offer. A checkpoint has only tens of files per gigabyte, so a valid offer has far
/// fewer.
const FILES_MAX: usize = 100_000;
/// The maximum time between the call that offers the files and the arrival of the connection that carries them.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) fn is_plain_name(name: &str) -> bool {
    (1..128).contains(&name.len())
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
        && !name.starts_with('.')
}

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
    if !is_plain_name(&offer.snapshot_id)
        || offer.files.len() > FILES_MAX
        || !offer.files.iter().all(|file| is_plain_name(&file.name))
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

/// Receives one snapshot at a time, the most recently offered one. A new offer aborts the running transfer, because its
/// sender may have been deposed after its disk hung.
#[derive(Clone)]
pub(crate) struct SnapshotReceiver {
    snapshots: Snapshots,
    current: Arc<Mutex<Option<Receiving>>>,
    expected: Arc<SyncMutex<Option<ExpectedConnection>>>,
    newest: Arc<watch::Sender<OfferNumber>>,
    last_stall: Arc<SyncMutex<Option<Stall>>>,
}

/// A transfer that was given up because nothing arrived.
#[derive(Clone, Copy)]
struct Stall {
    /// The bytes that were on disk before it.
    held: u64,
    waited: Duration,
}

/// How long a transfer can be silent. If the last transfer stalled before its first byte, the sender's disk may just be
/// slow, so this one waits twice as long, up to `CONNECT_TIMEOUT`.
fn patience(usual: Duration, held: u64, last: Option<Stall>) -> Duration {
    let fruitless = last.filter(|it| it.held == held);
    usual.max(fruitless.map_or(usual, |it| CONNECT_TIMEOUT.min(it.waited * 2)))
}

/// Identifies the newest snapshot offer.
#[derive(Clone, Copy, Default)]
struct OfferNumber {
    /// The term of the leader that made the offer.
    term: u64,
    number: u64,
}

/// Why a snapshot is refused.
#[derive(Debug)]
pub(crate) enum Refused {
    /// A newer build created the snapshot. This build can never read it, so the member has to stop.
    Newer(String),
    Status(Status),
}

impl From<Status> for Refused {
    fn from(status: Status) -> Self {
        Self::Status(status)
    }
}

impl Refused {
    /// Converts this into the error for the sender. If the member has to stop, also reports that through `fatal`.
    pub(crate) fn into_status(self, fatal: &mpsc::Sender<FatalError>) -> Status {
        match self {
            Self::Status(status) => status,
            Self::Newer(reason) => {
                let status = Status::failed_precondition(reason.as_str());
                // If the channel is full, an earlier fatal error is already stopping the member.
                fatal.try_send(FatalError::NewerFormat(reason)).ok();
                status
            }
        }
    }
}

/// The transfer in progress.
pub(super) struct Receiving {
    /// The number of its offer.
    pub(super) number: u64,
    pub(super) id: String,
    pub(super) dir: PathBuf,
    pub(super) label: Label,
    pub(super) files: Vec<(SnapshotFile, u32)>,
    /// How many bytes of each file are already on disk.
    pub(super) held: Vec<u64>,
    pub(super) ticket: u64,
    /// Delivers the connection that carries the missing bytes.
    pub(super) connection: oneshot::Receiver<Stream>,
}

impl SnapshotReceiver {
    pub(crate) fn new(snapshots: Snapshots) -> Self {
        Self {
            snapshots,
            current: Arc::default(),
            expected: Arc::default(),
            newest: Arc::default(),
            last_stall: Arc::default(),
        }
    }

    /// Assigns a number to a new offer, which aborts the transfers of earlier offers. Rejects an offer from a deposed
    /// leader.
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

    /// Accepts an offer from the leader of `term`. Returns how much of each file is already on disk, and the ticket for
    /// the connection that will carry the missing bytes. `purpose` decides how much disk space must stay free.
    pub(crate) async fn offered(
        &self,
        term: u64,
        offer: peer::SnapshotOffer,
        purpose: Purpose,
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
            .run(move || prepare(&snapshots, &name, &names, purpose))
            .await
            .map_err(internal)?
            .map_err(internal)?;
        if held.iter().any(|bytes| *bytes > 0) {
            reached("snapshot-resumed");
        }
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

    /// Hands an incoming file connection to the transfer whose offer has this ticket.
    pub(crate) fn connected(&self, ticket: u64, stream: Stream) {
        let mut expected = self.expected.lock();
        let waiting = expected.take_if(|expected| expected.ticket == ticket);
        drop(expected);
        match waiting {
            // The send can fail, because a newer offer may have aborted the transfer.
            Some(expected) => drop(expected.waiting.send(stream)),
            None => tracing::debug!(
                peer = stream.peer(),
                "received snapshot files without an offer"
            ),
        }
    }

    /// Receives the files of the offer with this ticket and returns the verified snapshot, ready to
    /// be installed. Counts their bytes as `traffic`.
    ///
    /// Fails if they stop arriving for as long as `stall`. The sender then dials again and resumes, which is faster than
    /// waiting for TCP's backoff.
    pub(crate) async fn receive(
        &self,
        ticket: u64,
        traffic: &Arc<Traffic>,
        stall: Duration,
    ) -> Result<Snapshot, Refused> {
        let mut newest = self.newest.subscribe();
        let mut current = self.current.try_lock().map_err(|_| busy())?;
        let offered = current.take_if(|offered| offered.ticket == ticket);
        let mut receiving = offered.ok_or_else(|| {
            Status::failed_precondition("this snapshot is not currently on offer")
        })?;
        let number = receiving.number;
        let checksums = tokio::select! {
            checksums = self.receive_rest(&mut receiving, traffic, stall) => checksums?,
            _ = newest.wait_for(|newest| newest.number > number) => {
                return Err(Status::aborted(SUPERSEDED).into());
            }
        };
        let snapshots = self.snapshots.clone();
        reached("snapshot-received");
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
        stall: Duration,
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
        let held = receiving.held.iter().sum();
        let waited = patience(stall, held, self.last_stall.lock().take());
        let received = receive_files(
            (stream, waited),
            &files,
            &receiving.held,
            &receiving.dir,
            disk,
        )
        .await;
        received.map_err(|error| match error.kind() {
            io::ErrorKind::TimedOut => {
                reached("snapshot-stalled");
                *self.last_stall.lock() = Some(Stall { held, waited });
                Status::deadline_exceeded("the snapshot sender has stalled")
            }
            io::ErrorKind::UnexpectedEof => Status::unavailable("the snapshot sender disconnected"),
            _ => internal(error),
        })
    }
}

/// Validates a snapshot's position, because it comes from the network.
pub(crate) fn check_position(last: Option<Position>, vote: &Vote) -> Result<(), Status> {
    match last.is_some_and(|it| it.term > vote.leader_id.term) {
        true => Err(Status::invalid_argument(
            "the snapshot has entries from a later term than its sender's",
        )),
        false => Ok(()),
    }
}

const SUPERSEDED: &str = "superseded by a newer snapshot";

fn busy() -> Status {
    Status::resource_exhausted("another snapshot is already being received")
}

/// Creates the directory and the files, reusing identical files from other partly received snapshots. Returns how much
/// of each file is already on disk. If the snapshot doesn't fit on the disk, it is rejected and its partial files are
/// removed, because a full disk would stop writes on all members.
pub(super) fn prepare(
    snapshots: &Snapshots,
    name: &str,
    files: &[(SnapshotFile, u32)],
    purpose: Purpose,
) -> io::Result<Vec<u64>> {
    let disk = snapshots.disk();
    let data = snapshots.dir().join(name).join(DATA);
    disk.create_dir_all(&data)?;
    for other in disk.list(snapshots.dir())? {
        if other.starts_with("recv-")
            && other != name
            && disk.list(&snapshots.dir().join(&other)).is_ok()
        {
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
    // Without hard links, the snapshot that is built after the install needs room for a second copy.
    let copy = files
        .iter()
        .filter(|_| snapshots.are_copied())
        .map(|(file, _)| file.bytes);
    let bytes = copy.fold(missing, u64::saturating_add);
    let (wanted, usual) = (
        purpose.wanted(bytes, free),
        Purpose::Snapshot.wanted(bytes, free),
    );
    // A refusal removes the partial files, so the next attempt needs room for those too.
    let afresh = usual.saturating_add(held.iter().sum());
    snapshots.set_free_bytes_wanted((free < wanted).then_some(afresh));
    if free < wanted {
        disk.remove_dir_all(&snapshots.dir().join(name))?;
        let why = format!(
            "not enough disk space for a snapshot: {wanted} bytes needed, including the reserve, and {free} free"
        );
        return Err(io::Error::new(io::ErrorKind::StorageFull, why));
    }
    if free < usual {
        reached("snapshot-uses-reserve");
    }
    Ok(held)
}

/// Reuses complete files from an interrupted transfer. Under load, the sender keeps building newer snapshots, but
/// RocksDB never modifies an SST file, so the next snapshot of the same store contains most of the same files.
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
            reached("snapshot-file-carried-over");
            disk.rename(&old, &new)?;
        }
    }
    Ok(())
}

/// Checks the sizes, checksums and label, makes everything durable, and renames the directory so that no later offer
/// touches it. A snapshot that fails a check is removed, so that the next transfer starts from scratch.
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
    // openraft silently drops a snapshot that it doesn't need. Retire it now, so that its directory is removed in that
    // case too.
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
    let mut unsynced = Vec::new();
    for (number, (file, expected)) in receiving.files.iter().enumerate() {
        let mut whole = || -> io::Result<bool> {
            let open = disk.open(&data.join(&file.name))?;
            if open.len()? != file.bytes {
                return Ok(false);
            }
            if let Some(checksum) = checksums.get(&number) {
                return Ok(checksum == expected);
            }
            let whole = checksum(open.as_ref(), file.bytes)? == *expected;
            unsynced.push(open);
            if unsynced.len() >= UNSYNCED_MAX {
                disk.sync_together(&std::mem::take(&mut unsynced))?;
            }
            Ok(whole)
        };
        if !whole().map_err(internal)? {
            let reason = format!("snapshot: {} arrived damaged", file.name);
            return Err(Status::data_loss(reason).into());
        }
    }
    disk.sync_together(&unsynced).map_err(internal)?;
    disk.sync_dir(&data).map_err(internal)?;
    // openraft trusts the label, so the data must match it.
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
            "it is labelled {} but contains {}",
            receiving
                .label
                .last
                .map_or_else(|| "nothing".to_owned(), |it| it.to_string()),
            held.last
                .map_or_else(|| "nothing".to_owned(), |it| it.to_string())
        ))
        .into());
    }
    Ok(())
}
