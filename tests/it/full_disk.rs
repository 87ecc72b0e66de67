//! A member whose disk really fills up stays up, starts again, and lets the operator free space.

use crate::durability::repair::flip_in;
use crate::harness::eventually;
use crate::harness::process::{Place, Server, command, on_small_disk, serve};
use futures_util::future::join_all;
use quorate::proto::etcdserverpb::kv_client::KvClient;
use quorate::proto::etcdserverpb::request_op::Request;
use quorate::proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};
use quorate::proto::peer::InspectRequest;
use quorate::proto::peer::peer_client::PeerClient;
use quorate_fault_injection::damage::{Damage, Part};
use rand::Rng;
use rustix::process::{Pid, Signal, WaitOptions, waitpid};
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

/// A tmpfs that outlives a member. A process keeps its namespace alive until its input closes.
struct SmallDisk {
    keeper: Child,
    path: PathBuf,
}

impl SmallDisk {
    fn under(place: &mut Place, size: &str) -> Self {
        let dir = place.data_dir.parent().unwrap();
        let mut keeper = on_small_disk(dir, size, &command(Path::new("/bin/cat")));
        let keeper = keeper
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let path = PathBuf::from(format!("/proc/{}/root{}", keeper.id(), dir.display()));
        let mut disk = Self { keeper, path };
        // The echo shows that the mount is done.
        disk.keeper
            .stdin
            .as_mut()
            .unwrap()
            .write_all(b"\n")
            .unwrap();
        disk.keeper
            .stdout
            .as_mut()
            .unwrap()
            .read_exact(&mut [0])
            .unwrap();
        place.data_dir = disk.path.join("data");
        disk
    }

    fn free(&self) -> u64 {
        let space = rustix::fs::statvfs(&self.path).unwrap();
        space.f_bavail * space.f_frsize
    }

    /// Takes all but `free` bytes, until the file is closed.
    fn leave(&self, free: u64) -> std::fs::File {
        let file = tempfile::tempfile_in(&self.path).unwrap();
        loop {
            let bytes = self.free().saturating_sub(free);
            if bytes == 0 {
                return file;
            }
            match rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, bytes) {
                // A member has taken some of the space since it was measured. On tmpfs, a failed call keeps nothing.
                Err(rustix::io::Errno::NOSPC) => {}
                taken => return taken.map(|()| file).unwrap(),
            }
        }
    }

    /// Takes every free byte, and also the member's ballast unless it `keeps_ballast`. Returns once the member has noticed.
    async fn fill(&self, member: &Server, keeps_ballast: bool) -> std::fs::File {
        has_ballast(member, 32 << 20).await;
        // Pause the member, so that it can't refill its ballast.
        member.signal(Signal::STOP);
        waitpid(Some(Pid::from_child(&member.child)), WaitOptions::UNTRACED).unwrap();
        if !keeps_ballast {
            std::fs::write(member.place.data_dir.join("member/ballast"), "").unwrap();
        }
        let taken = self.leave(0);
        member.signal(Signal::CONT);
        member.wait_for_log("disk space is low");
        taken
    }

    fn three(size: &str) -> ([Self; 3], [Place; 3]) {
        let mut places = [(); 3].map(|()| Place::new());
        (places.each_mut().map(|it| Self::under(it, size)), places)
    }

    fn with_member(size: &str) -> (Self, Server) {
        Self::with_flags(size, &[])
    }

    fn with_flags(size: &str, flags: &[&str]) -> (Self, Server) {
        let mut place = Place::new();
        let disk = Self::under(&mut place, size);
        let server = Server::spawn(serve(), place, flags);
        server.becomes_ready();
        server.gets_all_features();
        (disk, server)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        self.keeper.wait().ok();
    }
}

fn follows(member: &Server) -> bool {
    member
        .page("/metrics")
        .contains("\netcd_server_is_leader 0")
}

async fn has_ballast(server: &Server, bytes: u64) {
    let ballast = server.place.data_dir.join("member/ballast");
    eventually("the ballast", async || {
        (ballast.metadata().ok()?.len() >= bytes).then_some(())
    })
    .await;
}

