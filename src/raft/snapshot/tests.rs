//! Tests of building, receiving and installing snapshots without a cluster, in the orders in which
//! these can interleave.

use super::dir::checksum;
use super::file::SnapshotFile;
use super::label::Label;
use super::manifest::SNAPSHOT_FORMAT_VERSION;
use super::receive::{Receiving, Refused, SnapshotReceiver, check_position, prepare, verify};
use super::snapshots::{Snapshot, Snapshots};
use crate::apply::applier::Applier;
use crate::apply::handles::Workers;
use crate::apply::state_dir::StateDir;
use crate::log::{LogOptions, SegmentedLog};
use crate::type_config::{log_id_of, vote_of};
use futures_util::poll;
use openraft::RaftSnapshotBuilder;
use openraft::storage::RaftStateMachine;
use quorate_base::disk_space::Purpose;
use quorate_base::env::disk_memory::MemoryDisk;
use quorate_base::env::{Disk, Env, Stream, Worker};
use quorate_base::types::Position;
use quorate_proto::peer;
use quorate_store::state_machine::{Entry, EntryBody, StateMachine, StateOptions};
use quorate_store::storage::Failure;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tempfile::TempDir;
use tokio::sync::oneshot;
use tonic::Code;

pub(super) struct Fixture {
    dir: TempDir,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) snapshots: Snapshots,
}

pub(super) fn at(index: u64) -> Position {
    Position { term: 1, index }
}

impl Fixture {
    pub(super) fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let env = Env::real();
        let snapshots = snapshots(dir.path());
        Self {
            dir,
            disk: env.disk,
            snapshots,
        }
    }

    fn state_dir(&self) -> StateDir {
        StateDir::new(
            self.dir.path().to_owned(),
            self.disk.clone(),
            StateOptions::default(),
        )
    }

    /// A state machine that has applied every entry up to `last`.
    fn machine(&self, last: u64) -> StateMachine {
        let mut machine = self.state_dir().open().unwrap();
        let first = machine.applied().map_or(1, |applied| applied.index + 1);
        for index in first..=last {
            let position = at(index);
            let body = EntryBody::Blank;
            machine.apply(&[Entry { position, body }]).unwrap();
        }
        machine
    }

    pub(super) fn applier(&self, last: u64) -> Applier {
        let machine = self.machine(last);
        let snapshots = self.snapshots.clone();
        let disk: Arc<dyn Disk> = Arc::new(MemoryDisk::default());
        let options = LogOptions {
            segment_bytes: 0,
            cache_bytes: 0,
        };
        let log = SegmentedLog::open(Path::new("/log"), &disk, &Env::real().threads, options);
        Applier::new(
            log.unwrap(),
            machine,
            self.state_dir(),
            snapshots,
            Workers::inline(),
            Arc::default(),
        )
    }

    pub(super) async fn built(&self, last: u64) -> Snapshot {
        let store = self.applier(last).store();
        self.snapshots.build(store).await.unwrap()
    }

    fn state_dirs(&self) -> Vec<String> {
        let names = self.disk.list(self.dir.path()).unwrap();
        let is_state = |name: &String| name.starts_with("state-");
        names.into_iter().filter(is_state).collect()
    }
}

fn snapshots(dir: &Path) -> Snapshots {
    let env = Env::real();
    Snapshots::open(
        dir.join("snapshot"),
        env.disk,
        env.randomness,
        Worker::inline(),
    )
    .unwrap()
}

pub(super) fn last_of(snapshots: &Snapshots) -> Option<u64> {
    let current = snapshots.current()?;
    current.meta.last_log_id.map(|last| last.index)
}

pub(super) fn listed(snapshot: &Snapshot) -> Vec<(SnapshotFile, u32)> {
    let files = snapshot.snapshot.files().iter().cloned();
    let sums = snapshot.snapshot.checksums().unwrap().to_vec();
    files.zip(sums).collect()
}

/// Copies the given files of a snapshot into a prepared receive directory.
fn arrive(snapshot: &Snapshot, to: &Snapshots, name: &str, files: &[(SnapshotFile, u32)]) {
    for (file, _) in files {
        let from = snapshot.snapshot.open_file(&file.name).unwrap();
        let mut bytes = vec![0; usize::try_from(file.bytes).unwrap()];
        from.read_exact_at(&mut bytes, 0).unwrap();
        let path = to.dir().join(name).join("data").join(&file.name);
        let file = to.disk().open(&path).unwrap();
        file.write_all_at(&bytes, 0).unwrap();
    }
}

fn receiving(
    to: &Snapshots,
    name: &str,
    label: Label,
    files: Vec<(SnapshotFile, u32)>,
) -> Receiving {
    Receiving {
        number: 1,
        id: name.trim_start_matches("recv-").to_owned(),
        dir: to.dir().join(name),
        label,
        files,
        held: Vec::new(),
        ticket: 0,
        connection: oneshot::channel().1,
    }
}

