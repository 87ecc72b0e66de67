//! Members repair their damaged files, and an operator can rescue what no member can repair.

use crate::harness::eventually;
use crate::harness::process::{Place, Server, serve};
use quorate_base::env::disk_real::RealDisk;
use quorate_base::types::Position;
use quorate_directory::data_dir::{read_identity, write_identity};
use quorate_fault_injection::damage::{Damage, Part};
use quorate_raft::log::{LogEntry, LogOptions, SegmentedLog};
use quorate_store::state_machine::BatchBuilder;
use quorate_store::state_machine::command::{Command, Put};
use rustix::process::Signal;
use std::fs;
use std::path::{Path, PathBuf};

const REPAIRED: &str = "repaired this member's files";
const KEYS: usize = 12;

fn dir(member: &Server) -> PathBuf {
    member.place.data_dir.join("member")
}

fn fill(member: &Server) {
    for number in 0..KEYS {
        member.text(&["put", &format!("key-{number:02}"), "value"]);
    }
}

fn keys(member: &Server) -> usize {
    member
        .text(&["get", "--prefix", "key-"])
        .matches("\nvalue\n")
        .count()
}

fn stop(member: &mut Server) {
    member.signal(Signal::TERM);
    member.child.wait().unwrap();
}

fn start(member: &mut Server, flags: &[String; 2]) {
    member.spawn_again(serve(), &flags.each_ref().map(String::as_str));
}

/// Flips a bit of `text` in each file of `part` that has it.
fn flip(member: &Server, part: Part, text: &str) {
    flip_in(&dir(member), part, text);
}

pub fn flip_in(member_dir: &Path, part: Part, text: &str) {
    let flipped = part
        .files(member_dir)
        .unwrap()
        .into_iter()
        .filter_map(|path| {
            let bytes = fs::read(&path).unwrap();
            let at = bytes
                .windows(text.len())
                .take(1 << 16)
                .position(|it| it == text.as_bytes())?;
            Damage::Flip
                .apply(&path, (at + text.len() - 1) as u64, 1)
                .ok()
        });
    assert_ne!(flipped.count(), 0, "no {text} in {part}");
}

/// Causes a repair that leaves a snapshot, and a log that starts after it.
fn empty_log(member: &mut Server, flags: &[&str]) {
    stop(member);
    flip(member, Part::Log, "key-03");
    member.spawn_again(serve(), flags);
    member.becomes_ready();
}

/// Three killed members, each of which has all keys in its log, and none in its state's files.
async fn killed_cluster() -> (Vec<Server>, [[String; 2]; 3]) {
    let (mut members, flags) = filled_cluster().await;
    kill_together(&mut members);
    (members, flags)
}

async fn filled_cluster() -> (Vec<Server>, [[String; 2]; 3]) {
    let (members, flags) = Server::three(serve);
    fill(&members[0]);
    let has_copy = |it| fs::metadata(dir(it).join("vote")).is_ok_and(|it| it.len() > 0);
    eventually("the votes' second copies", async || {
        members.iter().all(has_copy).then_some(())
    })
    .await;
    // An entry can be applied before it is durable, so write two more rounds to make sure that the keys are on disk.
    for member in members.iter().cycle().take(6) {
        member.text(&["put", "later", ""]);
    }
    let sealed = |it| fs::read(dir(it).join("seal")).unwrap()[16..32].to_vec();
    eventually("the same last entry in every seal", async || {
        members
            .iter()
            .all(|it| sealed(it) == sealed(&members[0]))
            .then_some(())
    })
    .await;
    (members, flags)
}

fn kill_together(members: &mut [Server]) {
    // Signal all members before waiting, or the last two could elect a leader while the first one exits. Member 0 is
    // killed last, so that no other member has a newer vote.
    for member in members.iter().rev() {
        member.signal(Signal::KILL);
    }
    members.iter_mut().for_each(Server::kill);
}