async fn connect(server: &Server) -> KvClient<tonic::transport::Channel> {
    let endpoint =
        tonic::transport::Endpoint::from_shared(format!("http://{}", server.place.endpoint));
    KvClient::new(endpoint.unwrap().connect().await.unwrap())
}

/// Twelve clients write up to `count` incompressible megabytes each. Returns the errors that stopped them.
async fn load(server: &Server, count: usize) -> Vec<String> {
    load_leased(server, count, 0).await
}

async fn load_leased(server: &Server, count: usize, lease: i64) -> Vec<String> {
    let mut value = vec![0; 1 << 20];
    rand::rng().fill_bytes(&mut value);
    let value = bytes::Bytes::from(value);
    let kv = connect(server).await;
    let writers = (0..12).map(async |writer| {
        for number in 0..count {
            let request = PutRequest {
                key: format!("k/{writer}/{number}").into(),
                value: value.clone(),
                lease,
                ..PutRequest::default()
            };
            if let Err(status) = kv.clone().put(request).await {
                return Some(status.message().to_owned());
            }
        }
        None
    });
    join_all(writers).await.into_iter().flatten().collect()
}

/// Writes the same amount as [`load`], in values that are small enough to be copied when they are deleted.
async fn load_small(server: &Server, count: usize) {
    let mut bytes = vec![0; 128 * 4096];
    rand::rng().fill_bytes(&mut bytes);
    let mut kv = connect(server).await;
    for half in 0..24 * count {
        let puts = bytes.chunks(4096).enumerate().map(|(at, value)| RequestOp {
            request: Some(Request::RequestPut(PutRequest {
                key: format!("k/{}/{}/{half}.{at}", half / 2 / count, half / 2 % count).into(),
                value: value.to_vec().into(),
                ..PutRequest::default()
            })),
        });
        kv.txn(TxnRequest {
            success: puts.collect(),
            ..TxnRequest::default()
        })
        .await
        .unwrap();
    }
}

/// Fills the disk until an alarm is raised. This takes several rounds, because the member frees space by purging its
/// log and removing old tables.
async fn fill_until_alarm(disk: &SmallDisk, server: &Server, free: u64) -> Vec<std::fs::File> {
    let mut taken = Vec::new();
    eventually("an alarm", async || {
        taken.push(disk.leave(free));
        server
            .text(&["alarm", "list"])
            .contains("NOSPACE")
            .then_some(())
    })
    .await;
    taken
}

fn delete_and_compact(server: &Server, prefix: &str) {
    let deleted = server.run(&["del", prefix, "--prefix", "-w", "json"]);
    let deleted: serde_json::Value = serde_json::from_slice(&deleted).unwrap();
    server.run(&["compaction", &deleted["header"]["revision"].to_string()]);
}

fn defragment_as_room_allows(server: &Server) {
    let output = server
        .client()
        .args(["defrag", "--command-timeout=120s"])
        .output()
        .unwrap();
    let lacks_room = String::from_utf8_lossy(&output.stderr).contains("no room");
    assert_eq!(
        output.status.code(),
        Some(if lacks_room { 6 } else { 0 }),
        "{output:?}"
    );
}

/// Also waits until old snapshots are gone, so that the free space stays as it is.
async fn defragment(server: &Server) {
    defragment_as_room_allows(server);
    let snapshots = server.place.data_dir.join("member/snapshot");
    eventually("old snapshots to be removed", async || {
        (snapshots.read_dir().ok()?.count() <= 1).then_some(())
    })
    .await;
}

/// A member with the compacted values of [`load_small`], `free` bytes of room, and nothing left that it could free.
async fn full_of_compacted_values(
    count: usize,
    free: u64,
) -> (SmallDisk, Server, Vec<std::fs::File>) {
    // Make one snapshot fall due during the load. Otherwise low disk space would trigger it, and the log would be
    // purged at an unpredictable time.
    let flag = format!("--snapshot-count={}", 20 * count);
    let (disk, server) = SmallDisk::with_flags("2000m", &[&flag]);
    load_small(&server, count).await;
    delete_and_compact(&server, "k/0/");
    defragment(&server).await;
    let mut taken = fill_until_alarm(&disk, &server, free).await;
    // Repeat, because filling takes seconds and misses the space that is freed meanwhile.
    while disk.free() > free {
        taken.push(disk.leave(free));
    }
    (disk, server, taken)
}