/// Builds a snapshot on `from`, copies it to `to`, and verifies it there.
async fn received(from: &Fixture, last: u64, to: &Fixture) -> Snapshot {
    let sent = from.built(last).await;
    let files = listed(&sent);
    let name = format!("recv-{}", sent.snapshot.id());
    prepare(&to.snapshots, &name, &files, Purpose::Snapshot).unwrap();
    arrive(&sent, &to.snapshots, &name, &files);
    let label = Label::of(&sent.meta);
    verify(
        &to.snapshots,
        receiving(&to.snapshots, &name, label, files),
        &BTreeMap::new(),
    )
    .unwrap()
}

#[tokio::test]
async fn an_older_build_does_not_replace_a_newer_snapshot() {
    let member = Fixture::new();
    let store = member.applier(3).store();
    let old = member.snapshots.build(store.clone()).await.unwrap();
    assert_eq!(last_of(&member.snapshots), Some(3));
    // Simulate an install up to index 50 that overtakes another build of the old store.
    member.snapshots.installed(Some(log_id_of(at(50))));
    assert_eq!(last_of(&member.snapshots), None);
    assert!(member.snapshots.is_due());
    let late = member.snapshots.build(store).await.unwrap();
    assert_eq!(late.meta.last_log_id, old.meta.last_log_id);
    assert_eq!(last_of(&member.snapshots), None);
    let dirs = member.disk.list(member.snapshots.dir()).unwrap();
    assert_eq!(dirs.len(), 2, "both snapshots are still in use: {dirs:?}");
    drop((old, late));
    let dirs = member.disk.list(member.snapshots.dir()).unwrap();
    assert_eq!(dirs, Vec::<String>::new());
}

#[tokio::test]
async fn snapshot_that_pins_dropped_tables_is_replaced_without_new_entries() {
    let leader = Fixture::new();
    let store = leader.applier(3).store();
    leader.snapshots.build(store.clone()).await.unwrap();
    store.load().defragment().unwrap();
    // RocksDB deletes the old tables in the background, but has finished once it is closed.
    drop(store);
    let store = leader.applier(3).store();
    let rebuild = async |bytes| {
        let rebuilt = leader.snapshots.rebuild_if_pinning(store.clone(), bytes);
        rebuilt.await.unwrap()
    };
    assert!(!rebuild(1 << 20).await, "too little is pinned");
    assert!(rebuild(0).await);
    assert!(
        !rebuild(0).await,
        "the new snapshot must be the current one"
    );
    assert_eq!(leader.disk.list(leader.snapshots.dir()).unwrap().len(), 1);
}

#[tokio::test]
async fn build_that_meets_damage_reports_it_and_does_not_stop_consensus() {
    let member = Fixture::new();
    let mut applier = member.applier(3);
    let mut builder = applier.get_snapshot_builder().await;
    let before = builder.build_snapshot().await.unwrap();
    let store = applier.store().load_full();
    let names = member.disk.list(store.dir()).unwrap();
    for table in names.iter().filter(|it| it.ends_with(".sst")) {
        let table = member.disk.open(&store.dir().join(table)).unwrap();
        table.set_len(9).unwrap();
    }
    let kept = builder.build_snapshot().await.unwrap();
    assert_eq!(kept.snapshot.id(), before.snapshot.id());
    assert!(store.damage().is_some());

    member.snapshots.discard().unwrap();
    assert!(builder.build_snapshot().await.is_err());
    assert!(applier.failure().get().is_some_and(Failure::is_damage));
}

#[tokio::test]
async fn state_is_not_copied_onto_a_disk_without_room_or_hard_links() {
    let member = Fixture::new();
    let (applier, snapshots) = (member.applier(2), &member.snapshots);
    snapshots.set_copied();
    snapshots.set_has_room(false, false);
    let refusal = snapshots.copy(applier.store()).await.err().unwrap();
    assert_eq!(refusal.kind(), std::io::ErrorKind::StorageFull);
    assert!(member.disk.list(snapshots.dir()).unwrap().is_empty());
    snapshots.set_has_room(false, true);
    snapshots.copy(applier.store()).await.unwrap();
}