/// Returns the exit code, the output, and how many keys the backup restores.
fn rescue(members: &[Server]) -> (i32, String, usize) {
    let (place, client) = (Place::new(), || members[0].client());
    let file = place.data_dir.with_extension("db");
    let dirs = members.iter().map(|it| &it.place.data_dir);
    let output = client()
        .args(["snapshot", "rescue"])
        .arg(&file)
        .args(dirs)
        .output()
        .unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    // `res` must still mean `restore`, although it is also a prefix of `rescue`.
    let mut restore = client();
    restore
        .args(["snapshot", "res", "--without-auth"])
        .arg(&file)
        .arg("--data-dir")
        .arg(&place.data_dir);
    assert!(restore.output().unwrap().status.success(), "{text}");
    let restored = Server::spawn(serve(), place, &[]);
    restored.becomes_ready();
    (output.status.code().unwrap(), text, keys(&restored))
}

#[tokio::test]
async fn three_damaged_logs_heal_each_other_and_can_be_rescued_together() {
    let (mut members, flags) = killed_cluster().await;
    for (member, keys) in members.iter().zip([[1, 2], [2, 3], [3, 1]]) {
        for key in keys {
            flip(member, Part::Log, &format!("key-0{key}"));
        }
    }
    let (code, text, rescued) = rescue(&members);
    assert_eq!((code, rescued), (0, KEYS), "{text}");
    for (member, flags) in members.iter_mut().zip(&flags) {
        start(member, flags);
    }
    for member in &members {
        member.becomes_ready();
        assert_eq!(keys(member), KEYS);
        assert!(
            member
                .page("/metrics")
                .contains("\nquorate_repairs_total 1\n")
        );
    }
    let finding = members[0].wait_for_log(r#""kind":"repaired""#);
    assert!(finding.contains("is damaged at offset"), "{finding}");
}

#[tokio::test]
async fn member_whose_log_is_gone_waits_for_a_leader_of_the_others() {
    let (mut members, mut flags) = filled_cluster().await;
    // Make the old leader member 1. After a restart, even its log doesn't show how far member 0's lost log reached,
    // because a leader sends entries before they are on its own disk.
    let leads = |it: &Server| it.page("/metrics").contains("\netcd_server_is_leader 1");
    let leader = eventually("a leader", async || members.iter().position(leads)).await;
    members.swap(1, leader);
    flags.swap(1, leader);
    kill_together(&mut members);
    fs::remove_dir_all(dir(&members[0]).join("log")).unwrap();
    start(&mut members[0], &flags[0]);
    start(&mut members[1], &flags[1]);
    let finding = members[1].wait_for_log(r#""kind":"repairing""#);
    assert!(finding.contains("its records are missing"), "{finding}");
    members[0].wait_for_log("the end of its log is lost");
    start(&mut members[2], &flags[2]);
    members[0].becomes_ready();
    assert_eq!(keys(&members[0]), KEYS);
}

#[test]
fn scrubber_gets_two_damaged_states_replaced_by_the_third() {
    let scrubbing = || {
        let mut program = serve();
        program.arg("--scrub-interval=200ms");
        program
    };
    let (mut members, flags) = Server::three(serve);
    fill(&members[0]);
    for (member, flags) in members.iter_mut().zip(&flags) {
        // This first accident leaves a log that no longer reaches back to the start.
        assert_eq!(keys(member), KEYS);
        stop(member);
        flip(member, Part::Log, "key-03");
        member.spawn_again(scrubbing(), &flags.each_ref().map(String::as_str));
        assert!(member.wait_for_log(REPAIRED).contains("its own files"));
        member.becomes_ready();
    }
    for member in &members[..2] {
        flip(member, Part::State, "value");
    }
    for member in &members[..2] {
        let line = member.wait_for_log(REPAIRED);
        assert!(
            line.contains(".sst is damaged") && line.contains(r#""source":"n"#),
            "{line}"
        );
        assert!(line.contains("Replace the disk"), "{line}");
        member.becomes_ready();
    }
    assert!(members.iter().all(|it| keys(it) == KEYS));
}

#[test]
fn only_member_repairs_its_small_files_and_rebuilds_its_state_from_the_log() {
    let mut member = Server::started(&[]);
    fill(&member);
    let remove = |member: &Server, name| fs::remove_file(dir(member).join(name)).unwrap();
    let accidents: [&dyn Fn(&Server); 4] = [
        &|it| flip(it, Part::SmallFiles, "state-000001"),
        &|it| remove(it, "identity.json"),
        &|it| {
            Damage::Flip
                .apply(&dir(it).join("identity.json"), 70, 0)
                .unwrap();
        },
        &|it| remove(it, "state-000001/CURRENT"),
    ];
    for accident in accidents {
        stop(&mut member);
        accident(&member);
        member.spawn_again(serve(), &[]);
        member.wait_for_log(REPAIRED);
        member.becomes_ready();
        assert_eq!(keys(&member), KEYS);
    }
}

#[test]
fn rescue_is_partial_if_the_seal_is_missing_or_behind() {
    let mut members = [Server::started(&[])];
    let seal = dir(&members[0]).join("seal");
    let early = fs::read(&seal).unwrap();
    fill(&members[0]);
    members[0].kill();
    for left in [early, Vec::new()] {
        fs::write(&seal, left).unwrap();
        let (code, text, rescued) = rescue(&members);
        assert_eq!((code, rescued), (6, KEYS), "{text}");
    }
}

#[tokio::test]
async fn rescue_of_removed_members_is_partial_without_one_that_stayed() {
    let (mut members, _) = Server::three(serve);
    // Members identify a history by its first write after the feature level has risen. A member that leaves before that
    // write can't prove which history it belongs to.
    members.iter().for_each(Server::gets_all_features);
    members[0].text(&["put", "first", "write"]);
    for member in &members {
        member.text(&["get", "first"]);
    }
    let remove = |members: &[Server], name: &str| {
        let list = members[0].text(&["member", "list"]);
        let line = list.lines().find(|it| it.contains(name)).unwrap();
        // The removal is rejected if any member has been silent for a moment, so the callers retry.
        let id = line.split(',').next().unwrap();
        members[0]
            .client()
            .args(["member", "remove", id])
            .output()
            .unwrap()
            .status
            .success()
    };
    eventually("the first removal", async || {
        remove(&members, ", n2,").then_some(())
    })
    .await;
    members[2].child.wait().unwrap();
    eventually("the second removal", async || {
        remove(&members, ", n1,").then_some(())
    })
    .await;
    members[1].child.wait().unwrap();
    fill(&members[0]);
    stop(&mut members[0]);
    let (code, text, rescued) = rescue(&members[1..2]);
    assert_eq!((code, rescued), (6, 0), "{text}");
    assert!(text.contains("was removed"), "{text}");
    let (code, text, rescued) = rescue(&members);
    assert_eq!((code, rescued), (0, KEYS), "{text}");
    // A member that is down never learns of its removal.
    let mut identity = read_identity(&RealDisk, &dir(&members[1]))
        .unwrap()
        .unwrap();
    identity.removed = false;
    write_identity(&RealDisk, &dir(&members[1]), &identity).unwrap();
    let (code, text, _) = rescue(&members[1..2]);
    assert_eq!(code, 6, "{text}");
}

fn listing(dir: &Path) -> Vec<u8> {
    let mut find = std::process::Command::new("find");
    find.arg(dir)
        .args(["-printf", "%p %s %T@\n"])
        .output()
        .unwrap()
        .stdout
}

#[test]
fn only_member_with_a_lost_entry_names_the_rescue_and_can_be_forced() {
    let mut members = [Server::started(&[])];
    fill(&members[0]);
    members[0].kill();
    flip(&members[0], Part::Log, "key-09");
    let before = listing(&dir(&members[0]));
    let (code, text, rescued) = rescue(&members);
    assert_eq!((code, rescued), (6, 9), "{text}");
    assert!(text.contains("authentication is off"), "{text}");
    assert!(
        text.contains("rescued revision 10") && text.contains("are missing"),
        "{text}"
    );
    let [mut member] = members;
    assert_eq!(listing(&dir(&member)), before);
    member.spawn_again(serve(), &[]);
    member.wait_for_log("quorate snapshot rescue");
    member.restart_with(serve(), &["--force-new-cluster"]);
    member.becomes_ready();
    assert_eq!(keys(&member), 9);
}

#[test]
fn only_member_replaces_a_damaged_table_from_its_snapshot_and_otherwise_keeps_serving() {
    let mut member = Server::started(&[]);
    fill(&member);
    empty_log(&mut member, &[]);
    member.text(&["put", "later", "unusual"]);
    member.restart_with(serve(), &["--scrub-interval=200ms"]);
    member.becomes_ready();
    flip(&member, Part::State, "unusual");
    assert!(member.wait_for_log(REPAIRED).contains("its own files"));
    member.becomes_ready();
    assert_eq!(member.text(&["get", "later"]), "later\nunusual\n");
    // RocksDB reads a table's properties only when it opens the file.
    flip(&member, Part::State, "rocksdb.block.based");
    member.wait_for_log(r#""kind":"state-damaged""#);
    assert_eq!(keys(&member), KEYS);
}

#[tokio::test]
async fn acknowledged_write_that_looks_torn_survives_if_its_other_copy_answers() {
    let (mut members, flags) = Server::three(serve);
    stop(&mut members[2]);
    // This put makes sure that the entries of earlier terms are applied, so the next put is the last record.
    members[0].text(&["put", "before", ""]);
    members[0].text(&["put", "key-last", "value"]);
    for member in &members[..2] {
        member.signal(Signal::KILL);
    }
    members[..2].iter_mut().for_each(Server::kill);
    flip(&members[0], Part::Log, "key-last");
    // A power failure loses these unsynced files.
    fs::remove_file(dir(&members[0]).join("seal")).unwrap();
    fs::write(dir(&members[0]).join("committed"), "").unwrap();
    let mut slow = serve();
    slow.arg("--election-timeout=4000");
    members[1].spawn_again(slow, &flags[1].each_ref().map(String::as_str));
    members[1].wait_for_log("waiting for a quorum");
    // The longer timeout gives the peer time to answer on a busy machine.
    let mut damaged = serve();
    damaged.arg("--election-timeout=1500");
    members[0].spawn_again(damaged, &flags[0].each_ref().map(String::as_str));
    start(&mut members[2], &flags[2]);
    members[2].becomes_ready();
    assert_eq!(keys(&members[2]), 1);
}

/// The only member of a cluster that has archived its keys. It is stopped, and its log no longer has them.
fn archived_member(flags: &[&str]) -> Server {
    let mut member = Server::spawn(serve(), Place::new(), flags);
    member.wait_for_log("uploaded a base");
    fill(&member);
    empty_log(&mut member, flags);
    stop(&mut member);
    member
}

#[test]
fn only_member_takes_its_state_from_its_own_archive_and_from_no_other() {
    let (own, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let [own, other] = [&own, &other].map(|it| format!("--archive=file://{}", it.path().display()));
    let mut member = archived_member(&[&own]);
    // The same flags give the same IDs.
    let aside = member.place.data_dir.with_extension("aside");
    fs::rename(dir(&member), &aside).unwrap();
    member.spawn_again(serve(), &[&other]);
    member.wait_for_log("uploaded a base");
    fill(&member);
    stop(&mut member);
    fs::remove_dir_all(dir(&member)).unwrap();
    fs::rename(&aside, dir(&member)).unwrap();
    // This write is in the log, but not in the archive.
    member.spawn_again(serve(), &[]);
    member.becomes_ready();
    member.text(&["put", "key-last", "value"]);
    member.kill();
    for part in [Part::State, Part::Snapshot] {
        for file in part.files(&dir(&member)).unwrap() {
            fs::remove_file(file).unwrap();
        }
    }
    member.spawn_again(serve(), &[&other]);
    member.wait_for_log("doesn't know this data directory");
    member.kill();
    member.spawn_again(serve(), &[&own]);
    assert!(member.wait_for_log(REPAIRED).contains("the archive"));
    member.becomes_ready();
    assert_eq!(keys(&member), KEYS + 1);
}

#[tokio::test]
async fn repair_takes_a_returning_donor_while_the_archive_hangs() {
    let (mut members, flags) = killed_cluster().await;
    flip(&members[0], Part::Log, "key-03");
    // Opening this object blocks forever, like a network share that is down.
    let bucket = tempfile::tempdir().unwrap();
    let timeline = bucket.path().join("20260101T000000.000Z-0000000000000001");
    fs::create_dir(&timeline).unwrap();
    let mut fifo = std::process::Command::new("mkfifo");
    assert!(
        fifo.arg(timeline.join("origin.json"))
            .status()
            .unwrap()
            .success()
    );
    let mut archived = serve();
    archived.arg(format!("--archive=file://{}", bucket.path().display()));
    members[0].spawn_again(archived, &flags[0].each_ref().map(String::as_str));
    // The second of these lines comes after the repair has turned to the archive.
    for _ in 0..2 {
        members[0].wait_for_log("waiting to repair its files");
    }
    start(&mut members[1], &flags[1]);
    let mut lines = std::iter::repeat_with(|| members[0].wait_for_log("repair"));
    let outcome = lines.find(|it| it.contains(REPAIRED) || it.contains("from the archive"));
    assert!(outcome.as_ref().unwrap().contains(REPAIRED), "{outcome:?}");
}

#[test]
fn member_without_a_copy_stops_for_a_damaged_block_only_once() {
    let bucket = tempfile::tempdir().unwrap();
    let mut member = Server::started(&[]);
    fill(&member);
    member.text(&["put", "key-x", "unusual"]);
    empty_log(&mut member, &[]);
    stop(&mut member);
    flip(&member, Part::State, "unusual");
    // Each attempt to upload a first base runs into the damage.
    member.spawn_again(
        serve(),
        &[&format!("--archive=file://{}", bucket.path().display())],
    );
    member.wait_for_log("serves what it can still read");
    member.wait_for_log(r#""kind":"state-damaged""#);
    member.fails(&["get", "--prefix", "key-"]);
    member.text(&["member", "list"]);
    member.signal(Signal::TERM);
    let log = member.remaining_log();
    let stops = log.iter().filter(|it| it.contains("files need a repair"));
    assert_eq!(stops.count(), 0, "{log:#?}");
}

#[tokio::test]
async fn scrubber_leaves_a_member_in_the_quorum_until_the_others_can_spare_it() {
    let (mut members, flags) = filled_cluster().await;
    stop(&mut members[0]);
    flip(&members[0], Part::Log, "key-03");
    let mut scrubbing = serve();
    scrubbing.arg("--scrub-interval=200ms");
    members[0].spawn_again(scrubbing, &flags[0].each_ref().map(String::as_str));
    members[0].wait_for_log(REPAIRED);
    members[0].becomes_ready();
    stop(&mut members[2]);
    // Damage a table's properties, which no client read touches.
    flip(&members[0], Part::State, "rocksdb.block.based");
    // The diagnosis reports only what has lasted for a few seconds.
    members[0].wait_for_log(r#""kind":"state-damaged""#);
    members[1].text(&["put", "key-last", "value"]);
    let metrics = members[0].page("/metrics");
    assert!(
        metrics.contains("\nquorate_repairs_total 1\n"),
        "it has stopped"
    );

    start(&mut members[2], &flags[2]);
    let line = members[0].wait_for_log(REPAIRED);
    assert!(line.contains(r#""source":"n"#), "{line}");
    members[0].becomes_ready();
    assert_eq!(keys(&members[0]), KEYS + 1);
}

#[tokio::test]
async fn member_that_knows_of_its_damage_is_not_handed_leadership() {
    let (mut members, flags) = filled_cluster().await;
    stop(&mut members[0]);
    let mut scrubbing = serve();
    scrubbing.arg("--scrub-interval=200ms");
    members[0].spawn_again(scrubbing, &flags[0].each_ref().map(String::as_str));
    members[0].becomes_ready();
    let leads = |it: &Server| it.page("/metrics").contains("\netcd_server_is_leader 1\n");
    let leader = eventually("a leader", async || members.iter().position(leads)).await;
    members[leader].text(&["move-leader", "n1"]);
    // The quorum now needs the damaged member, so it puts off its repair.
    stop(&mut members[2]);
    flip(&members[0], Part::State, "rocksdb.block.based");
    members[0].wait_for_log(r#""kind":"state-damaged""#);
    let (error, _) = members[1].fails(&["move-leader", "n0"]);
    assert!(error.contains("the member has damaged data"), "{error}");
    assert!(leads(&members[1]));
}

/// A sole member that has no intact copy of the key `zone`.
fn member_with_a_damaged_key() -> Server {
    let mut member = Server::started(&[]);
    fill(&member);
    empty_log(&mut member, &[]);
    // Stopping flushes this key to a table of its own. Damaging its log entry then causes another repair like the one
    // in `empty_log`, which removes the key from the log.
    member.text(&["put", "zone", "unusual"]);
    stop(&mut member);
    flip(&member, Part::Log, "unusual");
    member.spawn_again(serve(), &[]);
    member.becomes_ready();
    stop(&mut member);
    flip(&member, Part::State, "unusual");
    member.spawn_again(serve(), &[]);
    member.wait_for_log("serves what it can still read");
    member.becomes_ready();
    member
}

#[tokio::test]
#[ignore = "slow"]
async fn only_member_that_cannot_apply_accepts_passwords_and_doctor_names_the_damage() {
    let mut member = member_with_a_damaged_key();
    for command in [
        "user add root:secret",
        "user add guest:secret",
        "role add root",
        "user grant-role root root",
        "auth enable",
    ] {
        member.text(&Vec::from_iter(command.split(' ')));
    }
    let root = "--user=root:secret";
    member.fails(&["put", "zone", "other", root]);
    for is_restarted in [false, true] {
        if is_restarted {
            member.restart_with(serve(), &[]);
            member.wait_for_log("serves what it can still read");
        }
        let report = eventually("the diagnosis", async || {
            let output = member.client().args(["doctor", root]).output().unwrap();
            let report = String::from_utf8(output.stdout).unwrap();
            report
                .contains("has stopped applying writes")
                .then_some(report)
        })
        .await;
        assert!(
            !report.contains("catching up") && !report.contains("stalled"),
            "{report}"
        );
        let get = |user| ["get", "key-01", "--consistency=s", user];
        assert_eq!(member.text(&get(root)), "key-01\nvalue\n");
        for (command, expected) in [
            (get("--user=root:wrong"), "authentication failed"),
            (get("--user=guest:secret"), "permission denied"),
            (["put", "later", "", root], "corrupt cluster"),
        ] {
            let (error, _) = member.fails(&command);
            assert!(error.contains(expected), "{error}");
        }
    }
}

#[tokio::test]
async fn only_member_stays_up_after_a_write_that_it_cannot_apply() {
    let mut member = member_with_a_damaged_key();
    member.fails(&["put", "zone", "other"]);
    assert_serves_only_old_keys(&mut member).await;
    member.spawn_again(serve(), &[]);
    // After a restart, the member attempts one repair.
    member.wait_for_log("serves what it can still read");
    assert_serves_only_old_keys(&mut member).await;
}

/// Also stops the member.
async fn assert_serves_only_old_keys(member: &mut Server) {
    eventually("the refusal", async || {
        let put = ["put", "later", "", "--command-timeout=1s"];
        let output = member.client().args(put).output().unwrap();
        assert!(!output.status.success(), "a write was skipped");
        let error = String::from_utf8(output.stderr).unwrap();
        error.contains("corrupt cluster").then_some(())
    })
    .await;
    let value = member.text(&["get", "key-01", "--consistency=s"]);
    assert_eq!(value, "key-01\nvalue\n");
    assert!(member.page("/livez").contains("ok"));
    stop(member);
    assert!(member.child.wait().unwrap().success());
}

/// Each record of a segment, with its offset (`src/raft/log/record.rs`).
fn records(segment: &[u8]) -> Vec<(usize, &[u8])> {
    let (mut found, mut at) = (Vec::new(), 4096);
    while segment.get(at + 20).is_some_and(|kind| *kind != 0) {
        let payload = u32::from_le_bytes(segment[at + 12..at + 16].try_into().unwrap());
        let length = 40 + payload as usize;
        found.push((at, &segment[at..at + length]));
        at += length.next_multiple_of(8);
    }
    found
}

/// Appends the log records that a follower writes when a new leader replaces its last two entries. A sole member can
/// have such records from before its peers were removed.
fn truncate_purge_and_put(member: &Server) {
    let env = quorate::env::Env::real();
    let log = SegmentedLog::open(
        &dir(member).join("log"),
        &env.disk,
        &env.threads,
        LogOptions::default(),
    )
    .unwrap();
    log.start_sealing().unwrap();
    let (last, mut vote) = (log.state().last.unwrap(), log.state().vote.unwrap());
    let put = |term, ahead: u64, key: &'static str| {
        let mut batch = BatchBuilder::new();
        batch.push(&Command::Put(Put {
            key: key.into(),
            value: "".into(),
            lease: 0,
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        }));
        let entry = LogEntry {
            position: Position {
                term,
                index: last.index + ahead,
            },
            payload: batch.finish(),
        };
        let (done, written) = std::sync::mpsc::channel();
        log.append(vec![entry], Box::new(move |it| done.send(it).unwrap()))
            .unwrap();
        written.recv().unwrap().unwrap();
    };
    put(last.term, 1, "dropped");
    put(last.term, 2, "dropped");
    vote.term += 1;
    log.save_vote(vote, Box::new(drop)).unwrap();
    log.truncate_after(Some(last)).unwrap();
    log.purge(log.spans()[0].start()).unwrap();
    put(vote.term, 1, "key-3");
    log.close().unwrap();
}

#[test]
fn rescue_of_an_only_member_keeps_what_it_can_order_whichever_record_is_damaged() {
    const ENTRY: u8 = 2;
    let mut member = Server::started(&[]);
    member.gets_all_features();
    // A clean stop flushes the state, so that the start of the log can be purged later.
    stop(&mut member);
    member.spawn_again(serve(), &[]);
    member.becomes_ready();
    member.text(&["put", "key-1", ""]);
    // This puts votes between the entries of two terms.
    member.kill();
    member.spawn_again(serve(), &[]);
    member.becomes_ready();
    member.text(&["put", "key-2", ""]);
    member.kill();
    truncate_purge_and_put(&member);
    let (dirs, out) = (
        [member.place.data_dir.clone()],
        tempfile::tempdir().unwrap(),
    );
    let (mut puts, mut kinds) = (0, std::collections::BTreeSet::new());
    let mut segments = Part::Log.files(&dir(&member)).unwrap();
    segments.sort();
    for path in segments {
        let bytes = fs::read(&path).unwrap();
        for (at, record) in records(&bytes) {
            kinds.insert(record[20]);
            let is_needed = record[20] == ENTRY && !record.windows(7).any(|it| it == b"dropped");
            // A byte of the header, and one of the payload if there is one.
            for offset in [at + 24, at + record.len().min(60) - 1] {
                Damage::Flip.apply(&path, offset as u64, 1).unwrap();
                let backup = out.path().join("backup");
                let env = quorate::env::Env::real();
                let rescued =
                    quorate_directory::rescue::rescue(&dirs, &backup, Default::default(), &env);
                let kept = rescued.as_ref().map_or(0, |it| it.revision.unwrap() - 1);
                let place = format!("kind {} at {offset}: {kept} puts", record[20]);
                assert!(
                    (if is_needed { puts } else { 3 }..=3).contains(&kept),
                    "{place}"
                );
                assert!(
                    kept == 3 || rescued.ok().is_none_or(|it| it.missing.is_some()),
                    "{place}"
                );
                fs::remove_file(backup).ok();
                Damage::Flip.apply(&path, offset as u64, 1).unwrap();
            }
            puts += i64::from(record.windows(4).any(|it| it == b"key-"));
        }
    }
    assert!(
        puts == 3 && kinds.iter().copied().eq(1..=5),
        "{puts} {kinds:?}"
    );
}