async fn recovers_after_deleting(server: &Server) {
    delete_and_compact(server, "k/");
    defragment_as_room_allows(server);
    eventually("the alarm to clear", async || {
        server.text(&["alarm", "list"]).is_empty().then_some(())
    })
    .await;
    server.run(&["put", "after", "1"]);
}

#[tokio::test]
#[ignore = "needs user namespaces"]
async fn bulk_load_ends_with_an_alarm_before_the_disk_is_full() {
    let (_disk, server) = SmallDisk::with_member("800m");
    assert_eq!(
        load(&server, 100).await,
        ["etcdserver: mvcc: database space exceeded"; 12]
    );
    // There is no room for a second copy of the data.
    let (said, code) = server.fails(&["defrag"]);
    assert!(code == 6 && said.contains("no room"), "{said}");
    recovers_after_deleting(&server).await;
}

#[tokio::test]
#[ignore = "needs user namespaces"]
async fn member_recovers_from_a_disk_without_a_free_byte() {
    for restarts in [false, true] {
        let (disk, mut server) = SmallDisk::with_member("700m");
        assert_eq!(load(&server, 5).await, [""; 0]);
        has_ballast(&server, 64 << 20).await;
        // Defragmenting waits for running flushes, which would fail on the full disk.
        defragment(&server).await;
        assert_eq!(load(&server, 1).await, [""; 0]);
        if restarts {
            server.kill();
        }
        let mut other = std::fs::File::create(disk.path.join("other")).unwrap();
        std::io::copy(&mut std::io::repeat(0), &mut other).unwrap_err();
        if restarts {
            server.spawn_again(serve(), &[]);
            server.wait_for_log("removed the ballast file");
            server.becomes_ready();
        } else {
            server.wait_for_log("alarm NOSPACE raised");
        }
        assert_eq!(
            server
                .text(&["get", "k/", "--prefix", "--keys-only"])
                .matches("k/")
                .count(),
            60
        );
        recovers_after_deleting(&server).await;
    }
}

#[tokio::test]
#[ignore = "needs user namespaces"]
async fn backup_of_a_disk_without_a_free_byte_succeeds_and_does_not_stop_the_member() {
    let (disk, server) = SmallDisk::with_member("400m");
    // These writes stay in the memtables, so the backup has to flush them.
    assert_eq!(load(&server, 1).await, [""; 0]);
    has_ballast(&server, 32 << 20).await;
    let mut other = std::fs::File::create(disk.path.join("other")).unwrap();
    std::io::copy(&mut std::io::repeat(0), &mut other).unwrap_err();
    server.wait_for_log("alarm NOSPACE raised");
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("backup");
    server.run(&["snapshot", "save", file.to_str().unwrap()]);
    assert!(file.metadata().unwrap().len() > 1 << 20);
    assert_eq!(server.text(&["del", "k/", "--prefix"]), "12\n");
}

fn stop(member: &mut Server) -> Vec<String> {
    member.signal(Signal::TERM);
    let log = member.remaining_log();
    assert_eq!(member.child.wait().unwrap().code(), Some(0), "{log:#?}");
    log
}

fn loaded_keys(member: &Server) -> usize {
    let keys = member.text(&["get", "k/", "--prefix", "--keys-only"]);
    keys.matches("k/").count()
}

#[tokio::test]
#[ignore = "needs user namespaces"]
async fn stop_on_a_disk_without_a_free_byte_is_clean() {
    for keeps_ballast in [true, false] {
        let (disk, mut server) = SmallDisk::with_member("400m");
        // These writes stay in the memtables until the stop.
        assert_eq!(load(&server, 1).await, [""; 0]);
        let taken = disk.fill(&server, keeps_ballast).await;
        let log = stop(&mut server);
        if keeps_ballast {
            let has_flushed = !log.iter().any(|it| it.contains("without flushing"));
            assert!(has_flushed, "{log:#?}");
        } else {
            drop(taken);
        }
        server.spawn_again(serve(), &[]);
        server.becomes_ready();
        assert_eq!(loaded_keys(&server), 12);
    }
}