#[tokio::test]
async fn install_replaces_the_state_and_snapshot_without_leaving_old_files() {
    let (leader, follower) = (Fixture::new(), Fixture::new());
    let mut applier = follower.applier(2);
    let before = follower.snapshots.build(applier.store()).await.unwrap();
    let mut builder = applier.get_snapshot_builder().await;
    let arrived = received(&leader, 9, &follower).await;
    let (meta, announced) = (arrived.meta.clone(), applier.applied());
    applier
        .install_snapshot(&meta, arrived.snapshot)
        .await
        .unwrap();
    assert_eq!(applier.store().load().applied(), Some(at(9)));
    // On an idle cluster, no later entry would wake the reads that wait for this position.
    assert!(announced.has_changed().unwrap() && *announced.borrow() == 9);
    // A builder that was created before the install must copy the new store.
    let built = builder.build_snapshot().await.unwrap();
    assert_eq!(built.meta.last_log_id, meta.last_log_id);
    drop((before, built));
    assert_eq!(last_of(&follower.snapshots), Some(9));
    assert_eq!(follower.state_dirs(), ["state-000002"]);
    let dirs = follower.disk.list(follower.snapshots.dir()).unwrap();
    assert_eq!(dirs.len(), 1, "{dirs:?}");
    drop((applier, builder));
    assert_eq!(follower.machine(0).applied(), Some(at(9)));
}

#[tokio::test]
async fn a_verified_snapshot_survives_the_next_offer() {
    let (leader, follower) = (Fixture::new(), Fixture::new());
    let arrived = received(&leader, 4, &follower).await;
    let next = leader.built(8).await;
    prepare(
        &follower.snapshots,
        "recv-next",
        &listed(&next),
        Purpose::Snapshot,
    )
    .unwrap();
    let data = arrived.snapshot.data_dir();
    assert!(follower.disk.exists(&data).unwrap());
    drop(arrived);
    assert!(
        !follower.disk.exists(&data).unwrap(),
        "a snapshot that openraft drops must be removed"
    );
}

#[tokio::test]
async fn next_transfer_reuses_complete_files_of_an_interrupted_one() {
    let (leader, follower) = (Fixture::new(), Fixture::new());
    let sent = leader.built(4).await;
    let files = listed(&sent);
    prepare(&follower.snapshots, "recv-cut", &files, Purpose::Snapshot).unwrap();
    let (whole, rest) = files.split_at(files.len() / 2);
    arrive(&sent, &follower.snapshots, "recv-cut", whole);
    let held = prepare(&follower.snapshots, "recv-next", &files, Purpose::Snapshot).unwrap();
    let expected = whole.iter().map(|(file, _)| file.bytes);
    let expected: Vec<u64> = expected.chain(rest.iter().map(|_| 0)).collect();
    assert_eq!(held, expected);
    let dirs = follower.disk.list(follower.snapshots.dir()).unwrap();
    assert_eq!(dirs, ["recv-next"]);
    // An offer with the same ID resumes from the bytes that have already arrived.
    assert_eq!(
        prepare(&follower.snapshots, "recv-next", &files, Purpose::Snapshot).unwrap(),
        expected
    );
    arrive(&sent, &follower.snapshots, "recv-next", rest);
    let label = Label::of(&sent.meta);
    let whole = receiving(&follower.snapshots, "recv-next", label, files);
    verify(&follower.snapshots, whole, &BTreeMap::new()).unwrap();
}

#[tokio::test]
async fn snapshot_too_large_for_the_disk_is_rejected_and_leaves_no_files() {
    let (leader, follower) = (Fixture::new(), Fixture::new());
    let sent = leader.built(4).await;
    let mut files = listed(&sent);
    prepare(&follower.snapshots, "recv-cut", &files, Purpose::Snapshot).unwrap();
    arrive(&sent, &follower.snapshots, "recv-cut", &files);
    files[0].0.bytes = u64::MAX;
    let refused = prepare(&follower.snapshots, "recv-next", &files, Purpose::Snapshot).unwrap_err();
    assert_eq!(refused.kind(), std::io::ErrorKind::StorageFull);
    let dirs = follower.disk.list(follower.snapshots.dir()).unwrap();
    assert_eq!(dirs, Vec::<String>::new());
}

#[tokio::test]
async fn file_with_a_different_checksum_is_not_reused() {
    let (leader, follower) = (Fixture::new(), Fixture::new());
    let sent = leader.built(4).await;
    let mut files = listed(&sent);
    prepare(&follower.snapshots, "recv-cut", &files, Purpose::Snapshot).unwrap();
    arrive(&sent, &follower.snapshots, "recv-cut", &files);
    files[0].1 ^= 1;
    let held = prepare(&follower.snapshots, "recv-next", &files, Purpose::Snapshot).unwrap();
    assert_eq!(held[0], 0, "same name and size, but different content");
    assert_eq!(held[1], files[1].0.bytes);
}

/// An offer of a file that is never sent.
fn offer(id: &str) -> peer::SnapshotOffer {
    let file = peer::SnapshotFile {
        name: "file".to_owned(),
        bytes: 10,
        crc32c: 0,
    };
    peer::SnapshotOffer {
        files: vec![file],
        format_version: SNAPSHOT_FORMAT_VERSION,
        snapshot_id: id.to_owned(),
        ..peer::SnapshotOffer::default()
    }
}

/// Found by the simulation (seed 434). A leader's disk hung while it was sending snapshots to both
/// healthy followers. The newly elected leader couldn't send its own snapshot until the old
/// transfers timed out.
#[tokio::test]
async fn offer_from_a_newer_leader_aborts_the_running_transfer() {
    let member = Fixture::new();
    let receiver = SnapshotReceiver::new(member.snapshots.clone());
    let (_, ticket) = receiver
        .offered(4, offer("old"), Purpose::Snapshot)
        .await
        .unwrap();
    // The sender connects but sends nothing, because its disk hangs.
    let (_sender, connection) = tokio::io::duplex(100);
    receiver.connected(ticket, Stream::new(connection, "test".to_owned()));
    let traffic = Arc::default();
    let mut transfer =
        std::pin::pin!(receiver.receive(ticket, &traffic, std::time::Duration::from_secs(30)));
    assert!(poll!(transfer.as_mut()).is_pending());

    let refused = receiver
        .offered(3, offer("older"), Purpose::Snapshot)
        .await
        .err()
        .unwrap();
    assert!(matches!(refused, Refused::Status(status) if status.code() == Code::Aborted));
    assert!(
        poll!(transfer.as_mut()).is_pending(),
        "the transfer must continue"
    );

    let (newer, ended) = tokio::join!(
        receiver.offered(5, offer("new"), Purpose::Snapshot),
        transfer
    );
    assert!(newer.is_ok());
    let ended = ended.err().unwrap();
    assert!(matches!(ended, Refused::Status(status) if status.code() == Code::Aborted));
}

fn refused(refused: Result<Snapshot, Refused>) -> String {
    match refused.err().unwrap() {
        Refused::Newer(reason) => format!("newer: {reason}"),
        Refused::Status(status) => status.message().to_owned(),
    }
}

/// Copies a whole snapshot to the follower. Returns the transfer to verify, and its data directory.
async fn arrived(leader: &Fixture, follower: &Fixture) -> (Receiving, PathBuf) {
    let sent = leader.built(4).await;
    let files = listed(&sent);
    prepare(&follower.snapshots, "recv-x", &files, Purpose::Snapshot).unwrap();
    arrive(&sent, &follower.snapshots, "recv-x", &files);
    let label = Label::of(&sent.meta);
    let data = follower.snapshots.dir().join("recv-x").join("data");
    let receiving = receiving(&follower.snapshots, "recv-x", label, files);
    (receiving, data)
}

#[tokio::test]
async fn corrupt_file_is_rejected_and_the_received_data_is_discarded() {
    let (leader, follower) = (Fixture::new(), Fixture::new());
    let (receiving, data) = arrived(&leader, &follower).await;
    let large = receiving.files.iter().max_by_key(|(file, _)| file.bytes);
    let name = large.unwrap().0.name.clone();
    let file = follower.disk.open(&data.join(&name)).unwrap();
    file.write_all_at(b"?", file.len().unwrap() / 2).unwrap();
    let reason = refused(verify(&follower.snapshots, receiving, &BTreeMap::new()));
    assert!(reason.contains("arrived damaged"), "{reason}");
    assert!(!follower.disk.exists(&data).unwrap());
}

#[tokio::test]
async fn label_that_does_not_match_the_data_is_rejected() {
    let (leader, follower) = (Fixture::new(), Fixture::new());
    let (mut receiving, _) = arrived(&leader, &follower).await;
    receiving.label.last = Some(at(5000));
    let reason = refused(verify(&follower.snapshots, receiving, &BTreeMap::new()));
    assert!(reason.contains("it is labelled"), "{reason}");
}

#[tokio::test]
async fn snapshot_data_in_a_newer_format_stops_the_member() {
    let (leader, follower) = (Fixture::new(), Fixture::new());
    let (mut receiving, data) = arrived(&leader, &follower).await;
    let file = follower.disk.open(&data.join("FORMAT")).unwrap();
    file.write_all_at(b"9", 0).unwrap();
    let sum = checksum(file.as_ref(), file.len().unwrap()).unwrap();
    let format = receiving.files.iter_mut();
    format
        .filter(|(file, _)| file.name == "FORMAT")
        .for_each(|(_, expected)| *expected = sum);
    let reason = refused(verify(&follower.snapshots, receiving, &BTreeMap::new()));
    assert!(reason.starts_with("newer: "), "{reason}");
}

#[test]
fn snapshot_with_an_impossible_log_position_is_rejected() {
    let vote = vote_of(3, 1, true);
    let position = |term, index| Some(Position { term, index });
    assert!(check_position(None, &vote).is_ok());
    assert!(check_position(position(3, 10), &vote).is_ok());
    assert!(check_position(position(4, 10), &vote).is_err());
}