/// A cluster whose only intact state is that of n0, on a disk without a free byte. The other two members are starting.
async fn damaged_but_for_a_full_member(
    keeps_ballast: bool,
) -> (SmallDisk, Vec<Server>, std::fs::File) {
    let mut places = [(); 3].map(|()| Place::new());
    let disk = SmallDisk::under(&mut places[0], "400m");
    let purging = || {
        let mut program = patient();
        program.arg("--snapshot-count=100");
        program
    };
    let (mut members, flags) = Server::three_at(places, purging);
    members.iter().for_each(Server::gets_all_features);
    // Make every member purge its log. A complete log would be enough for the repair.
    let mut kv = connect(&members[0]).await;
    for _ in 0..100 {
        let request = PutRequest {
            key: "early".into(),
            ..PutRequest::default()
        };
        kv.put(request).await.unwrap();
    }
    for member in &members {
        let peer = PeerClient::connect(member.place.peer_url.clone()).await;
        let mut peer = peer.unwrap();
        eventually("a purged log", async || {
            let seen = peer.inspect(InspectRequest::default()).await.ok()?;
            seen.into_inner().purged.filter(|it| it.index > 30)
        })
        .await;
    }
    // These writes stay in the memtables, so a copy of the state has to flush them.
    assert_eq!(load(&members[0], 1).await, [""; 0]);
    for member in &mut members[1..] {
        stop(member);
        let dir = member.place.data_dir.join("member");
        let files = [Part::State, Part::Snapshot].map(|it| it.files(&dir).unwrap());
        for file in files.concat() {
            if file.extension().is_some_and(|it| it == "sst") {
                Damage::Truncate.apply(&file, 10, 0).unwrap();
            }
        }
        // A repair also finds purged entries, as long as their segment exists.
        flip_in(&dir, Part::Log, "early");
    }
    let taken = disk.fill(&members[0], keeps_ballast).await;
    for (member, flags) in members.iter_mut().zip(&flags).skip(1) {
        member.spawn_again(patient(), &flags.each_ref().map(String::as_str));
    }
    (disk, members, taken)
}

fn are_repaired(members: &[Server]) {
    for member in members {
        let line = member.wait_for_log("repaired this member's files");
        assert!(line.contains(r#""source":"n"#), "{line}");
        member.becomes_ready();
        assert_eq!(loaded_keys(member), 12);
    }
}

#[tokio::test]
#[ignore = "needs user namespaces"]
async fn member_without_a_free_byte_gives_its_state_to_a_damaged_majority() {
    let (_disk, mut members, _taken) = damaged_but_for_a_full_member(true).await;
    are_repaired(&members[1..]);
    assert_eq!(members[0].child.try_wait().unwrap(), None);
}

#[tokio::test]
#[ignore = "needs user namespaces"]
async fn repair_names_the_donor_that_has_neither_room_nor_ballast() {
    let (_disk, members, taken) = damaged_but_for_a_full_member(false).await;
    members[1].wait_for_log("n0 can send its state once you free up space on its disk");
    drop(taken);
    are_repaired(&members[1..]);
}

#[tokio::test]
#[ignore = "needs user namespaces"]
async fn member_of_a_full_cluster_takes_only_the_missed_entries_that_fit() {
    let (disks, places) = SmallDisk::three("900m");
    let (mut members, flags) = Server::three_at(places, patient);
    let late = members.iter().position(follows).unwrap();
    let other = (late + 1) % 3;
    members[late].kill();
    let value = vec![b'v'; 1 << 20];
    // Stay below 32 MiB. Beyond that, a leader on a full disk would purge its log, and send a snapshot that fits.
    for number in 0..28 {
        let mut put = members[other].client();
        let mut put = put
            .args(["put", &format!("k/{number}")])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        put.stdin.take().unwrap().write_all(&value).unwrap();
        assert!(put.wait().unwrap().success());
    }
    // Keep filling, because a flush can free enough space to end the shortage before an alarm is raised.
    let mut fillers = Vec::new();
    eventually("an alarm from both members", async || {
        fillers.push(disks.each_ref().map(|it| it.leave(24 << 20)));
        let alarms = members[other].text(&["alarm", "list"]);
        (alarms.matches("NOSPACE").count() == 2).then_some(())
    })
    .await;
    // Wait until both members know that the other is full too. Before that, the late member's return could put one of
    // them on standby.
    for number in [other, (other + 1) % 3] {
        members[number].wait_for_log("alarm NOSPACE raised");
    }
    members[late].spawn_again(patient(), &flags[late].each_ref().map(String::as_str));
    members[late].wait_for_log("needs more disk space to catch up");
    eventually("the entries that fit", async || {
        let metrics = members[late].page("/metrics");
        let keys = metrics
            .lines()
            .find_map(|it| it.strip_prefix("etcd_debugging_mvcc_keys_total "))?;
        (keys != "0").then_some(())
    })
    .await;
    members[late].wait_for_log("ready to serve client requests");
    assert_eq!(members[late].text(&["del", "k/0"]), "1\n");

    // The next leader can't commit without the late member, so its requests don't show how much is missing.
    members.iter_mut().for_each(Server::kill);
    for number in [late, other] {
        members[number].spawn_again(patient(), &flags[number].each_ref().map(String::as_str));
    }
    members[late].wait_for_log("needs more disk space to catch up");

    drop(fillers);
    eventually("the member to catch up", async || {
        let metrics = members[late].page("/metrics");
        metrics
            .contains("\netcd_debugging_mvcc_current_revision 30\n")
            .then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "needs user namespaces"]
async fn lease_on_large_compacted_values_ends_without_room_for_a_copy() {
    let (disk, server) = SmallDisk::with_member("1000m");
    let granted = server.run(&["lease", "grant", "3600", "-w", "json"]);
    let lease = serde_json::from_slice::<serde_json::Value>(&granted).unwrap()["ID"]
        .as_i64()
        .unwrap();
    assert_eq!(load_leased(&server, 9, lease).await, [""; 0]);
    delete_and_compact(&server, "k/0/");
    defragment(&server).await;
    let _taken = fill_until_alarm(&disk, &server, 20 << 20).await;
    server.run(&["lease", "revoke", &format!("{lease:x}")]);
    assert!(server.run(&["get", "k/1/0", "--rev=110"]).len() > 1 << 20);
    recovers_after_deleting(&server).await;
}

#[tokio::test]
#[ignore = "needs user namespaces"]
async fn compacted_values_that_exceed_the_free_space_can_be_deleted_in_parts() {
    let (disk, server, _taken) = full_of_compacted_values(20, 60 << 20).await;
    let everything = DeleteRangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        ..DeleteRangeRequest::default()
    };
    let free = disk.free();
    let Err(refused) = connect(&server).await.delete_range(everything).await else {
        panic!(
            "accepted with {free} bytes free before, and {} after",
            disk.free()
        );
    };
    assert!(
        refused.message().contains("compact after each"),
        "{refused}"
    );
    for writer in 1..11 {
        delete_and_compact(&server, &format!("k/{writer}/"));
        defragment(&server).await;
    }
    recovers_after_deleting(&server).await;
}

#[tokio::test]
#[ignore = "needs user namespaces"]
async fn concurrent_small_deletes_stop_before_the_disk_is_full() {
    let (_disk, server, taken) = full_of_compacted_values(10, 40 << 20).await;
    let kv = connect(&server).await;
    let deletes = (10..120).map(async |number| {
        let request = DeleteRangeRequest {
            key: format!("k/{}/{}/", number / 10, number % 10).into(),
            range_end: format!("k/{}/{}0", number / 10, number % 10).into(),
            ..DeleteRangeRequest::default()
        };
        kv.clone().delete_range(request).await.err()
    });
    let refused: Vec<_> = join_all(deletes).await.into_iter().flatten().collect();
    assert!((1..110).contains(&refused.len()), "{}", refused.len());
    for status in &refused {
        assert!(status.message().contains("compact after each"), "{status}");
    }
    let left = server.text(&["get", "k/", "--prefix", "--keys-only"]);
    assert_eq!(left.matches("k/").count(), 256 * refused.len());
    drop(taken);
    recovers_after_deleting(&server).await;
}

#[tokio::test]
#[ignore = "needs user namespaces"]
async fn nearly_full_cluster_reads_deletes_and_compacts_through_changes_of_leader() {
    let (disks, places) = SmallDisk::three("400m");
    let (mut members, flags) = Server::three_at(places, patient);
    members.iter().for_each(Server::gets_all_features);
    // These writes stay in the memtables, and need more than the space that is left.
    assert_eq!(load(&members[0], 1).await, [""; 0]);
    for member in &members {
        member.run(&["get", "caught-up"]);
        has_ballast(member, 32 << 20).await;
    }
    let _taken = disks.each_ref().map(|it| it.leave(10 << 20));
    for member in &members {
        member.wait_for_log("space to flush recent writes");
        member.wait_for_log("the cluster needs this member for quorum");
    }
    for round in 0..3 {
        let leader = eventually("a leader", async || {
            members.iter().position(|it| !follows(it))
        })
        .await;
        members[leader].kill();
        let other = &members[(leader + 1) % 3];
        let key = format!("k/{round}/0");
        assert!(other.run(&["get", &key]).len() > 1 << 20);
        delete_and_compact(other, &key);
        members[leader].spawn_again(patient(), &flags[leader].each_ref().map(String::as_str));
        members[leader].becomes_ready();
    }
}

#[tokio::test]
#[ignore = "needs user namespaces"]
async fn member_on_a_large_disk_with_250_mb_free_keeps_accepting_puts() {
    let mut place = Place::new();
    let disk = SmallDisk::under(&mut place, "2200m");
    let _taken = disk.leave(250_000_000);
    let server = Server::spawn(serve(), place, &[]);
    server.becomes_ready();
    // In total, more is written to the log than the disk can hold.
    for _ in 0..22 {
        assert_eq!(load(&server, 1).await, [""; 0]);
        delete_and_compact(&server, "k/");
        defragment_as_room_allows(&server);
    }
}

fn can_go_back_to(server: &Server, revision: &str) -> bool {
    let diff = ["diff", "--prefix", "k/", "--from", revision];
    server
        .client()
        .args(diff)
        .output()
        .unwrap()
        .status
        .success()
}

#[tokio::test]
#[ignore = "needs user namespaces"]
async fn undo_history_stays_if_dropping_it_would_not_end_the_alarm() {
    let (disk, server) = SmallDisk::with_flags("300m", &["--undo-retention=24h"]);
    server.wait_for_log("undo retention enabled");
    server.run(&["put", "k/config", "precious"]);
    let _taken = disk.leave(20 << 20);
    server.wait_for_log("alarm NOSPACE raised");
    delete_and_compact(&server, "k/");
    server.wait_for_log("keeping the undo history");
    assert!(can_go_back_to(&server, "2"));
}

#[tokio::test]
#[ignore = "needs user namespaces"]
async fn full_disk_costs_only_the_oldest_undo_history_and_doctor_says_so() {
    let (disk, server) = SmallDisk::with_flags("1500m", &["--undo-retention=24h"]);
    server.wait_for_log("undo retention enabled");
    for _ in 0..20 {
        assert_eq!(load(&server, 1).await, [""; 0]);
    }
    delete_and_compact(&server, "k/0/");
    defragment(&server).await;
    let _taken = fill_until_alarm(&disk, &server, 150 << 20).await;
    // Wait for this finding and then fill again, because until then the member can free enough space by purging its log
    // and removing old tables.
    server.wait_for_log(r#""kind":"disk-full""#);
    let _taken = disk.leave(150 << 20);
    server.wait_for_log("dropped undo history to free space");
    server.wait_for_log("disk space has recovered");
    assert!(!can_go_back_to(&server, "20") && can_go_back_to(&server, "200"));
    let doctor = server.client().arg("doctor").output().unwrap();
    let report = String::from_utf8(doctor.stdout).unwrap();
    assert!(
        report.contains("Undo history was dropped early"),
        "{report}"
    );
}

#[tokio::test]
#[ignore = "needs user namespaces"]
async fn lagging_member_spends_its_ballast_when_the_quorum_needs_it() {
    spends_ballast_to_catch_up(patient).await;
}

#[tokio::test]
#[ignore = "needs user namespaces"]
async fn member_spends_its_ballast_on_a_snapshot_when_the_quorum_needs_it() {
    let late = spends_ballast_to_catch_up(|| {
        let mut program = patient();
        program.arg("--snapshot-count=10");
        program
    });
    late.await.wait_for_log("applied snapshot");
}

/// Returns the member that was behind.
async fn spends_ballast_to_catch_up(patient: fn() -> std::process::Command) -> Server {
    let (disks, places) = SmallDisk::three("400m");
    let (mut members, flags) = Server::three_at(places, patient);
    let late = members.iter().position(follows).unwrap();
    let (other, third) = ((late + 1) % 3, (late + 2) % 3);
    assert_eq!(load(&members[late], 2).await, [""; 0]);
    has_ballast(&members[late], 64 << 20).await;
    defragment(&members[late]).await;
    members[late].kill();
    for number in 0..40 {
        members[other].run(&["put", &number.to_string(), &"v".repeat(100_000)]);
    }
    members[other].kill();
    members[third].kill();
    members[late].spawn_again(patient(), &flags[late].each_ref().map(String::as_str));
    members[late].wait_for_log("problem found");
    let _taken = disks[late].leave(4 << 20);
    members[late].wait_for_log("the cluster needs this member for quorum");
    members[other].spawn_again(patient(), &flags[other].each_ref().map(String::as_str));
    members[late].wait_for_log("using the ballast file's space to catch up");
    members[other].becomes_ready();
    assert_eq!(members[other].text(&["del", "39"]), "1\n");
    members.swap_remove(late)
}

#[tokio::test]
#[ignore = "needs user namespaces"]
async fn member_that_loses_files_on_a_full_disk_waits_for_room_to_save_them() {
    let (disk, server) = SmallDisk::with_member("400m");
    assert_eq!(load(&server, 1).await, [""; 0]);
    defragment(&server).await;
    let dir = server.place.data_dir.join("member");
    server.signal(Signal::STOP);
    std::fs::write(dir.join("ballast"), "").unwrap();
    std::fs::remove_dir_all(dir.join("state-000001")).unwrap();
    let taken = disk.leave(5 << 20);
    server.signal(Signal::CONT);
    server.wait_for_log("free up disk space so that this member can save");
    assert!(server.page("/livez").starts_with("HTTP/1.1 200"));
    assert!(server.page("/readyz").starts_with("HTTP/1.1 503"));
    drop(taken);
    server.wait_for_log("it has saved all its data");
    server.becomes_ready();
    assert!(server.run(&["get", "k/", "--prefix"]).len() > 12 << 20);
}

/// Large puts can keep a debug build busy for longer than the default election timeout.
fn patient() -> std::process::Command {
    let mut program = serve();
    program.arg("--election-timeout=1000");
    program
}

#[tokio::test]
async fn member_that_has_met_a_file_system_quota_treats_it_as_a_full_disk() {
    let mut cluster = crate::harness::Cluster::started(1);
    cluster.put(0, "old", "value").await;
    let ballast = cluster.data_dir(0).join("member/ballast");
    std::fs::write(&ballast, "room").unwrap();
    let request = PutRequest {
        key: "new".into(),
        ..PutRequest::default()
    };
    cluster.gates[0].set_quota(Some(0));
    cluster.kv(0).put(request.clone()).await.unwrap_err();
    let error = format!("{:#}", cluster.take(0).end().unwrap_err());
    assert!(error.contains("the disk is full"), "{error}");
    assert!(!ballast.exists());

    cluster.gates[0].set_quota(Some(16 << 20));
    cluster.start(0);
    eventually("the NOSPACE alarm", async || {
        let refusal = cluster.kv(0).put(request.clone()).await.err()?;
        refusal.message().contains("space exceeded").then_some(())
    })
    .await;
    let delete = DeleteRangeRequest {
        key: "old".into(),
        ..DeleteRangeRequest::default()
    };
    let deleted = cluster.kv(0).delete_range(delete).await.unwrap();
    assert_eq!(deleted.into_inner().deleted, 1);

    cluster.gates[0].set_quota(None);
    eventually("a put", async || {
        cluster.kv(0).put(request.clone()).await.ok()
    })
    .await;
}
